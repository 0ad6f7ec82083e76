//! `spine kv history`: the revisions that have changed a prefix.

use clap::Args;
use serde::Serialize;
use spine_client::{Client, KeyRange, proto as v1};
use spine_core::WallTime;

use crate::{
    Format, Streams,
    exit::Failure,
    print::{self, Row},
};

#[derive(Args, Debug)]
pub(super) struct History {
    /// Only keys with this prefix
    #[arg(default_value = "")]
    prefix: String,
    /// Number of revisions to show, the newest first
    #[arg(long, default_value_t = 50, value_name = "N")]
    limit: usize,
    #[command(flatten)]
    filter: crate::audit::ChangeFilter,
}

/// Everything that the cluster keeps of a prefix's history.
#[derive(Debug, Default)]
pub(super) struct Revisions {
    /// The oldest first.
    all: Vec<v1::KeyRevision>,
    compacted: u64,
    complete_since: Option<u64>,
}

impl History {
    pub(super) async fn run(
        self,
        client: &Client,
        format: Format,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let Revisions { mut all, compacted, .. } = Revisions::read(client, &self.prefix).await?;
        all.retain(|revision| self.filter.accepts(&revision.author, revision.time_ms));
        let rows: Vec<_> = all.iter().rev().take(self.limit).map(RevisionRow::from).collect();
        print::rows(streams, format, &rows)?;
        if all.len() > rows.len() {
            writeln!(
                streams.err,
                "note: {} earlier revisions are kept; --limit shows more",
                all.len() - rows.len()
            )?;
        } else if compacted > 1 {
            writeln!(
                streams.err,
                "note: the history begins at revision {compacted}; earlier values are only in backups"
            )?;
        }
        Ok(())
    }
}

impl Revisions {
    pub(super) async fn read(client: &Client, prefix: &str) -> Result<Self, Failure> {
        let (mut revisions, mut next) = (Self::default(), Some(0));
        while let Some(from) = next {
            let page = client.kv.history(KeyRange::prefix(prefix), from).await?;
            revisions.all.extend(page.revisions);
            (revisions.compacted, revisions.complete_since) =
                (page.compacted_revision, page.complete_since_ms);
            next = page.next_revision;
        }
        Ok(revisions)
    }

    /// Revision at which the prefix was as at a time. `None`: it hasn't changed since.
    ///
    /// # Errors
    /// The history doesn't tell. Nothing is guessed.
    pub(super) fn at(&self, time: WallTime) -> Result<Option<u64>, &'static str> {
        let is_later = |revision: &v1::KeyRevision| revision.time_ms.is_some_and(|it| it > time.0);
        let first_later = self.all.iter().position(is_later).unwrap_or(self.all.len());
        match self.all[..first_later].last() {
            Some(before) if before.time_ms.is_none() => Err("the time of a change around then isn't known"),
            None if self.complete_since.is_none_or(|since| since > time.0) => {
                Err("the history doesn't reach back so far")
            }
            Some(_) | None => Ok(self.all.get(first_later).map(|later| later.revision - 1)),
        }
    }
}

#[derive(Serialize)]
struct RevisionRow {
    revision: u64,
    time: Option<String>,
    author: String,
    written: u64,
    deleted: u64,
    first_key: String,
    text: String,
}

impl From<&v1::KeyRevision> for RevisionRow {
    fn from(row: &v1::KeyRevision) -> Self {
        Self {
            revision: row.revision,
            time: row.time_ms.map(|time| WallTime(time).to_string()),
            author: row.author.clone(),
            written: row.written,
            deleted: row.deleted,
            first_key: String::from_utf8_lossy(&row.first_key).into_owned(),
            text: row.text.clone(),
        }
    }
}

impl Row for RevisionRow {
    const HEADER: &'static [&'static str] = &["REVISION", "TIME", "CHANGE"];

    fn cells(&self) -> Vec<String> {
        // A server of release 0.7 sends no sentence.
        let change = if self.text.is_empty() { &self.first_key } else { &self.text };
        vec![self.revision.to_string(), self.time.clone().unwrap_or_default(), change.clone()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_becomes_a_revision_only_if_the_history_tells() {
        let revision =
            |(revision, time_ms)| v1::KeyRevision { revision, time_ms, ..v1::KeyRevision::default() };
        let all = [(12, Some(100)), (15, None), (20, Some(300)), (31, Some(400))].map(revision).into();
        let history = Revisions { all, compacted: 9, complete_since: Some(50) };
        let at = |time| history.at(WallTime(time)).map_err(drop);
        let expected = [Err(()), Ok(Some(11)), Err(()), Ok(Some(30)), Ok(Some(30)), Ok(None)];
        assert_eq!([49, 50, 200, 300, 399, 400].map(at), expected);
    }
}
