//! Streams that nobody reads.

use spine_client::{Builder, KeyRange, Topic};
use tokio::time::timeout;
use tonic::transport::Endpoint;

use crate::{SOON, Server, builder, server::FLOOD, until, used};

#[tokio::test]
async fn unread_streams_delay_no_call_and_no_other_stream() {
    let servers = Server::several(1).await;
    let address = servers[0].address;
    let connect = tower::service_fn(move |_| async move {
        tokio::net::TcpStream::connect(address).await.map(hyper_util::rt::TokioIo::new)
    });
    let in_process =
        Builder::in_process(move |endpoint: &Endpoint| endpoint.connect_with_connector_lazy(connect));
    for builder in [builder(&servers), in_process] {
        let client = builder.deadline(SOON).build().unwrap();
        let watch = || client.watch.topics([Topic::Everything]);
        let scan = || client.kv.scan(KeyRange::Prefix("".into()));
        let mut unread = Vec::new();
        for _ in 0..10 {
            unread.push((watch().after(FLOOD).start().await.unwrap(), scan().await.unwrap()));
        }
        let (mut watch, mut scan) = (watch().after(FLOOD).start().await.unwrap(), scan().await.unwrap());
        for _ in 0..100 {
            used(&client).await;
            timeout(SOON, watch.next()).await.unwrap().unwrap();
            timeout(SOON, scan.next()).await.unwrap().unwrap();
        }
    }
}

#[tokio::test]
async fn an_unread_watch_lets_go_of_its_server_and_resumes_there_without_a_gap() {
    let servers = Server::several(2).await;
    let client = builder(&servers).deadline(SOON).build().unwrap();
    let mut watch = client.watch.topics([Topic::Everything]).after(FLOOD).start().await.unwrap();
    let server = servers.iter().find(|server| server.open_watches() == 1).unwrap();
    until("the stream is closed", async || server.open_watches() == 0).await;
    let before = server.requests();
    // More than 1 MiB.
    for index in FLOOD + 1..FLOOD + 40 {
        let events = watch.next().await.unwrap().events;
        assert_eq!(events.iter().map(|event| event.index).collect::<Vec<_>>(), [index]);
    }
    assert!(server.requests() > before);
}
