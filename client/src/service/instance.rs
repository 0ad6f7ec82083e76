//! Calls that concern the instance of one guard.

use std::{
    net::Ipv6Addr,
    time::{Duration, SystemTime},
};

use spine_proto::v1::{
    self, ExistingChecks, catalog_key::Key, check_definition::Kind as CheckKind, deregister_request::Target,
    transact_op::Op, transact_unmet::Why,
};

use super::{
    OwnHealth, OwnMeta, Timing,
    run::{ALIVE, Owner, Run},
};
use crate::{
    Client, InstanceUpdate, Registration,
    error::{Error, Kind, Result},
    pool::Pool,
    registration::millis,
};

/// Name of the check with the program's own status.
const STATUS: &str = "status";
const STOPPING: &str = "the program is stopping";

/// Instance of a guard, with the client that reaches it.
#[derive(Clone)]
pub(super) struct Instance {
    client: Client,
    /// Registration without its service and the guard's checks.
    request: v1::RegisterRequest,
    service: v1::Service,
    run: Run,
    timing: Timing,
}

/// Checks of the guard that a report has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reached {
    Both,
    One,
    Neither,
}

/// Registered instance that a new registration may replace.
#[derive(Debug)]
pub(super) struct Listing {
    pub(super) node: String,
    pub(super) owner: Owner,
}

impl Instance {
    pub(super) fn new(client: Client, registration: Registration, timing: Timing) -> Result<Self> {
        let needs_suffix = registration.has_ambiguous_id();
        let mut request = v1::RegisterRequest { heartbeat_ms: None, ..registration.into() };
        if request.existing_checks() == ExistingChecks::Keep {
            return Err(Error::Config(
                "serve must replace the checks of an earlier process; leave out keep_other_checks".into(),
            ));
        }
        let mut service = request.service.take().unwrap_or_default();
        if !is_host(&service.address) {
            return Err(Error::Config(format!(
                "the address {:?} has a scheme, a port or a path; write only the host name or IP address, and the \
                 port apart, as in Registration::new({:?}, \"10.0.0.7\", 8080)",
                service.address, service.name
            )));
        }
        if service.id.is_empty() {
            service.id.clone_from(&service.name);
        } else if needs_suffix {
            service.id = format!("{}-{:08x}", service.id, rand::random::<u32>());
        }
        // A server numbers the default ids of several checks. The guard's must not change that of a single one.
        if let [check] = &mut request.checks[..]
            && check.id.is_empty()
        {
            check.id = format!("service:{}", service.id);
        }
        let run = Run::new(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(), rand::random());
        Ok(Self { client, request, service, run, timing })
    }

    pub(super) fn id(&self) -> &str {
        &self.service.id
    }

    /// Node that the program has named. Without one, the server that answers chooses it.
    pub(super) fn named_node(&self) -> Option<&str> {
        Some(&*self.request.node).filter(|node| !node.is_empty())
    }

    /// Deadline of each call.
    pub(super) fn deadline(&self) -> Duration {
        self.pool().deadline()
    }

    /// Returns the same instance with another deadline for its calls.
    pub(super) fn within(&self, deadline: Duration) -> Self {
        Self { client: self.client.within(deadline), ..self.clone() }
    }

    /// Registers the instance, and returns its node. The request names a node only if the program has: a host's
    /// agent takes no other instance as its own, and servers merge one that they have already.
    pub(super) async fn register(&self, health: &OwnHealth) -> Result<String> {
        let check = |name: &str, status: v1::Status| v1::CheckDefinition {
            id: self.run.check(name),
            name: name.to_owned(),
            status: status.into(),
            kind: Some(CheckKind::TtlMs(millis(self.timing.ttl))),
            ..v1::CheckDefinition::default()
        };
        let deregister_after_ms = millis(self.timing.remove_after);
        let mut request = v1::RegisterRequest { service: Some(self.service.clone()), ..self.request.clone() };
        request.checks.extend([
            v1::CheckDefinition { deregister_after_ms, ..check(ALIVE, v1::Status::Passing) },
            v1::CheckDefinition { output: health.output.clone(), ..check(STATUS, health.status.into()) },
        ]);
        Ok(self.client.catalog.register(request).await?.node)
    }

    /// Reports that the program runs, and its own status.
    pub(super) async fn report(&self, node: &str, health: &OwnHealth) -> Result<Reached> {
        let status = self.update(node, STATUS, health.status.into(), &health.output).await?;
        Ok(match (status, self.update(node, ALIVE, v1::Status::Passing, "").await?) {
            (true, true) => Reached::Both,
            (true, false) | (false, true) => Reached::One,
            (false, false) => Reached::Neither,
        })
    }

    /// Writes the program's metadata, and keeps the rest.
    pub(super) async fn write_meta(&self, node: &str, meta: &OwnMeta) -> Result<()> {
        let update =
            meta.iter().fold(InstanceUpdate::new(self.id()).node(node), |update, (key, value)| match value {
                Some(value) => update.meta(key, value),
                None => update.remove_meta(key),
            });
        self.client.catalog.update(update).await.map(drop)
    }

    /// Takes the instance out of the traffic. Returns false if it doesn't belong to this run. A maintenance would
    /// outlive a program that dies now, and would replace an operator's.
    pub(super) async fn drain(&self, node: &str) -> Result<bool> {
        // Both, because an earlier report that timed out may still arrive at one of them.
        let status = self.update(node, STATUS, v1::Status::Critical, STOPPING).await?;
        Ok(self.update(node, ALIVE, v1::Status::Critical, STOPPING).await? || status)
    }

    /// Deregisters the instance if it belongs to this run.
    pub(super) async fn remove(&self, node: &str) -> Result<()> {
        let is_on_host = self.client.host().is_some_and(|host| host.eq_ignore_ascii_case(node));
        if !is_on_host {
            let mut removal = self.remove_if_checked(node, ALIVE).await;
            if removal.as_ref().is_ok_and(is_absent) {
                // Somebody may have removed just that check.
                removal = self.remove_if_checked(node, STATUS).await;
            }
            match removal {
                Ok(done) if done.applied || is_absent(&done) => return Ok(()),
                Ok(_) | Err(Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        // Agents take no such transaction. A guard that registers between these two
        // calls does so again at its next report. A repeated deregistration would widen that gap.
        if self.drain(node).await? {
            let target = Some(Target::Instance(self.service.id.clone()));
            self.client
                .catalog
                .deregister_with(v1::DeregisterRequest { node: node.to_owned(), target })
                .await?;
        }
        Ok(())
    }

    /// Deregisters the instance in a transaction that requires this run's check with this name.
    async fn remove_if_checked(&self, node: &str, name: &str) -> Result<v1::TransactResponse> {
        let own_check = Key::Check(v1::CheckKey { node: node.to_owned(), id: self.run.check(name) });
        let delete = v1::CatalogDelete { key: Some(self.key(node)), guard: None };
        let ops = [Op::Get(v1::CatalogKey { key: Some(own_check) }), Op::Delete(delete)];
        self.transact(Kind::Repeatable, ops).await
    }

    /// Reads the instances with this id that belong to this run, are on `node`, or publish the same address.
    pub(super) async fn listings(&self, node: Option<&str>) -> Result<Vec<Listing>> {
        let endpoints = self.client.catalog.consistent().instances(&self.service.name).await?;
        let mut found: Vec<_> =
            endpoints.iter().filter_map(|endpoint| self.listing(endpoint, node)).collect();
        // Lists leave out the nodes that the credential may not read, and other services with this id.
        if let Some(node) = node.filter(|_| found.is_empty())
            && self.exists_on(node).await?
        {
            found.push(Listing { node: node.to_owned(), owner: Owner::Other { is_critical: false } });
        }
        Ok(found)
    }

    fn listing(&self, endpoint: &v1::Endpoint, own_node: Option<&str>) -> Option<Listing> {
        let v1::Instance { node, service, .. } = endpoint.instance.as_ref()?;
        let service = service.as_ref().filter(|service| service.id == self.service.id)?;
        let owner = self.run.owner(endpoint);
        // Only servers merge instances of several nodes. Many hosts may use the same id and a loopback address.
        let may_merge = self.client.host().is_none_or(|host| Some(host) != own_node)
            && !service.address.is_empty()
            && (&service.address, service.port) == (&self.service.address, self.service.port);
        (owner == Owner::ThisRun || own_node == Some(node) || may_merge)
            .then(|| Listing { node: node.clone(), owner })
    }

    /// Returns true if the node has an instance with this id, and false if it hasn't or the server won't tell.
    async fn exists_on(&self, node: &str) -> Result<bool> {
        match self.transact(Kind::Read, [Op::Get(self.key(node))]).await {
            Ok(read) => Ok(read.applied),
            Err(Error::Refused(refusal)) if !refusal.retry => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reports to one check. Returns false if it doesn't exist.
    async fn update(&self, node: &str, name: &str, status: v1::Status, output: &str) -> Result<bool> {
        let request = v1::UpdateCheckRequest {
            node: node.to_owned(),
            check: self.run.check(name),
            status: status.into(),
            output: output.to_owned(),
        };
        match self.pool().for_node(node).call(Kind::Repeatable, request).await {
            Ok(_) => Ok(true),
            Err(Error::Refused(refusal)) if refusal.code == "unknown_check" => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn transact<const N: usize>(&self, kind: Kind, ops: [Op; N]) -> Result<v1::TransactResponse> {
        let ops = ops.map(|op| v1::TransactOp { op: Some(op) }).into();
        self.pool().call(kind, v1::TransactRequest { ops, ..v1::TransactRequest::default() }).await
    }

    fn key(&self, node: &str) -> v1::CatalogKey {
        let key = v1::InstanceKey { node: node.to_owned(), id: self.service.id.clone() };
        v1::CatalogKey { key: Some(Key::Instance(key)) }
    }

    fn pool(&self) -> &Pool {
        &self.client.catalog.0.pool
    }
}

/// Returns true if the address has no scheme, port or path. An IPv6 address may have brackets and a zone.
fn is_host(address: &str) -> bool {
    let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
    let (ip, zone) = bare.split_once('%').unwrap_or((bare, ""));
    !address.contains('/') && !zone.contains(':') && (!ip.contains(':') || ip.parse::<Ipv6Addr>().is_ok())
}

fn is_absent(response: &v1::TransactResponse) -> bool {
    response.unmet.iter().any(|unmet| matches!(unmet.why, Some(Why::Absent(_))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_no_scheme_port_or_path() {
        for good in ["", "photo.example", "127.0.0.1", "::1", "[::1]", "fe80::1%eth0", "::ffff:10.0.0.7"] {
            assert!(is_host(good), "{good}");
        }
        for bad in ["127.0.0.1:8080", "http://127.0.0.1", "photo/v1", "[::1]:80", "[fe80::1%eth0]:80"] {
            assert!(!is_host(bad), "{bad}");
        }
    }
}
