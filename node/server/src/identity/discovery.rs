//! First start of a server that has a founding secret and a list of servers: it joins their cluster, or founds
//! one with them.
//!
//! Invariant: it founds only if every address has answered that it has no cluster. An address that is silent,
//! or answers without TLS, may belong to the cluster that exists.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use spine_identity::{Error, Fingerprint, Invitation, Role, describe, enroll_server, grpc_addresses};
use spine_proto::v1;
use spine_replica::{raft::Peer, startup::WaitStatus};

use super::ServerIdentity;

/// Pause between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(500);

/// Way into a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// The cluster exists, and has servers at these addresses.
    Cluster(Vec<String>),
    /// These servers have no cluster, and found one together.
    Founders(Vec<Peer>),
}

/// Answer of each address.
pub(crate) type Answers = BTreeMap<String, Result<v1::DescribeResponse, Error>>;

/// Waits until the way is clear. For a cluster that exists it fetches and stores the present keys, and returns
/// the addresses for peers.
pub(crate) async fn find(identity: &ServerIdentity, own: &Peer, status: &WaitStatus) -> Result<Found, Error> {
    let fingerprint = identity.authority()?.fingerprint();
    let lacks_secret =
        || Error::Refused("this server has lost its data; start it with the founding secret".into());
    let secret = identity.founding_invitation()?.ok_or_else(lacks_secret)?;
    let mut logged = String::new();
    loop {
        let answers = ask_all(&identity.settings.servers, fingerprint).await;
        let reason = match decide(own, identity.settings.expect, &answers) {
            Ok(Found::Founders(founders)) => return Ok(Found::Founders(founders)),
            Ok(Found::Cluster(servers)) => {
                let secret = secret.clone();
                let invitation = Invitation { role: Role::Server, name: None, servers, fingerprint, secret };
                match enroll_server(&identity.directory, &invitation, &own.name).await {
                    Ok(response) => {
                        identity.store_enrollment(&response)?;
                        return Ok(Found::Cluster(response.peer_addresses));
                    }
                    Err(error) if error.is_temporary() => error.to_string(),
                    Err(error) => return Err(error),
                }
            }
            Err(reason) => reason,
        };
        status.set_missing(format!("looking for the other servers: {reason}"));
        if reason != logged {
            tracing::info!("looking for the other servers: {reason}");
            logged = reason;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks every address that the names stand for.
pub(crate) async fn ask_all(servers: &[String], fingerprint: Fingerprint) -> Answers {
    let ask_name = async |name: String| match tokio::net::lookup_host(name.clone()).await {
        Ok(addresses) => {
            let ask = async |address: String| (address.clone(), describe(&address, fingerprint).await);
            let addresses: Vec<_> = addresses.map(|address| address.to_string()).collect();
            join_all(addresses.into_iter().map(ask)).await
        }
        Err(error) => vec![(name.clone(), Err(Error::Unreachable(format!("{name}: {error}"))))],
    };
    join_all(grpc_addresses(servers).into_iter().map(ask_name)).await.into_iter().flatten().collect()
}

/// Decides on the way. The error says what is missing.
fn decide(own: &Peer, expected: usize, answers: &Answers) -> Result<Found, String> {
    let members = answers.iter().filter(|(_, answer)| answer.as_ref().is_ok_and(|server| server.has_cluster));
    let members: Vec<_> = members.map(|(address, _)| address.clone()).collect();
    if !members.is_empty() {
        return Ok(Found::Cluster(members));
    }
    let silent: Vec<_> =
        answers.values().filter_map(|answer| Some(answer.as_ref().err()?.to_string())).collect();
    if !silent.is_empty() {
        let is_plain = answers.values().any(|answer| matches!(answer, Err(Error::PlainText(_))));
        let remedy = ". To join a cluster without identities, run `spine serve` with --join and --governance, as \
                      the chart does with governance=open";
        return Err(silent.join("; ") + if is_plain { remedy } else { "" });
    }
    let mut founders = BTreeMap::from([(&own.name, &own.address)]);
    for v1::DescribeResponse { name, peer_address, .. } in answers.values().flatten() {
        if founders.insert(name, peer_address).is_some_and(|other| other != peer_address) {
            return Err(format!("two servers are named {name:?}; give each its own --name"));
        }
    }
    if founders.len() != expected {
        let names: Vec<_> = founders.keys().map(|name| name.as_str()).collect();
        return Err(format!("--expect is {expected}, and there are {}: {}", names.len(), names.join(", ")));
    }
    let founders =
        founders.into_iter().map(|(name, address)| Peer { name: name.clone(), address: address.clone() });
    Ok(Found::Founders(founders.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(name: &str) -> Peer {
        Peer { name: name.into(), address: format!("{name}:8300") }
    }

    /// Each word is a server: `?` marks a silent one, and `!` one with a cluster.
    fn decided(servers: &str) -> Result<Found, String> {
        let answer = |(number, word): (usize, &str)| {
            let Peer { name, address: peer_address } = peer(&word[..1]);
            let server = v1::DescribeResponse {
                name,
                peer_address,
                has_cluster: word.ends_with('!'),
                ..Default::default()
            };
            let silent = Error::Unreachable(format!("{word} is silent"));
            (number.to_string(), if word.ends_with('?') { Err(silent) } else { Ok(server) })
        };
        decide(&peer("a"), 3, &servers.split(' ').enumerate().map(answer).collect())
    }

    #[test]
    fn a_cluster_is_founded_only_if_exactly_the_expected_servers_say_that_they_have_none() {
        let all = Ok(Found::Founders(["a", "b", "c"].map(peer).into()));
        // A server may have two addresses, and the list may leave out this one.
        for servers in ["a b c", "c b a b", "b c"] {
            assert_eq!(decided(servers), all);
        }
        assert_eq!(decided("a b c d?"), Err("d? is silent".into()));
        assert_eq!(decided("a b"), Err("--expect is 3, and there are 2: a, b".into()));
        assert_eq!(decided("a b c d"), Err("--expect is 3, and there are 4: a, b, c, d".into()));
        assert_eq!(decided("a b? c!"), Ok(Found::Cluster(vec!["2".into()])));
    }
}
