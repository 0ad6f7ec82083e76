//! Hashes of the keys and their history.

use spine_core::limits::CHANGES_READ_MAX;
use spine_etcd_proto::etcdserverpb::{self as pb, maintenance_client::MaintenanceClient};

use crate::server::TestServer;

async fn hash(server: &TestServer, revision: i64) -> u32 {
    let mut client = MaintenanceClient::new(server.router.clone());
    client.hash_kv(pb::HashKvRequest { revision }).await.unwrap().into_inner().hash
}

#[tokio::test]
async fn an_empty_store_has_the_hash_that_it_has_in_etcd() {
    assert_eq!(hash(&TestServer::new().await, 0).await, 1_084_519_789);
}

#[tokio::test]
async fn servers_with_the_same_keys_differ_by_their_history_until_it_is_compacted() {
    let mut hashes = Vec::new();
    for (gone, bytes) in [("g", 1), ("g", 1), ("g", 2), ("f", 1)] {
        let server = TestServer::new().await;
        // The difference lies beyond the first batch of changes.
        for _ in 0..=CHANGES_READ_MAX {
            server.put("h", 1).await;
        }
        let before = hash(&server, 0).await;
        let revision = server.put(gone, bytes).await + 1;
        let deletion = pb::DeleteRangeRequest { key: gone.into(), ..Default::default() };
        server.kv().delete_range(deletion).await.unwrap();
        let whole = hash(&server, 0).await;
        assert_ne!(whole, before);
        assert_eq!(hash(&server, revision - 2).await, before, "later changes don't count");

        server.kv().compact(pb::CompactionRequest { revision, physical: false }).await.unwrap();
        hashes.push((whole, hash(&server, 0).await));
    }
    let [first, same, others @ ..] = &hashes[..] else { unreachable!("there are four") };
    assert_eq!(first, same);
    assert!(others.iter().all(|other| other.0 != first.0 && other.1 == first.1), "{hashes:?}");
}
