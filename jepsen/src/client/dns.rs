//! Client of DNS.

use std::{
    error::Error,
    net::{Ipv4Addr, SocketAddr},
};

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{Name, RData, Record, RecordType, rdata::A},
};
use tokio::net::UdpSocket;

const ANSWER_BYTES_MAX: u16 = 4096;

/// Asks for the A records of a service over UDP, and returns their addresses. An unknown service has none.
/// `TAG.SERVICE` asks for the instances with a tag. The caller sets the time limit.
pub(crate) async fn resolve(server: SocketAddr, service: &str) -> Result<Vec<Ipv4Addr>, String> {
    let answer = ask(server, service).await.map_err(|error| error.to_string())?;
    let (code, is_truncated) = (answer.metadata.response_code, answer.metadata.truncation);
    if is_truncated || !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
        return Err(format!("DNS answer with the code {code:?}, truncated: {is_truncated}"));
    }
    let address = |record: &Record| match &record.data {
        RData::A(A(address)) => Ok(*address),
        other => Err(format!("DNS answer with the record {other:?}")),
    };
    answer.answers.iter().map(address).collect()
}

async fn ask(server: SocketAddr, service: &str) -> Result<Message, Box<dyn Error + Send + Sync>> {
    let name = Name::from_labels(service.split('.').chain(["service", "consul"]).map(str::as_bytes))?;
    let mut question = Message::new(1, MessageType::Query, OpCode::Query);
    question.add_query(Query::query(name, RecordType::A));
    // Without EDNS an answer has only three instances.
    let mut edns = Edns::new();
    edns.set_max_payload(ANSWER_BYTES_MAX);
    question.set_edns(edns);
    let question = question.to_vec()?;

    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(server).await?;
    socket.send(&question).await?;
    let mut answer = vec![0; usize::from(ANSWER_BYTES_MAX)];
    let length = socket.recv(&mut answer).await?;
    Ok(Message::from_vec(&answer[..length])?)
}
