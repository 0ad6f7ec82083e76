//! Long responses: ranges in pieces, and snapshots.

use futures::TryStreamExt;
use prost::Message;
use spine_etcd_proto::etcdserverpb::{self as pb, maintenance_client::MaintenanceClient};
use spine_registry::snapshot_file::{FileError, Next, Reader};
use tonic::Code;

use crate::server::TestServer;

pub(crate) fn everything() -> pb::RangeRequest {
    pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

/// Server with 300 keys, which fill several pieces.
pub(crate) async fn filled() -> TestServer {
    let server = TestServer::new().await;
    for number in 0..300 {
        server.put(format!("{number:03}"), 10_000).await;
    }
    server
}

#[tokio::test]
async fn the_pieces_of_a_stream_equal_the_range_at_one_revision() {
    let server = filled().await;
    for (limit, revision, rows, count) in [(0, 0, 300, 300), (200, 251, 200, 250)] {
        let request = pb::RangeRequest { limit, revision, ..everything() };
        let whole = server.kv().range(request.clone()).await.unwrap().into_inner();
        assert!(whole.kvs.iter().map(|kv| kv.key.clone()).eq((0..rows).map(|number| format!("{number:03}"))));
        assert_eq!((whole.count, whole.more), (count, rows < count));

        let mut stream = server.kv().range_stream(request).await.unwrap().into_inner();
        let (mut merged, mut pieces) = (pb::RangeResponse::default(), 0);
        while let Some(piece) = stream.message().await.unwrap() {
            assert_eq!(merged.header, None, "only the last piece has it");
            merged.merge(&piece.range_response.unwrap().encode_to_vec()[..]).unwrap();
            server.put("199", 1).await;
            pieces += 1;
        }
        assert!(pieces > 3 && merged == whole);
    }
}

#[tokio::test]
async fn a_stream_is_neither_sorted_nor_filtered() {
    let server = TestServer::new().await;
    for (sort_target, sort_order, min_mod_revision) in [(1, 1, 0), (0, 2, 0), (0, 0, 1)] {
        let request = pb::RangeRequest { sort_target, sort_order, min_mod_revision, ..everything() };
        let mut stream = server.kv().range_stream(request).await.unwrap().into_inner();
        assert_eq!(stream.message().await.unwrap_err().code(), Code::Unimplemented);
    }
}

#[tokio::test]
async fn a_stream_with_a_sort_target_but_no_direction_equals_the_range() {
    let server = TestServer::new().await;
    server.put("b", 1).await;
    server.put("a", 1).await;
    let request =
        pb::RangeRequest { sort_target: pb::range_request::SortTarget::Create.into(), ..everything() };
    let whole = server.kv().range(request.clone()).await.unwrap().into_inner();
    let mut stream = server.kv().range_stream(request).await.unwrap().into_inner();
    assert_eq!(stream.message().await.unwrap().unwrap().range_response, Some(whole));
}

#[tokio::test]
async fn a_snapshot_ends_as_etcdctl_expects_and_is_checked_to_its_last_byte() {
    let read = |file: &[u8]| -> Result<(), FileError> {
        let mut reader = Reader::new(file)?;
        while let Next::Chunk(_) = reader.read_on()? {}
        Ok(())
    };
    let mut client = MaintenanceClient::new(filled().await.router);
    let stream = client.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    let mut file = stream.map_ok(|part| Vec::from(part.blob)).try_concat().await.unwrap();
    assert_eq!(file.len() % 512, 32);
    read(&file).unwrap();
    assert!(read(&[&file[..], b"x"].concat()).is_err());
    *file.last_mut().unwrap() ^= 1;
    assert!(read(&file).is_err());
}
