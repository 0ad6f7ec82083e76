//! Protection of the servers' loopback interfaces. A program that listens only there trusts its callers, and a check
//! shows its response. So while rights are enforced, only a client on a server's machine may have it probed.
//!
//! | target of a check from another machine | protection |
//! |---|---|
//! | names the loopback interface | the leader [refuses](check_loopback_targets) the registration |
//! | leads there by a name or a redirect | the check is [marked](mark_remote_probes), and its probes don't connect |
//!
//! Neither concerns the checks that an agent runs, or a stored check that names the loopback interface and is
//! registered again.

use core::net::{IpAddr, SocketAddr};

use crate::{
    command::{CatalogOp, CatalogRow, CheckDefinition, CheckDetails, CheckKind, Command, Registration},
    feature::Feature,
    id::CheckKey,
    outcome::Rejection,
    state::State,
};

/// Refuses a command from another machine that makes a server probe a target on its loopback interface. `peer` is the
/// client's network address. Call it after the check of rights, because the result depends on stored checks.
///
/// # Errors
/// [`Rejection::Invalid`], with the remedy.
pub fn check_loopback_targets(command: &Command, peer: Option<&str>, state: &State) -> Result<(), Rejection> {
    if !checks(command).any(CheckDefinition::probes_loopback) || !is_restricted(peer, state) {
        return Ok(());
    }
    let check = |registration: &Registration| check_registration(registration, state);
    match command {
        Command::Register(register) => check(&Registration::from((**register).clone())),
        Command::Registration(registration) => check(registration),
        Command::PartialRegistration(partial) => check(&state.completed(partial)),
        Command::CatalogTxn(txn) => rows(&txn.ops).try_for_each(|row| check(&row.detailed_registration())),
        _ => Ok(()),
    }
}

/// Marks the checks of a command from another machine as [remote](CheckDetails::is_remote).
pub fn mark_remote_probes(command: Command, peer: Option<&str>, state: &State) -> Command {
    let has_probes = checks(&command).any(is_marked);
    if !has_probes || !state.has(Feature::RemoteChecksAvoidLoopback) || !is_restricted(peer, state) {
        return command;
    }
    match command {
        Command::Register(register) => Command::Registration(Box::new(marked((*register).into()))),
        Command::Registration(registration) => Command::Registration(Box::new(marked(*registration))),
        Command::PartialRegistration(mut partial) => {
            partial.registration = marked(partial.registration);
            Command::PartialRegistration(partial)
        }
        Command::CatalogTxn(mut txn) => {
            for op in &mut txn.ops {
                if let CatalogOp::Set(row, _) = op {
                    mark_row(row);
                }
            }
            Command::CatalogTxn(txn)
        }
        other => other,
    }
}

/// True if the host in a URL or in `HOST:PORT` means another machine on each machine.
pub fn names_loopback(target: &str) -> bool {
    host_of(target).is_some_and(|host| host.is_empty() || is_loopback(host))
}

fn host_of(target: &str) -> Option<&str> {
    let rest = target.split_once("://").map_or(target, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let address = authority.rsplit('@').next().unwrap_or_default();
    match address.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next(),
        None => address.split(':').next(),
    }
}

/// True if an address means another machine on each machine.
pub fn is_loopback(address: &str) -> bool {
    let ip = address.parse::<IpAddr>().map(|ip| ip.to_canonical());
    ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified()) || address.eq_ignore_ascii_case("localhost")
}

impl CheckDefinition {
    /// Host to which a probe connects.
    pub fn probed_host(&self) -> Option<&str> {
        host_of(target(self)?)
    }

    /// True for a probe whose target is on the machine that runs it.
    pub(crate) fn probes_loopback(&self) -> bool {
        target(self).is_some_and(names_loopback)
    }
}

/// True if rights are enforced, and the client isn't on the machine of a server. One without an IP address uses a
/// Unix socket, or is part of the server.
fn is_restricted(peer: Option<&str>, state: &State) -> bool {
    let Some(peer) = peer.and_then(|peer| peer.parse::<SocketAddr>().ok()) else { return false };
    let ip = peer.ip().to_canonical();
    // The servers trust each other's machines, so it doesn't matter which one the client shares.
    let is_of_server =
        |address: &str| address.parse::<SocketAddr>().is_ok_and(|it| it.ip().to_canonical() == ip);
    state.governance().settings().content.is_enforced()
        && !ip.is_loopback()
        && !state.members().any(|member| is_of_server(&member.peer_address))
}

fn check_registration(registration: &Registration, state: &State) -> Result<(), Rejection> {
    let register = &registration.register;
    let is_stored = |check: &CheckDefinition| {
        let stored = state.health().check(&CheckKey { node: register.node.clone(), id: check.id.clone() });
        stored.is_some_and(|stored| stored.definition.kind == check.kind && !stored.details.on_host)
    };
    let mut local = register.checks.iter().filter(|check| check.probes_loopback());
    match local.find(|check| !registration.check_details(&check.id).on_host && !is_stored(check)) {
        None => Ok(()),
        Some(check) => Err(Rejection::invalid(format!(
            "a server would run the check {} against its own loopback interface; give the check an address of the \
             instance's machine, or register at 127.0.0.1 on that machine, where an agent or a server must run",
            check.id
        ))),
    }
}

fn marked(mut registration: Registration) -> Registration {
    for check in registration.register.checks.iter().filter(|check| is_marked(check)) {
        mark(registration.checks.entry(check.id.clone()).or_default());
    }
    registration
}

fn mark_row(row: &mut CatalogRow) {
    if let CatalogRow::Check(node, check) = row
        && is_marked(check)
    {
        *row = CatalogRow::DetailedCheck(node.clone(), check.clone(), Box::default());
    }
    if let CatalogRow::DetailedCheck(_, check, details) = row
        && is_marked(check)
    {
        mark(details);
    }
}

fn mark(details: &mut CheckDetails) {
    details.is_remote = !details.on_host;
}

/// True for a probe that gets the mark. One that names the loopback interface is refused, or was accepted before.
fn is_marked(check: &CheckDefinition) -> bool {
    target(check).is_some_and(|target| !names_loopback(target))
}

/// Checks that a command registers.
fn checks(command: &Command) -> impl Iterator<Item = &CheckDefinition> {
    let (listed, ops): (&[CheckDefinition], &[CatalogOp]) = match command {
        Command::Register(register) => (&register.checks, &[]),
        Command::Registration(registration) => (&registration.register.checks, &[]),
        Command::PartialRegistration(partial) => (&partial.registration.register.checks, &[]),
        Command::CatalogTxn(txn) => (&[], &txn.ops),
        _ => (&[], &[]),
    };
    listed.iter().chain(rows(ops).filter_map(|row| match row {
        CatalogRow::Check(_, check) | CatalogRow::DetailedCheck(_, check, _) => Some(&**check),
        CatalogRow::Node(..)
        | CatalogRow::DetailedNode(..)
        | CatalogRow::Instance(..)
        | CatalogRow::DetailedInstance(..) => None,
    }))
}

/// Rows that a transaction writes.
fn rows(ops: &[CatalogOp]) -> impl Iterator<Item = &CatalogRow> {
    ops.iter().filter_map(|op| if let CatalogOp::Set(row, _) = op { Some(row) } else { None })
}

/// URL or address of a probe.
fn target(check: &CheckDefinition) -> Option<&str> {
    match &check.kind {
        CheckKind::Http(probe) => Some(&probe.url),
        CheckKind::Tcp(probe) => Some(&probe.address),
        CheckKind::Grpc(probe) => Some(&probe.address),
        CheckKind::External | CheckKind::Ttl(_) => None,
    }
}
