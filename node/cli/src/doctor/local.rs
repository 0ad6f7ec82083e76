//! Checks of a data directory and its machine, without any server.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};

use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_replica::world::{
    clock::OsClock,
    net::{Net, OsNet},
};
use spine_server::{
    config::defaults,
    machine::{self, Disk},
};
use spine_storage::lock::{DirLocks, OsDirLocks};

use super::{
    diagnose::{size, untrusted},
    finding::Finding,
};

/// Number of test writes.
const FLUSHES: usize = 50;
/// Median duration of a flush that causes a warning.
const FLUSH_WARN: Duration = Duration::from_millis(20);
/// Median duration of a flush that is a failure.
const FLUSH_FAIL: Duration = Duration::from_millis(50);
const SPACE_FAIL: u64 = 256 << 20;
const SPACE_WARN: u64 = 2 << 30;
const FILES_MIN: u64 = 4_096;

/// Facts about a data directory and its machine.
#[derive(Debug)]
pub(super) struct DirectoryFacts {
    /// The directory, or the error if it can't be accessed.
    directory: Result<DirectoryState, String>,
    /// Hard limit of open files for a process.
    files_max: Option<u64>,
    /// Total and used swap space in bytes.
    swap: Option<(u64, u64)>,
    /// Default ports that are in use on the loopback address.
    taken: Vec<u16>,
}

/// An existing data directory.
#[derive(Debug)]
struct DirectoryState {
    owner: u32,
    this_user: u32,
    /// True if a server uses the directory.
    in_use: bool,
    disk: Disk,
    /// Durations of the test writes, or the error if the directory isn't writable.
    flushes: Result<Vec<Duration>, String>,
}

/// Collects the facts about a directory and its machine.
pub(super) async fn collect(directory: &Path) -> DirectoryFacts {
    let open_limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    let mut taken = Vec::new();
    for port in [defaults::HTTP_PORT, defaults::GRPC_PORT, defaults::PEER_PORT] {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let listening = OsNet.listen(address).await;
        if listening.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
            taken.push(port);
        }
    }
    DirectoryFacts {
        directory: inspect(directory).map_err(|error| format!("{}: {error}", directory.display())),
        // `None` stands for no limit.
        files_max: Some(open_limit.unwrap_or(u64::MAX)),
        swap: spine_file::read_text("/proc/meminfo", SMALL_FILE_BYTES_MAX).ok().and_then(|text| swap(&text)),
        taken,
    }
}

fn inspect(directory: &Path) -> io::Result<DirectoryState> {
    let metadata = fs::metadata(directory)?;
    if !metadata.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    let disk = Disk::of(directory)?;
    // A directory that no server has used gets no lock file. The lock is released at once.
    let in_use = directory.join("lock").exists()
        && OsDirLocks.lock(directory).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
    let flushes = machine::time_flushes(directory, &OsClock, FLUSHES);
    Ok(DirectoryState {
        owner: metadata.uid(),
        this_user: rustix::process::geteuid().as_raw(),
        in_use,
        disk,
        flushes: flushes.map_err(|error| error.to_string()),
    })
}

/// Parses `/proc/meminfo`. Returns the total and the used swap space in bytes.
fn swap(meminfo: &str) -> Option<(u64, u64)> {
    let bytes = |name: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        let kib: u64 = line.trim_start_matches(':').trim().strip_suffix(" kB")?.trim().parse().ok()?;
        Some(kib << 10)
    };
    let total = bytes("SwapTotal")?;
    Some((total, total.saturating_sub(bytes("SwapFree")?)))
}

/// Runs all checks.
pub(super) fn diagnose(facts: &DirectoryFacts) -> Vec<Finding> {
    let directory = match &facts.directory {
        Ok(directory) => directory,
        Err(error) => {
            let remedy = "create it, with the server's user as its owner";
            return vec![Finding::fail("directory", "", error, remedy)];
        }
    };
    vec![
        owner(directory),
        lock(directory),
        space(&directory.disk),
        kind(&directory.disk),
        flushes(&directory.flushes),
        files(facts.files_max),
        swapping(facts.swap),
        ports(directory.in_use, &facts.taken),
    ]
}

fn owner(directory: &DirectoryState) -> Finding {
    let DirectoryState { owner, this_user, .. } = directory;
    if owner == this_user {
        return Finding::ok("owner", format!("user {owner}, the same as for this command"));
    }
    let measured = format!("user {owner}, but this command runs as user {this_user}");
    Finding::warn("owner", "", measured, "run the server as the owner, or give the directory to its user")
}

fn lock(directory: &DirectoryState) -> Finding {
    Finding::ok("lock", if directory.in_use { "a server uses it" } else { "no server uses it" })
}

fn space(disk: &Disk) -> Finding {
    const REMEDY: &str = "free some space: a server stops when its disk is full";
    let measured = format!("{} of {} free", size(disk.available_bytes), size(disk.total_bytes));
    match disk.available_bytes {
        ..SPACE_FAIL => Finding::fail("disk space", "", measured, REMEDY),
        SPACE_FAIL..SPACE_WARN => Finding::warn("disk space", "", measured, REMEDY),
        SPACE_WARN.. => Finding::ok("disk space", measured),
    }
}

fn kind(disk: &Disk) -> Finding {
    match untrusted(&disk.kind) {
        Some((what, remedy)) => Finding::warn("file system", "", format!("{}: {what}", disk.kind), remedy),
        None => Finding::ok("file system", &disk.kind),
    }
}

fn flushes(flushes: &Result<Vec<Duration>, String>) -> Finding {
    const CHECK: &str = "flushes";
    const REMEDY: &str = "use a separate disk for the data that flushes in a few milliseconds, or find out what else writes to it";
    let mut took = match flushes {
        Ok(took) => took.clone(),
        Err(error) => {
            let remedy =
                "make the directory writable for the server's user, or run this command as that user";
            return Finding::fail(CHECK, "", error, remedy);
        }
    };
    took.sort_unstable();
    let median = took.get(took.len() / 2).copied().unwrap_or_default();
    let longest = took.last().copied().unwrap_or_default();
    let measured = format!("half of {} within {median:.1?}, the longest {longest:.1?}", took.len());
    if median > FLUSH_FAIL {
        Finding::fail(CHECK, "", measured, REMEDY)
    } else if median > FLUSH_WARN {
        Finding::warn(CHECK, "", measured, REMEDY)
    } else {
        Finding::ok(CHECK, measured)
    }
}

fn files(limit: Option<u64>) -> Finding {
    const CHECK: &str = "open files";
    match limit {
        Some(limit) if limit < FILES_MIN => Finding::warn(
            CHECK,
            "",
            format!("at most {limit}"),
            "raise the hard limit (LimitNOFILE=, ulimit -Hn): each connection is an open file",
        ),
        Some(u64::MAX) => Finding::ok(CHECK, "no limit"),
        Some(limit) => Finding::ok(CHECK, format!("at most {limit}")),
        None => Finding::unmeasured(CHECK, "this system doesn't report it"),
    }
}

fn swapping(swap: Option<(u64, u64)>) -> Finding {
    const CHECK: &str = "swap";
    match swap {
        Some((total, used)) if used > 0 => Finding::warn(
            CHECK,
            "",
            format!("{} of {} used", size(used), size(total)),
            "give the machine more memory, or turn swap off: a server that is swapped out responds late and counts as failed",
        ),
        Some((0, _)) => Finding::ok(CHECK, "none"),
        Some((total, _)) => Finding::ok(CHECK, format!("none of {} used", size(total))),
        None => Finding::unmeasured(CHECK, "this system doesn't report it"),
    }
}

fn ports(in_use: bool, taken: &[u16]) -> Finding {
    const CHECK: &str = "ports";
    if taken.is_empty() {
        return Finding::ok(CHECK, "the default ports are free");
    }
    let listed: Vec<_> = taken.iter().map(ToString::to_string).collect();
    let measured = format!("{} in use on the loopback address", listed.join(", "));
    if in_use {
        return Finding::ok(CHECK, measured);
    }
    let remedy =
        "find out which process uses them, or choose other ports (--http-addr, --grpc-addr, --peer-addr)";
    Finding::warn(CHECK, "", measured, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::finding::Verdict;

    fn facts() -> DirectoryFacts {
        DirectoryFacts {
            directory: Ok(DirectoryState {
                owner: 7,
                this_user: 7,
                in_use: false,
                disk: Disk { kind: "ext4".to_owned(), total_bytes: 1 << 40, available_bytes: 1 << 39 },
                flushes: Ok(vec![Duration::from_millis(2); 5]),
            }),
            files_max: Some(1 << 20),
            swap: Some((1 << 30, 0)),
            taken: Vec::new(),
        }
    }

    /// Checks with a problem after this change.
    fn problems_after(
        change: impl FnOnce(&mut DirectoryState, &mut Option<u64>, &mut Option<(u64, u64)>, &mut Vec<u16>),
    ) -> Vec<(&'static str, Verdict)> {
        let mut facts = facts();
        let directory = facts.directory.as_mut().unwrap();
        change(directory, &mut facts.files_max, &mut facts.swap, &mut facts.taken);
        let findings = diagnose(&facts);
        assert!(
            findings.iter().all(|finding| (Verdict::of(finding) == Verdict::Ok) == finding.remedy.is_empty())
        );
        let wrong = findings.iter().filter(|finding| Verdict::of(finding) != Verdict::Ok);
        wrong.map(|finding| (finding.subject, Verdict::of(finding))).collect()
    }

    #[test]
    fn each_fault_of_a_directory_is_found() {
        use Verdict::{Fail, Warn};
        assert_eq!(problems_after(|_, _, _, _| {}), []);
        assert_eq!(problems_after(|it, _, _, _| it.owner = 8), [("owner", Warn)]);
        assert_eq!(problems_after(|it, _, _, _| it.disk.available_bytes = 1 << 30), [("disk space", Warn)]);
        assert_eq!(problems_after(|it, _, _, _| it.disk.available_bytes = 1 << 20), [("disk space", Fail)]);
        assert_eq!(problems_after(|it, _, _, _| it.disk.kind = "tmpfs".to_owned()), [("file system", Warn)]);
        assert_eq!(
            problems_after(|it, _, _, _| it.flushes = Ok(vec![Duration::from_millis(30)])),
            [("flushes", Warn)]
        );
        assert_eq!(
            problems_after(|it, _, _, _| it.flushes = Ok(vec![Duration::from_millis(60)])),
            [("flushes", Fail)]
        );
        assert_eq!(problems_after(|it, _, _, _| it.flushes = Err("denied".to_owned())), [("flushes", Fail)]);
        assert_eq!(problems_after(|_, files, _, _| *files = Some(1_024)), [("open files", Warn)]);
        assert_eq!(problems_after(|_, _, swap, _| *swap = Some((2, 1))), [("swap", Warn)]);
        assert_eq!(problems_after(|_, _, _, taken| taken.push(8500)), [("ports", Warn)]);
        let running = |it: &mut DirectoryState, _: &mut _, _: &mut _, taken: &mut Vec<u16>| {
            it.in_use = true;
            taken.push(8500);
        };
        assert_eq!(problems_after(running), [], "they are the server's own");
    }

    #[tokio::test]
    async fn a_real_directory_is_not_changed() {
        let place = tempfile::tempdir().unwrap();
        let facts = collect(place.path()).await;
        assert!(facts.directory.is_ok(), "{facts:?}");
        assert_eq!(fs::read_dir(place.path()).unwrap().count(), 0);
        let lock = OsDirLocks.lock(place.path()).unwrap();
        assert!(collect(place.path()).await.directory.unwrap().in_use);
        drop(lock);
        assert!(!collect(place.path()).await.directory.unwrap().in_use);
        let absent = diagnose(&collect(&place.path().join("absent")).await);
        assert_eq!(Verdict::of(&absent[0]), Verdict::Fail);
    }

    #[test]
    fn swap_is_read() {
        let text = "MemTotal:  16 kB\nSwapTotal:   8 kB\nSwapFree:  6 kB\n";
        assert_eq!(swap(text), Some((8 << 10, 2 << 10)));
        assert_eq!(swap(""), None);
    }
}
