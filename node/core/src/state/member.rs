//! Members: servers join, are lost, come back and are removed.
//!
//! Losing a server doesn't mean that the services registered through it are down. So their registrations
//! stay, and other servers run their checks. The server's node keeps passing, and the output of its check
//! names the servers that run the checks. The node only becomes critical when no server is alive.

use core::net::IpAddr;
use std::{collections::BTreeMap, sync::Arc};

use super::State;
use crate::{
    command::{
        Addresses, AutopilotUpdate, CheckDefinition, CheckKind, ExistingChecks, Member, MemberAddresses,
        MemberName, MemberReport, MemberStatus, NodeDefinition, Register, Service, Status, StoredAutopilot,
        Thresholds, Weights,
    },
    event::{Change, Delta},
    health::Check,
    id::{CheckId, CheckKey, InstanceId, InstanceKey, NodeName, ServiceName},
    limits,
    member::Liveness,
    outcome::{Outcome, Rejection},
    replay,
    writer::Writer,
};

/// Id of the check of a server's node, as in Consul.
pub(super) const NODE_CHECK: &str = "serfHealth";
/// Id of the instance that a server registers on its node.
pub(super) const SERVER_INSTANCE: &str = "consul";
/// Output of the node's check while the server is alive.
const OUTPUT_ALIVE: &str = "Agent alive and reachable";
/// Output of the node's check when no server is alive.
const OUTPUT_DOWN: &str = "Agent not live or unreachable";

impl State {
    /// Further addresses of a server.
    pub fn addresses_of(&self, member: &NodeName) -> Addresses {
        self.settings.member_addresses.get(member).cloned().unwrap_or_default()
    }

    /// Settings by which the leader assesses the servers and changes the members.
    pub fn autopilot(&self) -> StoredAutopilot {
        self.settings.autopilot.unwrap_or_default()
    }

    pub(super) fn set_autopilot(&mut self, w: &Writer, update: AutopilotUpdate) -> Outcome {
        let before = self.autopilot();
        let written = update.guard.is_none_or(|guard| guard == before.modify_index);
        if written {
            let is_first = self.settings.autopilot.is_none();
            self.settings.autopilot = Some(StoredAutopilot {
                settings: update.settings,
                create_index: if is_first { w.index } else { before.create_index },
                modify_index: w.index,
            });
        }
        Outcome::AutopilotSet { written }
    }

    pub(super) fn member_addresses(&mut self, report: &MemberAddresses) -> Result<Outcome, Rejection> {
        let MemberAddresses { member, addresses } = report;
        self.find_member(&member.name, member.id)?;
        self.set_addresses(&member.name, addresses.clone());
        Ok(Outcome::MemberUp)
    }

    fn set_addresses(&mut self, member: &NodeName, addresses: Addresses) {
        let all = Arc::make_mut(&mut self.settings.member_addresses);
        if addresses.is_empty() {
            all.remove(member);
        } else {
            all.insert(member.clone(), addresses);
        }
    }

    /// Finds a member by its name. Fails if it has another id.
    fn find_member(&self, name: &NodeName, id: u64) -> Result<Arc<Member>, Rejection> {
        let member = self.members.get(name).filter(|member| member.id == id);
        member.cloned().ok_or_else(|| Rejection::UnknownMember { name: name.clone(), id })
    }

    /// All members, by name.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.members.iter().map(|(_, member)| member)
    }

    /// Status of a server, and the time of its last change.
    pub fn liveness_of(&self, member: &NodeName) -> Liveness {
        self.liveness.get(member).copied().unwrap_or_default()
    }

    /// Nodes of absent servers, by name. A server is absent if it is lost, or if it was removed and something
    /// that its clients registered is still on its node.
    pub(super) fn nodes_of_absent_servers(&self) -> impl Iterator<Item = &NodeName> {
        self.liveness.iter().filter(|(_, row)| row.status == MemberStatus::Failed).map(|(name, _)| name)
    }

    /// Nodes of removed servers on which something is still registered.
    pub(super) fn nodes_of_removed_servers(&self) -> impl Iterator<Item = &NodeName> {
        self.nodes_of_absent_servers().filter(|name| !self.members.contains(name))
    }

    /// Removes the node of a removed server if nothing is registered on it any more. Called after each
    /// removal of an instance or a check.
    pub(super) fn remove_node_if_unused(&mut self, w: &mut Writer, node: &NodeName) {
        let server_removed = self.liveness.contains(node) && !self.members.contains(node);
        if server_removed && self.is_node_empty(node) {
            self.remove_node(w, node);
        }
    }

    /// True if a node has neither instances nor checks.
    fn is_node_empty(&self, node: &NodeName) -> bool {
        self.catalog.on_node(node).next().is_none() && self.health.on_node(node).next().is_none()
    }

    /// Registers a server: its member row, its node, the node's check, and the service `consul`, which
    /// clients and UIs expect.
    pub(super) fn member_up(&mut self, w: &mut Writer, member: &Member) -> Result<Outcome, Rejection> {
        if !self.members.contains(&member.name) && self.members.len() >= limits::MEMBERS_MAX {
            return Err(Rejection::too_many("members", limits::MEMBERS_MAX));
        }
        self.register(
            w,
            &registration(member, self.had(replay::NODES_TAGGED_BY_IP_VERSION))?.into(),
            super::register::Maintenance::LikeChecks,
        )?;
        let before = self.members.get(&member.name).cloned();
        let after = Arc::new(member.clone());
        let joins = before.is_none();
        if before.as_ref().is_some_and(|before| before.id != member.id) {
            self.set_addresses(&member.name, Addresses::new());
        }
        if joins {
            // The server may have been removed before and be back.
            self.update_orphans_deadline(w, &member.name, MemberStatus::Alive);
        }
        if before.as_deref() != Some(member) {
            self.members.put(member.name.clone(), after.clone());
            w.emit(Change::Member(member.name.clone(), Delta { before, after: Some(after.clone()) }));
        }
        self.set_liveness(w, &after, MemberStatus::Alive)?;
        if joins && self.had(replay::JOINING_REPLACES_ASSIGNMENTS) {
            self.replace_assignments_of(w, &member.name);
        }
        Ok(Outcome::MemberUp)
    }

    pub(super) fn member_status(
        &mut self,
        w: &mut Writer,
        report: &MemberReport,
    ) -> Result<Outcome, Rejection> {
        let MemberReport { name, id, status } = report;
        let member = self.find_member(name, *id)?;
        let changed = self.set_liveness(w, &member, *status)?;
        Ok(Outcome::MemberStatus { changed })
    }

    /// Removes a server from the members, with its own registrations. What its clients registered stays on
    /// the node, and other servers check it, until it is registered elsewhere or removed. If nothing of this
    /// kind exists, the node is removed as well.
    pub(super) fn member_remove(
        &mut self,
        w: &mut Writer,
        MemberName { name, id }: &MemberName,
    ) -> Result<Outcome, Rejection> {
        let Some(member) = self.members.get(name).filter(|member| member.id == *id).cloned() else {
            return Ok(Outcome::MemberRemoved { found: false });
        };
        let node = name.clone();
        let id = CheckId::parse(NODE_CHECK)?;
        self.remove_check(w, &CheckKey { node, id });
        let node = name.clone();
        let id = InstanceId::parse(SERVER_INSTANCE)?;
        self.remove_instance(w, &InstanceKey { node, id });
        let is_node_empty = self.is_node_empty(name);
        if is_node_empty {
            self.remove_node(w, name);
        }
        self.members.remove(name);
        self.set_addresses(name, Addresses::new());
        if !is_node_empty && self.had(replay::REMOVED_SERVERS_NODES_KEPT) {
            // This row distinguishes the node from one that never belonged to a server.
            let row = Liveness { status: MemberStatus::Failed, since: w.time, wall: w.wall, index: w.index };
            self.liveness.put(name.clone(), row);
        } else {
            self.liveness.remove(name);
        }
        w.emit(Change::Member(name.clone(), Delta { before: Some(member), after: None }));
        self.end_servers_identity(w, name);
        self.replace_assignments(w);
        self.update_node_checks(w, name)?;
        self.update_orphans_deadline(w, name, MemberStatus::Failed);
        Ok(Outcome::MemberRemoved { found: true })
    }

    /// Replaces the assignments of all members after a removal, so that no report from before the removal is
    /// accepted afterwards.
    fn replace_assignments(&mut self, w: &Writer) {
        let names: Vec<_> = self.members().map(|member| member.name.clone()).collect();
        for name in names {
            self.replace_assignments_of(w, &name);
        }
    }

    fn replace_assignments_of(&mut self, w: &Writer, member: &NodeName) {
        let row = Liveness { index: w.index, ..self.liveness_of(member) };
        self.liveness.put(member.clone(), row);
    }

    fn set_liveness(
        &mut self,
        w: &mut Writer,
        member: &Arc<Member>,
        status: MemberStatus,
    ) -> Result<bool, Rejection> {
        let before = self.liveness_of(&member.name);
        if before.status == status {
            return Ok(false);
        }
        let after = Liveness { status, since: w.time, wall: w.wall, index: w.index };
        self.liveness.put(member.name.clone(), after);
        w.emit(Change::MemberStatus(member.clone(), Delta { before: Some(before), after: Some(after) }));
        self.update_node_checks(w, &member.name)?;
        self.update_orphans_deadline(w, &member.name, status);
        Ok(true)
    }

    /// Updates the checks of servers' nodes after `changed` was lost or came back: the check of its own node,
    /// and those of all lost servers' nodes, which name the live servers.
    fn update_node_checks(&mut self, w: &mut Writer, changed: &NodeName) -> Result<(), Rejection> {
        let (lost, live): (Vec<_>, Vec<_>) = self
            .members()
            .map(|member| (member.name.clone(), self.liveness_of(&member.name)))
            .partition(|(_, row)| row.status == MemberStatus::Failed);
        let live: Vec<_> = live.iter().map(|(name, _)| name.as_str()).collect();
        if live.contains(&changed.as_str()) {
            self.set_node_check(w, changed, Status::Passing, &OUTPUT_ALIVE.into())?;
        }
        let carriers = live.join(", ");
        for (name, row) in &lost {
            let (status, output) = if live.is_empty() {
                (Status::Critical, OUTPUT_DOWN.into())
            } else {
                let since = row.wall;
                let output = format!("server {name} is down since {since}; its checks are run by {carriers}");
                (Status::Passing, output.into())
            };
            self.set_node_check(w, name, status, &output)?;
        }
        Ok(())
    }

    /// Sets the status of a server node's check, unless a client has removed the check.
    fn set_node_check(
        &mut self,
        w: &mut Writer,
        node: &NodeName,
        status: Status,
        output: &Arc<str>,
    ) -> Result<(), Rejection> {
        let key = CheckKey { node: node.clone(), id: CheckId::parse(NODE_CHECK)? };
        let Some(before) = self.health.check(&key).cloned() else {
            return Ok(());
        };
        let after = Check::clone(&before).with_report(w, status, output);
        if after != *before {
            self.put_check(w, Check { modify_index: w.index, ..after });
        }
        Ok(())
    }
}

/// Registration of a server's own node, check and instance. `is_tagged` adds the addresses by IP version.
fn registration(member: &Member, is_tagged: bool) -> Result<Register, Rejection> {
    let text = |text: &str| -> Arc<str> { text.into() };
    let port = member.peer_address.rsplit_once(':');
    let port = port.and_then(|(_, port)| port.parse().ok()).unwrap_or(0);
    let by_version: &[&str] = match member.host.parse() {
        Ok(IpAddr::V4(_)) if is_tagged => &["lan_ipv4", "wan_ipv4"],
        Ok(IpAddr::V6(_)) if is_tagged => &["lan_ipv6", "wan_ipv6"],
        _ => &[],
    };
    let tags = ["lan", "wan"].iter().chain(by_version);
    let tagged = tags.map(|tag| (text(tag), member.host.clone()));
    Ok(Register {
        node: member.name.clone(),
        node_update: Some(NodeDefinition {
            id: member.node_uuid.clone(),
            address: member.host.clone(),
            tagged_addresses: tagged.collect(),
            meta: BTreeMap::new(),
        }),
        service: Some(Service {
            id: InstanceId::parse(SERVER_INSTANCE)?,
            name: ServiceName::parse("consul")?,
            kind: text(""),
            tags: Vec::new(),
            address: text(""),
            tagged_addresses: BTreeMap::new(),
            port,
            socket_path: text(""),
            meta: [(text("spine-version"), member.version.clone())].into(),
            weights: Weights::default(),
            enable_tag_override: false,
        }),
        checks: vec![CheckDefinition {
            id: CheckId::parse(NODE_CHECK)?,
            name: text("Serf Health Status"),
            notes: text(""),
            service: None,
            status: Some(Status::Passing),
            output: text(OUTPUT_ALIVE),
            kind: CheckKind::External,
            deregister_after: None,
            thresholds: Thresholds::default(),
        }],
        existing: ExistingChecks::Overwrite,
        heartbeat: None,
    })
}
