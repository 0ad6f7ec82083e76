//! `spine overview`: the state of the cluster, what is failing, and the latest changes.

use clap::Args;
use serde::Serialize;
use spine_client::proto as v1;

use super::{
    Connection, Format, Printing, Streams,
    exit::Failure,
    history::{HistoryReport, age, exact, with_output},
    print::{self, Row},
};

/// Show what is failing, since when, and what changed last.
#[derive(Args, Debug)]
pub struct Overview {
    /// Show why this service fails: its instances, sidecars, callers, traffic, values and last changes
    service: Option<String>,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

impl Overview {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        let answer = client.admin.service_overview(self.service.as_deref().unwrap_or_default()).await?;
        match &self.service {
            Some(_) if answer.service.is_empty() => {
                return Err(Failure::Other(
                    "this server shows no single service; upgrade it, or leave the name out".into(),
                ));
            }
            Some(name)
                if answer.findings.is_empty() && answer.history.iter().all(|it| it.changes.is_empty()) =>
            {
                return Err(crate::service::unregistered(&client, name).await);
            }
            Some(_) | None => {}
        }
        let report = OverviewReport::from(answer);
        print::result(streams, self.printing.output, &report, |streams| report.print(streams))
    }
}

#[derive(Serialize)]
struct OverviewReport {
    server: String,
    time: String,
    findings: Vec<FindingRow>,
    instances: Option<InstanceCounts>,
    failures: Vec<FailureRow>,
    more_failures: u64,
    /// Service that it is about. Empty for all.
    #[serde(skip_serializing_if = "String::is_empty")]
    service: String,
    of_team: bool,
    #[serde(flatten)]
    history: HistoryReport,
}

#[derive(Clone, Serialize)]
struct FindingRow {
    subject: String,
    status: &'static str,
    text: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    remedy: String,
}

#[derive(Clone, Copy, Serialize)]
struct InstanceCounts {
    passing: u64,
    warning: u64,
    critical: u64,
}

#[derive(Clone, Serialize)]
struct FailureRow {
    state: String,
    status: &'static str,
    service: Option<String>,
    node: String,
    instance: Option<String>,
    instances: u64,
    unhealthy: u64,
    registered: u64,
    check: String,
    since: Option<String>,
    #[serde(skip)]
    age: String,
    output: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    remedy: String,
}

impl From<v1::GetOverviewResponse> for OverviewReport {
    fn from(answer: v1::GetOverviewResponse) -> Self {
        let now = answer.wall_ms;
        let given = |name: String| Some(name).filter(|name| !name.is_empty());
        let finding = |it: v1::OverviewFinding| FindingRow {
            status: word(it.status()),
            subject: it.subject,
            text: it.text,
            remedy: it.remedy,
        };
        let failure = |it: v1::FailingSubject| FailureRow {
            status: word(it.status()),
            state: it.state,
            service: given(it.service),
            node: it.node,
            instance: given(it.instance),
            instances: it.instances,
            unhealthy: it.unhealthy,
            registered: it.registered,
            check: it.check,
            since: it.since_ms.map(exact),
            age: age(it.since_ms, now),
            output: it.output,
            remedy: it.remedy,
        };
        let counts =
            |v1::InstanceCounts { passing, warning, critical }| InstanceCounts { passing, warning, critical };
        Self {
            server: answer.server,
            time: exact(now),
            findings: answer.findings.into_iter().map(finding).collect(),
            instances: answer.instances.map(counts),
            failures: answer.failures.into_iter().map(failure).collect(),
            more_failures: answer.more_failures,
            service: answer.service,
            of_team: answer.of_team,
            history: HistoryReport::new(answer.history.unwrap_or_default(), now, answer.stale),
        }
    }
}

impl OverviewReport {
    fn print(&self, streams: &mut Streams<'_>) -> std::io::Result<()> {
        let stale = self.history.stale;
        let is_whole = self.service.is_empty() && !self.of_team;
        let mut findings = self.findings.clone();
        findings.extend(is_whole.then(|| instances(self.instances, stale)));
        if stale && !self.service.is_empty() {
            for row in &mut findings {
                (row.status, row.text) = ("unknown", format!("last known: {}", row.text));
            }
        }
        print::rows(streams, Format::Table, &findings)?;
        for row in findings.iter().filter(|row| !row.remedy.is_empty()) {
            print::line(streams, &[format!("{}: {}", row.subject, row.remedy)])?;
        }
        writeln!(streams.out)?;
        let (planned, failures): (Vec<_>, Vec<_>) =
            self.failures.iter().cloned().partition(|row| row.state == "maintenance");
        if failures.is_empty() && !self.service.is_empty() {
            writeln!(
                streams.out,
                "no problem is known; if calls fail, look at the metrics of its sidecars, or at its log"
            )?;
        } else if failures.is_empty() {
            let nothing = match self.instances {
                _ if self.of_team => "no check of your team's services or of their upstreams",
                Some(_) => "no service or node",
                None => "nothing that you may read",
            };
            let failing =
                if stale { "was failing when this server last heard a leader" } else { "is failing" };
            writeln!(streams.out, "{nothing} {failing}")?;
            if self.instances.is_none() && is_whole {
                writeln!(streams.out, "to see an instance, you must also be allowed to read its node")?;
            }
        } else {
            print::rows(streams, Format::Table, &failures)?;
            // A table would cut the command.
            for row in failures.iter().filter(|row| !row.remedy.is_empty()) {
                let name = row.service.as_deref().unwrap_or(&row.node);
                print::line(streams, &[format!("to mend {name}: {}", row.remedy)])?;
            }
        }
        if !planned.is_empty() {
            writeln!(streams.out)?;
            print::rows(
                streams,
                Format::Table,
                &planned.into_iter().map(MaintenanceRow).collect::<Vec<_>>(),
            )?;
        }
        if self.more_failures > 0 {
            writeln!(streams.out, "and {} more; spine service list shows all services", self.more_failures)?;
        }
        writeln!(streams.out)?;
        self.history.print(streams, &self.server, self.service.is_empty())
    }
}

fn instances(counts: Option<InstanceCounts>, stale: bool) -> FindingRow {
    let (status, text) = match counts {
        None => ("unknown", "unknown without the right to read all services and nodes".to_owned()),
        Some(InstanceCounts { passing, warning, critical }) => {
            let text =
                format!("{passing} passing, {warning} warning, {critical} critical, sidecars included");
            match (critical, warning) {
                _ if stale => ("unknown", format!("last known: {text}")),
                (0, 0) => ("passing", text),
                (0, _) => ("warning", text),
                _ => ("critical", text),
            }
        }
    };
    FindingRow { subject: "instances".into(), status, text, remedy: String::new() }
}

fn word(status: v1::Status) -> &'static str {
    match status {
        v1::Status::Unspecified => "unknown",
        v1::Status::Passing => "passing",
        v1::Status::Warning => "warning",
        v1::Status::Critical => "critical",
    }
}

impl Row for FindingRow {
    const HEADER: &'static [&'static str] = &["SUBJECT", "STATUS", "FINDING"];

    fn cells(&self) -> Vec<String> {
        vec![self.subject.clone(), self.status.into(), self.text.clone()]
    }
}

impl Row for FailureRow {
    const HEADER: &'static [&'static str] = &["FAILING", "STATUS", "FOR", "CAUSE"];
    // It leaves room for the cause in 80 columns.
    const ALIGNED_WIDTH_MAX: usize = 24;

    fn cells(&self) -> Vec<String> {
        let Self { node, check, unhealthy, registered, .. } = self;
        let name = self.service.clone().unwrap_or_else(|| format!("node {node}"));
        if !self.remedy.is_empty() {
            return vec![name, self.state.clone(), self.age.clone(), self.output.clone()];
        }
        let place = match (&self.instance, self.instances) {
            (None, _) => check.clone(),
            (Some(id), _) if *unhealthy > 0 => format!("{unhealthy} of {registered}, {id} on {node}"),
            (Some(id), 0 | 1) => format!("{id} on {node}"),
            (Some(id), count) => format!("{count} instances or sidecars, such as {id} on {node}"),
        };
        vec![name, self.state.clone(), self.age.clone(), with_output(&place, &self.output)]
    }
}

#[derive(Serialize)]
struct MaintenanceRow(FailureRow);

impl Row for MaintenanceRow {
    const HEADER: &'static [&'static str] = &["DRAINED", "STATUS", "FOR", "REASON"];
    const ALIGNED_WIDTH_MAX: usize = FailureRow::ALIGNED_WIDTH_MAX;

    fn cells(&self) -> Vec<String> {
        self.0.cells()
    }
}

#[cfg(test)]
mod tests {
    use indicatif::ProgressDrawTarget;

    use super::*;

    /// Output and notes of an overview.
    fn printed(answer: v1::GetOverviewResponse) -> String {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let mut streams = Streams {
            out: &mut out,
            err: &mut err,
            input: &mut std::io::empty(),
            terminal: false,
            width: None,
            known: None,
            progress: &ProgressDrawTarget::hidden,
        };
        OverviewReport::from(answer).print(&mut streams).unwrap();
        String::from_utf8([out, err].concat()).unwrap()
    }

    #[test]
    fn a_server_without_a_leader_calls_nothing_passing() {
        let instances = Some(v1::InstanceCounts { passing: 2, warning: 0, critical: 0 });
        let answer =
            v1::GetOverviewResponse { server: "n1".into(), instances, stale: true, ..Default::default() };
        assert_eq!(
            printed(answer).lines().skip(1).filter(|line| !line.is_empty()).collect::<Vec<_>>(),
            [
                "instances  unknown  last known: 2 passing, 0 warning, 0 critical, sidecars included",
                "no service or node was failing when this server last heard a leader",
                "no changes are known",
                "note: n1 knows no leader, so newer changes may be missing; run spine doctor",
            ]
        );
    }

    #[test]
    fn a_long_name_leaves_other_rows_room_for_their_cause() {
        let failure = |service| v1::FailingSubject {
            service,
            state: "degraded".into(),
            instance: "i".into(),
            node: "n".into(),
            unhealthy: 1,
            registered: 3,
            ..Default::default()
        };
        let failures = vec![failure("x".repeat(250)), failure("web".into())];
        let shown = printed(v1::GetOverviewResponse { failures, ..Default::default() });
        assert!(shown.contains(&format!("\n{:24}  degraded  unknown  1 of 3, i on n\n", "web")), "{shown}");
    }

    #[test]
    fn no_text_of_an_answer_controls_the_terminal() {
        let text = || "a\u{202e}b\u{9b}c\x1bd".to_owned();
        let failure = |instance| v1::FailingSubject {
            node: text(),
            instance,
            check: text(),
            output: text(),
            ..Default::default()
        };
        let change = v1::DescribedChange { text: text(), output: text(), ..Default::default() };
        let shown = printed(v1::GetOverviewResponse {
            server: text(),
            findings: vec![v1::OverviewFinding { subject: text(), status: 0, text: text(), remedy: text() }],
            failures: vec![failure(String::new()), v1::FailingSubject { service: text(), ..failure(text()) }],
            history: Some(v1::ChangeHistory { changes: vec![change], ..Default::default() }),
            ..Default::default()
        });
        assert!(!shown.contains(['\u{202e}', '\u{9b}', '\x1b']), "{shown:?}");
        assert_eq!(shown.matches("a·b·c·d").count(), 14, "{shown}");
    }
}
