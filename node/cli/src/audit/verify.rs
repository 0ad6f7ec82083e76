//! `spine audit verify`: checks the hash chain of the audit records.

#![expect(clippy::disallowed_methods, reason = "these are the user's files, not the node's")]

use std::{
    fs::File,
    io::BufReader,
    path::{Path, PathBuf},
};

use clap::Args;
use serde::Serialize;
use spine_client::proto as v1;
use spine_core::{
    Index,
    audit::{BrokenLink, ChainVerifier, ReadableRecord},
};
use spine_file::limits::SMALL_FILE_BYTES_MAX;

use super::record::RecordRow;
use crate::{
    Connection, Format, Streams,
    exit::Failure,
    facts::{Fact, Report, print_report},
    progress,
};

const PARTIAL: &str =
    "only whole records can be verified, and reading those needs the right to read governance";

/// Options of `spine audit verify`.
#[derive(Args, Debug)]
pub(super) struct Verify {
    /// Check a file that `spine audit -o json` wrote, instead of the cluster's records
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

/// Result of a complete check.
#[derive(Debug, Default, Serialize)]
struct VerifyReport {
    records: u64,
    first_index: Option<u64>,
    last_index: Option<u64>,
    /// Hash of the last record. It covers all records before.
    last_hash: Option<String>,
}

impl Report for VerifyReport {
    fn facts(&self) -> Vec<Fact> {
        let mut facts = vec![Fact::new("verified records", &self.records)];
        if let (Some(first), Some(last), Some(hash)) = (self.first_index, self.last_index, &self.last_hash) {
            facts.push(Fact::new("indexes", &format!("{first} to {last}")));
            facts.push(Fact::new("last hash", hash));
        }
        facts
    }
}

/// Check in progress.
#[derive(Default)]
struct Verification {
    verifier: ChainVerifier,
    report: VerifyReport,
}

impl Verification {
    fn add(&mut self, record: &ReadableRecord) -> Result<(), BrokenLink> {
        // A record that can't be converted back has a part that Spine never writes.
        let linked = record.linked().ok_or(BrokenLink::Changed(Index(record.index)))?;
        self.verifier.verify(&linked)?;
        self.report.records += 1;
        self.report.first_index.get_or_insert(record.index);
        self.report.last_index = Some(record.index);
        self.report.last_hash = Some(record.hash.clone());
        Ok(())
    }
}

impl Verify {
    pub(super) async fn run(
        &self,
        streams: &mut Streams<'_>,
        connection: &Connection,
        format: Format,
    ) -> Result<(), Failure> {
        let mut verification = Verification::default();
        if let Some(file) = &self.file {
            let _spinner = progress::spinner(streams, "verifying");
            read(file, &mut verification)?;
        } else {
            let audit = connection.client(streams).await?.audit;
            let _spinner = progress::spinner(streams, "verifying");
            let mut from = 0;
            loop {
                let page = audit.page(v1::AuditFilter::default(), from).await?;
                if page.restricted {
                    return Err(Failure::GuardFailed(PARTIAL.into()));
                }
                for record in page.records {
                    verification.add(&RecordRow::from(record).0).map_err(broken)?;
                }
                if !page.more {
                    break;
                }
                from = page.next_index;
            }
        }
        print_report(streams, format, &verification.report)
    }
}

fn broken(link: BrokenLink) -> Failure {
    Failure::Other(link.to_string())
}

fn read(path: &Path, verification: &mut Verification) -> Result<(), Failure> {
    let unreadable = |error| Failure::Other(format!("can't read {}: {error}", path.display()));
    // An export may have any number of records, so the bound is that of a line.
    let mut file = BufReader::new(File::open(path).map_err(unreadable)?);
    let lines = std::iter::from_fn(|| spine_file::read_line(&mut file, SMALL_FILE_BYTES_MAX).transpose());
    for (number, line) in lines.enumerate() {
        let record: ReadableRecord = serde_json::from_slice(line.map_err(unreadable)?.trim_ascii_end())
            .map_err(|error| {
                let place = format!("{}:{}", path.display(), number + 1);
                Failure::Other(format!("{place}: this line is no audit record, or was changed: {error}"))
            })?;
        if number == 0 && record.hash.bytes().all(|digit| digit == b'0') {
            return Err(Failure::Other(format!("{} has no hashes: {PARTIAL}", path.display())));
        }
        verification.add(&record).map_err(broken)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use spine_core::{
        Command, Entry, GovernanceChange, GovernanceUpdate, Guard, Put, RULES_KNOWN, Repeat, Request, State,
        Time,
        access::{AccessSettings, Mode},
    };

    use super::*;

    /// Export of the records of a few puts.
    fn export() -> String {
        let mut state = State::new();
        let mut settings = AccessSettings::default();
        settings.mode = Mode::Writes;
        let govern = GovernanceUpdate::always(GovernanceChange::SetSettings(settings));
        let put = |key: &'static str| {
            Command::Put(Put {
                key: key.into(),
                value: "value".into(),
                flags: 0,
                lease: None,
                guard: Guard::Always,
                repeat: Repeat::Skip,
            })
        };
        let commands =
            [Command::RulesRaise(RULES_KNOWN), Command::Governance(Box::new(govern)), put("a"), put("b")];
        state.apply(&Entry {
            time: Time(0),
            wall: spine_core::WallTime(1_798_000_000_123),
            requests: commands.map(Request::internal).into(),
        });
        let records = state.audit().records(Index(0));
        let lines =
            records.map(|linked| serde_json::to_string(&ReadableRecord::from(&linked)).unwrap() + "\n");
        lines.collect()
    }

    /// Verifies a file with this content.
    fn verify(content: &[u8]) -> Result<VerifyReport, String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.json");
        std::fs::write(&path, content).unwrap();
        let mut verification = Verification::default();
        match read(&path, &mut verification) {
            Ok(()) => Ok(verification.report),
            Err(failure) => Err(failure.line().unwrap_or_default()),
        }
    }

    #[test]
    fn one_flipped_byte_is_found() {
        let export = export();
        let report = verify(export.as_bytes()).unwrap();
        assert_eq!((report.records, report.last_index), (3, Some(4)));
        for at in 0..export.trim_end().len() {
            let mut flipped = export.clone().into_bytes();
            flipped[at] ^= 1;
            assert!(verify(&flipped).is_err(), "byte {at} of {export}");
        }
    }

    #[test]
    fn a_missing_record_is_named() {
        let export = export();
        let lines: Vec<_> = export.lines().collect();
        let error = verify([lines[0], lines[2]].join("\n").as_bytes()).unwrap_err();
        assert!(error.contains("index 4 doesn't follow the one at index 2"), "{error}");
    }
}
