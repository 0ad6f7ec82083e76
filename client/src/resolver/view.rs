//! View of a service, built from one complete read and updated by events. It determines which instances may
//! get requests. Pure. Only a resolver without the feed needs it.
//!
//! The health of an instance is the worst status of its own checks and of its node's checks, so the view also
//! contains the nodes of the instances. An event that adds an instance doesn't contain its node. If that node
//! is unknown, everything must be read again.

use std::collections::{BTreeMap, BTreeSet};

use spine_proto::{
    loopback::is_out_of_reach,
    v1::{self, Status, event::Change},
    version::will_do,
};

use crate::{Client, limits::INSTANCES_MAX};

/// Key of an instance or a check: the name of its node, and its id on that node.
type ItemKey = (String, String);

/// Selection of the instances of a service.
#[derive(Clone, Debug, Default)]
pub(crate) struct InstanceFilter {
    pub(crate) service: String,
    /// Empty: any version.
    pub(crate) version: String,
    pub(crate) tags: Vec<String>,
    pub(crate) warning: bool,
    /// Link whose copy has the service. Empty for this cluster's own.
    pub(crate) link: String,
    /// Client whose agent, if it has one, tells which loopback addresses are this host's.
    pub(crate) caller: Option<Client>,
}

/// Effect of an event on the view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The event doesn't concern the service.
    None,
    /// The view has changed.
    Changed,
    /// The event doesn't contain enough to update the view: everything must be read again.
    Unknown,
}

/// Nodes, instances and checks of a service.
#[derive(Debug, Default)]
pub(crate) struct ServiceView {
    service: String,
    /// Addresses of the nodes, by name.
    nodes: BTreeMap<String, String>,
    instances: BTreeMap<ItemKey, v1::Service>,
    /// Status of each check, with the instance that it applies to.
    checks: BTreeMap<ItemKey, CheckResult>,
    /// Set while servers hold instances because of a mass failure. They report held instances as passing
    /// although their checks are critical, and events don't say which ones are held.
    is_held: bool,
}

#[derive(Debug, PartialEq, Eq)]
struct CheckResult {
    instance: String,
    status: Status,
}

impl ServiceView {
    /// Builds the view from a complete read of a service.
    pub(crate) fn read(service: &str, endpoints: Vec<v1::Endpoint>) -> Self {
        let mut view = Self { service: service.to_owned(), ..Self::default() };
        for endpoint in endpoints {
            view.is_held |= endpoint.held;
            let node = endpoint.node.unwrap_or_default();
            let address = node.definition.unwrap_or_default().address;
            view.nodes.insert(node.name.clone(), address);
            let instance = endpoint.instance.unwrap_or_default().service.unwrap_or_default();
            view.instances.insert((node.name, instance.id.clone()), instance);
            for check in endpoint.checks {
                view.update_check(check);
            }
        }
        view
    }

    /// Names of the nodes that have instances of the service.
    pub(crate) fn nodes(&self) -> impl ExactSizeIterator<Item = &String> {
        self.nodes.keys()
    }

    /// Updates the view with an event.
    pub(crate) fn apply(&mut self, event: v1::Event) -> Effect {
        match event.change {
            Some(Change::Instance(change)) => self.instance_changed(change),
            Some(Change::Check(change)) => match self.check_changed(change) {
                Effect::Changed if self.is_held => Effect::Unknown,
                effect => effect,
            },
            Some(Change::Hold(_)) => Effect::Unknown,
            Some(Change::Node(change)) => self.node_changed(change),
            Some(
                Change::Key(_)
                | Change::Member(_)
                | Change::Lease(_)
                | Change::CaRoots(_)
                | Change::Governance(_)
                | Change::Secret(_)
                | Change::Stored(_),
            )
            | None => Effect::None,
        }
    }

    /// Returns true if this is the name of the service. The cluster ignores the case of service names.
    fn is_called(&self, name: &str) -> bool {
        self.service.eq_ignore_ascii_case(name)
    }

    fn instance_changed(&mut self, change: v1::InstanceChange) -> Effect {
        let key = (change.node, change.id);
        let is_old = change.after.as_ref().is_some_and(|it| it.create_index != it.modify_index);
        let after = change.after.and_then(|instance| instance.service);
        match after.filter(|service| self.is_called(&service.name)) {
            Some(_) if !self.nodes.contains_key(&key.0) => Effect::Unknown,
            Some(_) if !self.instances.contains_key(&key) && self.instances.len() >= INSTANCES_MAX => {
                Effect::None
            }
            // It comes from another service, and no event names the checks that it brings along.
            Some(_) if is_old && !self.instances.contains_key(&key) => Effect::Unknown,
            Some(service) => {
                self.instances.insert(key, service);
                Effect::Changed
            }
            None if self.instances.remove(&key).is_some() => {
                self.checks.retain(|(node, _), check| *node != key.0 || check.instance != key.1);
                Effect::Changed
            }
            None => Effect::None,
        }
    }

    fn check_changed(&mut self, change: v1::CheckChange) -> Effect {
        let ours = if change.service.is_empty() {
            self.nodes.contains_key(&change.node)
        } else {
            self.is_called(&change.service)
        };
        match change.after {
            Some(check) if ours => self.update_check(check),
            Some(_) => Effect::None,
            // The removed check may have belonged to an instance that now has another service.
            None => match self.checks.remove(&(change.node, change.id)) {
                Some(_) => Effect::Changed,
                None => Effect::None,
            },
        }
    }

    fn node_changed(&mut self, change: v1::NodeChange) -> Effect {
        let after = change.after.and_then(|node| node.definition);
        match (self.nodes.get_mut(&change.name), after) {
            (Some(address), Some(node)) if *address != node.address => {
                *address = node.address;
                Effect::Changed
            }
            // Separate events remove its instances. If the node returns, the checks known here are outdated.
            (Some(_), None) => {
                self.nodes.remove(&change.name);
                Effect::Changed
            }
            (Some(_) | None, _) => Effect::None,
        }
    }

    fn update_check(&mut self, check: v1::Check) -> Effect {
        let status = check.status();
        let v1::Check { node, definition, .. } = check;
        let definition = definition.unwrap_or_default();
        let result = CheckResult { instance: definition.instance, status };
        let key = (node, definition.id);
        if self.checks.get(&key) == Some(&result) {
            // Only its output has changed.
            return Effect::None;
        }
        self.checks.insert(key, result);
        Effect::Changed
    }

    /// Instances that may get requests, ordered by node and id, and the number of all matching instances,
    /// healthy or not.
    pub(crate) fn targets(&self, wanted: &InstanceFilter) -> Resolved {
        let worst = self.worst();
        let mut resolved = Resolved::default();
        for ((node, id), service) in &self.instances {
            let node_address = self.nodes.get(node).map_or("", String::as_str);
            if !wanted.matches(service) || !wanted.reaches(node, node_address, service) {
                continue;
            }
            resolved.registered += 1;
            let of = |instance: &str| worst.get(&(node.as_str(), instance)).copied();
            let status = of(id).max(of("")).unwrap_or(Status::Passing);
            resolved.targets.extend(wanted.target(node, node_address, service, status));
        }
        resolved
    }

    /// Worst check status of each instance, by node and instance id. The status of a node itself has an empty
    /// instance id.
    fn worst(&self) -> BTreeMap<(&str, &str), Status> {
        let mut worst = BTreeMap::new();
        for ((node, _), CheckResult { instance, status }) in &self.checks {
            let known = worst.entry((node.as_str(), instance.as_str())).or_insert(Status::Passing);
            *known = (*known).max(*status);
        }
        worst
    }
}

/// Instances that may get requests.
#[derive(Debug, Default)]
pub(crate) struct Resolved {
    pub(crate) targets: Vec<v1::ResolvedTarget>,
    /// Number of all instances with the selected version and tags, healthy or not.
    pub(crate) registered: usize,
}

impl InstanceFilter {
    /// Applies the same rule as the `Resolve` call of the servers: a version is in the metadata or a tag.
    pub(crate) fn matches(&self, service: &v1::Service) -> bool {
        let tags: BTreeSet<_> = service.tags.iter().collect();
        let mut versions = service.meta.get("version").into_iter().chain(&service.tags);
        let is_version = self.version.is_empty() || versions.any(|is| will_do(is, &self.version));
        is_version && self.tags.iter().all(|tag| tags.contains(tag))
    }

    /// False for an instance on the loopback interface of another host.
    pub(crate) fn reaches(&self, node: &str, node_address: &str, service: &v1::Service) -> bool {
        let Some(pool) = self.caller.as_ref().map(|client| &client.kv.caller().pool) else { return true };
        // The host may have got another address since its agent has first answered.
        let is_own = self.link.is_empty() && pool.host().is_some_and(|host| host.eq_ignore_ascii_case(node));
        is_own || !is_out_of_reach(&service.address, node_address, pool.host_address().unwrap_or_default())
    }

    /// Target of an instance, if its status permits requests.
    pub(crate) fn target(
        &self,
        node: &str,
        node_address: &str,
        service: &v1::Service,
        status: Status,
    ) -> Option<v1::ResolvedTarget> {
        let weights = service.weights.unwrap_or(v1::Weights { passing: 1, warning: 1 });
        let weight = match status {
            Status::Passing => weights.passing,
            Status::Warning if self.warning => weights.warning,
            Status::Unspecified | Status::Warning | Status::Critical => return None,
        };
        Some(v1::ResolvedTarget {
            node: node.to_owned(),
            id: service.id.clone(),
            address: if service.address.is_empty() { node_address } else { &service.address }.to_owned(),
            port: service.port,
            weight,
            status: status.into(),
            version: service.meta.get("version").cloned().unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, address: &str) -> v1::Node {
        v1::Node {
            name: name.into(),
            definition: Some(v1::NodeDefinition { address: address.into(), ..v1::NodeDefinition::default() }),
            ..v1::Node::default()
        }
    }

    fn instance(node: &str, id: &str, version: &str) -> v1::Instance {
        v1::Instance {
            node: node.into(),
            service: Some(v1::Service {
                id: id.into(),
                name: "photo".into(),
                port: 80,
                meta: [("version".to_owned(), version.to_owned())].into(),
                weights: Some(v1::Weights { passing: 7, warning: 2 }),
                ..v1::Service::default()
            }),
            ..v1::Instance::default()
        }
    }

    fn check(node: &str, id: &str, instance: &str, status: Status) -> v1::Check {
        v1::Check {
            node: node.into(),
            definition: Some(v1::CheckDefinition {
                id: id.into(),
                instance: instance.into(),
                ..v1::CheckDefinition::default()
            }),
            status: status.into(),
            ..v1::Check::default()
        }
    }

    /// Two instances on one node.
    fn view() -> ServiceView {
        let endpoint = |id: &str, version: &str| v1::Endpoint {
            node: Some(node("n1", "10.0.0.1")),
            instance: Some(instance("n1", id, version)),
            checks: vec![check("n1", id, id, Status::Passing), check("n1", "serf", "", Status::Passing)],
            status: Status::Passing.into(),
            ..v1::Endpoint::default()
        };
        ServiceView::read("photo", vec![endpoint("a", "1"), endpoint("b", "2")])
    }

    fn wanted() -> InstanceFilter {
        InstanceFilter { service: "photo".into(), ..InstanceFilter::default() }
    }

    fn ids(view: &ServiceView, wanted: &InstanceFilter) -> Vec<String> {
        let targets = view.targets(wanted).targets;
        targets.into_iter().map(|target| target.id).collect()
    }

    fn event(change: Change) -> v1::Event {
        v1::Event { index: 1, change: Some(change) }
    }

    fn check_event(node: &str, id: &str, service: &str, after: Option<v1::Check>) -> v1::Event {
        event(Change::Check(v1::CheckChange {
            node: node.into(),
            id: id.into(),
            service: service.into(),
            after,
            ..v1::CheckChange::default()
        }))
    }

    fn registered(node: &str, id: &str, after: Option<v1::Instance>) -> v1::Event {
        event(Change::Instance(v1::InstanceChange {
            node: node.into(),
            id: id.into(),
            service: "photo".into(),
            after,
            ..v1::InstanceChange::default()
        }))
    }

    #[test]
    fn an_instance_without_an_address_has_that_of_its_node() {
        let resolved = view().targets(&wanted());
        let target = &resolved.targets[0];
        assert_eq!((target.address.as_str(), target.port, target.weight), ("10.0.0.1", 80, 7));
        assert_eq!(resolved.registered, 2);
    }

    #[test]
    fn a_version_is_in_the_metadata_or_a_tag() {
        let mut view = view();
        let mut tagged = instance("n1", "c", "");
        tagged.service.as_mut().unwrap().tags = vec!["2".into(), "blue".into()];
        view.apply(registered("n1", "c", Some(tagged)));
        let second = InstanceFilter { version: "2".into(), ..wanted() };
        assert_eq!(ids(&view, &second), ["b", "c"]);
        let blue = InstanceFilter { tags: vec!["blue".into()], ..second };
        assert_eq!(ids(&view, &blue), ["c"]);
        assert_eq!(view.targets(&blue).registered, 1);
    }

    #[test]
    fn the_worst_check_of_an_instance_and_its_node_decides_its_health() {
        let mut view = view();
        let warns = Some(check("n1", "a", "a", Status::Warning));
        assert_eq!(view.apply(check_event("n1", "a", "photo", warns)), Effect::Changed);
        assert_eq!(ids(&view, &wanted()), ["b"]);
        let with_warning = InstanceFilter { warning: true, ..wanted() };
        assert_eq!(view.targets(&with_warning).targets[0].weight, 2);

        let dead = Some(check("n1", "serf", "", Status::Critical));
        assert_eq!(view.apply(check_event("n1", "serf", "", dead.clone())), Effect::Changed);
        assert_eq!(view.apply(check_event("n1", "serf", "", dead)), Effect::None, "only its output");
        assert_eq!(ids(&view, &with_warning), [""; 0]);
        assert_eq!(view.targets(&wanted()).registered, 2);

        view.apply(check_event("n1", "serf", "", None));
        view.apply(check_event("n1", "a", "photo", None));
        assert_eq!(ids(&view, &wanted()), ["a", "b"]);
    }

    #[test]
    fn a_service_with_held_instances_is_read_again() {
        let mut view = view();
        let begins = v1::HoldChange { service: "photo".into(), begins: true };
        assert_eq!(view.apply(event(Change::Hold(begins))), Effect::Unknown);
        // The status of its checks is not what the servers report.
        view.is_held = true;
        let dead = Some(check("n1", "a", "a", Status::Critical));
        assert_eq!(view.apply(check_event("n1", "a", "Photo", dead)), Effect::Unknown);
    }

    #[test]
    fn instances_are_added_removed_and_moved_to_another_service() {
        let mut view = view();
        let mut other = instance("n1", "a", "1");
        other.service.as_mut().unwrap().name = "other".into();
        assert_eq!(view.apply(registered("n1", "a", Some(other))), Effect::Changed);
        assert_eq!(view.apply(registered("n1", "b", None)), Effect::Changed);
        assert_eq!(view.apply(registered("n1", "b", None)), Effect::None);
        assert_eq!(ids(&view, &wanted()), [""; 0]);
        let back = v1::Instance { modify_index: 9, ..instance("n1", "a", "1") };
        assert_eq!(view.apply(registered("n1", "a", Some(back))), Effect::Unknown);
        // Events of other services change nothing.
        let foreign = Some(check("n1", "x", "x", Status::Critical));
        assert_eq!(view.apply(check_event("n1", "x", "other", foreign.clone())), Effect::None);
        assert_eq!(view.apply(check_event("n9", "x", "", foreign)), Effect::None);
    }

    #[test]
    fn an_unknown_node_requires_a_new_read() {
        let mut view = view();
        let elsewhere = Some(instance("n2", "c", "1"));
        assert_eq!(view.apply(registered("n2", "c", elsewhere)), Effect::Unknown);
        let renamed = v1::NodeChange {
            name: "n1".into(),
            after: Some(node("n1", "10.0.0.9")),
            ..v1::NodeChange::default()
        };
        assert_eq!(view.apply(event(Change::Node(renamed))), Effect::Changed);
        assert_eq!(view.targets(&wanted()).targets[0].address, "10.0.0.9");
        let gone = v1::NodeChange { name: "n1".into(), ..v1::NodeChange::default() };
        view.apply(event(Change::Node(gone)));
        let back = Some(instance("n1", "a", "1"));
        assert_eq!(view.apply(registered("n1", "a", back)), Effect::Unknown);
    }

    #[test]
    fn the_number_of_instances_is_limited() {
        let mut view = view();
        for number in 0..INSTANCES_MAX {
            let id = format!("x{number:05}");
            view.apply(registered("n1", &id, Some(instance("n1", &id, "1"))));
        }
        assert_eq!(view.targets(&wanted()).registered, INSTANCES_MAX);
    }
}
