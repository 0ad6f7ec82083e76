//! Tests each mechanism by which faults are injected, on a small example. Reports whether it works on this
//! machine, or why not.
//!
//! A fault can't be injected if its mechanism doesn't work. A run with such a fault ends with an error or
//! without evidence of the fault, and so can't pass.

mod disk;
mod network;

use std::{
    fmt, fs,
    io::{self, Write as _},
    path::Path,
    process::Command,
    time::{Duration, SystemTime},
};

use rustix::process::{Pid, Signal, kill_process};
use spine_testbed::{namespace, wait::until_true};

use crate::{
    clock::Clock,
    db::{self, Cluster, ClusterSpec, fake_clock::FakeClock},
    nemesis::{compaction::Compactor, damage},
    schedule::FaultKind,
};

/// Test result of one mechanism.
#[derive(Debug)]
pub struct MechanismTest {
    /// Kind of fault that needs the mechanism.
    pub makes: FaultKind,
    /// Description of the mechanism.
    pub mechanism: &'static str,
    /// Observed effect, or the reason why the mechanism doesn't work.
    pub outcome: io::Result<String>,
}

/// Test results of all mechanisms. They are displayed as a table.
#[derive(Debug)]
pub struct MechanismTests(pub Vec<MechanismTest>);

impl MechanismTests {
    /// Returns the reasons why faults of these kinds can't be injected; empty if all can.
    pub fn against(&self, kinds: &[FaultKind]) -> Vec<String> {
        let broken = self.0.iter().filter(|finding| kinds.contains(&finding.makes));
        broken
            .filter_map(|finding| {
                let error = finding.outcome.as_ref().err()?;
                Some(format!("{}: {}: {error}", finding.makes, finding.mechanism))
            })
            .collect()
    }
}

impl fmt::Display for MechanismTests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:14} {:46} {:6} seen", "fault", "mechanism", "works")?;
        for MechanismTest { makes, mechanism, outcome } in &self.0 {
            let (works, seen) = match outcome {
                Ok(seen) => ("yes", seen.clone()),
                Err(error) => ("NO", error.to_string()),
            };
            writeln!(f, "{:14} {mechanism:46} {works:6} {seen}", makes.to_string())?;
        }
        Ok(())
    }
}

/// Tests all mechanisms. `scratch` is a directory for small files. Needs a process in its own namespaces
/// ([`spine_testbed::namespace`]).
pub fn examine(scratch: &Path) -> MechanismTests {
    let tried = |makes, mechanism, attempt: &dyn Fn() -> io::Result<String>| MechanismTest {
        makes,
        mechanism,
        outcome: require(namespace::is_inside(), "the process has no namespaces of its own")
            .and_then(|()| attempt()),
    };
    MechanismTests(vec![
        tried(FaultKind::Kill, "SIGKILL to a child process", &kill),
        tried(FaultKind::Pause, "SIGSTOP, SIGCONT", &pause),
        tried(FaultKind::Partition, "packets through TUN devices of namespaces", &network::partition),
        tried(FaultKind::Route, "packets to and from the clients", &network::partition),
        tried(FaultKind::PowerCut, "EXT4_IOC_SHUTDOWN on a loop-mounted file", &|| disk::power_cut(scratch)),
        tried(FaultKind::Clock, "libfaketime through LD_PRELOAD", &|| clock(scratch)),
        tried(FaultKind::Restart, "SIGTERM to a child process", &restart),
        tried(FaultKind::Membership, "commands of the binary under test, wiped directories", &|| {
            membership(scratch)
        }),
        tried(FaultKind::Delay, "the switch holds packets back", &network::delay),
        tried(FaultKind::Loss, "the switch drops packets by chance", &network::loss),
        tried(FaultKind::Duplication, "the switch repeats packets by chance", &network::duplication),
        tried(FaultKind::Reordering, "the switch delays each packet by chance", &network::reordering),
        tried(FaultKind::FullDisk, "fallocate of all free space", &|| disk::full(scratch)),
        tried(FaultKind::SlowDisk, "fsfreeze, again and again", &|| disk::frozen(scratch)),
        tried(FaultKind::StuckDisk, "fsfreeze", &|| disk::frozen(scratch)),
        tried(FaultKind::ReadOnlyDisk, "ext4 remounted with the option abort", &|| disk::read_only(scratch)),
        tried(FaultKind::FailedFlush, "strace answers for the kernel", &|| disk::failed_flush(scratch)),
        tried(FaultKind::FlippedBit, "a write into a file", &|| disk::damaged(scratch, damage::flip_bit)),
        tried(FaultKind::CutFile, "ftruncate", &|| disk::damaged(scratch, damage::cut_file)),
        tried(FaultKind::OldCopy, "cp of a directory", &|| disk::copied(scratch)),
        tried(FaultKind::Compaction, "Compact of etcd's API, on one server", &|| compaction(scratch)),
        tried(FaultKind::Overload, "SIGSTOP, SIGCONT, again and again", &pause),
        tried(FaultKind::Throttle, "SIGSTOP, SIGCONT, again and again", &pause),
        tried(FaultKind::Drift, "libfaketime with a rate", &|| drift(scratch)),
        tried(FaultKind::Snapshot, "SIGKILL, SIGSTOP or dropped packets", &|| {
            kill().and_then(|_| pause()).and_then(|_| network::partition())
        }),
        tried(FaultKind::Upgrade, "binaries of two releases", &upgrade),
    ])
}

fn require(holds: bool, otherwise: &str) -> io::Result<()> {
    if holds { Ok(()) } else { Err(io::Error::other(otherwise)) }
}

fn restart() -> io::Result<String> {
    let mut command = Command::new("sh");
    command.args(["-c", "trap 'kill $!; exit 0' TERM; sleep 60 & wait"]);
    let mut child = command.spawn()?;
    // The shell may not have installed its signal handler yet.
    std::thread::sleep(Duration::from_millis(200));
    kill_process(Pid::from_child(&child), Signal::TERM)?;
    let status = child.wait()?;
    require(status.success(), "the process did not handle SIGTERM")?;
    Ok(format!("handled SIGTERM, ended with {status}"))
}

fn membership(scratch: &Path) -> io::Result<String> {
    let scratch = tempfile::tempdir_in(scratch)?;
    let directory = scratch.path().join("data");
    fs::create_dir_all(directory.join("deep"))?;
    fs::remove_dir_all(&directory)?;
    let help = Command::new(db::binary()?).args(["serve", "--help"]).output()?;
    let knows = String::from_utf8_lossy(&help.stdout).contains("--join");
    require(knows, "the binary under test has no option --join: build the current one")?;
    Ok("a directory was removed, and the binary has the option --join".to_owned())
}

fn compaction(scratch: &Path) -> io::Result<String> {
    let scratch = tempfile::tempdir_in(scratch)?;
    let directory = scratch.path().to_owned();
    let cluster = Cluster::start(&ClusterSpec {
        binary: db::binary()?,
        nodes: 1,
        directory,
        ..ClusterSpec::default()
    })?;
    let wait = || std::thread::sleep(Duration::from_secs(2));
    let ((), evidence) = Compactor::default().run_during(&cluster.endpoints(), Clock::start(), wait)?;
    evidence.ok_or_else(|| io::Error::other("no read below a compacted revision was refused"))
}

fn upgrade() -> io::Result<String> {
    let version = |binary| -> io::Result<String> {
        let output = Command::new(binary).arg("--version").output()?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let (old, new) = (version(db::old_binary()?)?, version(db::binary()?)?);
    require(!old.is_empty() && old != new, "SPINE_OLD_BIN is no other release than the binary under test")?;
    Ok(format!("{old} and {new}"))
}

fn kill() -> io::Result<String> {
    let mut child = Command::new("sleep").arg("60").spawn()?;
    child.kill()?;
    child.wait().map(|status| status.to_string())
}

fn pause() -> io::Result<String> {
    let mut child = Command::new("sleep").arg("60").spawn()?;
    let state = |wanted: char| {
        until_true(SIGNALLED_WITHIN, || {
            let status = fs::read_to_string(format!("/proc/{}/stat", child.id())).unwrap_or_default();
            status.contains(&format!(") {wanted} "))
        })
    };
    kill_process(Pid::from_child(&child), Signal::STOP)?;
    let stood_still = state('T');
    kill_process(Pid::from_child(&child), Signal::CONT)?;
    let went_on = state('S');
    child.kill()?;
    child.wait()?;
    require(stood_still && went_on, "the process did not stop on SIGSTOP, or did not continue on SIGCONT")?;
    Ok("stopped, then continued".to_owned())
}

/// Time limit for a signal to take effect.
const SIGNALLED_WITHIN: Duration = Duration::from_millis(300);

/// Seconds by which the clock is set ahead.
const AHEAD: u16 = 3600;

fn clock(scratch: &Path) -> io::Result<String> {
    let scratch = tempfile::tempdir_in(scratch)?;
    let clock = FakeClock::new(scratch.path().join("clock"))?;
    // One process reads both times, because the clock must change while it runs.
    let script = "date +%s; read line; sleep 1.1; date +%s; cut -d. -f1 /proc/uptime";
    let mut child = Command::new("sh")
        .args(["-c", script])
        .envs(clock.environment())
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .spawn()?;
    clock.set(AHEAD.into())?;
    if let Some(mut stdin) = child.stdin.take() {
        writeln!(stdin)?;
    }
    let output = child.wait_with_output()?;
    let said = String::from_utf8_lossy(&output.stdout);
    let times: Vec<u64> = said.lines().filter_map(|line| line.parse().ok()).collect();
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_err(io::Error::other)?.as_secs();
    let &[_, set, ..] = times.as_slice() else {
        return Err(io::Error::other("date fails under libfaketime"));
    };
    let moved = set.saturating_sub(now);
    require(moved.abs_diff(AHEAD.into()) <= 2, "the clock isn't what it was set to")?;
    Ok(format!("set ahead by {moved} s"))
}

fn drift(scratch: &Path) -> io::Result<String> {
    let scratch = tempfile::tempdir_in(scratch)?;
    let clock = FakeClock::new(scratch.path().join("clock"))?;
    clock.drift(10.0, Duration::ZERO)?;
    // One process reads both clocks, because each new one begins with the right time.
    let script = r#"sub up { open my $f, "</proc/uptime"; <$f> + 0 }
                    $from = up; $start = time; sleep 10; $shown = time - $start;
                    print "$from ", up, " $shown""#;
    let output = Command::new("perl").args(["-e", script]).envs(clock.environment()).output()?;
    let said = String::from_utf8_lossy(&output.stdout);
    let times: Vec<f64> = said.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let &[from, to, shown] = times.as_slice() else {
        return Err(io::Error::other("perl fails under libfaketime"));
    };
    require(shown > 2.0 * (to - from), "the clock doesn't run fast")?;
    Ok(format!("{shown} s passed in {:.1} s", to - from))
}
