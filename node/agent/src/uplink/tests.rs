//! Fleets of uplinks before model servers that fail. `SPINE_SEEDS=N` runs each case with N seeds instead of one, and
//! `--nocapture` shows the measures.
//!
//! The bounds on handshakes and on the length of an overload are somewhat above the present measures. Most mechanisms of
//! the uplink exist to keep them.

mod fleet;
mod host;
mod server;

use std::time::Duration;

use self::{
    fleet::{Fleet, Report, Setup, Wire},
    server::Fault,
};

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

const SMALL: Setup = Setup::small(Wire::Multiplexed);
const LARGE: Setup = Setup::large(Wire::Multiplexed);
/// Faults of one server after which its hosts must use another.
const LOSSES: [Fault; 6] = [Fault::Dead, Fault::Off, Fault::Hung, Fault::Deaf, Fault::Mute, Fault::NoLeader];

/// Runs a fault on so many of the three servers, for each seed. No lease may be lost.
fn run(setup: Setup, fault: Fault, servers: usize, lasts: Duration, check: impl Fn(&Report) -> bool) {
    let seeds = std::env::var("SPINE_SEEDS").map_or(1, |count| count.parse().unwrap());
    for seed in 0..seeds {
        let report = Fleet::new(setup, seed).suffer(fault, servers, lasts);
        let case = format!("{setup:?}, {fault:?} at {servers} for {lasts:?}, seed {seed}: {report:?}");
        println!("{case}");
        assert!(report.lost_leases == 0 && check(&report), "{case}");
    }
}

/// Time within which a host notices a fault, if it notices silence within `silence`.
fn noticed_within(setup: Setup, fault: Fault, silence: Duration) -> Duration {
    match fault {
        // The server stays ready for 3 s.
        Fault::NoLeader => seconds(3) + silence,
        // Its beats go on, so only the next renewal shows it.
        Fault::Deaf if setup.wire == Wire::Multiplexed => setup.lease / 3 + seconds(3),
        _ => silence,
    }
}

#[test]
fn a_small_fleet_leaves_a_lost_server_within_seconds_and_no_call_fails() {
    for setup in [Wire::Multiplexed, Wire::Plain, Wire::Proxy].map(Setup::small) {
        for fault in LOSSES {
            run(setup, fault, 1, seconds(40), |report| {
                report.left_after <= noticed_within(setup, fault, seconds(3))
                    && report.slowest_call < seconds(7)
                    // A proxy answers 502 until the next ping.
                    && (report.failed_calls == 0 || setup.wire == Wire::Proxy && fault == Fault::Dead)
                    && report.handshakes <= 200
            });
        }
    }
}

#[test]
fn a_short_lease_survives_the_loss_of_a_server() {
    for fault in [Fault::Dead, Fault::Off, Fault::Hung] {
        run(Setup { lease: seconds(3), ..SMALL }, fault, 1, seconds(20), |report| {
            report.left_after <= seconds(3)
        });
    }
}

#[test]
fn a_large_fleet_leaves_a_lost_server_without_overloading_the_others_for_long() {
    for fault in LOSSES {
        run(LARGE, fault, 1, seconds(40), |report| {
            report.left_after <= noticed_within(LARGE, fault, seconds(7))
                && report.overloaded_for <= seconds(14)
                && report.handshakes <= if fault == Fault::Dead { 120 } else { 270 }
        });
    }
}

#[test]
fn a_large_fleet_that_expects_load_loses_no_lease_with_a_server() {
    for fault in LOSSES {
        run(Setup { follows_election: true, ..LARGE }, fault, 1, seconds(60), |report| {
            report.left_after <= seconds(20) && report.handshakes <= 270
        });
    }
}

#[test]
fn a_large_fleet_without_beats_leaves_a_lost_server_as_fast_as_a_small_one() {
    for wire in [Wire::Plain, Wire::Proxy] {
        let setup = Setup { hosts: 100, announced_hosts: 3_000, ..Setup::large(wire) };
        for fault in [Fault::Dead, Fault::Hung] {
            run(setup, fault, 1, seconds(40), |report| {
                report.left_after <= seconds(3) && report.overloaded_for <= seconds(2)
            });
        }
    }
}

/// Their programs wait, so these hosts all reconnect at once.
#[test]
fn a_large_fleet_without_copies_recovers_once_its_server_is_back() {
    for fault in [Fault::Dead, Fault::Hung] {
        run(Setup { forwards_watches: true, ..LARGE }, fault, 1, seconds(40), |report| {
            report.recovered_after <= seconds(20) && report.handshakes <= 1_100
        });
    }
}

#[test]
fn a_full_quota_at_servers_without_error_codes_costs_no_lease_when_one_is_lost() {
    for (setup, silence) in [(SMALL, seconds(3)), (LARGE, seconds(12))] {
        let setup = Setup { has_full_old_servers: true, ..setup };
        for fault in [Fault::Dead, Fault::Off, Fault::Hung] {
            run(setup, fault, 1, seconds(40), |report| report.left_after <= silence);
        }
    }
}

#[test]
fn hosts_keep_their_server_through_an_election() {
    for setup in [SMALL, LARGE] {
        run(setup, Fault::NoLeader, 3, seconds(2), |report| {
            report.handshakes == 0 && report.failed_calls == 0
        });
    }
    run(LARGE, Fault::NoLeader, 3, seconds(6), |report| report.handshakes <= 120);
}

#[test]
fn slow_servers_get_few_handshakes() {
    run(LARGE, Fault::Hung, 1, seconds(3), |report| report.handshakes <= 30);
    run(LARGE, Fault::Slow(seconds(3)), 3, seconds(120), |report| report.handshakes <= 200);
    run(LARGE, Fault::SlowResponses(seconds(2)), 3, seconds(120), |report| report.handshakes <= 100);
    run(SMALL, Fault::Slow(seconds(3)), 3, seconds(120), |report| report.handshakes <= 700);
}

#[test]
fn a_fleet_returns_in_time_after_an_outage() {
    for (fault, lasts) in [(Fault::NoLeader, seconds(40)), (Fault::Off, seconds(12))] {
        for setup in [SMALL, Setup::small(Wire::Plain)] {
            run(setup, fault, 3, lasts, |report| report.recovered_after <= seconds(3));
        }
        run(LARGE, fault, 3, lasts, |report| {
            report.recovered_after <= seconds(45) && report.handshakes <= 1_000
        });
    }
}

#[test]
fn an_overload_ends_with_its_cause() {
    for (hosts, slowdown) in [(2_000, 8), (300, 30)] {
        run(Setup { hosts, ..LARGE }, Fault::Starved(slowdown), 3, seconds(120), |report| {
            report.recovered_after <= seconds(15)
        });
    }
}
