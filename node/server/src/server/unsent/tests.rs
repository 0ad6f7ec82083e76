use std::{convert::Infallible, net::IpAddr};

use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::Request;
use http_body_util::BodyExt;
use hyper::{client::conn::http2, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use spine_consul::WholeBody;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    task::JoinHandle,
    time::{advance, timeout},
};

use super::*;
use crate::limits::{CONNECTION_UNSENT_BYTES, UNREAD_TIME_MAX, UNSENT_BYTES_MAX};

const MIB: usize = 1 << 20;
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: spine\r\n\r\n";

/// Task of a connection. It gives the reason if the server has closed it.
type Served = JoinHandle<Option<CutOff>>;

/// Marks a response that is sent as on etcd's gateway.
#[derive(Clone)]
struct WholeChunks;

/// Connection on which each request gets such a response.
fn connect(
    server: &Arc<UnsentResponses>,
    respond: impl Fn() -> Response + Send + Sync + 'static,
) -> (DuplexStream, Served) {
    connect_from(None, server, respond)
}

fn connect_from(
    client: Option<IpAddr>,
    server: &Arc<UnsentResponses>,
    respond: impl Fn() -> Response + Send + Sync + 'static,
) -> (DuplexStream, Served) {
    let (near, far) = tokio::io::duplex(4 << 10);
    let serving = Backlog::watch(server.clone(), client, |backlog| async move {
        let socket = WatchedSocket::new(Box::new(near), backlog.clone());
        let service = service_fn(move |_| {
            let mut response = CountedBody::around(respond(), backlog.clone());
            if response.extensions().get::<WholeChunks>().is_some() {
                response = response.map(CountedBody::with_whole_chunks);
            }
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let server = auto::Builder::new(TokioExecutor::new());
        let _ = server.serve_connection(TokioIo::new(socket), service).await;
    });
    (far, tokio::spawn(async { serving.await.err() }))
}

/// Sends a request in HTTP/1, and reads the first byte of the response.
async fn ask(
    server: &Arc<UnsentResponses>,
    respond: impl Fn() -> Response + Send + Sync + 'static,
) -> (DuplexStream, Served) {
    let (mut client, served) = connect(server, respond);
    client.write_all(REQUEST).await.unwrap();
    client.read_u8().await.unwrap();
    (client, served)
}

fn of_size(bytes: usize) -> impl Fn() -> Response {
    move || Response::new(Body::from(vec![1; bytes]))
}

fn server() -> Arc<UnsentResponses> {
    Arc::new(UnsentResponses::new(UNSENT_BYTES_MAX))
}

/// Reason for which the server closes a connection, with the whole seconds until then. `None` if it stays
/// open.
async fn end(served: &mut Served) -> Option<(CutOff, u64)> {
    let began = Instant::now();
    let reason = timeout(10 * UNREAD_TIME_MAX, served).await.ok()?;
    Some((reason.unwrap().unwrap(), began.elapsed().as_secs()))
}

const UNREAD: Option<(CutOff, u64)> = Some((CutOff::Unread, UNREAD_TIME_MAX.as_secs()));

#[tokio::test(start_paused = true)]
async fn a_client_that_stops_reading_is_cut_off() {
    let (_client, mut served) = ask(&server(), of_size(MIB)).await;
    assert_eq!(end(&mut served).await, UNREAD);

    let (mut client, mut served) = connect(&server(), of_size(0));
    client.write_all(&REQUEST.repeat(100)).await.unwrap();
    assert_eq!(end(&mut served).await, UNREAD, "responses without a body");
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_and_an_idle_watch_stay() {
    let watch = || {
        let first = stream::iter([Ok::<_, Infallible>(vec![1; 100_000]), Ok(vec![0])]);
        Response::new(Body::from_stream(first.chain(stream::pending())))
    };
    let (mut client, mut served) = ask(&server(), watch).await;
    let mut buffer = [1; 8 << 10];
    while !buffer.contains(&0) {
        advance(UNREAD_TIME_MAX * 9 / 10).await;
        assert!(client.read(&mut buffer).await.unwrap() > 0);
    }
    assert_eq!(end(&mut served).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_window_of_http2_that_stays_closed_cuts_off_and_a_slow_one_does_not() {
    for (window, bytes, reads) in
        [(0, 10, false), (1, 10, false), (10_000, MIB, false), (10_000, 200_000, true)]
    {
        let (client, mut served) = connect(&server(), of_size(bytes));
        let (mut sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(window)
            .handshake(TokioIo::new(client))
            .await
            .unwrap();
        let _reading = tokio::spawn(connection);
        let request = Request::get("http://spine/").body(Body::empty()).unwrap();
        let mut body = sender.send_request(request).await.unwrap().into_body();
        if !reads {
            assert_eq!(end(&mut served).await, UNREAD, "a window of {window}");
            continue;
        }
        let mut received = 0;
        while let Some(frame) = body.frame().await {
            received += frame.unwrap().into_data().unwrap().len();
            advance(UNREAD_TIME_MAX / 10).await;
        }
        assert_eq!((received, end(&mut served).await), (bytes, None));
    }
}

#[tokio::test(start_paused = true)]
async fn beyond_the_limit_of_bytes_the_slowest_reader_goes() {
    let server = Arc::new(UnsentResponses::new(2 * MIB));
    let mut short = ask(&server, of_size(CONNECTION_UNSENT_BYTES)).await;
    let mut reader = ask(&server, of_size(8 * MIB)).await;
    let mut stalled = [ask(&server, of_size(MIB)).await, ask(&server, of_size(MIB)).await];
    reader.0.read_exact(&mut vec![0; MIB]).await.unwrap();
    assert!(!stalled[0].1.is_finished(), "the longest response doesn't count");

    let mut newest = ask(&server, of_size(MIB)).await;
    assert_eq!(end(&mut stalled[0].1).await, Some((CutOff::NoRoom, 0)));
    for ((client, _), bytes) in [
        (&mut short, CONNECTION_UNSENT_BYTES),
        (&mut reader, 7 * MIB),
        (&mut stalled[1], MIB),
        (&mut newest, MIB),
    ] {
        client.read_exact(&mut vec![0; bytes]).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_whole_chunk_stays_one_and_its_reader_is_not_the_slowest() {
    let server = Arc::new(UnsentResponses::new(2 * MIB));
    let (mut reader, _served) = ask(&server, || {
        let message = stream::iter([Ok::<_, Infallible>(vec![1; 8 * MIB])]);
        Response::builder().extension(WholeChunks).body(Body::from_stream(message)).unwrap()
    })
    .await;
    let mut stalled = [ask(&server, of_size(MIB)).await, ask(&server, of_size(MIB)).await];
    let mut start = vec![0; MIB];
    reader.read_exact(&mut start).await.unwrap();
    assert!(String::from_utf8_lossy(&start).contains("\r\n\r\n800000\r\n"), "one chunk of 8 MiB");

    let _newest = ask(&server, of_size(MIB)).await;
    assert_eq!(end(&mut stalled[0].1).await, Some((CutOff::NoRoom, 0)));
    reader.read_exact(&mut vec![0; 7 * MIB]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_response_that_many_clients_share_counts_once() {
    let (server, buffer) = (Arc::new(UnsentResponses::new(MIB)), Bytes::from(vec![1; MIB]));
    let mut clients = Vec::new();
    for _ in 0..10 {
        let buffer = buffer.clone();
        let shared = move || {
            let mut response = Response::new(Body::from(buffer.clone()));
            response.extensions_mut().insert(WholeBody(buffer.clone()));
            response
        };
        clients.push(ask(&server, shared).await);
    }
    for (client, _) in &mut clients {
        client.read_exact(&mut vec![0; MIB]).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn readers_of_a_shared_response_outlast_a_client_with_a_smaller_one_of_its_own() {
    let (server, shared) = (Arc::new(UnsentResponses::new(5 * MIB / 2)), Bytes::from(vec![1; 2 * MIB]));
    let buffers = std::iter::repeat_n(shared, 10).chain([MIB, 3 * MIB].map(|bytes| vec![1; bytes].into()));
    let mut clients = Vec::new();
    for (number, buffer) in (1..).zip(buffers) {
        let respond = move || {
            let mut response = Response::new(Body::from(buffer.clone()));
            response.extensions_mut().insert(WholeBody(buffer.clone()));
            response
        };
        let (mut client, served) = connect_from(Some([10, 0, 0, number].into()), &server, respond);
        client.write_all(REQUEST).await.unwrap();
        client.read_u8().await.unwrap();
        clients.push((client, served));
    }
    assert_eq!(end(&mut clients[10].1).await, Some((CutOff::NoRoom, 0)));
    for (client, _) in &mut clients[..10] {
        client.read_exact(&mut vec![0; 2 * MIB]).await.unwrap();
    }
}
