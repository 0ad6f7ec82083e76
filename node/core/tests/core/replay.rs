//! Logs at each released feature level, with the digests that their release computed. These digests must never
//! change: servers replay old entries at each start, and servers of two releases apply the same log.
//!
//! The files in `tests/logs` hold the encoded entries, so the check doesn't depend on the code that made them. Each
//! line is one log: `LEVEL NAME DIGEST HISTORY ENTRY…`. There are seeded random commands, and the commands of the
//! golden scripts. `UPDATE_GOLDENFILES=1` records the released levels that have no log. A file is never written again.
//!
//! If this test fails, give the change a [`Feature`](spine_core::Feature) of the newest level.

// The ban on reading the environment is for the core itself.
#![allow(clippy::disallowed_methods)]

use std::{
    fmt::Write as _,
    fs::{self, File},
    io::{self, Write as _},
    ops::Range,
    path::{Path, PathBuf},
};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use spine_core::{Command, Entry, RULES_KNOWN, RULES_MIN, Request, State, Time, WallTime, codec};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    effects::seeded,
    script::{self, Script},
};

/// Number of random logs for each level.
const SEEDS: u8 = 12;
/// Size of the largest entry that is recorded, in bytes.
const ENTRY_BYTES_MAX: usize = 8 << 10;

#[test]
fn recorded_logs_keep_their_digests() {
    let mut logs = recorded_logs();
    let level = |log: &String| log.split(' ').next().and_then(|level| level.parse::<u32>().ok());
    // The newest level isn't released yet.
    let missing = logs.iter().filter_map(level).max().unwrap_or(0) + 1..RULES_KNOWN;
    if !missing.is_empty() {
        let may_write = std::env::var_os("UPDATE_GOLDENFILES").is_some();
        assert!(may_write, "the levels {missing:?} have no logs; UPDATE_GOLDENFILES=1 records them");
        record(missing);
        logs = recorded_logs();
    }
    let mut changed = Vec::new();
    for log in &logs {
        let words: Vec<_> = log.split(' ').collect();
        let mut replay = Replay::default();
        for entry in &words[4..] {
            replay.apply(&script::from_hex(entry).expect("an entry is hexadecimal"));
        }
        if replay.digests() != words[2..4].join(" ") {
            changed.push(format!("{} at level {}", words[1], words[0]));
        }
    }
    assert!(changed.is_empty(), "{} of {} logs have other digests: {changed:#?}", changed.len(), logs.len());
}

/// State after some entries.
#[derive(Default)]
struct Replay {
    state: State,
    /// Hash of the state's digest after each entry, and of which requests were accepted. It also shows a difference
    /// in a row that a later entry removes.
    history: u64,
}

impl Replay {
    fn apply(&mut self, encoded: &[u8]) {
        let batch = self.state.apply(&codec::decode_entry(encoded).expect("a stored entry can be read"));
        let accepted = batch.applied.iter().map(|applied| u8::from(applied.result.is_ok()));
        let bytes: Vec<_> = accepted.chain(self.state.digest().to_le_bytes()).collect();
        self.history = xxh3_64_with_seed(&bytes, self.history);
    }

    /// Digest of the state, which covers the audit chain, and the hash of its history.
    fn digests(&self) -> String {
        format!("{:032x} {:016x}", self.state.digest(), self.history)
    }
}

fn directory(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(name)
}

fn recorded_logs() -> Vec<String> {
    let read = |path| io::read_to_string(GzDecoder::new(File::open(path)?));
    let files = script::files(&directory("logs")).into_iter();
    let text: String = files.map(|path| read(path).expect("a file of logs is compressed text")).collect();
    text.lines().map(str::to_owned).collect()
}

fn record(levels: Range<u32>) {
    let mut text = String::new();
    for level in levels.clone() {
        for seed in 0..SEEDS {
            // Every third log begins at a lower level, so that the raise finds rows to migrate.
            let first = if seed % 3 == 0 { level.saturating_sub(u32::from(seed / 3) + 1) } else { level };
            text += &log(level, &format!("seed/{seed}"), seeded::entries(seed, first.max(RULES_MIN), level));
        }
    }
    let scripts = directory("scripts");
    for path in script::files(&scripts) {
        let mut script = Script::newest();
        let input = fs::read_to_string(&path).expect("a script is text");
        goldenscript::generate(&mut script, &input).expect("a script runs");
        let name = path.strip_prefix(&scripts).expect("it was found there").to_string_lossy();
        // The logs of one script follow each other, because they are alike and compress well.
        for level in levels.clone() {
            let requests = vec![Request::internal(Command::RulesRaise(level))];
            let raise = Entry { time: Time(0), wall: WallTime(0), requests };
            text += &log(level, &name, [raise].into_iter().chain(script.entries.iter().cloned()));
        }
    }
    let path = directory("logs").join(format!("up-to-level-{}.txt.gz", levels.end - 1));
    let mut file = GzEncoder::new(File::create_new(path).expect("a new file"), Compression::best());
    file.write_all(text.as_bytes()).and_then(|()| file.try_finish()).expect("the file is written");
}

/// Line of a log with those of the entries that a leader could propose at its level.
fn log(level: u32, name: &str, entries: impl IntoIterator<Item = Entry>) -> String {
    let (mut replay, mut words) = (Replay::default(), String::new());
    for entry in entries {
        let is_admitted = entry.requests.iter().all(|request| replay.state.admits(&request.command).is_ok());
        let encoded = codec::encode_entry(&entry);
        if is_admitted && entry.unknown_rules().is_none() && encoded.len() <= ENTRY_BYTES_MAX {
            replay.apply(&encoded);
            let _ = write!(words, " {}", script::hex(&encoded));
        }
    }
    assert_eq!(replay.state.rules(), level, "{name}");
    format!("{level} {name} {}{words}\n", replay.digests())
}
