//! Guarantees of watches, for clients that read late and servers whose state is replaced.

use std::collections::BTreeMap;

use futures::channel::mpsc::{UnboundedSender, unbounded};
use proptest::prelude::*;
use spine_core::{Command, Revision, State};
use spine_etcd_proto::etcdserverpb::{self as pb, watch_client::WatchClient, watch_request::RequestUnion};
use spine_registry::Registry;
use tonic::Streaming;

use crate::server::{TestServer, paused_runtime, settled};

/// Stream of watchers.
pub(crate) struct Watches {
    requests: UnboundedSender<pb::WatchRequest>,
    pub(crate) responses: Streaming<pb::WatchResponse>,
}

impl Watches {
    pub(crate) async fn open(server: &TestServer) -> Self {
        let (requests, sent) = unbounded();
        let responses = WatchClient::new(server.router.clone()).watch(sent).await.unwrap().into_inner();
        Self { requests, responses }
    }

    fn send(&self, request: RequestUnion) {
        self.requests.unbounded_send(pb::WatchRequest { request_union: Some(request) }).unwrap();
    }

    pub(crate) fn create(&self, request: pb::WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(request));
    }

    /// Next response. `None` if the server has nothing to send.
    pub(crate) async fn next(&mut self) -> Option<pb::WatchResponse> {
        settled(self.responses.message()).await?.unwrap()
    }
}

fn revisions(response: &pb::WatchResponse) -> impl Iterator<Item = i64> {
    response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision)
}

#[derive(Clone, Debug)]
enum Step {
    /// Writes a key several times.
    Put(u8, usize),
    /// Watches a key from this distance to the present revision, or from now on.
    Create(u8, Option<i64>),
    AskProgress,
    /// Compacts up to this many revisions before the present one.
    Compact(i64),
    Read(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1..4_u8, prop_oneof![9 => 1..3_usize, 1 => Just(300)]).prop_map(|(key, times)| Step::Put(key, times)),
        3 => (1..4_u8, prop::option::of(prop_oneof![-3..3_i64, -600..0_i64])).prop_map(|(key, from)| Step::Create(key, from)),
        2 => Just(Step::AskProgress),
        1 => (0..400_i64).prop_map(Step::Compact),
        3 => (1..4_usize).prop_map(Step::Read),
    ]
}

/// What a client has written and received.
#[derive(Default)]
struct Model {
    /// Key that each revision has written.
    written: BTreeMap<i64, u8>,
    /// Key and start revision of each watcher, by id.
    asked: Vec<(u8, i64)>,
    /// Key and next revision of each running watcher.
    running: BTreeMap<i64, (u8, i64)>,
}

impl Model {
    fn due(&self, id: i64, through: i64) -> Vec<i64> {
        let (key, next) = self.running[&id];
        let due = self.written.range(next..).filter(|(at, written)| **at <= through && **written == key);
        due.map(|(at, _)| *at).collect()
    }

    fn check_complete(&self, through: i64) {
        assert!(self.running.keys().all(|id| self.due(*id, through).is_empty()));
    }

    fn receive(&mut self, response: &pb::WatchResponse) {
        let (id, revision) = (response.watch_id, response.header.unwrap().revision);
        if response.created {
            let (key, start) = self.asked[usize::try_from(id).unwrap()];
            self.running.insert(id, (key, if start == 0 { revision + 1 } else { start }));
        } else if response.canceled {
            assert!(self.running.remove(&id).unwrap().1 < response.compact_revision);
        } else if id == -1 {
            self.check_complete(revision);
        } else {
            assert_eq!(revisions(response).collect::<Vec<_>>(), self.due(id, revision));
            self.running.get_mut(&id).unwrap().1 = revision + 1;
        }
    }
}

async fn play(steps: Vec<Step>) {
    let server = TestServer::new().await;
    let (mut watches, mut model, mut newest) = (Watches::open(&server).await, Model::default(), 1);
    for step in steps.into_iter().chain([Step::Read(usize::MAX)]) {
        match step {
            Step::Put(key, times) => {
                for _ in 0..times {
                    newest = server.put(vec![key], 1).await;
                    model.written.insert(newest, key);
                }
            }
            Step::Create(key, distance) => {
                let start_revision = distance.map_or(0, |distance| (newest + distance).max(1));
                model.asked.push((key, start_revision));
                watches.create(pb::WatchCreateRequest {
                    key: vec![key].into(),
                    start_revision,
                    ..Default::default()
                });
            }
            Step::AskProgress => watches.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})),
            // It fails if that revision is compacted already.
            Step::Compact(before) => drop(
                server
                    .kv()
                    .compact(pb::CompactionRequest { revision: newest - before, physical: false })
                    .await,
            ),
            Step::Read(count) => {
                for _ in 0..count {
                    let Some(response) = watches.next().await else {
                        break;
                    };
                    model.receive(&response);
                }
            }
        }
    }
    model.check_complete(newest);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    /// A client resumes after the revision of a notice, so it would miss an event that the notice overtook.
    /// etcd had both defects (its issues 15220 and 17529).
    #[test]
    fn a_slow_client_loses_no_event_and_no_notice_overtakes_one(steps in prop::collection::vec(step(), 1..40)) {
        paused_runtime().block_on(play(steps));
    }
}

/// In etcd, an installed snapshot made watchers go back in time, and two in a row made them miss events (its
/// issues 15271 and 18055).
#[tokio::test(start_paused = true)]
async fn a_watcher_continues_in_installed_snapshots_or_learns_of_the_gap() {
    let (leader, follower) = (TestServer::new().await, TestServer::new().await);
    let install = || {
        follower.local.hub().replace(State::clone(&leader.local.hub().newest()));
    };
    let mut watches = Watches::open(&follower).await;
    watches.create(pb::WatchCreateRequest { key: "a".into(), ..Default::default() });
    assert!(watches.next().await.unwrap().created);
    for expected in [[2, 3], [4, 5]] {
        for _ in expected {
            leader.put("a", 1).await;
            install();
        }
        assert!(revisions(&watches.next().await.unwrap()).eq(expected));
    }
    leader.put("a", 1).await;
    leader.put("b", 1).await;
    leader.apply(Command::Compact(Revision(7))).await;
    install();
    assert_eq!(watches.next().await.unwrap().compact_revision, 7);
}
