//! `/v1/spine/host/dns`: DNS questions that the agent of a host passes on. The bodies of request and response
//! are DNS messages, which the server process answers.

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use spine_core::NodeName;
use spine_registry::registry::{Consistency, Credential};

use crate::{
    call::{Call, HandlerResult},
    error::Failure,
    host::{DNS_PROFILE, HOST_ADDRESS},
    limits::HOST_DNS_BYTES_MAX,
    reply::Reply,
    routes::{Route, route_table},
    unsupported,
};

/// A longer header could make the agent refuse the response.
const PROFILE_BYTES_MAX: usize = 8 << 10;

#[rustfmt::skip]
pub(crate) static ROUTES: &[Route] = route_table! {
    (crate::host::path::DNS) POST answer as HOST_DNS;
};

/// DNS question from the proven agent of a host.
#[derive(Clone, Debug)]
pub struct HostQuestion {
    /// Node of the host.
    pub host: NodeName,
    /// Its address. Empty for an agent of release 0.7.0.
    pub address: String,
    /// Credential with which the host's programs read.
    pub credential: Option<Credential>,
    /// True if the agent sends the answer in a datagram, which limits its size.
    pub is_datagram: bool,
    /// The message.
    pub message: Bytes,
}

async fn answer(call: Call) -> HandlerResult {
    // Without the proof, anybody could read with the servers' credential for DNS.
    let missing = || Failure::bad_request("Missing header X-Spine-Host: only host agents use this call");
    let host = call.host()?.ok_or_else(missing)?;
    let is_datagram = match call.params.text("transport") {
        Some("udp") => true,
        Some("tcp") => false,
        _ => return Err(Failure::bad_request("Invalid value for ?transport: give udp or tcp")),
    };
    if call.body.len() > HOST_DNS_BYTES_MAX {
        let (size, limit) = (call.body.len() as u64, HOST_DNS_BYTES_MAX as u64);
        return Err(Failure::BodyTooLarge { size, limit });
    }
    let credential = call.context(Consistency::Stale).credential;
    let address =
        call.headers.get(HOST_ADDRESS).and_then(|it| it.to_str().ok()).unwrap_or_default().to_owned();
    let question = HostQuestion { host, address, credential, is_datagram, message: call.body.clone() };
    let answer = call.settings().host.answer_dns(question);
    let answer = answer.ok_or_else(|| unsupported::error("DNS in a program that embeds this API"))?;
    let answer = answer.await.ok_or_else(|| Failure::bad_request("The body is not a DNS question"))?;
    let reply = Reply::bytes(StatusCode::OK, "application/dns-message", answer.into());
    Ok(reply.with_all(profile(&call).map(|profile| (DNS_PROFILE, profile)).into_iter().collect()))
}

/// Value of the header [`DNS_PROFILE`], if the agent asks for it. Without it, the agent passes on all questions.
fn profile(call: &Call) -> Option<HeaderValue> {
    call.headers.get(DNS_PROFILE)?;
    let profile = serde_json::to_vec(&call.settings().host.dns_profile()?).ok()?;
    HeaderValue::from_bytes(&profile).ok().filter(|profile| profile.len() <= PROFILE_BYTES_MAX)
}
