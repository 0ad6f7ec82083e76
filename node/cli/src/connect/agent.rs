//! Node of this host, from the agent's HTTP port. That is needed only if `--addr` names servers.

use std::str::FromStr;

use reqwest::{Response, StatusCode, Url};
use spine_server::config::{HostPort, defaults};

use crate::{Connection, connection::ADDR_DEFAULT, exit::Failure};

/// Response header with the node of the agent. A client gets it without the right to read the agent, too.
const HOST: &str = "x-spine-host";

/// Address of an agent's HTTP port.
#[derive(Clone, Debug)]
pub(super) struct AgentAddress {
    at: HostPort,
    /// True if it was written with `http://`, which lets a credential go to another machine.
    has_scheme: bool,
}

impl FromStr for AgentAddress {
    type Err = <HostPort as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rest = text.strip_prefix("http://");
        Ok(Self { at: rest.unwrap_or(text).parse()?, has_scheme: rest.is_some() })
    }
}

/// Asks the agent for its node. `None` if there is no agent, or if it doesn't have the instance with this id.
///
/// # Errors
/// An agent whose address was `given` doesn't answer.
pub(super) async fn node_with(
    id: &str,
    given: Option<&AgentAddress>,
    connection: &Connection,
) -> Result<Option<String>, Failure> {
    let address = match given {
        Some(given) => given.at.clone(),
        None if connection.addr == ADDR_DEFAULT => HostPort::new("127.0.0.1", defaults::HTTP_PORT),
        // The agent may belong to another cluster, and mustn't get this one's credential.
        None => return Ok(None),
    };
    let url = Url::parse(&format!("http://{address}/v1/agent"));
    let url = url.map_err(|error| Failure::Usage(format!("--agent-addr: {error}")))?;
    let token = connection.credential()?.unwrap_or_default();
    if !token.is_empty() && given.is_some_and(|given| !given.has_scheme && !address.is_loopback()) {
        return Err(Failure::Usage(format!(
            "--agent-addr: the credential would go to {address} in plain text; give --node, or begin the address with \
             http:// if the network is protected"
        )));
    }
    match ask(&url, &token, id, connection).await {
        Ok(node) => Ok(node),
        Err(_) if given.is_none() => Ok(None),
        Err(_) => Err(Failure::Other(format!(
            "--agent-addr: no agent answers at {address}; start it, or give --node"
        ))),
    }
}

async fn ask(agent: &Url, token: &str, id: &str, connection: &Connection) -> reqwest::Result<Option<String>> {
    let client = super::local_http_client().timeout(connection.timeout).build()?;
    let get = |path: &[&str]| {
        let mut url = agent.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").extend(path);
        client.get(url).header("x-consul-token", token).send()
    };
    let Some(node) = host_of(&get(&["self"]).await?) else {
        return Ok(None);
    };
    let is_elsewhere = get(&["service", id]).await?.status() == StatusCode::NOT_FOUND;
    Ok((!is_elsewhere).then_some(node))
}

/// Node in the response to `agent/self`. `None` if a server has answered.
fn host_of(response: &Response) -> Option<String> {
    response.headers().get(HOST)?.to_str().ok().map(str::to_owned)
}
