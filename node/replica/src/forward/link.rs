//! Client for calls to the leader over the network.

use std::{error::Error, fmt, future::Future, sync::Arc, time::Duration};

use async_trait::async_trait;
use spine_proto::internal::v1::{self as proto, forward_client::ForwardClient, read_index_response};
use tonic::{Code, ConnectError, Status, transport::Channel};

use super::{CallError, LeaderClient};
use crate::{
    limits,
    peer::{Lane, Links, NoAnswer},
    raft::{Consensus, Leader, ReadError, header},
    startup::identity::Identity,
};

/// Calls from this node to the current leader.
pub struct LeaderConnection {
    links: Arc<Links>,
    identity: Identity,
    boot_number: u64,
    /// Raft of this node. Without it, reads and writes are as correct, but slower.
    consensus: Option<Arc<Consensus>>,
}

impl fmt::Debug for LeaderConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaderConnection").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl LeaderConnection {
    /// Creates a client that uses `links` and identifies itself as this node.
    pub fn new(links: Arc<Links>, identity: Identity, boot_number: u64) -> Self {
        Self { links, identity, boot_number, consensus: None }
    }

    /// The same client, for the node that runs `consensus`.
    pub(crate) fn with_consensus(self, consensus: Arc<Consensus>) -> Self {
        Self { consensus: Some(consensus), ..self }
    }

    fn header(&self, to: &Leader) -> proto::Header {
        header(self.identity, self.boot_number, to.id)
    }

    async fn call<T, F>(
        &self,
        leader: &Leader,
        within: Duration,
        call: impl FnOnce(ForwardClient<Channel>) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        if let Some(consensus) = &self.consensus {
            // The client is answered when this node has applied what the leader names.
            consensus.await_commits();
        }
        let call = async |channel| {
            call(ForwardClient::new(channel).max_decoding_message_size(limits::FORWARD_ANSWER_BYTES_MAX))
                .await
        };
        let answer = self.links.call(Lane::Forward, &leader.peer_address, within, call).await;
        answer.map_err(|error| match error {
            NoAnswer::Failed(status) => call_error(&status),
            NoAnswer::Timeout(_) => CallError::Lost(format!("{} did not answer in time", leader.name)),
        })
    }
}

/// Decides what a failed call may have done. A server that refuses a call as a whole does so before anything
/// is proposed.
fn call_error(status: &Status) -> CallError {
    let text = format!("{:?}: {}", status.code(), status.message());
    let mut sources = std::iter::successors(status.source(), |&error| error.source());
    let refused_there = status.source().is_none()
        && matches!(
            status.code(),
            Code::Unavailable | Code::FailedPrecondition | Code::ResourceExhausted | Code::InvalidArgument
        );
    if refused_there || sources.any(<dyn Error>::is::<ConnectError>) {
        CallError::NotSent(text)
    } else {
        CallError::Lost(text)
    }
}

#[async_trait]
impl LeaderClient for LeaderConnection {
    async fn propose(
        &self,
        leader: &Leader,
        requests: Vec<proto::Forwarded>,
        within: Duration,
    ) -> Result<Vec<proto::Answer>, CallError> {
        let request = proto::ProposeRequest {
            header: Some(self.header(leader)),
            format: spine_core::codec::REQUEST_FORMAT.into(),
            requests,
        };
        let call = |mut client: ForwardClient<Channel>| async move { client.propose(request).await };
        Ok(self.call(leader, within, call).await?.answers)
    }

    async fn propose_renewals(
        &self,
        leader: &Leader,
        renewals: Vec<proto::Forwarded>,
        within: Duration,
    ) -> Result<Vec<proto::Answer>, CallError> {
        let request = proto::RenewRequest {
            header: Some(self.header(leader)),
            format: spine_core::codec::REQUEST_FORMAT.into(),
            renewals,
        };
        let call = |mut client: ForwardClient<Channel>| async move { client.renew(request).await };
        Ok(self.call(leader, within, call).await?.answers)
    }

    async fn read_index(&self, leader: &Leader, within: Duration) -> Result<u64, ReadError> {
        let term = self.consensus.as_deref().map(Consensus::known_term);
        let request = proto::ReadIndexRequest { header: Some(self.header(leader)), term };
        let call = |mut client: ForwardClient<Channel>| async move { client.read_index(request).await };
        match self.call(leader, within, call).await {
            Ok(response) => match response.result {
                Some(read_index_response::Result::Index(index)) => Ok(index),
                Some(read_index_response::Result::NoQuorum(_)) => Err(ReadError::NoQuorum),
                Some(read_index_response::Result::NotLeader(_)) | None => Err(ReadError::NotLeader),
            },
            Err(error) => {
                tracing::debug!(%error, leader = leader.name, "no read index");
                Err(ReadError::NotLeader)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use proto::forward_server::{Forward, ForwardServer};
    use tonic::{Request, Response, service::Routes};

    use super::*;
    use crate::{
        peer::Port,
        raft::Timing,
        startup::identity::ClusterId,
        world::net::{Net, OsNet},
    };

    /// Leader that misbehaves in the way that its number says.
    struct MisbehavingLeader(u64);

    const HUGE: u64 = 1;
    const REFUSES: u64 = 2;
    const SILENT: u64 = 3;
    const BREAKS: u64 = 4;

    #[tonic::async_trait]
    impl Forward for MisbehavingLeader {
        async fn propose(
            &self,
            _: Request<proto::ProposeRequest>,
        ) -> Result<Response<proto::ProposeResponse>, Status> {
            let answer =
                |bytes| proto::Answer { result: Some(proto::answer::Result::Applied(vec![0; bytes].into())) };
            match self.0 {
                HUGE => Ok(Response::new(proto::ProposeResponse {
                    answers: vec![answer(limits::FORWARD_ANSWER_BYTES_MAX)],
                })),
                REFUSES => Err(Status::failed_precondition("not you")),
                SILENT => std::future::pending().await,
                _ => Err(Status::internal("broken")),
            }
        }

        async fn renew(
            &self,
            _: Request<proto::RenewRequest>,
        ) -> Result<Response<proto::RenewResponse>, Status> {
            Err(Status::unimplemented(""))
        }

        async fn read_index(
            &self,
            _: Request<proto::ReadIndexRequest>,
        ) -> Result<Response<proto::ReadIndexResponse>, Status> {
            Err(Status::unavailable(""))
        }

        async fn link_ages(
            &self,
            _: Request<proto::LinkAgesRequest>,
        ) -> Result<Response<proto::LinkAgesResponse>, Status> {
            Err(Status::unimplemented(""))
        }
    }

    fn leader(address: SocketAddr) -> Leader {
        Leader { id: 2, name: "n2".into(), peer_address: address.to_string(), term: 1 }
    }

    fn remote() -> LeaderConnection {
        let identity = Identity { cluster: ClusterId(1), node: 1 };
        LeaderConnection::new(Arc::new(Links::new(Arc::new(OsNet), Timing::default())), identity, 1)
    }

    async fn failed_call(behaviour: u64) -> CallError {
        let listener = OsNet.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let routes = Routes::new(ForwardServer::new(MisbehavingLeader(behaviour)));
        let port = Port::serve(listener, routes, None, &tokio::runtime::Handle::current()).unwrap();
        let within = Duration::from_millis(if behaviour == SILENT { 300 } else { 30_000 });
        let answers = remote().propose(&leader(port.address()), Vec::new(), within).await;
        answers.unwrap_err()
    }

    #[tokio::test]
    async fn a_failed_call_is_classified_by_what_it_may_have_done() {
        let huge = failed_call(HUGE).await;
        assert!(matches!(huge, CallError::Lost(_)), "{huge}");
        let refused = failed_call(REFUSES).await;
        assert!(matches!(refused, CallError::NotSent(_)), "{refused}");
        let silent = failed_call(SILENT).await;
        assert!(matches!(silent, CallError::Lost(_)), "{silent}");
        let broken = failed_call(BREAKS).await;
        assert!(matches!(broken, CallError::Lost(_)), "{broken}");
        // Nothing listens there any more.
        let listener = OsNet.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.address().unwrap();
        drop(listener);
        let nobody =
            remote().propose(&leader(address), Vec::new(), Duration::from_secs(30)).await.unwrap_err();
        assert!(matches!(nobody, CallError::NotSent(_)), "{nobody}");
        let index = remote().read_index(&leader(address), Duration::from_secs(30)).await;
        assert_eq!(index, Err(ReadError::NotLeader));
    }
}
