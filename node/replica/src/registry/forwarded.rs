//! Requests that followers forward to this node. They get into the same queue as those of its own clients,
//! and the answers are encoded for the network.

use std::{collections::BTreeMap, time::Duration};

use serde::de::DeserializeOwned;
use spine_core::{Applied, Index, Rejection, RenewalRequest, Request, codec, work::Work};
use spine_proto::internal::v1::{self as proto, answer::Result as Answered};
use spine_registry::Error;
use tokio::time::Instant;

use super::{NodeRegistry, PendingAnswer, ask::Envelope};
use crate::{limits, raft::ReadError, trace::TracedWrite};

impl NodeRegistry {
    /// Submits all requests in their order, and answers each.
    pub(crate) async fn propose_forwarded(&self, requests: Vec<proto::Forwarded>) -> Vec<proto::Answer> {
        self.begin_to_prepare(&requests);
        let mut traced = BTreeMap::new();
        let submit = |(position, forwarded)| {
            let (request, envelope) = decode::<Box<Request>>(forwarded)?;
            if let Some(parent) = envelope.requester.trace {
                traced.insert(position, TracedWrite::begin(parent, None, &request.command));
            }
            self.submit::<_, Applied>(request, envelope)
        };
        let submitted: Vec<_> = requests.into_iter().enumerate().map(submit).collect();
        self.answers(submitted, |position, applied| {
            self.end_trace(traced.remove(&position), applied);
        })
        .await
    }

    /// Submits all renewals in their order, and answers each.
    pub(crate) async fn propose_forwarded_renewals(
        &self,
        renewals: Vec<proto::Forwarded>,
    ) -> Vec<proto::Answer> {
        self.begin_to_prepare(&renewals);
        let submit = |forwarded| {
            let (renewal, envelope) = decode::<RenewalRequest>(forwarded)?;
            self.submit(renewal, envelope)
        };
        let submitted: Vec<_> = renewals.into_iter().map(submit).collect();
        self.answers(submitted, |_, _| {}).await
    }

    /// Read index, if this node leads. The followers share its rounds with this node's own readers.
    pub(crate) async fn own_read_index(&self) -> Result<u64, ReadError> {
        if self.leader_id() != self.settings.identity.node {
            return Err(ReadError::NotLeader);
        }
        self.barrier.read_index().await.unwrap_or(Err(ReadError::NoQuorum))
    }

    /// Read index for a follower that knows no later term than `term`, if that confirms this node as leader.
    pub(crate) fn read_index_with(&self, follower: u64, term: u64) -> Option<u64> {
        self.consensus.read_index_with(follower, term)
    }

    /// Node id of the leader, as far as this node knows; 0 if there is none.
    pub(crate) fn leader_id(&self) -> u64 {
        self.consensus.leader().borrow().as_ref().map_or(0, |leader| leader.id)
    }

    /// Begins to fetch what this node needs to verify the credentials of forwarded requests. They don't wait
    /// for it, because a call is answered as a whole: one that can't be verified yet is refused, and can be
    /// sent again.
    fn begin_to_prepare(&self, requests: &[proto::Forwarded]) {
        let requesters = requests.iter().filter_map(|request| request.requester.as_ref());
        for credential in requesters.filter_map(|requester| requester.credential.as_deref()) {
            self.access.begin_to_prepare(&self.hub.newest(), credential);
        }
    }

    /// Waits for all answers. `answered` gets the position of each request, and its result if it has one.
    async fn answers<A: serde::Serialize>(
        &self,
        submitted: Vec<Result<PendingAnswer<A>, Error>>,
        mut answered: impl FnMut(usize, Option<&A>),
    ) -> Vec<proto::Answer> {
        let mut answers = Vec::with_capacity(submitted.len());
        for submitted in submitted {
            let answer = match submitted {
                Ok(submitted) => submitted.answer(None).await,
                Err(error) => Err(error),
            };
            answered(answers.len(), answer.as_ref().ok());
            answers.push(proto::Answer {
                result: Some(match answer {
                    Ok(applied) => Answered::Applied(codec::encode_row(&applied).into()),
                    Err(error) => self.refusal(error),
                }),
            });
        }
        answers
    }

    fn refusal(&self, error: Error) -> Answered {
        match error {
            Error::Refused(rejection) => Answered::Refused(codec::encode_row(&rejection).into()),
            Error::NoLeader | Error::ShuttingDown => {
                Answered::NotLeader(proto::NotLeader { leader_id: self.leader_id() })
            }
            Error::Overloaded { what, limit } => {
                Answered::Overloaded(proto::Overloaded { what: what.to_string(), limit })
            }
            error @ (Error::Unknown(_)
            | Error::Deadline(_)
            | Error::Unsupported(_)
            | Error::NoMember(_)
            | Error::Unsafe(_)
            | Error::NoSealKey(_)) => Answered::Unknown(proto::Unknown { reason: error.to_string() }),
        }
    }
}

/// Decodes a forwarded request.
fn decode<T: DeserializeOwned>(forwarded: proto::Forwarded) -> Result<(T, Envelope), Error> {
    let proto::Forwarded { content, remaining_ms, requester } = forwarded;
    let request: T = codec::decode_row(&content)
        .map_err(|error| Rejection::Invalid(format!("a forwarded request is {error}").into()))?;
    let remaining = Duration::from_millis(remaining_ms).min(limits::FORWARDED_WAIT_MAX);
    let envelope = Envelope {
        requester: requester.unwrap_or_default().try_into()?,
        content_bytes: content.len() as u64,
        work: Work(0),
        deadline: Instant::now() + remaining,
        // The client's server knows it.
        received_at: Index(0),
        forwarded: true,
    };
    Ok((request, envelope))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::requester::Requester;
    use spine_core::Command;

    #[test]
    fn a_forwarded_request_waits_no_longer_than_the_limit() {
        let forwarded = |remaining_ms| proto::Forwarded {
            content: codec::encode_row(&Request::internal(Command::Pulse)).into(),
            remaining_ms,
            requester: Some((&Requester::default()).into()),
        };
        let wait = |remaining_ms| {
            let began = Instant::now();
            let (_, envelope) = decode::<Box<Request>>(forwarded(remaining_ms)).unwrap();
            envelope.deadline - began
        };
        assert!(wait(u64::MAX) <= limits::FORWARDED_WAIT_MAX + Duration::from_secs(1));
        assert!(wait(1_000) <= Duration::from_secs(2));
        let longest = u64::try_from(limits::FORWARDED_WAIT_MAX.as_millis()).unwrap();
        assert!(wait(longest) >= limits::FORWARDED_WAIT_MAX);
    }

    #[test]
    fn malformed_requests_are_refused() {
        let forwarded = proto::Forwarded { content: "nonsense".into(), remaining_ms: 1, requester: None };
        assert!(matches!(decode::<Box<Request>>(forwarded), Err(Error::Refused(Rejection::Invalid(_)))));
    }
}
