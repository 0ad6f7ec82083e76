//! Confirmation of the leader for linearizable reads.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use spine_fixtures::{
    cluster::{Cluster, patient_timing},
    node::{read, write},
};
use spine_proto::internal::v1::{
    self, forward_client::ForwardClient, raft_client::RaftClient, read_index_response::Result as ReadResult,
};
use spine_replica::raft;
use tonic::{
    Code, Request,
    transport::{Channel, Endpoint},
};

/// Connection to the node `to`, and the header of a request of the node `from`.
async fn connect(cluster: &Cluster, from: usize, to: usize) -> (Channel, v1::Header) {
    let (from, to) = (cluster.node(from), cluster.node(to));
    let endpoint = Endpoint::from_shared(format!("http://{}", to.peer_address().unwrap())).unwrap();
    (endpoint.connect().await.unwrap(), raft::header(from.identity(), from.boot_number(), to.identity().node))
}

async fn patient_cluster() -> (Cluster, usize) {
    let cluster = Cluster::start_with(|settings| settings.timing = patient_timing()).await;
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    write(&*cluster.registry(leader), "k", "v").await;
    cluster.until_equal(&[0, 1, 2]).await;
    (cluster, leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_confirms_no_earlier_term_and_no_stranger() {
    let (mut cluster, leader) = patient_cluster().await;
    let voter = (leader + 1) % 3;
    // It knows the term from its disk alone.
    cluster.halt(voter).await;
    cluster.revive(voter).await;
    cluster.until_ready(voter).await;
    let (channel, header) = connect(&cluster, leader, voter).await;
    let confirm = async |header: &v1::Header, term| {
        let vote = v1::Vote { leader_id: Some(v1::LeaderId { term, node_id: header.from }), committed: true };
        let request =
            v1::AppendRequest { header: Some(header.clone()), vote: Some(vote), ..Default::default() };
        let mut call = Request::new(futures::stream::iter([request]));
        call.metadata_mut().insert("spine-confirm", "true".parse().unwrap());
        let mut responses = RaftClient::new(channel.clone()).append(call).await.unwrap().into_inner();
        responses.message().await.map(|response| response.is_some()).map_err(|status| status.code())
    };
    let term = cluster.registry(leader).status().term;
    assert_eq!(confirm(&header, term).await, Ok(true));
    assert_eq!(confirm(&header, term - 1).await, Err(Code::FailedPrecondition));
    assert_eq!(
        confirm(&v1::Header { from: 77, ..header.clone() }, term).await,
        Err(Code::FailedPrecondition)
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_followers_request_confirms_the_leader_only_if_it_knows_no_later_term() {
    let (mut cluster, leader) = patient_cluster().await;
    let (channel, header) = connect(&cluster, (leader + 1) % 3, leader).await;
    let status = cluster.registry(leader).status();
    // Nobody else can confirm it.
    cluster.halt((leader + 1) % 3).await;
    cluster.halt((leader + 2) % 3).await;
    let ask = async |term| {
        let request = v1::ReadIndexRequest { header: Some(header.clone()), term };
        ForwardClient::new(channel.clone()).read_index(request).await.unwrap().into_inner().result.unwrap()
    };
    let confirmed = ask(Some(status.term)).await;
    assert!(matches!(confirmed, ReadResult::Index(index) if index >= status.applied), "{confirmed:?}");
    for term in [Some(status.term + 1), None] {
        assert_eq!(ask(term).await, ReadResult::NoQuorum(v1::NoQuorum {}));
    }
    cluster.stop().await;
}

/// One of the two is the voter that a round asks first.
#[tokio::test(flavor = "multi_thread")]
async fn reads_go_on_without_either_follower() {
    let (mut cluster, leader) = patient_cluster().await;
    for follower in [(leader + 1) % 3, (leader + 2) % 3] {
        assert_eq!(read(&*cluster.registry(leader), "k").await.as_deref(), Some("v"));
        cluster.halt(follower).await;
        assert_eq!(read(&*cluster.registry(leader), "k").await.as_deref(), Some("v"));
        cluster.revive(follower).await;
        cluster.until_ready(follower).await;
    }
    cluster.stop().await;
}
