//! Steps of a trial: the setup, the fault, and the observation until every lock has a holder again.

use std::{
    collections::BTreeMap,
    io,
    path::Path,
    process::Command,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::{
    actions::now,
    fleet::{self, DNS, Fleet, INCUMBENT, NEIGHBOUR, SUCCESSOR, address, host_of},
    nemesis,
    programs::Programs,
    record::{Contest, ContestRecord, HolderFault, Listing, Program, Side, Target, Trial, TrialRecord},
};
use crate::{client, clock::Micros, net::Host};

/// Time between two lookups of a primary.
const LOOKUP_PAUSE: Duration = Duration::from_millis(200);
/// Time limit of a lookup. DNS has no answer while the servers are gone.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait for a holder after the fault. The session that `consul lock` has left behind may last 30 s,
/// and its lock delay 15 s more.
const HOLDER_WITHIN: Duration = Duration::from_secs(75);

/// Carries out a trial, and writes its record. The process must be in its own namespaces, whose end also ends
/// the children of the programs.
///
/// # Errors
/// The setup failed, or the fault had no effect. The trial then proves nothing.
pub fn run(trial: Trial, programs: &[Program], directory: &Path) -> io::Result<()> {
    let directory = &std::path::absolute(directory)?;
    let contests = trial.contests(programs);
    let is_mass_failure = trial.fault == HolderFault::CutMany;
    let hosts: &[_] =
        if is_mass_failure { &[INCUMBENT, SUCCESSOR, NEIGHBOUR] } else { &[INCUMBENT, SUCCESSOR] };
    let mut fleet = Fleet::start(trial.target, hosts, directory)?;
    let mut programs = Programs::new(&fleet, directory)?;
    let lookups = Lookups::start(&contests)?;
    if trial.target == Target::Upgrade {
        // `consul lock` gives up when the one address that it knows refuses a connection.
        let (late, early): (Vec<_>, Vec<_>) =
            contests.iter().partition(|contest| contest.program == Program::ConsulLock);
        programs.start(&fleet, &early)?;
        fleet.upgrade()?;
        programs.start(&fleet, &late)?;
    } else {
        programs.start(&fleet, &contests)?;
    }
    if is_mass_failure {
        nemesis::prepare_mass_failure(&contests)?;
    }
    for contest in contests.iter().filter(|contest| contest.program == Program::PatroniConsul) {
        let is_listed = || lookups.listings(*contest).last().is_some_and(|last| !last.primaries.is_empty());
        programs.await_that(*contest, "has a primary in DNS", is_listed)?;
    }

    let timing = Timing::of(trial, &contests);
    thread::sleep(timing.before);
    // The demotion would count for the peer, and so excuse one on Spine.
    if trial.target.is_peer() && contests.iter().any(|contest| programs.terms(*contest).len() > 1) {
        return Err(io::Error::other("a holder was demoted before the fault: use fewer --jobs"));
    }
    let began = now();
    let hit = nemesis::inject(&mut fleet, trial.fault, &contests, timing.fault)?;
    let healed = now();
    thread::sleep(timing.after);
    let ended = await_holders(&programs, &contests);

    let observed = |&contest| ContestRecord {
        contest,
        terms: programs.terms(contest),
        listings: lookups.listings(contest),
    };
    let record = TrialRecord {
        trial,
        version: version(trial.target)?,
        began,
        healed,
        ended,
        hit_sole_server: hit.contains(&programs.sole_server()),
        contests: contests.iter().map(observed).collect(),
        incidents: [fleet.unexpected_failures()?, programs.unexpected_failures()?].concat(),
    };
    crate::trials::write(directory, &record)
}

/// Durations of the phases of a trial.
struct Timing {
    before: Duration,
    fault: Duration,
    after: Duration,
}

impl Timing {
    /// Returns durations in which the slowest program fails over, and later notices the end of the fault.
    fn of(trial: Trial, contests: &[Contest]) -> Self {
        let is_slow =
            |contest: &Contest| contest.program.is_patroni() || contest.program == Program::ConsulLock;
        let has_slow = contests.iter().any(is_slow);
        let fault = match trial.fault {
            // A hold begins when the leases of the hosts end, after 30 s.
            HolderFault::CutMany => 55,
            _ if has_slow => 55,
            // `cargo x` builds this release like this program. Unoptimized, it shows only that a successor comes.
            _ if cfg!(debug_assertions) => 30,
            _ => 25,
        };
        Self {
            // The waiting programs take their places. Patroni and the agents renew every 10 s, and each run
            // meets another phase of that.
            before: Duration::from_secs(3 + u64::from(trial.run.saturating_sub(1)) * 7 % 10),
            fault: Duration::from_secs(fault),
            // This is no deadline: a longer observation can only find more overlaps.
            after: Duration::from_secs(if has_slow { 25 } else { 10 }),
        }
    }
}

/// Returns a time after which every contest was seen to have a holder, or the time at which it gave up.
fn await_holders(programs: &Programs, contests: &[Contest]) -> Micros {
    let start = Instant::now();
    loop {
        let time = now();
        thread::sleep(Duration::from_secs(2));
        let has_holder = |contest: &Contest| programs.terms(*contest).iter().any(|term| term.last >= time);
        if contests.iter().all(has_holder) || start.elapsed() > HOLDER_WITHIN {
            return time;
        }
    }
}

fn version(target: Target) -> io::Result<String> {
    let output = Command::new(fleet::binary(target)?).arg("--version").output()?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().to_owned())
}

/// Lookups of each database's primary, at the agent of the successor's host. Dropping it ends them.
struct Lookups {
    listings: Arc<Mutex<BTreeMap<Contest, Vec<Listing>>>>,
    _runtime: Runtime,
}

impl Lookups {
    fn start(contests: &[Contest]) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let listings = Arc::new(Mutex::new(BTreeMap::<Contest, Vec<Listing>>::new()));
        for &contest in contests.iter().filter(|contest| contest.program == Program::PatroniConsul) {
            let listings = Arc::clone(&listings);
            runtime.spawn(async move {
                loop {
                    tokio::time::sleep(LOOKUP_PAUSE).await;
                    let primaries = primaries(contest).await;
                    let mut listings = listings.lock();
                    let changes = listings.entry(contest).or_default();
                    if changes.last().is_none_or(|last| last.primaries != primaries) {
                        changes.push(Listing { at: now(), primaries });
                    }
                }
            });
        }
        Ok(Self { listings, _runtime: runtime })
    }

    fn listings(&self, contest: Contest) -> Vec<Listing> {
        self.listings.lock().get(&contest).cloned().unwrap_or_default()
    }
}

async fn primaries(contest: Contest) -> Vec<Side> {
    let name = format!("primary.{}", contest.name());
    let answer = tokio::time::timeout(LOOKUP_TIMEOUT, client::resolve(address(SUCCESSOR, DNS), &name)).await;
    let addresses = answer.ok().and_then(Result::ok).unwrap_or_default();
    let is_listed = |side: &Side| addresses.contains(&Host::Node(host_of(*side)).address());
    [Side::Incumbent, Side::Successor].into_iter().filter(is_listed).collect()
}
