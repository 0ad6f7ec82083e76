//! Connections. Each message follows its length.

use std::{io, net::SocketAddr, sync::Arc};

use spine_dns::{Reply, Transport, limits::DNS_IDLE_MAX};
use spine_net::{Accepted, Listener, Stream, next_connection};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::watch,
    task::JoinSet,
    time::timeout,
};

use super::Parts;
use crate::server::{clients::gate::PortGate, listen::ClientAddress, port::stopped};

/// Accepts connections until the stop signal. Then each one ends after the answer that it is waiting for.
pub(super) async fn serve(
    port: Arc<Parts>,
    listener: Arc<dyn Listener>,
    gate: PortGate,
    mut stop: watch::Receiver<bool>,
) {
    let mut connections = JoinSet::new();
    loop {
        let Accepted { stream, peer: client, descriptor } = tokio::select! {
            biased;
            () = stopped(&mut stop) => break,
            Some(_) = connections.join_next() => continue,
            accepted = next_connection("dns", || listener.accept_socket()) => accepted,
        };
        let permit = match gate.open(&ClientAddress::Address(client).client(), descriptor) {
            Ok(permit) => permit,
            Err(closed) => {
                closed.count(&port.metrics, "dns");
                continue;
            }
        };
        let port = port.clone();
        let stop = stop.clone();
        connections.spawn(async move {
            let _open = (port.metrics.connection("dns"), permit);
            answer_all(&port, stream, client, stop).await;
        });
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// Answers the messages of a connection, one after the other.
async fn answer_all(
    port: &Parts,
    mut stream: Box<dyn Stream>,
    client: SocketAddr,
    mut stop: watch::Receiver<bool>,
) {
    loop {
        let received = tokio::select! {
            biased;
            () = stopped(&mut stop) => return,
            received = timeout(DNS_IDLE_MAX, read_message(&mut *stream)) => received,
        };
        let Ok(Ok(message)) = received else { return };
        let began = port.metrics.now();
        let reply = port.reply(&message, Transport::Tcp);
        let Reply::Answer(answer) = port.complete(reply, &message, Transport::Tcp).await else {
            return;
        };
        port.answered(&answer, began);
        match timeout(DNS_IDLE_MAX, write_message(&mut *stream, &answer)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return tracing::debug!(%client, %error, "can't send a DNS answer"),
            Err(_) => return,
        }
    }
}

/// Receives a message.
pub async fn read_message(stream: &mut dyn Stream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut message = vec![0; length.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Sends a message.
pub async fn write_message(stream: &mut dyn Stream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    // In one piece, because some clients expect the length and the message in one packet.
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await?;
    stream.flush().await
}
