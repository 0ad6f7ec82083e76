//! Targets without a host, such as `http://:4646/health` and `:5432`. Go takes them for the local machine, so
//! Consul's clients write them.

use std::sync::Arc;

use spine_core::{Check, CheckKind, GrpcProbe, HttpProbe, TcpProbe};

use super::{ProbeOptions, ProbeResult, Prober};
use crate::world::net::host_and_port;

/// Runs a check once on this machine.
pub async fn run_check(prober: &dyn Prober, check: &Check) -> ProbeResult {
    let kind = &check.definition.kind;
    prober.run(with_localhost(kind).as_ref().unwrap_or(kind), &ProbeOptions::of(check)).await
}

/// The same probe with the host `localhost`. `None` unless its target has a port and no host.
fn with_localhost(kind: &CheckKind) -> Option<CheckKind> {
    Some(match kind {
        CheckKind::Http(probe) => CheckKind::Http(HttpProbe { url: local_url(&probe.url)?, ..probe.clone() }),
        CheckKind::Tcp(probe) => {
            CheckKind::Tcp(TcpProbe { address: local_address(&probe.address)?, ..probe.clone() })
        }
        CheckKind::Grpc(probe) => {
            CheckKind::Grpc(GrpcProbe { address: local_address(&probe.address)?, ..probe.clone() })
        }
        CheckKind::External | CheckKind::Ttl(_) => return None,
    })
}

fn local_url(url: &str) -> Option<Arc<str>> {
    let (scheme, rest) = url.split_once("://")?;
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (user, address) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    Some(format!("{scheme}://{user}{}{path}", local_address(address)?).into())
}

fn local_address(address: &str) -> Option<Arc<str>> {
    let (host, port) = host_and_port(address)?;
    host.is_empty().then(|| format!("localhost:{port}").into())
}
