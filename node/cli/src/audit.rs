//! `spine audit`: shows who changed what, when, and with which credential.

mod keep;
mod record;
mod verify;

use clap::{Args, Subcommand};
use spine_client::{Client, proto as v1};
use spine_core::{Ttl, WallTime};
use spine_replica::world::clock::{Clock, OsClock};
use spine_server::config::Span;

use self::record::RecordRow;
use super::{
    Connection, Format, Printing, Streams,
    exit::Failure,
    limits::HELD_BYTES_MAX,
    print::{self, ListPrinter, Row},
};

/// Show who changed what, when, and with which credential: one record for each change in the modes writes and
/// all. Without the right to read governance, you see the items that you may write
#[derive(Args, Debug)]
pub struct Audit {
    #[command(subcommand)]
    command: Option<AuditCommand>,
    #[command(flatten)]
    wanted: Wanted,
    /// Continue with new records as they are made, until interrupted
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum AuditCommand {
    /// Check the hash chain of the records, and name the first one that was changed or is missing
    Verify(verify::Verify),
    /// Show or set how many records are kept, and for how long
    Keep(keep::Keep),
}

/// Options that select records.
#[derive(Args, Debug)]
struct Wanted {
    /// Changes of this key
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    key: Option<String>,
    /// Changes of the keys and secrets with this prefix
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<String>,
    /// Changes or reads of this secret
    #[arg(long, value_name = "NAME", conflicts_with_all = ["key", "prefix"])]
    secret: Option<String>,
    /// Show reads instead of changes: the first one of each version of a secret by each credential
    #[arg(long, conflicts_with_all = ["key", "service"])]
    reads: bool,
    /// Changes of this service, of its sidecars, and of its splits, intentions and other config entries
    #[arg(long, value_name = "SERVICE")]
    service: Option<String>,
    #[command(flatten)]
    origin: ChangeFilter,
    /// Changes from this index on
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    from_index: u64,
}

/// Options that select changes by their author and their time, in every history.
#[derive(Args, Debug)]
pub(crate) struct ChangeFilter {
    /// Changes by this author, as the history names it. `spine audit` also takes an accessor ID, or the subject of a grant
    #[arg(long, value_name = "NAME")]
    principal: Option<String>,
    /// Changes from this time on, such as 2026-12-24T08:00:00Z, or 1h for the last hour
    #[arg(long, value_name = "TIME", value_parser = moment)]
    since: Option<WallTime>,
    /// Changes before this time
    #[arg(long, value_name = "TIME", value_parser = moment)]
    until: Option<WallTime>,
}

impl ChangeFilter {
    pub(crate) fn is_empty(&self) -> bool {
        self.principal.is_none() && self.since.is_none() && self.until.is_none()
    }

    /// True if a change is wanted. One whose time is unknown passes no bound of times.
    pub(crate) fn accepts(&self, author: &str, time_ms: Option<u64>) -> bool {
        let operator = author.strip_prefix("operator ").and_then(|rest| rest.split(' ').next());
        let is_author = |name: &String| {
            name == author || operator == Some(name.strip_prefix("operator ").unwrap_or(name))
        };
        self.principal.as_ref().is_none_or(is_author)
            && self.since.is_none_or(|since| time_ms.is_some_and(|time| since.0 <= time))
            && self.until.is_none_or(|until| time_ms.is_some_and(|time| time < until.0))
    }
}

impl Wanted {
    fn filter(&self) -> v1::AuditFilter {
        let key = self.key.as_ref().or(self.prefix.as_ref());
        v1::AuditFilter {
            key: key.map(|key| key.clone().into()),
            is_prefix: self.prefix.is_some(),
            service: self.service.clone(),
            secret: self.secret.clone(),
            reads: self.reads,
            principal: self.origin.principal.clone(),
            since_ms: self.origin.since.map(|time| time.0),
            until_ms: self.origin.until.map(|time| time.0),
        }
    }
}

impl Audit {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let format = self.printing.output;
        match &self.command {
            Some(AuditCommand::Verify(verify)) => return verify.run(streams, &self.connection, format).await,
            Some(AuditCommand::Keep(keep)) => return keep.run(streams, &self.connection, format).await,
            None => {}
        }
        let client = self.connection.client(streams).await?;
        let next = self.list(&client, streams).await?;
        if self.follow {
            self.follow(&client, streams, next).await?;
        }
        Ok(())
    }

    /// Prints the records that exist. Returns the index after them.
    async fn list(&self, client: &Client, streams: &mut Streams<'_>) -> Result<u64, Failure> {
        let format = self.printing.output;
        let mut table = (format == Format::Table).then(|| ListPrinter::new::<RecordRow>(streams, format));
        let mut next = Some(self.wanted.from_index);
        let mut end = 0;
        if let Some(table) = &mut table {
            // The columns need the widths of all records. Those that aren't held are read a second time.
            let (mut held, mut bytes, mut unmeasured) = (Vec::new(), 0, next);
            while let Some(from) = unmeasured {
                let page = client.audit.page(self.wanted.filter(), from).await?;
                unmeasured = page.more.then_some(page.next_index);
                let rows: Vec<_> = page.records.into_iter().map(RecordRow::from).collect();
                table.measure(&rows);
                if bytes < HELD_BYTES_MAX {
                    bytes += size_of_val(&*rows) + serde_json::to_vec(&rows).map_or(0, |json| json.len());
                    held.extend(rows);
                    (next, end) = (unmeasured, page.next_index);
                }
            }
            table.print(streams, &held)?;
        }
        while let Some(from) = next {
            let page = client.audit.page(self.wanted.filter(), from).await?;
            (next, end) = (page.more.then_some(page.next_index), page.next_index);
            let rows: Vec<_> = page.records.into_iter().map(RecordRow::from).collect();
            match &mut table {
                Some(table) => table.print(streams, &rows)?,
                None => rows.iter().try_for_each(|row| print_record(streams, format, row))?,
            }
        }
        table.map_or(Ok(()), |table| table.finish(streams))?;
        streams.out.flush()?;
        Ok(end)
    }

    async fn follow(&self, client: &Client, streams: &mut Streams<'_>, from: u64) -> Result<(), Failure> {
        let mut records = client.audit.follow(self.wanted.filter(), from);
        loop {
            for row in records.next().await?.into_iter().map(RecordRow::from) {
                print_record(streams, self.printing.output, &row)?;
            }
            streams.out.flush()?;
        }
    }
}

/// Prints one more record: a line of a table, a line of JSON, or an item of a list in YAML.
fn print_record(streams: &mut Streams<'_>, format: Format, row: &RecordRow) -> std::io::Result<()> {
    match format {
        Format::Table => print::line(streams, &row.cells()),
        Format::Json => writeln!(streams.out, "{}", serde_json::to_string(row)?),
        Format::Yaml => print::data(streams, format, &[row]),
    }
}

/// Parses a time, or a duration before now.
fn moment(text: &str) -> Result<WallTime, &'static str> {
    if let Ok(Span(ago)) = text.parse() {
        return Ok(WallTime(OsClock.wall().0.saturating_sub(Ttl::from(ago).0)));
    }
    let since_epoch = humantime::parse_rfc3339_weak(text)
        .ok()
        .and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    let since_epoch =
        since_epoch.ok_or("expected a time such as 2026-12-24T08:00:00Z, or 1h for an hour ago")?;
    Ok(WallTime(Ttl::from(since_epoch).0))
}
