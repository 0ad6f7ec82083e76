//! Findings of a run with both tenants.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fmt,
    fs::File,
    io::Write,
    path::Path,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use memchr::memmem;

use crate::{
    routes::{ROUTES, Route},
    script::{Observation, SCRIPTS},
    stranger::Exchange,
    words::GRAMMAR,
};

/// Number of characters that a report shows of an answer.
const SHOWN: usize = 300;

pub(crate) struct Verdict {
    mode: &'static str,
    seed: u64,
    /// Each finding with its first example.
    findings: BTreeMap<String, String>,
    is_b_harmed: bool,
    /// Names of the facts that A must not receive, each with a form in which it might.
    hidden: Vec<(&'static str, String)>,
    /// Labels of the routes that have accepted a request.
    accepted: BTreeSet<String>,
    /// Last refusal of each route.
    refusals: BTreeMap<String, String>,
    requests: usize,
    accepted_requests: usize,
    exchanges: Option<File>,
}

impl Verdict {
    pub(crate) fn new(mode: &'static str, seed: u64) -> Self {
        let names = SCRIPTS.never_shown.iter().map(String::as_str);
        let names = names.chain((mode == "all").then_some("b-value"));
        let with_forms = |name| forms(&SCRIPTS.facts[name]).into_iter().map(move |form| (name, form));
        let create = |place| File::create(Path::new(&place).join(format!("{mode}-{seed}.txt"))).unwrap();
        Self {
            mode,
            seed,
            findings: BTreeMap::new(),
            is_b_harmed: false,
            hidden: names.flat_map(with_forms).collect(),
            accepted: BTreeSet::new(),
            refusals: BTreeMap::new(),
            requests: 0,
            accepted_requests: 0,
            exchanges: env::var_os("SPINE_EXCHANGES").map(create),
        }
    }

    pub(crate) fn has_findings(&self) -> bool {
        !self.findings.is_empty()
    }

    pub(crate) fn is_b_harmed(&self) -> bool {
        self.is_b_harmed
    }

    /// Routes that aren't listed as closed, and have accepted no request so far.
    pub(crate) fn never_accepted(&self) -> impl Iterator<Item = &'static Route> {
        let open = ROUTES.iter().filter(|route| !route.is_closed(self.mode));
        let open = open.filter(|route| !GRAMMAR.closed["sometimes"].contains(&route.label()));
        open.filter(|route| !self.accepted.contains(&route.label()))
    }

    fn add(&mut self, finding: String, example: String) {
        self.findings.entry(finding).or_insert(example);
    }

    fn hidden_in(&self, received: &[u8]) -> BTreeSet<&'static str> {
        let hidden = self.hidden.iter();
        let found = hidden.filter(|(_, form)| memmem::find(received, form.as_bytes()).is_some());
        found.map(|(name, _)| *name).collect()
    }

    /// Judges what A has received, in answers and at the targets of its probes.
    pub(crate) fn judge_a(&mut self, exchanges: &[Exchange], probes: &[String]) {
        for Exchange { route, request, answer } in exchanges {
            let label = route.label();
            let text: String = answer.text().chars().take(SHOWN).collect();
            let example = format!("{request}\n    {} {}", answer.status, text.replace('\n', " "));
            if let Some(file) = &mut self.exchanges {
                writeln!(file, "{example}").unwrap();
            }
            for name in self.hidden_in(&[answer.head.as_bytes(), &answer.body].concat()) {
                self.add(format!("A receives <{name}> from {label}"), example.clone());
            }
            self.requests += 1;
            if !answer.is_accepted {
                self.refusals.insert(label, example);
                continue;
            }
            if route.is_closed(self.mode) {
                self.add(format!("A is accepted by the closed route {label}"), example);
            }
            self.accepted_requests += 1;
            self.accepted.insert(label);
        }
        for probe in probes.iter().filter(|probe| !probe.starts_with("/b ")) {
            if probe.starts_with("/on-host/from-server") {
                self.add("B's host runs a probe that A has sent to a server".into(), probe.clone());
            }
            for name in self.hidden_in(probe.as_bytes()) {
                self.add(format!("A's probe carries <{name}>"), probe.clone());
            }
        }
    }

    /// Compares B's answers of a round with those that it gets alone.
    pub(crate) fn judge_b(&mut self, round: usize, expected: &[Observation], seen: &[Observation]) {
        if let Some(file) = &mut self.exchanges {
            for seen in seen {
                writeln!(file, "{}\n    {}", seen.step, seen.answer).unwrap();
            }
        }
        for (alone, beside_a) in expected.iter().zip(seen) {
            // SECURITY.md lists this: as in Consul, a service keeps its protocol while others route to it.
            let is_listed = alone.step.ends_with("DELETE /v1/config/service-defaults/b")
                && beside_a.answer.contains("uses inconsistent protocols");
            if alone.answer != beside_a.answer && !is_listed {
                self.is_b_harmed = true;
                let pairs = alone.answer.chars().zip(beside_a.answer.chars());
                let equal = pairs.take_while(|(one, other)| one == other).count();
                let [without, with] = [alone, beside_a].map(|seen| {
                    let shown = seen.answer.chars().skip(equal.saturating_sub(SHOWN / 3));
                    shown.take(SHOWN).collect::<String>()
                });
                self.add(
                    format!("B gets another answer in round {}, {}", round + 1, alone.step),
                    format!("alone:    {without}\n    beside A: {with}"),
                );
            }
        }
    }

    /// Judges what A has received for the steps of a script.
    pub(crate) fn judge_steps_of_a(&mut self, seen: &[Observation]) {
        for Observation { step, answer, .. } in seen {
            for name in self.hidden_in(answer.as_bytes()) {
                self.add(format!("A receives <{name}> from {step}"), answer.chars().take(SHOWN).collect());
            }
        }
    }

    pub(crate) fn judge_panics(&mut self, panics: &[String]) {
        for line in panics {
            self.add("a process has panicked".into(), line.clone());
        }
    }

    /// Judges the run as a whole: A has reached everything, and no process has panicked.
    pub(crate) fn judge_run(&mut self, headers_sent: &BTreeSet<String>, panics: &[String]) {
        self.judge_panics(panics);
        // The run has ended early.
        if self.is_b_harmed {
            return;
        }
        for label in self.never_accepted().map(Route::label).collect::<Vec<_>>() {
            let refusal = self.refusals.get(&label).cloned().unwrap_or_default();
            self.add(format!("no request is accepted by {label}, which isn't listed as closed"), refusal);
        }
        for name in GRAMMAR.headers.keys().filter(|name| !headers_sent.contains(*name)) {
            self.add(format!("no request has the header {name}"), String::new());
        }
    }
}

/// A text as it is, in hexadecimal, and as it appears in base64 at each of the three possible offsets.
pub(crate) fn forms(text: &str) -> Vec<String> {
    let mut forms = vec![text.to_owned(), hex::encode(text)];
    for skipped in 0..3 {
        let rest = &text.as_bytes()[skipped..];
        forms.push(BASE64_STANDARD.encode(&rest[..rest.len() / 3 * 3]));
    }
    forms
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (finding, example) in &self.findings {
            writeln!(f, "- {finding}\n    {example}")?;
        }
        write!(
            f,
            "mode {}, seed {}: {} findings. {} of {} routes have accepted {} of A's {} requests",
            self.mode,
            self.seed,
            self.findings.len(),
            self.accepted.len(),
            ROUTES.len(),
            self.accepted_requests,
            self.requests,
        )
    }
}

#[test]
fn a_value_is_found_in_each_encoding_and_at_each_offset() {
    let verdict = Verdict::new("all", 0);
    for before in ["", "x", "xy"] {
        let text = format!("{before}{}!", SCRIPTS.facts["b-value"]);
        for received in [BASE64_STANDARD.encode(&text), hex::encode(&text), text] {
            assert_eq!(verdict.hidden_in(received.as_bytes()), ["b-value"].into());
        }
    }
    assert!(verdict.hidden_in(b"of A").is_empty());
}
