//! Three servers, and the schedule of their faults.

use std::{net::SocketAddr, path::Path, time::Duration};

use spine_testbed::{http, process::Signal, wait};
use spine_tests::server::{self, Server};

use crate::{
    dice::Dice,
    journal::{Journal, Work},
    witness::{RECOVERY, Witness},
};

/// Longest real time of a fault, or between two. It keeps a seed short on a loaded machine.
const PHASE_MAX: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Pause,
    Kill,
}

pub(crate) struct Servers([Server; 3]);

impl Servers {
    pub(crate) fn start(place: &Path) -> Self {
        let (mut servers, founders) = server::three(place, ["n1", "n2", "n3"]);
        for server in &mut servers {
            server.peers = spine_testbed::server::Peers::Founders(founders.clone());
            server.start(&["serve"]);
        }
        for server in &mut servers {
            server.await_ready();
        }
        Self(servers)
    }

    /// Addresses for a client.
    pub(crate) fn addresses(&self) -> String {
        self.0.each_ref().map(|server| server.grpc.to_string()).join(",")
    }

    pub(crate) fn http(&self) -> [SocketAddr; 3] {
        self.0.each_ref().map(|server| server.http)
    }

    /// Plays the faults of a seed. All servers serve afterwards.
    pub(crate) fn play(&mut self, dice: &mut Dice, witness: &Witness, journal: &Journal) {
        let pass = |time| {
            let until = witness.now() + time;
            wait::until_true(PHASE_MAX, || witness.now() >= until);
        };
        // A client that stays with a hung server shows only in a pause that outlasts its time limit.
        let mut faults = [
            (Fault::Pause, RECOVERY + dice.millis(2000..3000)),
            (Fault::Pause, dice.millis(100..4000)),
            (Fault::Kill, dice.millis(0..2000)),
            (Fault::Kill, dice.millis(0..500)),
        ];
        dice.shuffle(&mut faults);
        for (fault, length) in faults {
            pass(dice.millis(1500..2500));
            let (leader, any) = (self.leader(), dice.below(self.0.len()));
            let at = if dice.one_in(3) { leader.unwrap_or(any) } else { any };
            let server = &mut self.0[at];
            let role = if leader == Some(at) { "leader" } else { "follower" };
            journal.turn(format!("{fault:?} of the {role} {} at {}", server.name, server.grpc));
            witness.set_faulty(Some(at));
            match fault {
                Fault::Pause => {
                    server.signal(Signal::STOP);
                    pass(length);
                    server.signal(Signal::CONT);
                }
                Fault::Kill => {
                    server.kill();
                    pass(length);
                    server.start(&["serve"]);
                }
            }
            // A server that catches up is slow, and the clock doesn't count that time.
            witness.set_faulty(None);
            server.await_ready();
            journal.turn(format!("{} serves again", server.name));
            journal.count(Work::Faults, 1);
        }
        pass(Duration::from_secs(1));
    }

    fn leader(&self) -> Option<usize> {
        let leader = http::get(self.0[0].http, "/v1/status/leader", PHASE_MAX).ok()?;
        self.0.iter().position(|server| leader.text().contains(&server.peer.to_string()))
    }
}
