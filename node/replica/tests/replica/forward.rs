//! Guarantees for clients of any of three nodes: writes, renewals and reads work through each node, whichever
//! one leads, and each write takes effect once.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use spine_core::{
    Applied, Command, Dialect, GetKey, Guard, Index, LeaseGrant, LeaseId, Outcome, Put, Query, Rejection,
    Renewal, Renewed, Repeat, Request, RequestId, SessionId, Ttl, codec,
};
use spine_fixtures::{
    cluster::Cluster,
    node::{cx, put, read, write},
};
use spine_proto::internal::v1::{self, answer::Result as Answered, forward_client::ForwardClient};
use spine_registry::{Blocking, Consistency, Context, Error, Read, Registry};
use spine_replica::limits;
use tokio::{
    task::{JoinHandle, JoinSet},
    time::Instant,
};
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

const ALL: [usize; 3] = [0, 1, 2];

fn until(within: Duration) -> Context {
    Context { deadline: Instant::now() + within, ..Context::new(Dialect::Internal) }
}

fn stale() -> Context {
    Context { consistency: Consistency::Stale, ..cx() }
}

/// Write that creates a new version each time, so that a second application is noticed.
fn once(key: &str) -> Command {
    Command::Put(Put {
        key: key.to_owned().into(),
        value: "x".into(),
        flags: 0,
        lease: None,
        guard: Guard::Always,
        repeat: Repeat::Write,
    })
}

/// Checks that each acknowledged write was applied once.
async fn assert_once(registry: &dyn Registry, written: &[WriteResult]) {
    let state = registry.view(&cx()).await.unwrap();
    for write in written.iter().filter(|write| write.outcome.is_ok()) {
        let row = GetKey(write.key.clone().into()).ask(&state).value;
        assert_eq!(row.map(|row| row.version), Some(1), "{}", write.key);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_takes_writes_and_shows_them_at_once() {
    let cluster = Cluster::start().await;
    cluster.leader_among(&ALL).await;
    for node in ALL {
        let key = format!("through-{node}");
        write(&*cluster.registry(node), &key, "here").await;
        // The node that took the write shows it in a stale read. The other nodes show it in a linearizable
        // read.
        let there = cluster.registry(node).view(&stale()).await.unwrap();
        assert!(GetKey(key.clone().into()).ask(&there).value.is_some());
        for other in ALL {
            assert_eq!(
                read(&*cluster.registry(other), &key).await.as_deref(),
                Some("here"),
                "{key} on {other}"
            );
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_come_back_as_they_are() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader_among(&ALL).await;
    for node in ALL {
        let registry = cluster.registry(node);
        let refused = registry.propose(&cx(), Command::LeaseRevoke(LeaseId(7))).await.unwrap();
        assert_eq!(refused.result.unwrap_err().to_string(), "lease 7 not found");
        let renewed = registry.renew(&cx(), Renewal::Lease(LeaseId(7))).await.unwrap();
        assert_eq!(renewed, Renewed::NotARenewal, "through {node}, {leader} leads");
    }
    cluster.stop().await;
}

fn numbered(dialect: Dialect, session: u64, sequence: u64) -> Context {
    let id = RequestId { session: SessionId(session), sequence, answered_up_to: sequence - 1 };
    Context { request: Some(id), ..Context::new(dialect) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_names_its_own_session_through_any_node_and_never_a_servers() {
    let cluster = Cluster::start().await;
    cluster.leader_among(&ALL).await;
    for node in ALL {
        write(&*cluster.registry(node), &format!("opens-a-session-{node}"), "x").await;
    }
    let opened = cluster.registry(0);
    let opened = opened.propose(&Context::new(Dialect::Native), Command::OpenSession).await;
    let Ok(Outcome::SessionOpened(SessionId(own))) = opened.unwrap().result else {
        panic!("no session");
    };
    for node in ALL.into_iter().rev() {
        let registry = cluster.registry(node);
        let applied = registry.propose(&numbered(Dialect::Native, own, 1), once("own")).await;
        assert!(applied.unwrap().result.is_ok(), "through {node}");
        for guessed in (1..own + 10).filter(|id| *id != own) {
            let refused = registry.propose(&numbered(Dialect::Native, guessed, 2), once("guessed")).await;
            assert!(
                matches!(refused, Err(Error::Refused(Rejection::UnknownSession(_)))),
                "session {guessed} through {node}: {refused:?}"
            );
        }
    }
    cluster.stop().await;
}

/// The cluster's own dialect stands for a server of release 0.4.0, which lets its clients name any session.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_leaves_a_session_that_somebody_else_has_used() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader_among(&ALL).await;
    let (through, follower) = (cluster.registry(leader), cluster.registry((leader + 1) % 3));
    let mut newest = write(&*follower, "opens-a-session", "x").await.index;
    // The first stores an outcome under the follower's next number, the second acknowledges all its numbers.
    for sequence in [2, 1 << 62] {
        for session in 1..newest.0 {
            let intruder = numbered(Dialect::Internal, session, sequence);
            through.propose(&intruder, once("intruder")).await.unwrap();
        }
        follower.view(&cx()).await.unwrap();
        let key = format!("behind-{sequence}");
        newest = write(&*follower, &key, "applied").await.index;
        assert_eq!(read(&*through, &key).await.as_deref(), Some("applied"));
    }
    cluster.stop().await;
}

/// Result of a write.
struct WriteResult {
    key: String,
    outcome: Result<(), Error>,
    at: Instant,
}

/// Clients that write one key after another until they are stopped.
#[derive(Clone, Default)]
struct Writers {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
}

impl Writers {
    /// Starts four clients for each of these nodes.
    fn start(&self, cluster: &Cluster, nodes: &[usize], life: &str) -> Vec<JoinHandle<Vec<WriteResult>>> {
        let clients = nodes.iter().flat_map(|node| (0..4).map(move |number| (*node, number)));
        clients
            .map(|(node, number)| {
                let name = format!("{life}-{node}-{number}");
                tokio::spawn(self.clone().write(cluster.registry(node), name))
            })
            .collect()
    }

    async fn write(self, registry: Arc<dyn Registry>, name: String) -> Vec<WriteResult> {
        let mut written = Vec::new();
        while !self.stop.load(Ordering::Relaxed) {
            let key = format!("{name}-{}", written.len());
            let outcome = registry.propose(&cx(), once(&key)).await;
            let over = outcome == Err(Error::ShuttingDown);
            self.acknowledged.fetch_add(usize::from(outcome.is_ok()), Ordering::Relaxed);
            written.push(WriteResult {
                key,
                outcome: outcome.map(|applied| assert!(applied.result.is_ok())),
                at: Instant::now(),
            });
            if over {
                break;
            }
        }
        written
    }

    /// Waits until `count` further writes are acknowledged.
    async fn more(&self, count: usize) {
        let enough = self.acknowledged.load(Ordering::Relaxed) + count;
        let written = async {
            while self.acknowledged.load(Ordering::Relaxed) < enough {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), written).await.expect("writes go on");
    }

    async fn stop(&self, writing: Vec<JoinHandle<Vec<WriteResult>>>) -> Vec<WriteResult> {
        self.stop.store(true, Ordering::Relaxed);
        join_all(writing).await.into_iter().flat_map(Result::unwrap).collect()
    }
}

/// Longest time without an acknowledged write.
fn longest_gap(written: &[WriteResult]) -> Duration {
    let mut moments: Vec<_> =
        written.iter().filter(|write| write.outcome.is_ok()).map(|write| write.at).collect();
    moments.sort();
    let gaps = moments.windows(2).map(|two| two[1] - two[0]);
    gaps.max().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_dies_and_what_followers_took_is_applied_once() {
    let mut cluster = Cluster::start().await;
    for life in 0..3 {
        let leader = cluster.leader_among(&ALL).await;
        let followers: Vec<_> = ALL.into_iter().filter(|node| *node != leader).collect();
        let writers = Writers::default();
        let writing = writers.start(&cluster, &followers, &format!("life{life}"));
        writers.more(200).await;
        cluster.halt(leader).await;
        cluster.leader_among(&followers).await;
        writers.more(200).await;
        let written = writers.stop(writing).await;
        let failed: Vec<_> = written.iter().filter_map(|write| write.outcome.as_ref().err()).collect();
        println!(
            "life {life}: {} writes, {} not acknowledged ({failed:?}), longest gap {:?}",
            written.len(),
            failed.len(),
            longest_gap(&written)
        );
        assert!(failed.is_empty(), "another leads long before the deadline");
        for node in &followers {
            assert_once(&*cluster.registry(*node), &written).await;
        }
        cluster.revive(leader).await;
        cluster.node(leader).ready().await.unwrap();
        cluster.until_equal(&ALL).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_handed_over_without_a_break() {
    let mut cluster = Cluster::start().await;
    for life in 0..3 {
        let leader = cluster.leader_among(&ALL).await;
        let writers = Writers::default();
        let writing = writers.start(&cluster, &ALL, &format!("life{life}"));
        writers.more(200).await;
        let others: Vec<_> = ALL.into_iter().filter(|node| *node != leader).collect();
        let began = Instant::now();
        if life == 2 {
            // The node stops in order, and its clients learn that at once.
            cluster.stop_one(leader).await;
        } else {
            cluster.node(leader).hand_over().await.unwrap();
        }
        let next = cluster.leader_among(&others).await;
        assert_ne!(next, leader);
        println!("life {life}: from {leader} to {next} within {:?}", began.elapsed());
        writers.more(200).await;
        let written = writers.stop(writing).await;
        println!("life {life}: {} writes, longest gap {:?}", written.len(), longest_gap(&written));
        for node in &others {
            assert_once(&*cluster.registry(*node), &written).await;
        }
        let failed = written.iter().filter_map(|write| write.outcome.as_ref().err());
        for error in failed {
            assert_eq!((error, life), (&Error::ShuttingDown, 2));
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_everything_ends_at_its_deadline() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader_among(&ALL).await;
    let [one, other]: [usize; 2] =
        ALL.into_iter().filter(|node| *node != leader).collect::<Vec<_>>().try_into().unwrap();
    write(&*cluster.registry(one), "before", "x").await;

    // A follower without the other two nodes.
    cluster.halt(leader).await;
    cluster.halt(other).await;
    let registry = cluster.registry(one);
    let within = Duration::from_secs(2);
    let began = Instant::now();
    let (written, renewed, seen) = tokio::join!(
        async {
            let cx = until(within);
            registry.propose(&cx, put("nobody", "hears")).await
        },
        async {
            let cx = until(within);
            registry.renew(&cx, Renewal::Lease(LeaseId(1))).await
        },
        async {
            let cx = until(within);
            registry.view(&cx).await.map(drop)
        },
    );
    assert!(began.elapsed() < spine_registry::limits::REQUEST_DEADLINE, "{:?}", began.elapsed());
    assert!(matches!(written, Err(Error::NoLeader | Error::Unknown(_))), "{written:?}");
    assert!(matches!(renewed, Err(Error::NoLeader | Error::Unknown(_))), "{renewed:?}");
    assert_eq!(seen, Err(Error::NoLeader));
    // There is no leader any more, so a new write is certainly not proposed.
    let written = registry.propose(&until(Duration::from_millis(300)), put("nobody", "hears")).await;
    assert_eq!(written, Err(Error::NoLeader));
    assert_eq!(registry.status().leader, None);
    // Stale reads still work.
    assert!(GetKey("before".into()).ask(&registry.view(&stale()).await.unwrap()).value.is_some());
    let mut ready = true;
    let not_ready = async {
        while ready {
            ready = registry.status().ready;
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), not_ready).await.expect("it says that it is not ready");

    cluster.revive(other).await;
    cluster.node(other).ready().await.unwrap();
    cluster.node(one).ready().await.unwrap();
    write(&*registry, "after", "x").await;
    assert_eq!(read(&*cluster.registry(other), "after").await.as_deref(), Some("x"));
    drop(registry);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_left_alone_says_so() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader_among(&ALL).await;
    for node in ALL {
        if node != leader {
            cluster.halt(node).await;
        }
    }
    let registry = cluster.registry(leader);
    let began = Instant::now();
    let (written, seen) = tokio::join!(
        async {
            let cx = until(Duration::from_secs(2));
            registry.propose(&cx, put("nobody", "hears")).await
        },
        async {
            let cx = until(Duration::from_secs(2));
            registry.view(&cx).await.map(drop)
        },
    );
    assert!(began.elapsed() < spine_registry::limits::REQUEST_DEADLINE, "{:?}", began.elapsed());
    assert!(matches!(written, Err(Error::NoLeader | Error::Unknown(_))), "{written:?}");
    assert_eq!(seen, Err(Error::NoLeader));
    drop(registry);
    cluster.stop().await;
}

/// Header of a call from one node to another.
fn header(cluster: &Cluster, from: usize, to: usize) -> v1::Header {
    let [from, to] = [from, to].map(|node| cluster.node(node).identity());
    v1::Header {
        cluster_id: to.cluster.0.to_be_bytes().to_vec().into(),
        from: from.node,
        to: to.node,
        boot: 1_000,
    }
}

async fn forward_client(cluster: &Cluster, to: usize) -> ForwardClient<Channel> {
    let address = cluster.node(to).peer_address().unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    ForwardClient::new(endpoint.connect().await.unwrap())
}

/// A faulty follower may send anything.
#[tokio::test(flavor = "multi_thread")]
async fn the_leader_judges_what_a_follower_forwards() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader_among(&ALL).await;
    let requester = |dialect: v1::Dialect| {
        Some(v1::Requester {
            trace: None,
            credential: Some("s3cret".to_owned()),
            address: None,
            dialect: dialect.into(),
        })
    };
    let requests = [
        (put("a", "1"), requester(v1::Dialect::Etcd)),
        (put("b", "1"), requester(v1::Dialect::Consul)),
        (put("", "1"), requester(v1::Dialect::Consul)),
        (put("c", "1"), requester(v1::Dialect::Unspecified)),
        (put("d", "1"), None),
    ];
    let request = v1::ProposeRequest {
        header: Some(header(&cluster, (leader + 1) % 3, leader)),
        format: codec::REQUEST_FORMAT.into(),
        requests: requests
            .map(|(command, requester)| v1::Forwarded {
                content: codec::encode_row(&Request::internal(command)).into(),
                remaining_ms: 10_000,
                requester,
            })
            .into(),
    };
    let mut client = forward_client(&cluster, leader).await;
    let answers = client.propose(request).await.unwrap().into_inner().answers;
    let refused = answers.into_iter().map(|answer| match answer.result.unwrap() {
        Answered::Applied(bytes) => {
            codec::decode_row::<Applied>(&bytes).unwrap().result.unwrap();
            None
        }
        Answered::Refused(bytes) => Some(codec::decode_row::<Rejection>(&bytes).unwrap().to_string()),
        other => panic!("{other:?}"),
    });
    let refused: Vec<_> = refused.collect();
    assert_eq!(refused[..2], [None, None]);
    assert!(refused[2].as_ref().is_some_and(|text| text.contains("key")), "{refused:?}");
    for refusal in &refused[3..] {
        assert!(refusal.as_ref().is_some_and(|text| text.contains("unknown API")), "{refused:?}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_peer_has_only_so_many_calls_on_their_way() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader_among(&ALL).await;
    let header = header(&cluster, (leader + 1) % 3, leader);
    // Without its followers, the leader answers nothing before the deadline.
    for node in ALL {
        if node != leader {
            cluster.halt(node).await;
        }
    }
    let client = forward_client(&cluster, leader).await;
    let call = || {
        let mut client = client.clone();
        let request = v1::ProposeRequest {
            header: Some(header.clone()),
            format: codec::REQUEST_FORMAT.into(),
            requests: vec![v1::Forwarded {
                content: codec::encode_row(&Request::internal(put("nobody", "hears"))).into(),
                remaining_ms: 60_000,
                requester: Some(v1::Requester {
                    dialect: v1::Dialect::Internal.into(),
                    ..v1::Requester::default()
                }),
            }],
        };
        async move { client.propose(request).await }
    };
    let mut waiting = JoinSet::new();
    for _ in 0..=limits::PEER_FORWARD_CALLS_MAX {
        waiting.spawn(call());
    }
    let refused = tokio::time::timeout(Duration::from_secs(20), waiting.join_next());
    let refused = refused.await.unwrap().unwrap().unwrap().unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    let refused = call().await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(waiting.try_join_next().is_none(), "the others wait");
    // Calls that are given up make room for others.
    waiting.shutdown().await;
    let room = async { while tokio::time::timeout(Duration::from_millis(100), call()).await.is_ok() {} };
    tokio::time::timeout(Duration::from_secs(20), room).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_through_all_nodes_share_entries() {
    const EACH: u128 = 400;
    let cluster = Cluster::start().await;
    let leader = cluster.leader_among(&ALL).await;
    let grants = (1..=3 * EACH).map(|id| {
        let grant = LeaseGrant { id: LeaseId(id), ttl: Ttl::seconds(60) };
        let registry = cluster.registry(leader);
        async move { registry.propose(&cx(), Command::LeaseGrant(grant)).await.unwrap() }
    });
    join_all(grants).await;
    cluster.until_equal(&ALL).await;
    let position = || cluster.node(leader).applied().borrow().position.unwrap().index;
    let before = position();
    let renewals = ALL.into_iter().flat_map(|node| {
        let registry = cluster.registry(node);
        let ids = node as u128 * EACH + 1..=(node as u128 + 1) * EACH;
        ids.map(move |id| {
            let registry = registry.clone();
            tokio::spawn(async move { registry.renew(&cx(), Renewal::Lease(LeaseId(id))).await.unwrap() })
        })
    });
    for renewed in join_all(renewals).await {
        assert!(matches!(renewed.unwrap(), Renewed::Until(Some(_))));
    }
    let entries = position() - before;
    println!("{} renewals in {entries} entries", 3 * EACH);
    assert!(u128::from(entries) < 3 * EACH / 4, "{entries} entries");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocking_query_goes_on_at_another_node() {
    let cluster = Cluster::start().await;
    cluster.leader_among(&ALL).await;
    for round in 0..30 {
        // The index is new at one node, and the next node may not have reached it yet.
        let applied = write(&*cluster.registry(round % 3), "turn", format!("{round}")).await;
        let floor = Index(applied.index.0 - 1);
        let blocking = Blocking { floor, until: Instant::now() + Duration::from_secs(5) };
        let answer = cluster
            .registry((round + 1) % 3)
            .read(&cx(), &GetKey("turn".into()), Some(blocking))
            .await
            .unwrap();
        assert!(answer.index > floor, "{} after {floor}", answer.index);
        assert_eq!(answer.value.unwrap().value, format!("{round}"));
    }
    // No node has this index. The response comes at once, and has the present value with its lower index.
    let began = Instant::now();
    let future = Blocking { floor: Index(1_000_000), until: Instant::now() + Duration::from_secs(30) };
    for node in ALL {
        let answer = cluster.registry(node).read(&cx(), &GetKey("turn".into()), Some(future)).await.unwrap();
        assert!(answer.index < Index(1_000_000));
    }
    assert!(began.elapsed() < Duration::from_secs(10));
    cluster.stop().await;
}
