//! A secure cluster in which the wall clock of one server is far ahead.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use spine_client::proto::{IdentityRole, InviteRequest};
use spine_core::WallTime;
use spine_fixtures::wait::until_true;
use spine_node::{
    Options, OrOff, Server, World,
    setup::{Founding, Setup},
};
use spine_replica::world::clock::{Clock, OsClock};
use spine_tests::spine_process::free_address;

use crate::in_process::{WITHIN, without_ports};

const HOUR_MS: u64 = 3_600_000;
/// Longer than an expired invitation is kept, and too short to make a certificate due.
const ERROR_MS: u64 = 8 * 24 * HOUR_MS;

/// Clocks of this machine, with an error in the wall clock.
#[derive(Debug, Default)]
struct FastClock {
    ahead_ms: AtomicU64,
}

impl Clock for FastClock {
    fn monotonic(&self) -> Duration {
        OsClock.monotonic()
    }

    fn wall(&self) -> WallTime {
        WallTime(OsClock.wall().0 + self.ahead_ms.load(Ordering::Relaxed))
    }
}

fn setup(directory: &Path, name: &str) -> Setup {
    let port = || Some(OrOff::On(free_address().to_string().parse().unwrap()));
    let options = Options {
        name: Some(name.into()),
        peer_addr: port(),
        grpc_addr: port(),
        ..without_ports(&directory.join(name))
    };
    Setup { advertise: Some("127.0.0.1".into()), options, ..Setup::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invitation_from_that_server_ends_no_other_one_and_lasts_its_own_time() {
    let directory = tempfile::tempdir().unwrap();
    let clock = Arc::new(FastClock::default());
    let founding = Founding { recovery_file: Some(directory.path().join("recovery")), ..Founding::default() };
    let prepared = setup(directory.path(), "n1").found(&founding, &World::real()).await.unwrap();
    let world = World { clock: clock.clone(), ..World::real() };
    let mut servers = vec![Server::start(prepared.config().unwrap(), world).await.unwrap()];
    let invitation = servers[0].invite_servers(2, Duration::from_hours(1)).await.unwrap();
    for name in ["n2", "n3"] {
        let invitation = Some(invitation.parse().unwrap());
        let prepared = setup(directory.path(), name).join(invitation, &World::real()).await.unwrap();
        servers.push(Server::start(prepared.config().unwrap(), World::real()).await.unwrap());
    }
    let client = servers[0].client().unwrap().within(WITHIN);
    let invite = async || {
        let role = IdentityRole::Host.into();
        let request = InviteRequest { role, ttl_ms: HOUR_MS, uses: 1, ..InviteRequest::default() };
        client.identities().invite(request).await.unwrap().invitation.unwrap()
    };
    let earlier = invite().await;

    let registry = servers[0].registry();
    until_true("the others outvote a wrong clock", WITHIN, async || {
        let wrong = WallTime(OsClock.wall().0 + ERROR_MS);
        registry.agreed_wall(wrong) != wrong
    })
    .await;
    clock.ahead_ms.store(ERROR_MS, Ordering::Relaxed);
    let later = invite().await;

    assert!(later.expires_ms < earlier.expires_ms + HOUR_MS, "{later:?}");
    let stored = client.identities().invitations().await.unwrap();
    assert!(stored.iter().any(|invitation| invitation.id == earlier.id), "{stored:?}");
    for server in servers {
        server.stop().await.unwrap();
    }
}
