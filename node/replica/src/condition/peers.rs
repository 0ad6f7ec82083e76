//! Exchange of conditions between servers.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use spine_core::{Index, Time, WallTime};
use spine_proto::internal::v1::{
    self as proto,
    condition_client::ConditionClient,
    condition_server::{Condition as ConditionApi, ConditionServer},
};
use spine_registry::{memory::MemoryLimit, seal::KeyId};
use tonic::{Request, Response, Status};

use super::{Answer, Pace, PeerStatus, ReleaseRun, root_key::RootKeyRequest};
use crate::{
    limits,
    peer::{Lane, Links},
    raft::{Consensus, Gate, NodeBoot, Peer, Timing, admit},
    startup::identity::Identity,
};

/// Timeout of a poll. A peer that doesn't answer is polled again in the next round.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Service that reports the condition of this server to peers.
#[derive(Clone, Debug)]
pub struct ConditionService {
    identity: Identity,
    gate: Arc<dyn Gate>,
    condition: Arc<PeerStatus>,
}

/// Creates the service for a node's port.
pub fn service(
    identity: Identity,
    gate: Arc<dyn Gate>,
    condition: Arc<PeerStatus>,
) -> ConditionServer<ConditionService> {
    let service = ConditionService { identity, gate, condition };
    ConditionServer::new(service).max_decoding_message_size(limits::CONDITION_BYTES_MAX)
}

#[tonic::async_trait]
impl ConditionApi for ConditionService {
    async fn ask(&self, request: Request<proto::AskRequest>) -> Result<Response<proto::AskResponse>, Status> {
        admit(self.identity, &*self.gate, request.into_inner().header.as_ref())?;
        let condition = &*self.condition;
        let ReleaseRun { since, hold } = *condition.release.lock();
        Ok(Response::new(proto::AskResponse {
            wall_ms: condition.clock.wall().0,
            log: Some(pace_message(condition.pace())),
            stepped_aside_ms: condition.stepped_aside_ago().map(millis),
            release_since_ms: since.map(|since| since.0),
            rules_hold_ms: hold.map(millis),
            heartbeat_ms: Some(millis(condition.timing.heartbeat())),
            root_key: condition.root_key_request.lock().map(root_key_message),
            seal_keys: Some(proto::SealKeys {
                ids: condition.seal_keys().ids().map(ToString::to_string).collect(),
            }),
            memory_limit: Some(condition.memory.limit().0),
            overloaded_ms: condition.overloaded_ago().map(millis),
        }))
    }
}

/// Polls the conditions of the other members.
pub(super) struct ConditionPoller {
    links: Arc<Links>,
    me: NodeBoot,
    consensus: Arc<Consensus>,
    condition: Arc<PeerStatus>,
}

impl ConditionPoller {
    /// Creates a poller that uses `links`, identifies itself as this server, and stores the responses in
    /// `condition`.
    pub(super) fn new(
        links: Arc<Links>,
        me: NodeBoot,
        consensus: Arc<Consensus>,
        condition: Arc<PeerStatus>,
    ) -> Self {
        Self { links, me, consensus, condition }
    }

    /// Polls all other members once. Removes those that are no longer members.
    pub(super) async fn round(&self) {
        let Some(roster) = self.consensus.roster(self.me.identity.cluster) else {
            return;
        };
        self.condition.peers.lock().retain(|id, _| roster.member(*id).is_some());
        self.condition.peer_memory.lock().retain(|id, _| roster.member(*id).is_some());
        self.condition.peer_clocks.lock().set_members(roster.others(self.me.identity.node).map(|(id, _)| id));
        let mut answers: FuturesUnordered<_> = roster
            .others(self.me.identity.node)
            .map(|(id, member)| {
                let peer = member.peer.clone();
                async move { (id, self.ask(id, &peer).await, peer) }
            })
            .collect();
        while let Some((id, answer, peer)) = answers.next().await {
            let mut peers = self.condition.peers.lock();
            let seen = peers.entry(id).or_default();
            seen.address = self.links.addresses().current(id, &peer.address);
            seen.name = peer.name;
            seen.failure = answer.as_ref().err().cloned();
            if let Ok((answer, seal_keys)) = answer {
                seen.answer = Some(answer);
                seen.seal_keys = seal_keys;
            }
        }
    }

    /// Polls a member. Returns its answer, and the ids of its sealing keys if it reports them.
    async fn ask(&self, id: u64, peer: &Peer) -> Result<(Answer, Option<Vec<KeyId>>), String> {
        let address = self.links.addresses().current(id, &peer.address);
        let request = proto::AskRequest { header: Some(self.me.header(id)) };
        let clock = &*self.condition.clock;
        let began = clock.monotonic();
        let ask = async |channel| {
            let mut client =
                ConditionClient::new(channel).max_decoding_message_size(limits::CONDITION_BYTES_MAX);
            client.ask(request).await
        };
        let answer = self.links.call(Lane::Hello, &address, ANSWER_WITHIN, ask).await;
        let answer = answer.map_err(|error| error.to_string())?;
        match answer.memory_limit {
            Some(limit) => self.condition.peer_memory.lock().insert(id, MemoryLimit(limit)),
            None => self.condition.peer_memory.lock().remove(&id),
        };
        if let Some(ago) = answer.overloaded_ms {
            let mut newest = self.condition.peer_overloaded_at.lock();
            *newest = clock.monotonic().checked_sub(Duration::from_millis(ago)).max(*newest);
        }
        let seal_keys = answer.seal_keys.as_ref();
        let seal_keys = seal_keys.map(|keys| keys.ids.iter().map(|id| KeyId::from_text(id)).collect());
        let wall = WallTime(answer.wall_ms);
        let answer = read_response(&answer, began, clock.monotonic(), clock.wall().0);
        // A poll outlasts its timeout if this machine is suspended. The time of the reading is unknown then.
        if answer.round_trip <= ANSWER_WITHIN {
            self.condition.peer_clocks.lock().record(id, wall, began + answer.round_trip / 2);
        }
        Ok((answer, seal_keys))
    }
}

/// Reads a response. Its request was sent at `began`, and it arrived at `at`, by the monotonic clock.
/// `wall_ms` is the wall clock now.
fn read_response(answer: &proto::AskResponse, began: Duration, at: Duration, wall_ms: u64) -> Answer {
    let round_trip = at.saturating_sub(began);
    // The response was written about half of the round trip ago.
    let then =
        i64::try_from(wall_ms).unwrap_or(i64::MAX) - i64::try_from(millis(round_trip / 2)).unwrap_or(0);
    Answer {
        at,
        round_trip,
        ahead_ms: i64::try_from(answer.wall_ms).unwrap_or(i64::MAX).saturating_sub(then),
        pace: answer.log.as_ref().map_or_default(message_pace),
        stepped_aside: answer.stepped_aside_ms.map(|ago| at.saturating_sub(Duration::from_millis(ago))),
        release: ReleaseRun {
            since: answer.release_since_ms.map(Time),
            hold: answer.rules_hold_ms.map(Duration::from_millis),
        },
        // Releases before 0.4.0 don't report it, and use only the default.
        heartbeat: answer.heartbeat_ms.map_or(Timing::default().heartbeat(), Duration::from_millis),
        root_key: answer.root_key.as_ref().and_then(message_root_key),
    }
}

fn root_key_message(request: RootKeyRequest) -> proto::RootKeyRequest {
    proto::RootKeyRequest { key: Bytes::copy_from_slice(&request.key), replaces: request.replaces.0 }
}

/// Request of a peer. `None` if it is malformed.
fn message_root_key(message: &proto::RootKeyRequest) -> Option<RootKeyRequest> {
    Some(RootKeyRequest { key: (*message.key).try_into().ok()?, replaces: Index(message.replaces) })
}

fn pace_message(pace: Pace) -> proto::Pace {
    proto::Pace {
        writes: pace.writes,
        median_us: micros(pace.median),
        p99_us: micros(pace.p99),
        longest_us: micros(pace.longest),
        waiting_us: micros(pace.waiting),
    }
}

fn message_pace(message: &proto::Pace) -> Pace {
    Pace {
        writes: message.writes,
        median: Duration::from_micros(message.median_us),
        p99: Duration::from_micros(message.p99_us),
        longest: Duration::from_micros(message.longest_us),
        waiting: Duration::from_micros(message.waiting_us),
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_difference_of_clocks_allows_for_half_of_the_round_trip() {
        let request = RootKeyRequest { key: [7; 32], replaces: Index(3) };
        let answer = proto::AskResponse {
            memory_limit: None,
            overloaded_ms: None,
            wall_ms: 10_500,
            log: Some(pace_message(Pace { writes: 3, median: Duration::from_millis(2), ..Pace::default() })),
            stepped_aside_ms: Some(1_000),
            release_since_ms: Some(3),
            rules_hold_ms: None,
            heartbeat_ms: Some(450),
            root_key: Some(root_key_message(request)),
            seal_keys: None,
        };
        let heard = read_response(&answer, Duration::from_secs(7), Duration::from_secs(8), 10_000);
        // The peer's clock showed 10,500 when it was about 9,500 here.
        assert_eq!((heard.round_trip, heard.ahead_ms), (Duration::from_secs(1), 1_000));
        assert_eq!(heard.stepped_aside, Some(Duration::from_secs(7)));
        let release = ReleaseRun { since: Some(Time(3)), hold: None };
        assert_eq!(heard.release, release);
        assert_eq!(heard.root_key, Some(request));
        assert_eq!(heard.heartbeat, Duration::from_millis(450));
        assert_eq!((heard.pace.writes, heard.pace.median), (3, Duration::from_millis(2)));
    }

    #[test]
    fn a_response_of_an_older_release_is_understood() {
        let heard =
            read_response(&proto::AskResponse::default(), Duration::ZERO, Duration::from_millis(2), 1);
        assert_eq!(
            (heard.pace, heard.stepped_aside, heard.ahead_ms, heard.release),
            (Pace::default(), None, 0, ReleaseRun::default())
        );
        assert_eq!(heard.heartbeat, Duration::from_millis(100));
    }

    #[test]
    fn a_message_fits_its_limit() {
        use prost::Message;
        let longest = proto::AskResponse {
            memory_limit: Some(u64::MAX),
            overloaded_ms: Some(u64::MAX),
            wall_ms: u64::MAX,
            log: Some(pace_message(Pace {
                writes: u32::MAX,
                median: Duration::MAX,
                p99: Duration::MAX,
                longest: Duration::MAX,
                waiting: Duration::MAX,
            })),
            stepped_aside_ms: Some(u64::MAX),
            release_since_ms: Some(u64::MAX),
            rules_hold_ms: Some(u64::MAX),
            heartbeat_ms: Some(u64::MAX),
            root_key: Some(root_key_message(RootKeyRequest {
                key: [u8::MAX; 32],
                replaces: Index(u64::MAX),
            })),
            seal_keys: Some(proto::SealKeys { ids: vec!["x".repeat(16); 3] }),
        };
        assert!(longest.encoded_len() < limits::CONDITION_BYTES_MAX);
    }
}
