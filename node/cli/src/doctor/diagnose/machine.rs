//! Checks of the servers' machines: clocks, disks and open files.

use std::{collections::BTreeSet, time::Duration};

use spine_client::proto as v1;

use super::{ClusterFacts, Diagnosis, Finding, size};

/// Clock difference that causes a warning. People compare times in logs, and credentials expire by wall time.
/// No rule of the registry uses a wall clock.
const SKEW_WARN_MS: u64 = 500;
/// Clock difference that is a failure. Credentials that are valid for a few minutes are rejected then, or
/// accepted for too long.
const SKEW_FAIL_MS: u64 = 10_000;
/// Median duration of log writes that causes a warning.
const FLUSH_WARN: Duration = Duration::from_millis(20);
/// Median duration of log writes that is a failure. With such a disk, the leader transfers leadership if
/// another server's disk is much faster.
const FLUSH_FAIL: Duration = Duration::from_millis(50);
/// 99th percentile of log writes that causes a warning.
const FLUSH_P99_WARN: Duration = Duration::from_millis(100);
/// Age of an unfinished write after which the disk counts as stuck.
const STUCK: Duration = Duration::from_secs(5);
/// Free space below which a server may stop soon. The log's files have 64 MiB each.
const SPACE_FAIL: u64 = 256 << 20;
const SPACE_WARN: u64 = 2 << 30;
/// Limit of open files below which a server may run out of them. Each connection is an open file.
const FILES_MIN: u64 = 4_096;

/// Compares the servers' wall clocks with each other and with this machine's.
pub(super) fn clocks(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "clocks";
    const REMEDY: &str = "synchronize the machine's clock with NTP";
    let half =
        |reached: &Diagnosis| u64::try_from(reached.round_trip.as_millis() / 2).unwrap_or(u64::MAX) + 1;
    let clocks: Vec<_> = facts.reached().collect();
    let Some((_, first)) = clocks.iter().min_by_key(|(_, reached)| reached.ahead_ms) else {
        return vec![Finding::unmeasured(CHECK, "no member returned a diagnosis")];
    };
    let mut findings = Vec::new();
    for (name, reached) in &clocks {
        let apart = first.ahead_ms.abs_diff(reached.ahead_ms);
        let from_here = reached.ahead_ms.unsigned_abs();
        let unsure = half(first) + half(reached);
        let measured = format!(
            "{:+} ms from this machine, {apart} ms from the slowest server, ± {unsure} ms",
            reached.ahead_ms
        );
        // A difference that the round trip can explain isn't blamed on the clock.
        let sure = apart.max(from_here).saturating_sub(unsure);
        if sure > SKEW_FAIL_MS {
            findings.push(Finding::fail(CHECK, name, measured, REMEDY));
        } else if sure > SKEW_WARN_MS {
            findings.push(Finding::warn(CHECK, name, measured, REMEDY));
        }
    }
    facts.conclude(findings, CHECK, || {
        let ahead = clocks.iter().map(|(_, reached)| reached.ahead_ms);
        let least = ahead.clone().min().unwrap_or(0);
        let most = ahead.max().unwrap_or(0);
        let unsure = clocks.iter().map(|(_, reached)| half(reached)).max().unwrap_or(0);
        format!("{least:+} to {most:+} ms from this machine, ± {unsure} ms")
    })
}

/// Checks how long writes to the log take.
pub(super) fn log_speed(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "log";
    const REMEDY: &str = "use a separate disk for the data that flushes in a few milliseconds, or find out what else writes to it";
    let mut findings = Vec::new();
    let mut measured = Vec::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        let pace = answer.log.unwrap_or_default();
        let waiting = Duration::from_micros(pace.waiting_us);
        if waiting >= STUCK {
            // A stuck disk finishes no other writes, so there are no durations to look at.
            let text = format!("a write hasn't finished for {waiting:.1?}");
            findings.push(Finding::fail(CHECK, name, text, REMEDY));
            continue;
        }
        let (median, p99) = match answer.probe_us {
            Some(probe) if pace.writes == 0 => (Duration::from_micros(probe), Duration::ZERO),
            _ if pace.writes == 0 => {
                findings.push(Finding::unknown(
                    CHECK,
                    name,
                    "the speed of its disk couldn't be measured",
                    REMEDY,
                ));
                continue;
            }
            _ => (Duration::from_micros(pace.median_us), Duration::from_micros(pace.p99_us)),
        };
        let text = if pace.writes == 0 {
            format!("a flush takes {median:.1?}")
        } else {
            format!("half of {} writes within {median:.1?}, 99 of 100 within {p99:.1?}", pace.writes)
        };
        if median > FLUSH_FAIL {
            findings.push(Finding::fail(CHECK, name, text, REMEDY));
        } else if median > FLUSH_WARN || p99 > FLUSH_P99_WARN {
            findings.push(Finding::warn(CHECK, name, text, REMEDY));
        } else {
            measured.push(format!("{name}: {text}"));
        }
    }
    facts.conclude(findings, CHECK, || measured.join("; "))
}

/// Checks the free space for the data directory.
pub(super) fn disk_space(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "disk space";
    const REMEDY: &str = "free some space: a server stops when its disk is full";
    let mut findings = Vec::new();
    let mut least = u64::MAX;
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        let Some(disk) = &answer.disk else {
            findings.push(Finding::unknown(CHECK, name, "its file system did not answer", "check the disk"));
            continue;
        };
        least = least.min(disk.available_bytes);
        let measured = format!("{} of {} free", size(disk.available_bytes), size(disk.total_bytes));
        // Space for three checkpoints: two are kept while a third is written.
        let wanted = SPACE_WARN.max(answer.state_bytes.saturating_mul(3));
        if disk.available_bytes < SPACE_FAIL {
            findings.push(Finding::fail(CHECK, name, measured, REMEDY));
        } else if disk.available_bytes < wanted {
            findings.push(Finding::warn(CHECK, name, measured, REMEDY));
        }
    }
    facts.conclude(findings, CHECK, || format!("at least {} free", size(least)))
}

/// Checks that the data directory is on a file system that keeps it.
pub(super) fn disk_kind(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "file system";
    let mut kinds = BTreeSet::new();
    let mut findings = Vec::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        let Some(v1::Disk { kind, .. }) = &answer.disk else {
            findings.push(Finding::unmeasured(CHECK, format!("not measured on {name}")));
            continue;
        };
        kinds.insert(kind.as_str());
        if let Some((what, remedy)) = untrusted(kind) {
            findings.push(Finding::warn(CHECK, name, format!("{kind}: {what}"), remedy));
        }
    }
    facts.conclude(findings, CHECK, || Vec::from_iter(kinds).join(", "))
}

/// Problem of an unsuitable file system, and the advice.
pub(in crate::doctor) fn untrusted(kind: &str) -> Option<(&'static str, &'static str)> {
    match kind {
        "tmpfs" | "ramfs" => {
            Some(("nothing in it survives a restart of the machine", "put the data directory on a disk"))
        }
        "overlay" => Some((
            "the container's own file system, which is deleted with the container",
            "mount a volume for the data directory",
        )),
        "nfs" | "cifs" | "smb" | "9p" | "fuse" => Some((
            "durability and locking depend on the file server",
            "put the data directory on a local disk",
        )),
        _ => None,
    }
}

/// Checks that no server runs out of open files.
pub(super) fn open_files(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "open files";
    let mut greatest = 0;
    let mut findings = Vec::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        let Some(files) = &answer.open_files else {
            findings.push(Finding::unmeasured(CHECK, format!("the system of {name} doesn't report them")));
            continue;
        };
        greatest = greatest.max(files.open);
        // This warns before clients are refused, which begins at five eighths of a small limit.
        if files.limit < FILES_MIN || files.open > files.limit / 5 * 3 {
            let measured = format!("{} of {}", files.open, files.limit);
            let remedy = "raise the hard limit (LimitNOFILE=, ulimit -Hn): each connection is an open file";
            findings.push(Finding::warn(CHECK, name, measured, remedy));
        }
    }
    facts.conclude(findings, CHECK, || format!("at most {greatest}"))
}
