//! Streams that nobody reads.

use std::{sync::mpsc, time::Duration};

use futures::FutureExt;
use spine_client::{Builder, KeyRange, Topic, proto::event::Change};
use tokio::{
    task::unconstrained,
    time::{sleep, timeout},
};
use tonic::transport::Endpoint;

use crate::{
    SOON, Server, builder,
    server::{FLOOD, LARGE_INDEX},
    until, used,
};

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

#[tokio::test]
async fn a_polled_watch_advances_inside_a_large_index() {
    let servers = Server::several(1).await;
    let client = builder(&servers).deadline(SOON).build().unwrap();
    let mut watch = client.watch.topics([Topic::Everything]).after(LARGE_INDEX).start().await.unwrap();
    let mut last = LARGE_INDEX;
    for streams in 1..=2 {
        let is_closed = async || servers[0].requests() == streams && servers[0].open_watches() == 0;
        until("the stream is closed", is_closed).await;
        let before = last;
        while let Some(batch) = unconstrained(watch.next()).now_or_never() {
            for event in batch.unwrap().events {
                let Some(Change::Key(change)) = event.change else { unreachable!() };
                last += 1;
                assert_eq!(change.after.unwrap().value, last.to_string());
            }
        }
        assert!(last > before, "stream {streams}");
    }
}

#[tokio::test]
async fn changes_that_have_waited_for_the_parser_are_parsed_together_and_not_called_fresh() {
    let servers = Server::several(1).await;
    let client = builder(&servers).deadline(SOON).build().unwrap();
    let (hold, held) = mpsc::channel::<()>();
    let (report, parsed) = mpsc::channel();
    let parse = move |value: Option<&[u8]>| {
        let Some(value) = value else { return Ok(0) };
        let _ = (report.send(()), held.recv());
        str::from_utf8(value).unwrap().parse::<u64>()
    };
    let mut followed = client.kv.follow_key_with("k", parse).await.unwrap();
    until("the parser is busy", async || parsed.try_recv().is_ok()).await;
    let mut other = client.watch.topics([Topic::Everything]).start().await.unwrap();
    while other.next().await.unwrap().index < 20 {}
    servers[0].pause(true);
    // The age of the messages is the subject, and the background runtime has a real clock.
    sleep(Duration::from_secs(6)).await;
    drop(hold);
    while *timeout(SOON, followed.changed()).await.unwrap() < 10 {}
    assert!(followed.problem().is_some());
    assert!(parsed.try_iter().count() <= 1);
}
