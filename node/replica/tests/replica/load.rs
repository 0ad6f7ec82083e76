//! One client's flood harms no other client, the renewals of many hosts gather, and an overload costs
//! no host its lease.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use spine_core::{
    CheckDefinition, CheckDetails, CheckId, CheckKey, CheckKind, CheckUpdate, Command, Dialect,
    ExistingChecks, GetKey, Guard, LeaseGrant, LeaseId, NodeDefinition, NodeName, Outcome, Put, Query,
    RULES_KNOWN, Register, Registration, Renewal, Renewed, Repeat, Scope, Status, Thresholds, Ttl,
    UpdateSource,
};
use spine_fixtures::{
    cluster::{Cluster, patient_timing},
    node::{cx, put, start},
    wait::until_true,
};
use spine_registry::{Context, Error, Registry};
use tokio::{task::JoinSet, time::Instant};

const PATIENCE: Duration = Duration::from_mins(1);
/// Connections of the flood to one server. Their puts exceed its capacity by half.
const CONNECTIONS: u16 = 750;
const LEASE: LeaseId = LeaseId(7);

fn from(address: &str, port: u16) -> Context {
    let peer = Some(format!("{address}:{port}").into());
    Context { peer, deadline: Instant::now() + PATIENCE, ..Context::new(Dialect::Consul) }
}

/// Results of a flood at one server.
#[derive(Default)]
struct Flood {
    written: usize,
    refused: Vec<String>,
}

/// Puts values of 1 to 256 KiB over one connection, until it is aborted.
async fn flood(registry: Arc<dyn Registry>, port: u16, values: Bytes, results: Arc<Mutex<Flood>>) {
    let name = registry.status().name;
    for attempt in 0..usize::MAX {
        let key = format!("flood/{name}/{port}/{attempt}");
        let value = values.slice(..(1 + (usize::from(port) + attempt) * 37 % 256) << 10);
        let put = Put {
            key: key.clone().into(),
            value,
            flags: 0,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Write,
        };
        match registry.propose(&from("10.0.0.1", port), Command::Put(put)).await {
            Ok(_) => results.lock().unwrap().written += 1,
            Err(Error::Overloaded { .. }) => {
                results.lock().unwrap().refused.push(key);
                // The time of a round trip, without which refusals would take the whole processor.
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            Err(_) => {}
        }
    }
}

/// Renews and writes as another client, once the flood has filled the server. Returns the fewest of the flood's
/// puts that were written meanwhile.
async fn overtake(registry: Arc<dyn Registry>, flood: &Mutex<Flood>) -> usize {
    until_true("the flood is refused", PATIENCE, async || !flood.lock().unwrap().refused.is_empty()).await;
    let written = || flood.lock().unwrap().written;
    let mut fewest = usize::MAX;
    for round in 0..3_u8 {
        let (before, cx) = (written(), from("10.0.0.2", 1));
        let key = format!("other/{}", registry.status().name);
        let (renewed, applied) = tokio::join!(
            registry.renew(&cx, Renewal::Lease(LEASE)),
            registry.propose(&cx, put(&key, vec![round; 256 << 10])),
        );
        assert!(matches!(renewed, Ok(Renewed::Until(Some(_)))), "{renewed:?}");
        assert!(matches!(applied.unwrap().result, Ok(Outcome::Put { written: true, .. })));
        fewest = fewest.min(written() - before);
    }
    fewest
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_large_puts_neither_refuses_nor_holds_up_another_client() {
    let cluster = Cluster::start_with(|settings| settings.timing = patient_timing()).await;
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let grant = Command::LeaseGrant(LeaseGrant { id: LEASE, ttl: Ttl::seconds(600) });
    cluster.registry(leader).propose(&from("10.0.0.2", 1), grant).await.unwrap();
    let values = Bytes::from(vec![b'x'; 256 << 10]);
    let mut connections = JoinSet::new();
    let floods = [leader, (leader + 1) % 3].map(|number| {
        let results = Arc::new(Mutex::new(Flood::default()));
        for port in 1..=CONNECTIONS {
            connections.spawn(flood(cluster.registry(number), port, values.clone(), results.clone()));
        }
        (cluster.registry(number), results)
    });
    let delays = join_all(floods.iter().map(|(registry, flood)| overtake(registry.clone(), flood))).await;
    connections.shutdown().await;
    // In the order of arrival, a write would follow a full queue of about 500.
    assert!(delays.iter().all(|puts| *puts < 250), "{delays:?}");

    let state = cluster.registry(leader).view(&from("10.0.0.2", 1)).await.unwrap();
    for (_, flood) in floods {
        for key in &flood.lock().unwrap().refused {
            assert!(GetKey(key.clone().into()).ask(&state).value.is_none(), "{key} was refused");
        }
    }
    cluster.stop().await;
}

fn host(number: usize) -> Registration {
    host_with_lease(number, Ttl::seconds(600))
}

fn host_with_lease(number: usize, ttl: Ttl) -> Registration {
    let lease = CheckDefinition {
        id: CheckId::parse("serfHealth").unwrap(),
        name: "lease".into(),
        notes: "".into(),
        service: None,
        status: Some(Status::Passing),
        output: "".into(),
        kind: CheckKind::Ttl(ttl),
        deregister_after: None,
        thresholds: Thresholds::default(),
    };
    let mut details = CheckDetails::default();
    details.host_lease = true;
    let register = Register {
        node: NodeName::parse(&format!("host-{number}")).unwrap(),
        node_update: Some(NodeDefinition { address: "10.0.0.3".into(), ..NodeDefinition::default() }),
        service: None,
        checks: Vec::new(),
        existing: ExistingChecks::Overwrite,
        heartbeat: None,
    };
    Registration::from(register).with_checks([(lease, details)])
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_large_fleet_the_renewal_of_a_host_waits_for_others() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path()).await;
    let registry = node.registry();
    until_true("the feature level is raised", PATIENCE, async || registry.status().rules == RULES_KNOWN)
        .await;
    let patient = Context { deadline: Instant::now() + PATIENCE, ..cx() };
    let hosts = (0..256).map(|number| registry.propose(&patient, host(number).into_command(RULES_KNOWN)));
    assert!(join_all(hosts).await.into_iter().all(|applied| applied.unwrap().result.is_ok()));

    let renewal = Command::CheckUpdate(CheckUpdate {
        node: host(0).register.node,
        check: CheckId::parse("serfHealth").unwrap(),
        status: Status::Passing,
        output: "".into(),
        source: UpdateSource::Service,
        scope: Scope::Node,
    });
    let began = Instant::now();
    let applied = registry.propose(&patient, renewal).await.unwrap();
    assert!(matches!(applied.result, Ok(Outcome::Renewed(_))), "{applied:?}");
    assert!(began.elapsed() >= Duration::from_millis(250), "{:?}", began.elapsed());
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_overload_of_a_follower_extends_the_lease_of_a_host_while_it_lasts() {
    const TTL: Ttl = Ttl::seconds(4);
    let cluster = Cluster::start_with(|settings| settings.timing = patient_timing()).await;
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let (registry, follower) = (cluster.registry(leader), cluster.node((leader + 1) % 3).condition());
    cluster.until_state(leader, |state| state.rules() == RULES_KNOWN).await;
    let patient = Context { deadline: Instant::now() + 2 * PATIENCE, ..cx() };
    let hosts = (0..256).map(|number| registry.propose(&patient, host(number).into_command(RULES_KNOWN)));
    assert!(join_all(hosts).await.into_iter().all(|applied| applied.unwrap().result.is_ok()));
    let late_host = |number| NodeName::parse(&format!("late{number}")).unwrap();
    let keep_waiting =
        || (0..100).for_each(|number| follower.record_wait(late_host(number), Duration::from_secs(1)));
    until_true("the follower is overloaded", PATIENCE, async || {
        keep_waiting();
        follower.host_overload_ago(&cluster.state(leader)).is_some()
    })
    .await;

    let dead = host_with_lease(256, TTL);
    let lease = CheckKey { node: dead.register.node.clone(), id: CheckId::parse("serfHealth").unwrap() };
    registry.propose(&patient, dead.into_command(RULES_KNOWN)).await.unwrap().result.unwrap();
    let mut deadlines = BTreeSet::new();
    until_true("the lease is extended twice", PATIENCE, async || {
        keep_waiting();
        deadlines.insert(cluster.state(leader).check_deadline(&lease).expect("the lease runs"));
        deadlines.len() == 3
    })
    .await;
    until_true("the lease ends after the overload", 2 * PATIENCE, async || {
        cluster.state(leader).check_deadline(&lease).is_none()
    })
    .await;
    cluster.stop().await;
}
