//! Faults of a trial. One without evidence of its effect is an error.

use std::{collections::BTreeSet, io, thread, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use spine_testbed::process::Signal;

use super::{
    fleet::{ETCD, Fleet, HTTP, INCUMBENT, NEIGHBOUR, RESPONSE_TIMEOUT, SERVERS, SUCCESSOR, address},
    record::{Contest, HolderFault, Program},
};
use crate::{
    access::Access,
    net::{Host, Node},
};

/// Instances on each host of a mass failure. Those of two hosts exceed the 20 with which a hold begins.
const FILLERS: u8 = 15;

/// Registers what makes the loss of two hosts a mass failure: more instances, and for each database a further
/// replica, so that most of its service is lost.
pub(super) fn prepare_mass_failure(contests: &[Contest]) -> io::Result<()> {
    let register = |host, service: Value| {
        request(host, HTTP, "PUT", "/v1/agent/service/register", service.to_string().as_bytes()).map(drop)
    };
    for host in [INCUMBENT, NEIGHBOUR] {
        (0..FILLERS).try_for_each(|number| register(host, json!({"Name": format!("{host}-{number}")})))?;
    }
    let mut databases = contests.iter().filter(|contest| contest.program == Program::PatroniConsul);
    databases
        .try_for_each(|contest| register(NEIGHBOUR, json!({"Name": contest.name(), "Tags": ["replica"]})))
}

/// Injects a fault, and heals it after `lasts`; a deletion is over when it is acknowledged. Returns the
/// machines that it has hit.
pub(super) fn inject(
    fleet: &mut Fleet,
    fault: HolderFault,
    contests: &[Contest],
    lasts: Duration,
) -> io::Result<Vec<Node>> {
    let [leader, follower, other_follower] = fleet.leader_first()?;
    let hit = match fault {
        HolderFault::Cut | HolderFault::KillAgent | HolderFault::PauseAgent => vec![INCUMBENT],
        HolderFault::CutMany => vec![INCUMBENT, NEIGHBOUR],
        HolderFault::KillFollowers => vec![follower, other_follower],
        HolderFault::KillMajority => vec![leader, follower],
        HolderFault::PauseLeader => vec![leader],
        HolderFault::DeleteKey => Vec::new(),
    };
    match fault {
        HolderFault::Cut | HolderFault::CutMany => cut(fleet, &hit, lasts)?,
        HolderFault::KillAgent | HolderFault::KillFollowers | HolderFault::KillMajority => {
            for node in &hit {
                require(fleet.process(*node).kill()?.is_some(), "the killed process didn't run")?;
            }
            thread::sleep(lasts);
            hit.iter().try_for_each(|node| fleet.start_node(*node))?;
        }
        HolderFault::PauseAgent | HolderFault::PauseLeader => {
            let process = fleet.process(hit[0]);
            process.signal(Signal::STOP)?;
            thread::sleep(lasts);
            require(process.is_suspended(), "the process wasn't suspended")?;
            process.signal(Signal::CONT)?;
        }
        HolderFault::DeleteKey => contests.iter().try_for_each(|contest| delete_key(leader, *contest))?,
    }
    Ok(hit)
}

fn cut(fleet: &Fleet, hosts: &[Node], lasts: Duration) -> io::Result<()> {
    let mut directions = BTreeSet::new();
    for host in hosts.iter().copied().map(Host::Node) {
        for other in SERVERS.into_iter().chain([SUCCESSOR]).map(Host::Node) {
            directions.extend([(host, other), (other, host)]);
        }
    }
    let matrix = fleet.network().matrix();
    matrix.cut(directions.clone());
    thread::sleep(lasts);
    require(matrix.dropped(&directions) > 0, "no packet was dropped")?;
    if hosts.contains(&NEIGHBOUR) && !fleet.target.is_peer() {
        let filler = request(SUCCESSOR, HTTP, "GET", &format!("/v1/health/service/{NEIGHBOUR}-0"), b"")?;
        require(filler.to_string().contains("held as passing"), "the lost hosts aren't held")?;
    }
    matrix.heal();
    Ok(())
}

/// Deletes the key of a contest's holder.
fn delete_key(server: Node, contest: Contest) -> io::Result<()> {
    let name = contest.name();
    let prefix = match contest.program {
        Program::PatroniEtcd => {
            let key = json!({"key": BASE64_STANDARD.encode(format!("/service/{name}/leader"))});
            let response = request(server, ETCD, "POST", "/v3/kv/deleterange", key.to_string().as_bytes())?;
            return require(response["deleted"] == "1", "Patroni has no leader key");
        }
        Program::PatroniConsul => format!("service/{name}/leader"),
        Program::ConsulLock | Program::SpineLock | Program::Rust | Program::Python | Program::Mixed => {
            format!("{name}/")
        }
    };
    // In a queue the oldest key holds the lock. The other locks have only one key.
    let keys = request(server, HTTP, "GET", &format!("/v1/kv/{prefix}?recurse"), b"")?;
    let oldest = keys.as_array().into_iter().flatten().min_by_key(|key| key["CreateIndex"].as_u64());
    let key = oldest.and_then(|key| key["Key"].as_str());
    let key = key.ok_or_else(|| io::Error::other(format!("{contest} has no key")))?;
    request(server, HTTP, "DELETE", &format!("/v1/kv/{key}"), b"").map(drop)
}

/// Sends a request that must succeed. An empty response is `null`.
fn request(node: Node, port: u16, method: &str, path: &str, body: &[u8]) -> io::Result<Value> {
    let response = Access::default().send(address(node, port), method, path, body, RESPONSE_TIMEOUT)?;
    require(response.is_success(), &format!("{method} {path}: {} {}", response.status, response.text()))?;
    Ok(serde_json::from_slice(&response.body).unwrap_or_default())
}

fn require(holds: bool, otherwise: &str) -> io::Result<()> {
    holds.then_some(()).ok_or_else(|| io::Error::other(otherwise))
}
