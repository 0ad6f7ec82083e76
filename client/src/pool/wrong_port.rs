//! Detection of a server's other ports, after a call has failed at one. No call can have been executed there.

use std::{io, time::Duration};

use spine_proto::v1;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};
use tonic::{Code, Request, Status, transport::Channel};

use super::connections::MachineAddress;
use crate::{
    address::{self, PORT},
    error::Error,
    rpc::Rpc,
};

/// Time limit of one probe of the port.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// Connection preface of HTTP/2 with an empty SETTINGS frame.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// Type of a SETTINGS frame, with which every HTTP/2 server answers, and its offset.
const SETTINGS: (usize, u8) = (3, 4);
const HTTP1: &[u8] = b"HEAD / HTTP/1.1\r\nHost: spine\r\nConnection: close\r\n\r\n";
/// First bytes of an alert of TLS.
const TLS_ALERT: &[u8] = &[0x15, 0x03];

/// Port that doesn't serve the native API.
#[derive(Clone, Copy)]
pub(super) enum WrongPort {
    Http,
    /// It speaks TLS, and the client doesn't.
    Tls,
    /// It speaks gRPC, with other services.
    OtherService,
}

impl WrongPort {
    pub(super) fn error(self, server: &str) -> Error {
        let problem = match self {
            Self::Http => {
                "speaks HTTP and no gRPC, as the port of the HTTP API does: name that of the native API"
            }
            Self::Tls => {
                "speaks only TLS, as the HTTPS port does: begin the address with https://, and name the port of the native API"
            }
            Self::OtherService => {
                "serves another API, as the ports for etcd's clients and for other servers do: name that of the native API"
            }
        };
        let host = address::host(server).unwrap_or_default();
        Error::Config(format!("{server} {problem}, {host}:{PORT} unless it was set otherwise"))
    }
}

/// Finds out what a port speaks, if that isn't HTTP/2 in plain text.
pub(super) async fn without_http2(machine: MachineAddress) -> Option<WrongPort> {
    let (at, settings) = SETTINGS;
    match answer(machine, HTTP2).await? {
        first if first.starts_with(TLS_ALERT) => Some(WrongPort::Tls),
        first if first.get(at) == Some(&settings) => None,
        _ => (answer(machine, HTTP1).await? == b"HTTP/").then_some(WrongPort::Http),
    }
}

/// Finds out whether a status came from another gRPC service. An earlier release refuses a newer call in the
/// same way, but each release lists its members.
pub(super) async fn of_other_service(status: &Status, channel: &Channel) -> Option<WrongPort> {
    let is_foreign = |status: &Status| {
        matches!(status.code(), Code::Unimplemented | Code::FailedPrecondition)
            && !status.metadata().contains_key("spine-code")
    };
    if !is_foreign(status) {
        return None;
    }
    let request = Request::new(v1::ListMembersRequest { consistency: v1::Consistency::Stale.into() });
    let refusal = timeout(ANSWER_WITHIN, Rpc::send(channel.clone(), request)).await.ok()?.err()?;
    is_foreign(&refusal).then_some(WrongPort::OtherService)
}

/// Reads up to 5 bytes of the answer; `None` without a connection or after the time limit.
async fn answer(machine: MachineAddress, question: &[u8]) -> Option<Vec<u8>> {
    let asking = async {
        let mut stream = machine.connect().await?;
        stream.write_all(question).await?;
        let mut answer = Vec::new();
        // A port that doesn't understand the request may close the connection.
        let _ = stream.take(5).read_to_end(&mut answer).await;
        Ok::<_, io::Error>(answer)
    };
    timeout(ANSWER_WITHIN, asking).await.ok()?.ok()
}
