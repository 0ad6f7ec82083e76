//! Detection of ports that speak HTTP/1 only, such as the port of the HTTP API.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// Time limit of one probe of the port.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// Connection preface of HTTP/2 with an empty SETTINGS frame.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// Type of a SETTINGS frame, with which every HTTP/2 server answers, and its offset.
const SETTINGS: (usize, u8) = (3, 4);
const HTTP1: &[u8] = b"HEAD / HTTP/1.1\r\nHost: spine\r\nConnection: close\r\n\r\n";

/// Returns true if the port speaks HTTP/1 but not HTTP/2, so that it can't have executed a gRPC call.
pub(super) async fn speaks_only_http1(address: &str) -> bool {
    let (at, settings) = SETTINGS;
    let begins_http2 = |answer: &[u8]| answer.get(at) == Some(&settings);
    match answer(address, HTTP2).await {
        Some(answer) if begins_http2(&answer) => false,
        Some(_) => answer(address, HTTP1).await.is_some_and(|answer| answer == *b"HTTP/"),
        None => false,
    }
}

/// Reads up to 5 bytes of the answer; `None` without a connection or after the time limit.
async fn answer(address: &str, question: &[u8]) -> Option<Vec<u8>> {
    let asking = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(question).await?;
        let mut answer = Vec::new();
        // A port that doesn't understand the request may close the connection.
        let _ = stream.take(5).read_to_end(&mut answer).await;
        Ok::<_, io::Error>(answer)
    };
    timeout(ANSWER_WITHIN, asking).await.ok()?.ok()
}
