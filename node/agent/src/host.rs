//! The host's node in the catalog: its id on disk, its registration, and the lease that the agent renews.

use std::{fs, io, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use async_trait::async_trait;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use serde_json::json;
use spine_consul::{AGENT_TOKEN, HOST};
use spine_core::NodeName;
use spine_replica::world::rng::Rng;
use spine_server::definitions::registrar::{AgentEndpoints, DefinitionFiles};
use tokio::{sync::watch, time::sleep};

use super::{
    options::NodeMeta,
    servers::{Answer, NoAnswer, ServerRequest, Servers},
    tokens::{TokenKind, Tokens},
};

/// File with the id of the node.
const ID_FILE: &str = "node-id";
/// Pause before a renewal is sent again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Pause after a registration that the cluster has refused. Only an operator can change the reason.
const REFUSED_DELAY: Duration = Duration::from_secs(10);
/// Time for the response to a call of the agent.
const ANSWER_TIME: Duration = Duration::from_secs(6);

/// Reads the id of this host's node, or makes one on the first start.
pub(super) fn node_id(directory: &Path, rng: &dyn Rng) -> io::Result<String> {
    let path = directory.join(ID_FILE);
    match fs::read_to_string(&path) {
        Ok(id) if !id.trim().is_empty() => return Ok(id.trim().to_owned()),
        // A start that was cut off may have left an empty file.
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::create_dir_all(directory)?,
        Err(error) => return Err(error),
    }
    let id = uuid::Builder::from_random_bytes(rng.wide_bits().to_be_bytes()).into_uuid();
    fs::write(&path, format!("{id}\n"))?;
    Ok(id.to_string())
}

/// Calls of the agent itself to the servers.
pub(super) struct AgentCalls {
    pub(super) servers: Arc<Servers>,
    pub(super) node: NodeName,
    pub(super) tokens: Arc<Tokens>,
}

impl AgentCalls {
    /// Sends a call in the name of the agent.
    pub(super) async fn send(&self, call: AgentCall<'_>) -> Result<Answer, NoAnswer> {
        let mut headers = HeaderMap::new();
        if let Ok(node) = HeaderValue::from_str(self.node.as_str()) {
            headers.insert(HOST, node);
        }
        headers.insert(AGENT_TOKEN, self.tokens.proof());
        let token = match call.token {
            Some(token) => Ok(Some(token)),
            None => self.tokens.of_agent(),
        };
        let token =
            token.map_err(|error| NoAnswer::Unreachable(format!("can't read the agent's token: {error}")))?;
        if let Some(mut token) = token.and_then(|token| HeaderValue::from_str(&token).ok()) {
            token.set_sensitive(true);
            headers.insert(HeaderName::from_static("x-consul-token"), token);
        }
        let request = ServerRequest {
            method: call.method,
            target: call.path.to_owned(),
            headers,
            body: call.body.into(),
            within: call.wait + ANSWER_TIME,
        };
        self.servers.send(&request).await
    }
}

#[async_trait]
impl AgentEndpoints for AgentCalls {
    async fn put(&self, path: &str, body: String, token: Option<String>) -> Option<(StatusCode, String)> {
        let token = token.or_else(|| self.tokens.get(TokenKind::Definitions));
        let answer = self.send(AgentCall { token, ..AgentCall::put(path, body) }).await.ok()?;
        Some((answer.status, text(&answer)))
    }
}

/// Keeps the host's definitions registered while its node is. They are removed with the node, and registered
/// again with it.
pub(super) async fn keep_definitions(
    calls: Arc<AgentCalls>,
    files: DefinitionFiles,
    mut presence: watch::Receiver<Presence>,
) {
    while presence.wait_for(|now| *now == Presence::Registered).await.is_ok() {
        tokio::select! {
            () = files.keep_registered(&*calls) => {}
            changed = presence.changed() => if changed.is_err() { return },
        }
    }
}

/// Call of the agent itself.
pub(super) struct AgentCall<'a> {
    pub(super) method: Method,
    pub(super) path: &'a str,
    pub(super) body: String,
    /// Time for which the server may wait before it answers.
    pub(super) wait: Duration,
    /// Credential, if it isn't that of the agent.
    pub(super) token: Option<String>,
}

impl<'a> AgentCall<'a> {
    pub(super) fn put(path: &'a str, body: String) -> Self {
        Self { method: Method::PUT, path, body, wait: Duration::ZERO, token: None }
    }
}

/// State of the host in the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// No server has registered the node yet, or it was removed.
    Unknown,
    /// The node is registered, and its lease runs.
    Registered,
    /// The cluster refuses the node.
    Refused(String),
    /// An operator has removed the node, and the agent ends.
    Left,
}

/// Registers the host and renews its lease, until it is dropped.
pub(super) struct Lease {
    pub(super) calls: Arc<AgentCalls>,
    /// Registration of the host.
    pub(super) registration: String,
    /// Time for which a renewal lasts.
    pub(super) duration: Duration,
    pub(super) presence: Arc<watch::Sender<Presence>>,
}

impl Lease {
    pub(super) async fn keep(self) {
        let mut is_registered = false;
        while *self.presence.borrow() != Presence::Left {
            let call = if is_registered {
                AgentCall::put("/v1/spine/host/lease", String::new())
            } else {
                AgentCall::put("/v1/spine/host", self.registration.clone())
            };
            let answer = self.calls.send(call).await;
            let pause = match renewal_outcome(&answer) {
                Renewal::Done => {
                    is_registered = true;
                    self.report(Presence::Registered);
                    self.duration / 3
                }
                // The node was removed, for instance after a long absence, or the servers have something new
                // to store.
                Renewal::Missing if is_registered => {
                    is_registered = false;
                    self.report(Presence::Unknown);
                    continue;
                }
                Renewal::Missing | Renewal::Refused => {
                    let reason = answer.map_or_else(|error| error.to_string(), |answer| text(&answer));
                    self.report(Presence::Refused(reason));
                    REFUSED_DELAY
                }
                Renewal::Failed => RETRY_DELAY,
            };
            sleep(pause).await;
        }
    }

    fn report(&self, presence: Presence) {
        self.presence.send_if_modified(|before| {
            let changed = *before != presence && *before != Presence::Left;
            if changed {
                match &presence {
                    Presence::Refused(reason) => tracing::error!(reason, "the cluster refuses this host"),
                    Presence::Registered => tracing::info!("this host is registered"),
                    Presence::Unknown | Presence::Left => {}
                }
                *before = presence;
            }
            changed
        });
    }
}

/// Result of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Renewal {
    Done,
    /// The cluster doesn't know the node.
    Missing,
    /// The cluster refuses the node, or the agent's credential.
    Refused,
    /// No server has answered, or there is no leader. The renewal is sent again.
    Failed,
}

fn renewal_outcome(answer: &Result<Answer, NoAnswer>) -> Renewal {
    match answer {
        Ok(answer) if answer.status.is_success() => Renewal::Done,
        Ok(answer) if answer.status == StatusCode::NOT_FOUND => Renewal::Missing,
        Ok(answer) if answer.status.is_server_error() && answer.status != StatusCode::NOT_IMPLEMENTED => {
            Renewal::Failed
        }
        Ok(answer) if answer.status == StatusCode::TOO_MANY_REQUESTS => Renewal::Failed,
        Ok(_) => Renewal::Refused,
        Err(_) => Renewal::Failed,
    }
}

pub(super) fn text(answer: &Answer) -> String {
    String::from_utf8_lossy(&answer.body).trim().to_owned()
}

/// Body that registers the host.
pub(super) fn registration(id: &str, address: &str, meta: &[NodeMeta], lease: Duration) -> String {
    let meta: serde_json::Map<_, _> =
        meta.iter().map(|entry| (entry.key.clone(), entry.value.clone().into())).collect();
    let lease = format!("{}ms", lease.as_millis());
    json!({ "ID": id, "Address": address, "NodeMeta": meta, "Lease": lease }).to_string()
}

/// Address from which this host reaches a server. The first one serves that has a route.
#[expect(
    clippy::disallowed_methods,
    reason = "asks the machine for its route; a datagram socket sends nothing when it connects"
)]
pub(super) fn own_address(servers: &[SocketAddr]) -> Option<String> {
    servers.iter().find_map(|server| {
        let any: SocketAddr = if server.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
        let socket = std::net::UdpSocket::bind(any).ok()?;
        socket.connect(server).ok()?;
        Some(socket.local_addr().ok()?.ip().to_string())
    })
}

#[cfg(test)]
mod tests {
    use spine_replica::World;

    use super::*;

    #[test]
    fn the_id_of_a_node_survives_a_restart() {
        let place = tempfile::tempdir().unwrap();
        let (directory, rng) = (place.path().join("new/directory"), World::real().rng);
        let id = node_id(&directory, &*rng).unwrap();
        assert!(uuid::Uuid::parse_str(&id).is_ok());
        assert_eq!(node_id(&directory, &*rng).unwrap(), id);
        fs::write(directory.join(ID_FILE), "").unwrap();
        assert_ne!(node_id(&directory, &*rng).unwrap(), id);
    }

    #[test]
    fn only_a_refusal_needs_an_operator() {
        let answer = |status: u16| {
            Ok(Answer {
                status: StatusCode::from_u16(status).unwrap(),
                headers: HeaderMap::new(),
                body: "".into(),
            })
        };
        let cases = [
            (200, Renewal::Done),
            (404, Renewal::Missing),
            (400, Renewal::Refused),
            (403, Renewal::Refused),
            (501, Renewal::Refused),
            (429, Renewal::Failed),
            (500, Renewal::Failed),
        ];
        for (status, expected) in cases {
            assert_eq!(renewal_outcome(&answer(status)), expected, "{status}");
        }
        assert_eq!(renewal_outcome(&Err(NoAnswer::Unreachable(String::new()))), Renewal::Failed);
    }

    #[tokio::test]
    async fn a_host_on_one_machine_with_its_server_is_at_loopback() {
        let server = World::real().net.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = server.address().unwrap();
        assert_eq!(own_address(&[address]).as_deref(), Some("127.0.0.1"));
        assert_eq!(own_address(&[]), None);
    }
}
