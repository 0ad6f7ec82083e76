//! Datagrams.

use std::{io, sync::Arc, time::Duration};

use spine_dns::{Reply, Transport, limits::DNS_UDP_BYTES_MAX};
use tokio::{sync::watch, task::JoinSet, time::Instant};

use super::Parts;
use crate::server::{
    datagram::{DatagramSender, DatagramSocket},
    port::stopped,
};

/// Tasks that answer datagrams at the same time.
const WORKERS: usize = 4;
/// Pause after an error of the socket, which no datagram causes.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Answers datagrams until the stop signal.
pub(super) async fn serve(port: Arc<Parts>, socket: DatagramSocket, mut stop: watch::Receiver<bool>) {
    let socket = Arc::new(socket);
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        workers.spawn(work(port.clone(), socket.clone()));
    }
    stopped(&mut stop).await;
}

async fn work(port: Arc<Parts>, socket: Arc<DatagramSocket>) {
    let mut buffer = vec![0; DNS_UDP_BYTES_MAX.into()];
    // Questions that wait for a recursor or for the compilation of a template. They end with this task.
    let mut recursions = JoinSet::new();
    loop {
        let received = tokio::select! {
            Some(_) = recursions.join_next() => continue,
            received = socket.recv_from(&mut buffer) => received,
        };
        let (length, client) = match received {
            Ok(received) => received,
            // An earlier answer has reached nobody.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => continue,
            Err(error) => {
                tracing::warn!(%error, "can't receive DNS messages");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        let message = &buffer[..length];
        let began = port.metrics.now();
        match port.reply(message, Transport::Udp) {
            Some(Reply::Silence) => {}
            Some(Reply::Answer(answer)) => send(&port, &socket, client, message, answer, began).await,
            reply @ (None | Some(Reply::Recurse | Reply::Resolve(_))) => {
                let port = port.clone();
                let socket = socket.clone();
                let message = message.to_vec();
                recursions.spawn(async move {
                    if let Reply::Answer(answer) = port.complete(reply, &message, Transport::Udp).await {
                        send(&port, &socket, client, &message, answer, began).await;
                    }
                });
            }
        }
    }
}

/// Sends an answer. If the client has used up its allowance, it is told to ask over TCP instead.
async fn send(
    port: &Parts,
    socket: &DatagramSocket,
    client: DatagramSender,
    message: &[u8],
    mut answer: Vec<u8>,
    began: Duration,
) {
    let now = Instant::now();
    if !port.allowance.covers(client.address.ip(), message.len(), answer.len(), now) {
        port.metrics.client_refused("dns");
        let Reply::Answer(referral) = spine_dns::ask_over_tcp(message) else {
            return;
        };
        answer = referral;
    }
    port.answered(&answer, began);
    // A client that didn't get the answer asks again.
    if let Err(error) = socket.send_to(&answer, client).await {
        tracing::debug!(client = %client.address, %error, "can't send a DNS answer");
    }
}
