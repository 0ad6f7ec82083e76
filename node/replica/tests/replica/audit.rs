//! Audit trail on three nodes: each change keeps its author while leaders come and go and nodes start again.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use spine_core::{
    AuditFilter, AuditRecords, Index, KeyRange, Query, State,
    access::Mode,
    audit::{ChainVerifier, LinkedRecord},
};
use spine_fixtures::node::put;
use spine_registry::{AdminCommand, Registry};

use crate::governance::{ALL, ROOT, client, create_token, governed_cluster};

const KEY: &str = "app/photo/size";

fn records(state: &State, filter: AuditFilter) -> Vec<LinkedRecord> {
    let query = AuditRecords { filter, from: Index(0), limit: usize::MAX };
    query.ask(state).value.records
}

/// Principals that changed the key, the first one first.
fn authors(state: &State) -> Vec<String> {
    let filter = AuditFilter { keys: Some(KeyRange::one(KEY.into())), ..AuditFilter::default() };
    let found = records(state, filter).into_iter();
    found.map(|linked| linked.record.author.principal.to_string()).collect()
}

async fn write(registry: &dyn Registry, token: &str) {
    let applied = registry.propose(&client(Some(token)), put(KEY, token)).await;
    applied.unwrap().result.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_author_of_each_change_is_named_across_leaders_and_checkpoints() {
    let mut cluster = governed_cluster(Mode::Writes).await;
    let first = cluster.leader_among(&ALL).await;
    for name in ["alice", "bob", "carol"] {
        create_token(&*cluster.registry(first), name, None).await;
    }
    write(&*cluster.registry(first), "alice").await;
    let others: Vec<_> = ALL.into_iter().filter(|node| *node != first).collect();
    cluster.halt(first).await;
    let second = cluster.leader_among(&others).await;
    // Through a follower, so that the author comes with the forwarded request.
    let follower = others.into_iter().find(|node| *node != second).unwrap();
    write(&*cluster.registry(follower), "bob").await;
    cluster.revive(first).await;
    cluster.until_equal(&ALL).await;
    for node in ALL {
        cluster.checkpoint(node).await;
    }
    for node in ALL {
        cluster.stop_one(node).await;
        cluster.revive(node).await;
        cluster.until_ready(node).await;
    }
    write(&*cluster.registry(follower), "carol").await;
    cluster.until_equal(&ALL).await;
    for node in ALL {
        let state = cluster.state(node);
        let expected = ["accessor-alice", "accessor-bob", "accessor-carol"];
        assert_eq!(authors(&state), expected, "node {node}");
        let all = records(&state, AuditFilter::default());
        let mut verifier = ChainVerifier::default();
        let verified = all.iter().try_for_each(|linked| verifier.verify(linked));
        assert!(verified.is_ok() && all.len() > 6, "{verified:?} of {}", all.len());
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_on_the_cluster_are_recorded_with_their_operator() {
    let cluster = governed_cluster(Mode::Writes).await;
    let leader = cluster.leader_among(&ALL).await;
    let [next, removed] = [1, 2].map(|step| (leader + step) % ALL.len());
    let [next_name, removed_name] = [next, removed].map(|node| cluster.registry(node).status().name);
    let remove = |name: &str| AdminCommand::RemoveMember { name: name.into(), forced: true };
    let admin = async |token, command| cluster.registry(next).admin(&client(token), command).await;
    admin(None, remove(removed_name.as_str())).await.unwrap_err();
    admin(Some(ROOT), remove("nobody")).await.unwrap_err();
    let name = Some(next_name.as_str().into());
    admin(Some(ROOT), AdminCommand::Transfer { name }).await.unwrap();
    admin(Some(ROOT), remove(removed_name.as_str())).await.unwrap();

    let all = records(&cluster.state(next), AuditFilter::default());
    let by_operator = all.iter().map(|linked| &linked.record).filter(|record| !record.author.is_cluster);
    let shown: Vec<_> = by_operator
        .inspect(|record| assert!(!record.author.principal.is_empty(), "{record:?}"))
        .map(|record| format!("{} {}", record.command, record.items.last().unwrap()))
        .collect();
    let expected = [
        format!("operator_transfer server \"{next_name}\""),
        format!("operator_force_remove server \"{removed_name}\""),
    ];
    assert_eq!(shown, expected);
}
