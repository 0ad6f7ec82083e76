//! Exchange of marks between servers.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use spine_core::Index;
use spine_proto::internal::v1::{
    self as proto,
    digests_client::DigestsClient,
    digests_server::{Digests, DigestsServer},
};
use tonic::{Request, Response, Status};

use super::{Comparison, Difference, DigestAtIndex, Marks};
use crate::{
    limits::DIGESTS_BYTES_MAX,
    metrics_sink::NodeMetrics,
    peer::{Lane, Links},
    raft::{Consensus, Gate, NodeBoot, Peer, admit},
    startup::identity::Identity,
};

/// Interval between two rounds of requests, if there is anything to compare.
const COMPARE_EVERY: Duration = Duration::from_secs(1);
/// Timeout of a request. A peer that doesn't answer is asked again in the next round.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Service that returns this server's marks to peers.
#[derive(Clone, Debug)]
pub struct DigestService {
    identity: Identity,
    gate: Arc<dyn Gate>,
    marks: Arc<Marks>,
}

/// Creates the service for a node's port.
pub fn service(identity: Identity, gate: Arc<dyn Gate>, marks: Arc<Marks>) -> DigestsServer<DigestService> {
    let service = DigestService { identity, gate, marks };
    DigestsServer::new(service).max_decoding_message_size(DIGESTS_BYTES_MAX)
}

#[tonic::async_trait]
impl Digests for DigestService {
    async fn marks(
        &self,
        request: Request<proto::MarksRequest>,
    ) -> Result<Response<proto::MarksResponse>, Status> {
        let proto::MarksRequest { header, after } = request.into_inner();
        admit(self.identity, &*self.gate, header.as_ref())?;
        let marks = self.marks.after(Index(after)).into_iter();
        let marks = marks.map(|mark| proto::DigestMark {
            index: mark.index.0,
            digest: Bytes::copy_from_slice(&mark.digest.to_be_bytes()),
        });
        Ok(Response::new(proto::MarksResponse { marks: marks.collect() }))
    }
}

/// Client that requests marks from peers.
#[derive(Debug)]
struct DigestClient {
    links: Arc<Links>,
    me: NodeBoot,
}

impl DigestClient {
    /// Marks of a peer; none if it doesn't answer.
    async fn ask(&self, id: u64, peer: &Peer, after: Index) -> Vec<DigestAtIndex> {
        let address = self.links.addresses().current(id, &peer.address);
        let request = proto::MarksRequest { header: Some(self.me.header(id)), after: after.0 };
        let marks = async |channel| {
            let mut client = DigestsClient::new(channel).max_decoding_message_size(DIGESTS_BYTES_MAX);
            client.marks(request).await
        };
        match self.links.call(Lane::Hello, &address, ANSWER_WITHIN, marks).await {
            Ok(answer) => answer.marks.iter().filter_map(mark).collect(),
            Err(error) => {
                tracing::debug!(peer = %peer.name, %error, "a peer didn't answer a request for its digests");
                Vec::new()
            }
        }
    }
}

/// Task that compares this server's marks with those of the other servers.
pub struct DigestComparer {
    client: DigestClient,
    consensus: Arc<Consensus>,
    marks: Arc<Marks>,
    metrics: Arc<dyn NodeMetrics>,
}

impl fmt::Debug for DigestComparer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DigestComparer").field(&self.client).finish()
    }
}

impl DigestComparer {
    /// Creates the task of a server, given its identity and the number of its boot. It compares `marks` with
    /// those of the voters that `consensus` knows.
    pub fn new(
        links: &Arc<Links>,
        (identity, boot_number): (Identity, u64),
        consensus: &Arc<Consensus>,
        marks: &Arc<Marks>,
        metrics: &Arc<dyn NodeMetrics>,
    ) -> Self {
        Self {
            client: DigestClient { links: links.clone(), me: NodeBoot { identity, boot_number } },
            consensus: consensus.clone(),
            marks: marks.clone(),
            metrics: metrics.clone(),
        }
    }

    /// Compares until most of the voters contradict this server. Returns a message that says so.
    pub async fn run(self) -> String {
        let mut comparison = Comparison::default();
        let mut rounds = self.consensus.every(COMPARE_EVERY);
        loop {
            rounds.tick().await;
            if let Some(difference) = self.round(&mut comparison).await {
                return format!(
                    "a majority of the servers contradicts this one's state: {difference}. What it answers can't be \
                     trusted. Start it again, so that it applies its log anew; if it ends like this again, keep its \
                     directory for whoever looks into it"
                );
            }
        }
    }

    /// Asks every other voter once. Returns a difference if a majority contradicts this server.
    async fn round(&self, comparison: &mut Comparison) -> Option<Difference> {
        let voters = self.consensus.voters();
        let own = self.marks.after(Index(0));
        let newest = own.last()?.index;
        let others: BTreeSet<u64> =
            voters.keys().copied().filter(|id| *id != self.client.me.identity.node).collect();
        let asked = voters.iter().filter(|(id, _)| others.contains(id));
        let asked = asked.filter(|(id, _)| comparison.compared(**id) < newest);
        let mut answers: FuturesUnordered<_> = asked
            .map(|(id, peer)| {
                let after = comparison.compared(*id);
                async move { (*id, peer, self.client.ask(*id, peer, after).await) }
            })
            .collect();
        while let Some((id, peer, marks)) = answers.next().await {
            for difference in comparison.take(id, &own, &marks) {
                self.metrics.digest_differs();
                tracing::error!(peer = %peer.name, "a peer's state differs from this server's: {difference}");
            }
        }
        comparison.contradicted(&others, voters.len())
    }
}

fn mark(message: &proto::DigestMark) -> Option<DigestAtIndex> {
    Some(DigestAtIndex {
        index: Index(message.index),
        digest: u128::from_be_bytes((*message.digest).try_into().ok()?),
    })
}
