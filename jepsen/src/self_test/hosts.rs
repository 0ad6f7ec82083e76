//! Histories of hosts with agents, and errors to plant in them.
//!
//! | second | event |
//! |---|---|
//! | 0 | each instance registers; its id says what becomes of it |
//! | 10 | one dies, one is deregistered, one goes into maintenance, and the host `h2` dies |
//! | 22 | the TTL check of `orphan`, which is on `h2`, fails |
//! | 30 to 39 | a server is suspended |
//! | 45 to 46 | the agent of `h1` restarts, which nobody may notice |
//! | 60 to 69 | `h1` reaches no server; its instances are missing from 66 to 75 |
//! | 90 to 91 | a restore: until 99 the catalog is that of second 9 without `living` |
//! | 105 | `held` dies |
//! | 110 to 115 | a mass failure is held, so `held` is still listed |
//! | 130 | the catalog is read |
//!
//! In the first minute, `h1` also answers from a copy that lags by 2.5 s.

use std::ops::Range;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IteratorRandom};

use super::{
    fault,
    script::{HistoryBuilder, ms},
};
use crate::{
    checker::{self, CheckContext, Findings},
    fault::Fault,
    history::{
        Call, CatalogRow, CheckKind, History, HostAction, InstanceState, Observation, Offer, Operation,
        Outcome, Response,
    },
    hosts::HostFault,
};

const IDS: [&str; 6] = ["living", "dead", "deregistered", "drained", "orphan", "held"];

pub(super) fn check(history: &History) -> Findings {
    let faults = [
        (HostFault::PauseServers, 30, 39, "n2"),
        (HostFault::KillAgents, 45, 46, "h1"),
        (HostFault::PartitionAll, 60, 69, "h1"),
        (HostFault::Restore, 90, 91, "h1"),
    ];
    let faults = faults.map(|(kind, from, until, cut_off)| Fault {
        fault: kind.name(),
        cut_off: vec![cut_off.to_owned()],
        replaced: Vec::new(),
        compactions: Vec::new(),
        no_quorum: None,
        ..fault(from, until)
    });
    checker::hosts::check(history, CheckContext::faults(&faults))
}

pub(super) fn good(seed: u64) -> History {
    let (mut builder, rng) = (HistoryBuilder::default(), &mut StdRng::seed_from_u64(seed));
    let mut add = |rng: &mut StdRng, at, node: &str, action, response| {
        builder.answered(rng, ms(at), Call::Hosts { action }, response);
        node.clone_into(&mut builder.history.operations.last_mut().expect("it was added").node);
    };
    let accepted = || Response::Accepted { deferred: false };
    for id in IDS {
        let (host, check) = if id == "orphan" { ("h2", CheckKind::Ttl) } else { ("h1", CheckKind::Probe) };
        let (id, service) = (id.to_owned(), "web".to_owned());
        let offer = Offer { id, service, host: host.to_owned(), check, from_file: false, may_be_lost: false };
        add(rng, 0, host, HostAction::Register(offer), accepted());
    }
    add(rng, 10_000, "h1", HostAction::Deregister("deregistered".to_owned()), accepted());
    add(rng, 10_000, "h1", HostAction::Maintenance { id: "drained".to_owned(), on: true }, accepted());
    for quarter in 0..520 {
        let at = quarter * 250 + rng.random_range(10..240);
        let ids: &[&str] = match at / 1_000 {
            0..10 => &IDS,
            10..16 => &["living", "dead", "orphan", "held"],
            66..75 => &[],
            90..99 => &IDS[1..],
            115.. => &["living"],
            _ => &["living", "held"],
        };
        let (node, dns) = (if quarter % 2 == 0 { "h1" } else { "n1" }, quarter % 4 < 2);
        let ids = ids.iter().map(ToString::to_string).collect();
        let lookup = |dns, may_use_copy| HostAction::Lookup { service: "web".to_owned(), dns, may_use_copy };
        add(rng, at, node, lookup(dns, false), Response::Passing { ids });
        if quarter % 2 == 1 && at < 60_000 {
            let ids: &[&str] = match at {
                0..10_000 => &IDS,
                10_000..19_000 => &["living", "dead", "orphan", "held"],
                _ => &["living", "held"],
            };
            let ids = ids.iter().map(ToString::to_string).collect();
            add(rng, at, "h1", lookup(false, true), Response::PassingInCopy { ids, age_ms: 2_500 });
        } else if quarter % 4 == 0 {
            let ids = Vec::from_iter((at < 22_000).then(|| "orphan".to_owned()));
            add(rng, at, "n1", HostAction::TtlChecks { timed_by_hosts: true }, Response::Passing { ids });
        }
    }
    let rows = ["living", "dead", "drained", "held"].map(row).into();
    add(rng, 130_000, "n1", HostAction::Catalog, Response::Catalog { rows });
    let (history, state) = (&mut builder.history, InstanceState::Failing);
    history.saw(ms(10_000), "", Observation::Instance { id: "dead".to_owned(), state });
    history.saw(ms(10_000), "h2", Observation::HostLost);
    history.saw(ms(91_000), "", Observation::FaultsOver);
    history.saw(
        ms(105_000),
        "",
        Observation::Instance { id: "held".to_owned(), state: InstanceState::Failing },
    );
    for second in 110..115 {
        history.saw(ms(second * 1_000), "n1", Observation::Held);
    }
    builder.end()
}

fn row(id: &str) -> CatalogRow {
    CatalogRow {
        id: id.to_owned(),
        host: "h1".to_owned(),
        maintenance: id == "drained",
        passing: id == "living",
    }
}

/// Picks a lookup at this node in these seconds.
fn lookup<'a>(
    history: &'a mut History,
    rng: &mut StdRng,
    node: &str,
    over_dns: bool,
    seconds: Range<u64>,
) -> Option<&'a mut Operation> {
    let fits = |one: &&mut Operation| {
        matches!(one.call, Call::Hosts { action: HostAction::Lookup { dns, .. } } if dns == over_dns)
            && one.node == node
            && seconds.contains(&(one.start.0 / 1_000_000))
    };
    history.operations.iter_mut().filter(fits).choose(rng)
}

/// Adds an instance to a lookup over HTTP in these seconds, or removes it if it is there.
pub(super) fn flip(history: &mut History, rng: &mut StdRng, id: &str, seconds: Range<u64>) -> Option<()> {
    let Outcome::Ok(Response::Passing { ids }) = &mut lookup(history, rng, "n1", false, seconds)?.outcome
    else {
        return None;
    };
    match ids.iter().position(|listed| listed == id) {
        Some(place) => drop(ids.remove(place)),
        None => ids.push(id.to_owned()),
    }
    Some(())
}

/// Picks an answer from the copy in these seconds, and changes its instances and its age.
pub(super) fn in_copy(
    history: &mut History,
    rng: &mut StdRng,
    seconds: Range<u64>,
    change: fn(&mut Vec<String>, &mut u64),
) -> Option<()> {
    let timely = history.operations.iter_mut().filter(|one| seconds.contains(&(one.start.0 / 1_000_000)));
    let answers = timely.filter_map(|one| match &mut one.outcome {
        Outcome::Ok(Response::PassingInCopy { ids, age_ms }) => Some((ids, age_ms)),
        _ => None,
    });
    answers.choose(rng).map(|(ids, age_ms)| change(ids, age_ms))
}

pub(super) fn plain_lookup_from_copy(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let ids = vec!["living".to_owned(), "held".to_owned()];
    lookup(history, rng, "h1", false, 82..88)?.outcome =
        Outcome::Ok(Response::PassingInCopy { ids, age_ms: 0 });
    Some(())
}

/// An agent with a copy still has the dead instance in DNS 4 s after it was due.
pub(super) fn dns_lags_too_much(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let lookup = lookup(history, rng, "h1", true, 21..22)?;
    lookup.call = Call::Hosts {
        action: HostAction::Lookup { service: "web".to_owned(), dns: true, may_use_copy: true },
    };
    lookup.outcome =
        Outcome::Ok(Response::Passing { ids: ["living", "dead", "held"].map(str::to_owned).into() });
    Some(())
}

pub(super) fn dead_hosts_check_passes(history: &mut History, _: &mut StdRng) -> Option<()> {
    let is_late_sample = |one: &&mut Operation| {
        matches!(one.call, Call::Hosts { action: HostAction::TtlChecks { .. } }) && one.start >= ms(28_000)
    };
    let ids = vec!["orphan".to_owned()];
    history.operations.iter_mut().find(is_late_sample)?.outcome = Outcome::Ok(Response::Passing { ids });
    Some(())
}

pub(super) fn missing_in_dns(history: &mut History, rng: &mut StdRng) -> Option<()> {
    lookup(history, rng, "h1", true, 22..29)?.outcome = Outcome::Ok(Response::Passing { ids: Vec::new() });
    Some(())
}

/// The agent still waits for the suspended server.
pub(super) fn agent_is_blind(history: &mut History, rng: &mut StdRng) -> Option<()> {
    lookup(history, rng, "h1", false, 36..39)?.outcome = Outcome::Fail("a kept answer".to_owned());
    Some(())
}

/// Changes the catalog at the end. Its rows are `living`, `dead`, `drained` and `held`.
pub(super) fn at_the_end(history: &mut History, change: fn(&mut Vec<CatalogRow>)) -> Option<()> {
    let Outcome::Ok(Response::Catalog { rows }) = &mut history.operations.last_mut()?.outcome else {
        return None;
    };
    change(rows);
    Some(())
}

pub(super) fn row_stays(history: &mut History, _: &mut StdRng) -> Option<()> {
    at_the_end(history, |rows| rows.push(row("deregistered")))
}

/// One server doesn't answer at the end, and another one does.
pub(super) fn catalog_is_unread(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let read = lookup(history, rng, "n1", false, 125..129)?;
    read.call = Call::Hosts { action: HostAction::Catalog };
    read.outcome = Outcome::Fail("500".to_owned());
    Some(())
}

pub(super) fn change_is_refused(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let change = lookup(history, rng, "h1", false, 120..129)?;
    change.call = Call::Hosts { action: HostAction::Deregister("dead".to_owned()) };
    change.outcome = Outcome::Unknown("500".to_owned());
    Some(())
}

/// No instance goes into maintenance, so the run says nothing about it.
pub(super) fn too_little_happens(history: &mut History, _: &mut StdRng) -> Option<()> {
    let is_maintenance =
        |one: &&mut Operation| matches!(one.call, Call::Hosts { action: HostAction::Maintenance { .. } });
    history.operations.iter_mut().find(is_maintenance)?.outcome = Outcome::Unknown("500".to_owned());
    Some(())
}
