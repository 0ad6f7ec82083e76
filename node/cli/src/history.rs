//! `spine service history`: the recent changes of a service, as sentences.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use spine_client::{Client, proto as v1};
use spine_core::{WallTime, span};

use super::{
    Format, Streams,
    exit::Failure,
    print::{self, Row},
    service::unregistered,
};

/// Greatest number of changes that a server returns.
const CHANGES_MAX: u32 = 500;

#[derive(Args, Debug)]
pub(super) struct History {
    /// Name of the service
    service: String,
    /// Greatest number of changes, up to 500
    #[arg(long, default_value_t = 50, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(CHANGES_MAX)))]
    limit: u32,
    #[command(flatten)]
    filter: crate::audit::ChangeFilter,
}

impl History {
    pub(super) async fn run(
        self,
        client: &Client,
        streams: &mut Streams<'_>,
        format: Format,
    ) -> Result<(), Failure> {
        let read = if self.filter.is_empty() { self.limit } else { CHANGES_MAX };
        let answer = client.admin.service_history(&self.service, read).await?;
        let mut history = answer.history.unwrap_or_default();
        if history.changes.is_empty() && !history.restricted && self.has_no_instance(client).await {
            return Err(unregistered(client, &self.service).await);
        }
        history.changes.retain(|change| self.filter.accepts(&change.author, change.time_ms));
        history.changes.truncate(self.limit as usize);
        let report = HistoryReport::new(history, answer.wall_ms, answer.stale);
        print::result(streams, format, &report, |streams| report.print(streams, &answer.server, false))?;
        if report.restricted {
            writeln!(
                streams.err,
                "note: some changes are hidden; you must also be allowed to read their nodes or intentions"
            )?;
        } else if report.changes.is_empty() && self.filter.is_empty() {
            writeln!(
                streams.err,
                "note: a server forgets changes when it restarts, or when newer ones need the room; ask another \
                 one with --addr"
            )?;
        } else if report.changes.len() == self.limit as usize && self.limit < CHANGES_MAX {
            writeln!(streams.err, "note: a greater --limit may show older changes")?;
        }
        Ok(())
    }

    /// False if that is unknown. The read is stale, because the history needs no leader either.
    async fn has_no_instance(&self, client: &Client) -> bool {
        let request =
            v1::ServiceInstancesRequest { service: self.service.clone(), limit: 1, ..Default::default() };
        client.stale().catalog.instances_page(request).await.is_ok_and(|page| page.endpoints.is_empty())
    }
}

/// Recent changes, the newest first.
#[derive(Serialize)]
pub(super) struct HistoryReport {
    /// True if the server knows no leader.
    pub(super) stale: bool,
    /// True if rights hide changes.
    restricted: bool,
    complete_since: Option<String>,
    changes: Vec<ChangeRow>,
}

#[derive(Serialize)]
struct ChangeRow {
    index: u64,
    time: Option<String>,
    #[serde(skip)]
    age: String,
    kind: String,
    author: Option<String>,
    text: String,
    output: String,
}

impl HistoryReport {
    /// Converts the history of a server whose clock shows `now_ms`.
    pub(super) fn new(history: v1::ChangeHistory, now_ms: u64, stale: bool) -> Self {
        let row = |change: v1::DescribedChange| ChangeRow {
            index: change.index,
            time: change.time_ms.map(exact),
            age: age(change.time_ms, now_ms),
            kind: change.kind,
            author: Some(change.author).filter(|author| !author.is_empty()),
            text: change.text,
            output: change.output,
        };
        Self {
            stale,
            restricted: history.restricted,
            complete_since: history.complete_since_ms.map(exact),
            changes: history.changes.into_iter().map(row).collect(),
        }
    }

    /// Prints the table, and a note on the time that it covers. The beginning of an excerpt would read like a
    /// loss of the changes before it.
    pub(super) fn print(
        &self,
        streams: &mut Streams<'_>,
        server: &str,
        is_excerpt: bool,
    ) -> std::io::Result<()> {
        if self.changes.is_empty() {
            writeln!(streams.out, "no changes are known")?;
        } else {
            print::rows(streams, Format::Table, &self.changes)?;
        }
        let server = print::sanitize(server);
        match &self.complete_since {
            _ if self.stale => writeln!(
                streams.err,
                "note: {server} knows no leader, so newer changes may be missing; run spine doctor"
            ),
            _ if is_excerpt && !self.changes.is_empty() => writeln!(
                streams.err,
                "note: these are the latest changes that {server} knows; spine service history NAME shows more"
            ),
            Some(since) => writeln!(streams.err, "note: complete since {since}, as {server} knows it"),
            None => writeln!(streams.err, "note: {server} has applied no change since its start"),
        }
    }
}

impl Row for ChangeRow {
    const HEADER: &'static [&'static str] = &["TIME", "AGE", "CHANGE"];

    fn cells(&self) -> Vec<String> {
        let time = self.time.clone().unwrap_or_else(|| "unknown".into());
        vec![time, self.age.clone(), with_output(&self.text, &self.output)]
    }
}

/// Text followed by the output of a check, in one line.
pub(super) fn with_output(text: &str, output: &str) -> String {
    let words: Vec<_> = output.split_whitespace().collect();
    if words.is_empty() { text.to_owned() } else { format!("{text}: {}", words.join(" ")) }
}

pub(super) fn exact(time_ms: u64) -> String {
    WallTime(time_ms).to_string()
}

pub(super) fn age(time_ms: Option<u64>, now_ms: u64) -> String {
    let seconds = time_ms.map(|time| now_ms.saturating_sub(time) / 1_000);
    seconds.map_or_else(|| "unknown".into(), |seconds| span(Duration::from_secs(seconds)))
}
