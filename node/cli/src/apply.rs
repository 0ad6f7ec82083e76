//! `spine apply`: makes the cluster match files.
//!
//! ```text
//! files ──► document ──► item ──┐
//!                               ├──► plan ──► diff, or write
//!           cluster, record ────┘
//! ```
//!
//! Only `files`, `cluster` and `write` do I/O. `spine config write` uses the same files and the same order of
//! config entries.
//!
//! Invariants:
//! - Nothing is written before all items are checked.
//! - A set owns an item only while the item has the create index in the set's record. Only such items are
//!   pruned, and none that another set owns too, or that a token, a role or an invitation has.

pub(super) mod cluster;
pub(super) mod config_order;
pub(super) mod diff;
pub(super) mod document;
mod external;
mod fields;
pub(super) mod files;
pub(super) mod item;
mod plan;
mod record;
mod view;
mod write;

use std::{io, path::PathBuf};

use clap::Args;
use serde::Serialize;
use serde_json::json;

use self::{
    plan::{Action, Plan, Step},
    record::SetName,
};
use crate::{
    Connection, Format, Printing, Streams,
    effects::{self, Consent},
    exit::Failure,
    items::EARLIER_LOGINS,
    limits::PRINTED_ERRORS_MAX,
    print,
};

/// Greatest number of calls in progress, of those that are made for each item.
const CONCURRENT_CALLS: usize = 32;
/// Content that those calls may carry together. They share the connection, and each has its own timeout.
const CONCURRENT_BYTES: usize = 512 << 10;

/// Make the cluster match files.
#[derive(Args, Debug)]
pub struct Apply {
    /// Files in HCL or JSON, directories with them, or - for standard input
    #[arg(short = 'f', long = "file", value_name = "PATH", required = true, num_args = 1..)]
    paths: Vec<PathBuf>,
    /// Write nothing, and show what would change. The exit code is 8 if anything would
    #[arg(long, alias = "dry-run")]
    diff: bool,
    /// Name of this set of files. The cluster records which items it has created
    #[arg(long, value_name = "NAME")]
    set: Option<SetName>,
    /// Remove the items that this set has created and that the files no longer have
    #[arg(long, requires = "set")]
    prune: bool,
    /// Accept a path that defines nothing. With --prune, this can remove the whole set
    #[arg(long)]
    allow_empty: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

impl Apply {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let found = files::read(&self.paths, streams)?;
        let mut problems = found.problems;
        let items = item::read_all(found.documents, &mut problems);
        refuse(streams, problems)?;
        if let Some(path) = found.empty.first().filter(|_| !self.allow_empty) {
            return Err(Failure::Other(format!(
                "{path} defines nothing, so nothing was written; if that is intended, add --allow-empty"
            )));
        }

        let client = self.connection.client(streams).await?;
        let set = self.set.as_ref();
        let mut problems = Vec::new();
        let mut observed = cluster::observe(&client, &items, set, &mut problems).await?;
        // A run that writes assumes nothing: it would end with success, and leave an old key in force.
        if self.diff {
            for id in observed.assume_hidden_secrets(&items) {
                let _ = writeln!(
                    streams.err,
                    "warning: the secret of {id} isn't compared: reading it needs the right to write mesh"
                );
            }
        }
        let plan = Plan::new(&items, &observed, self.prune, &mut problems);
        if !self.diff {
            problems.extend(cluster::missing_rights(&client, &plan, set).await?);
        }
        refuse(streams, problems)?;

        // A closed pipe must neither stop the writes nor hide the exit code.
        for warning in &observed.warnings {
            let _ = writeln!(streams.err, "warning: {warning}");
        }
        if plan.unpruned > 0 {
            let count = plan.unpruned;
            let _ = writeln!(
                streams.err,
                "note: the files lack {count} of this set's items; --prune removes them"
            );
        }
        let written = plan.steps.iter().filter_map(|step| Some(step.after.as_ref()?.item));
        crate::config::warn_of_entries(streams, written.clone());
        for item::Item { id, place, ignored, .. } in written.clone().filter(|item| !item.ignored.is_empty()) {
            let _ = writeln!(streams.err, "warning: {place}: {id}: these fields have no effect: {ignored}");
        }
        for warning in plan.steps.iter().flat_map(|step| self.side_effects(step)) {
            let _ = writeln!(streams.err, "warning: {warning}");
        }
        let planned = write::planned(&plan);
        streams.announce(&effects::preview(&client, planned).await, self.consent.yes || self.diff)?;
        if self.diff {
            let printed = self.print_diff(streams, &plan);
            return if plan.steps.is_empty() { Ok(printed?) } else { Err(Failure::Differs) };
        }
        let mut done = Vec::new();
        let result = write::carry_out(&client, &plan, set, |step| {
            done.push(step);
            if self.printing.output == Format::Table {
                let _ = print::line(streams, &[format!("{} {}", step.action().past(), step.id)]);
            }
        })
        .await;
        crate::config::warn_of_outages(&client, streams, written).await;
        let printed = self.print_summary(streams, &plan, &done);
        let Err(stop) = result else {
            return Ok(printed?);
        };
        let _ = writeln!(
            streams.err,
            "{} of {} changes are written; {}. Run the command again to finish",
            done.len(),
            plan.steps.len(),
            stop.state
        );
        Err(stop.failure)
    }

    /// Effects of a step that neither its files nor its line of output show.
    fn side_effects(&self, step: &Step<'_>) -> Vec<String> {
        let (id, mut effects) = (step.id, Vec::new());
        if step.after.as_ref().is_some_and(|after| after.item.is_attachment_foreign) {
            effects.push(step.problem(
                "its content is that of a hidden file, or of one outside the given directories and the working directory",
            ));
        }
        // A diff has the lost fields among its lines.
        let lost = if self.diff { Vec::new() } else { diff::lost_fields(step) };
        if !lost.is_empty() {
            effects.push(format!("{id} loses what the files don't have: {}", lost.join(", ")));
        }
        if id.kind == item::Kind::BindingRule && step.before.is_some() {
            effects.push(format!("{id}: {EARLIER_LOGINS}"));
        }
        effects
    }

    fn print_diff(&self, streams: &mut Streams<'_>, plan: &Plan<'_>) -> io::Result<()> {
        if self.printing.output == Format::Table {
            for step in &plan.steps {
                print::line(streams, &[format!("{} {}", step.action().sign(), step.id)])?;
                for line in diff::lines(step) {
                    print::line(streams, &[format!("    {line}")])?;
                }
            }
        }
        self.print_summary(streams, plan, &Vec::from_iter(&plan.steps))
    }

    /// Prints the totals of some steps of the plan, or for programs these steps.
    fn print_summary(
        &self,
        streams: &mut Streams<'_>,
        plan: &Plan<'_>,
        steps: &[&Step<'_>],
    ) -> io::Result<()> {
        let unchanged = plan.unchanged;
        if self.printing.output != Format::Table {
            let rows = steps.iter().map(|step| ChangeRow {
                action: step.action().verb(),
                kind: step.id.kind.as_str(),
                name: &step.id.name,
                diff: self.diff.then(|| diff::lines(step)),
            });
            let all = json!({"changes": rows.collect::<Vec<_>>(), "unchanged": unchanged});
            return print::data(streams, self.printing.output, &all);
        }
        if steps.len() < plan.steps.len() {
            return Ok(());
        }
        let totals = [Action::Create, Action::Change, Action::Remove].map(|action| {
            let total = steps.iter().filter(|step| step.action() == action).count();
            if self.diff {
                format!("{total} to {}", action.verb())
            } else {
                format!("{total} {}", action.past())
            }
        });
        writeln!(streams.out, "{}, {unchanged} unchanged", totals.join(", "))
    }
}

#[derive(Serialize)]
struct ChangeRow<'a> {
    action: &'static str,
    kind: &'static str,
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    diff: Option<Vec<String>>,
}

/// Number of calls for these items that may be in progress at once.
fn concurrent_calls<'a>(items: impl IntoIterator<Item = &'a item::Item>) -> usize {
    let sizes = items.into_iter().map(|item| match &item.content {
        item::Content::Key { value, .. } => value.len(),
        item::Content::Object(_, fields) => fields.to_string().len(),
        item::Content::Config(_, json) => json.len(),
        item::Content::Registration(_) => 0,
    });
    (CONCURRENT_BYTES / sizes.fold(1, usize::max)).clamp(1, CONCURRENT_CALLS)
}

/// Items that files define for this command, and their problems. `None` if they have no such item.
pub(super) fn read_offline(
    paths: &[PathBuf],
    streams: &mut Streams<'_>,
) -> Option<(Vec<String>, Vec<String>)> {
    // The warnings about other files are for those who apply them.
    let quiet =
        &mut Streams { err: &mut io::sink(), out: &mut *streams.out, input: &mut io::empty(), ..*streams };
    let files::Files { documents, mut problems, .. } =
        files::read(paths, quiet).ok().filter(|it| !it.documents.is_empty())?;
    let items = item::read_all(documents, &mut problems);
    let unreadable = items.iter().filter(|item| match &item.content {
        item::Content::Object(_, fields) => {
            fields["Rules"].as_str().is_some_and(|it| spine_model::rules::decode_rules(it).is_none())
        }
        _ => false,
    });
    problems.extend(unreadable.map(|item| format!("{}: the rules of {} are invalid", item.place, item.id)));
    Some((items.iter().map(|item| item.id.to_string()).collect(), problems))
}

/// Prints the problems that a check has found, and fails if there are any.
pub(super) fn refuse(streams: &mut Streams<'_>, problems: Vec<String>) -> Result<(), Failure> {
    let summary = match &problems[..] {
        [] => return Ok(()),
        [only] => format!("{only}; nothing was written"),
        many if many.len() > PRINTED_ERRORS_MAX => {
            format!(
                "{} errors, of which the first {PRINTED_ERRORS_MAX} are shown; nothing was written",
                many.len()
            )
        }
        several => format!("{} errors; nothing was written", several.len()),
    };
    if problems.len() > 1 {
        for problem in problems.into_iter().take(PRINTED_ERRORS_MAX) {
            // A closed pipe must not hide the exit code.
            let _ = writeln!(streams.err, "error: {problem}");
        }
    }
    Err(Failure::GuardFailed(summary))
}
