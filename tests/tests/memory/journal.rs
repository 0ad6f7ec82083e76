//! Progress, findings and peaks of one filling.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{Display, Write},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use crate::plan::{Filling, MIB};

/// Record that the test, its tasks and the watchdog share.
#[derive(Clone)]
pub(crate) struct Journal {
    filling: Filling,
    pages: Arc<Mutex<Pages>>,
}

#[derive(Default)]
struct Pages {
    steps: Vec<StepRecord>,
    /// Request or action of the present step.
    activity: String,
    /// Lines above the table.
    figures: Vec<String>,
    findings: Vec<String>,
}

struct StepRecord {
    name: &'static str,
    began: Instant,
    took: Option<Duration>,
    peaks: BTreeMap<String, Peak>,
}

/// Greatest memory of a process in a step.
#[derive(Clone, Copy, Default)]
struct Peak {
    bytes: u64,
    is_over_limit: bool,
}

impl Journal {
    pub(crate) fn new(filling: Filling) -> Self {
        Self { filling, pages: Arc::default() }
    }

    fn pages(&self) -> MutexGuard<'_, Pages> {
        self.pages.lock().unwrap()
    }

    pub(crate) fn begin_step(&self, name: &'static str) {
        let mut pages = self.pages();
        if let Some(last) = pages.steps.last_mut() {
            last.took = Some(last.began.elapsed());
        }
        pages.steps.push(StepRecord { name, began: Instant::now(), took: None, peaks: BTreeMap::new() });
        pages.activity.clear();
        eprintln!("== {}, step {name}", self.filling);
    }

    /// Names the request or action that follows. Findings mention it.
    pub(crate) fn begin_activity(&self, activity: impl Display) {
        self.pages().activity = activity.to_string();
    }

    /// Prints a figure, and keeps it for the table.
    pub(crate) fn figure(&self, text: String) {
        eprintln!("   {text}");
        self.pages().figures.push(text);
    }

    /// Records a finding. The run goes on, and fails at its end.
    pub(crate) fn fail(&self, text: impl Display) {
        let mut pages = self.pages();
        let step = pages.steps.last().map_or("", |step| step.name);
        let during = if pages.activity.is_empty() { "" } else { "\n    during: " };
        let finding = format!("{}, step {step}: {text}{during}{}", self.filling, pages.activity);
        if !pages.findings.contains(&finding) {
            eprintln!("FINDING {finding}");
            pages.findings.push(finding);
        }
    }

    /// Records the memory of a process. Returns true if it passes its limit for the first time in this step.
    pub(crate) fn record(&self, process: &str, bytes: u64, limit: u64) -> bool {
        let mut pages = self.pages();
        let peak = pages.steps.last_mut().unwrap().peaks.entry(process.to_owned()).or_default();
        let was_over_limit = peak.is_over_limit;
        peak.bytes = peak.bytes.max(bytes);
        peak.is_over_limit = peak.bytes > limit;
        peak.is_over_limit && !was_over_limit
    }

    pub(crate) fn findings(&self) -> Vec<String> {
        self.pages().findings.clone()
    }

    /// The figures, and the peak of each process in each step.
    pub(crate) fn table(&self) -> String {
        let pages = self.pages();
        let mut text = format!("{}: peaks in MiB; ! is above the limit\n", self.filling);
        for figure in &pages.figures {
            writeln!(text, "  {figure}").unwrap();
        }
        let processes: BTreeSet<_> = pages.steps.iter().flat_map(|step| step.peaks.keys()).collect();
        let mut row = |name: &str, seconds: &str, cell: &dyn Fn(&String) -> String| {
            write!(text, "  {name:12}{seconds:>8}").unwrap();
            for process in &processes {
                write!(text, "{:>1$}", cell(process), process.len().max(5) + 2).unwrap();
            }
            text.push('\n');
        };
        row("step", "seconds", &|process| format!("{process} "));
        for step in &pages.steps {
            let took = step.took.unwrap_or_else(|| step.began.elapsed());
            let show =
                |peak: &Peak| format!("{}{}", peak.bytes / MIB, if peak.is_over_limit { '!' } else { ' ' });
            row(step.name, &took.as_secs().to_string(), &|process| {
                step.peaks.get(process).map_or_default(show)
            });
        }
        text
    }
}
