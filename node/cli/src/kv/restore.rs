//! `spine kv restore`: makes the keys of a prefix as they were at a moment. These are ordinary writes, so watchers
//! see changes, and the restore itself can be taken back.

mod plan;

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use spine_client::{Client, Compare, Error, KeyRange, Op, proto as v1};
use spine_core::{Key, WallTime};
use spine_replica::world::clock::{Clock, OsClock};

use self::plan::{Change, Plan};
use super::{history::Revisions, listing::Listing};
use crate::{Connection, Format, Streams, exit::Failure, grant, print, progress, snapshot};

/// Number of changes that are shown before the question.
const CHANGES_SHOWN: usize = 20;

#[derive(Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct Restore {
    /// Prefix of the keys
    prefix: String,
    #[command(flatten)]
    source: Source,
    /// Delete the keys that didn't exist then
    #[arg(long)]
    prune: bool,
    /// Write nothing, and show what would change. The exit code is 8 if anything would
    #[arg(long, alias = "dry-run")]
    diff: bool,
    /// Go on although the prefix had no key then. With --prune, this deletes all
    #[arg(long)]
    allow_empty: bool,
    /// Don't ask. Without a terminal this is required
    #[arg(long)]
    yes: bool,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct Source {
    /// Revision to return to. `spine kv history` shows them; take the one before the mistake
    #[arg(long)]
    revision: Option<u64>,
    /// Time to return to, such as 2026-12-24T08:00:00Z, or 20m for that long ago
    #[arg(long, value_parser = moment, value_name = "TIME")]
    at: Option<WallTime>,
    /// Backup to take the keys from, such as a file in the folder `backups` of a server's data directory
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
}

impl Restore {
    pub(super) async fn run(
        self,
        connection: &Connection,
        format: Format,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let client = connection.lasting_client(streams).await?;
        self.check_rights(&client).await?;
        // The source first, so that a compaction can only fail the command before its first write.
        let wanted = self.wanted(&client, streams).await?;
        if wanted.is_empty() && !self.allow_empty {
            let problem = format!(
                "{:?} had no key then; check the prefix and the time, or add --allow-empty",
                self.prefix
            );
            return Err(Failure::GuardFailed(problem));
        }
        let (present, revision) = Listing::whole(&client, streams, &self.prefix, None).await?;
        let plan = Plan::new(self.prefix.as_bytes(), wanted, present, self.prune);
        for (key, reason) in &plan.skipped {
            writeln!(streams.err, "warning: {:?} is left as it is: {reason}", String::from_utf8_lossy(key))?;
        }
        if self.diff {
            print_changes(&plan, format, streams)?;
            return if plan.changes.is_empty() { Ok(()) } else { Err(Failure::Differs) };
        }
        if !plan.changes.is_empty() {
            self.confirm(&plan, streams)?;
            let written = write(&client, &plan, streams).await;
            let prefix = shell_word(&self.prefix);
            let way_back = format!("spine kv restore {prefix} --revision {revision} --prune --allow-empty");
            if written.is_ok() || plan.transactions().count() > 1 {
                writeln!(streams.err, "to take this back: {way_back}")?;
            }
            written?;
        }
        print_summary(&plan, format, streams)?;
        match plan.too_large {
            0 => Ok(()),
            count => Err(Failure::Other(format!(
                "{count} values are too large for this API; restore them with etcd's"
            ))),
        }
    }

    /// Checks the rights to the whole prefix. Hidden keys would look absent, and a part would look like the whole.
    async fn check_rights(&self, client: &Client) -> Result<(), Error> {
        let range = KeyRange::prefix(&self.prefix);
        client.kv.count(range.clone()).await?;
        if !self.diff {
            // The rights for a transaction don't depend on its condition, and this one never holds.
            let never = Compare::mod_revision(format!("{}-", self.prefix), u64::MAX);
            client.kv.txn().when(never).then(Op::delete(range)).commit().await?;
        }
        Ok(())
    }

    async fn wanted(&self, client: &Client, streams: &mut Streams<'_>) -> Result<Vec<v1::KeyValue>, Failure> {
        let revision = match &self.source {
            Source { from: Some(file), .. } => return keys_in_backup(file, &self.prefix, streams),
            Source { at: Some(time), .. } if *time > OsClock.wall() => {
                return Err(Failure::Usage(format!("{time} is in the future")));
            }
            Source { at: Some(time), .. } => {
                let unknown = |reason| {
                    Failure::GuardFailed(format!(
                        "{reason}; take a revision from `spine kv history`, or a backup with --from"
                    ))
                };
                let revision = Revisions::read(client, &self.prefix).await?.at(*time).map_err(unknown)?;
                match revision {
                    Some(revision) => writeln!(
                        streams.err,
                        "note: {time} is revision {revision}; to repeat this, give --revision {revision}"
                    )?,
                    None => writeln!(streams.err, "note: nothing has changed since {time}")?,
                }
                revision
            }
            Source { revision, .. } => *revision,
        };
        match Listing::whole(client, streams, &self.prefix, revision).await {
            Err(Failure::Client(Error::Refused(refusal))) if refusal.code == "compacted" => Err(
                Failure::GuardFailed(format!("{}; take the keys from a backup with --from", refusal.message)),
            ),
            listed => Ok(listed?.0),
        }
    }

    fn confirm(&self, plan: &Plan, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let transactions = plan.transactions().count();
        if transactions > 1 {
            writeln!(
                streams.err,
                "note: this takes {transactions} transactions, so clients may see a part of it"
            )?;
        }
        if self.yes {
            return Ok(());
        }
        for change in plan.changes.iter().take(CHANGES_SHOWN) {
            writeln!(streams.err, "{change}")?;
        }
        let count = plan.changes.len();
        streams.require_consent(
            &format!("Change {count} keys?"),
            format!("{count} keys would change; see them with --diff, and write them with --yes"),
        )
    }
}

/// Writes each key only if it is still as it was read.
async fn write(client: &Client, plan: &Plan, streams: &mut Streams<'_>) -> Result<(), Failure> {
    let bar = progress::steps(streams, "restoring", plan.changes.len());
    let mut done = 0;
    for changes in plan.transactions() {
        let add = |txn: spine_client::Txn, change: &Change| {
            let key = change.key.clone();
            let op = match &change.after {
                Some(v1::KeyValue { value, flags, .. }) => Op::put_with(v1::PutRequest {
                    key: key.clone(),
                    value: value.clone(),
                    flags: *flags,
                    ..Default::default()
                }),
                None => Op::delete(KeyRange::Key(key.clone())),
            };
            txn.when(Compare::mod_revision(key, change.before.as_ref().map_or(0, |it| it.mod_revision)))
                .then(op)
        };
        let failure = match changes.iter().fold(client.kv.txn(), add).commit().await {
            Ok(response) if response.held => {
                done += changes.len();
                bar.inc(changes.len() as u64);
                continue;
            }
            Ok(_) => Failure::GuardFailed("somebody has changed one of the keys meanwhile".into()),
            Err(error) => error.into(),
        };
        drop(bar);
        writeln!(
            streams.err,
            "the first {done} of {} changes are written; the same revision or backup finishes the rest",
            plan.changes.len()
        )?;
        return Err(failure);
    }
    Ok(())
}

fn print_changes(plan: &Plan, format: Format, streams: &mut Streams<'_>) -> Result<(), Failure> {
    if format != Format::Table {
        let row =
            |change: &Change| json!({ "action": change.verb(), "key": String::from_utf8_lossy(&change.key) });
        return Ok(print::data(
            streams,
            format,
            &json!({ "changes": plan.changes.iter().map(row).collect::<Vec<_>>() }),
        )?);
    }
    for change in &plan.changes {
        print::line(streams, &[change.to_string()])?;
        for line in change.lines() {
            print::line(streams, &[format!("    {line}")])?;
        }
    }
    Ok(())
}

fn print_summary(plan: &Plan, format: Format, streams: &mut Streams<'_>) -> Result<(), Failure> {
    let [created, changed, deleted] = ["create", "change", "delete"]
        .map(|verb| plan.changes.iter().filter(|change| change.verb() == verb).count());
    let newer = plan.newer;
    let summary = json!({ "created": created, "changed": changed, "deleted": deleted, "newer_kept": newer });
    let kept =
        if newer > 0 { format!(", {newer} newer keys kept (--prune removes them)") } else { String::new() };
    let line = format!("{created} created, {changed} changed, {deleted} deleted{kept}");
    print::brief(streams, format, &summary, line)
}

fn keys_in_backup(file: &Path, prefix: &str, streams: &Streams<'_>) -> Result<Vec<v1::KeyValue>, Failure> {
    let state = snapshot::read_backup(file, streams)?.state;
    let rows = state.kv().rows(&spine_core::KeyRange::prefix(Key::from(prefix.to_owned())));
    let encode = |(key, row): (Key, std::sync::Arc<spine_core::KvRow>)| v1::KeyValue {
        key,
        value: row.value.clone(),
        flags: row.flags,
        // The plan asks only whether there is one.
        lease: row.is_held().then(Default::default),
        ..v1::KeyValue::default()
    };
    Ok(rows.map(encode).collect())
}

/// Parses a time, or a duration before now.
fn moment(text: &str) -> Result<WallTime, &'static str> {
    let ago = |ago: std::time::Duration| {
        WallTime(OsClock.wall().0.saturating_sub(ago.as_millis().try_into().unwrap_or(u64::MAX)))
    };
    grant::time(text)
        .or_else(|_| crate::duration(text).map(ago))
        .map_err(|_| "write a time such as 2026-12-24T08:00:00Z, or 20m")
}

/// Text as one word of a shell.
fn shell_word(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
