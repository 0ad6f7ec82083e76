//! Decisions about one service: which copies each side must have.
//!
//! - Each original has a copy on the other side, unless it is registered there, too.
//! - A marked instance is never copied.
//! - Only instances with the mirror's own mark are changed or removed.

use std::collections::{BTreeMap, BTreeSet};

use spine_client::proto as v1;
use spine_core::mirror::{NODE_PREFIX, ORIGIN_MARK, Side};

use super::Instance;
use crate::pair::Pair;

/// Writes that bring the copies on one side up to date.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Plan {
    pub(crate) register: Vec<Instance>,
    /// Copies whose client has registered on this side.
    pub(crate) replaced: Vec<Instance>,
    /// Copies whose original is gone or hidden. The [guard](super::guard) decides about them.
    pub(crate) vanished: Vec<Instance>,
}

/// Plans the writes to one side.
pub(crate) fn plan(side: Side, found: &Pair<Vec<Instance>>) -> Plan {
    let originals = |side| found[side].iter().filter(|instance| instance.is_original());
    let registered: BTreeSet<_> = originals(side).map(Instance::identity).collect();
    let healthy: BTreeSet<_> =
        originals(side).filter(|own| !own.is_critical()).map(Instance::identity).collect();
    // A client that has moved may leave a critical registration behind, and its new one is critical at first.
    let is_replaced = |original: &Instance| {
        let replacing = if original.is_critical() { &registered } else { &healthy };
        replacing.contains(&original.identity())
    };
    let key = |instance: &Instance| (instance.node.to_ascii_lowercase(), instance.service.id.clone());
    let (mut seen, mut missing) = (BTreeSet::new(), BTreeMap::new());
    for original in originals(side.other()) {
        let copy = original.copy_for(side);
        seen.insert(key(&copy));
        if !is_replaced(original) {
            missing.insert(key(&copy), copy);
        }
    }
    // An original that isn't seen may be hidden and healthy, so only a healthy registration replaces its copy.
    let replaces_copy = |copy: &Instance| {
        let replacing = if seen.contains(&key(copy)) { &registered } else { &healthy };
        replacing.contains(&copy.identity())
    };
    let mut plan = Plan::default();
    for present in &found[side] {
        let wanted = missing.remove(&key(present));
        if present.is_copy_on(side) {
            match wanted {
                Some(wanted) if wanted == *present => {}
                Some(wanted) => plan.register.push(wanted),
                None if replaces_copy(present) => plan.replaced.push(present.clone()),
                None => plan.vanished.push(present.clone()),
            }
        }
    }
    plan.register.extend(missing.into_values());
    plan
}

/// True if the mirror has created this node on a side.
pub(crate) fn is_own_node(side: Side, name: &str, node: &v1::NodeDefinition) -> bool {
    name.starts_with(NODE_PREFIX) && has_mark(side, &node.meta)
}

fn has_mark(side: Side, meta: &BTreeMap<String, String>) -> bool {
    meta.get(ORIGIN_MARK).is_some_and(|origin| origin == origin_of_copies(side))
}

const fn origin_of_copies(side: Side) -> &'static str {
    match side {
        Side::Old => "spine",
        Side::Spine => "consul",
    }
}

impl Instance {
    /// True if the instance is to be copied. The servers of a registry and the proxies of its mesh are
    /// useless in the other.
    pub(crate) fn is_original(&self) -> bool {
        let service = &self.service;
        !service.meta.contains_key(ORIGIN_MARK) && service.name != "consul" && service.kind.is_empty()
    }

    /// True if the mirror has written the instance on this side.
    pub(crate) fn is_copy_on(&self, side: Side) -> bool {
        is_own_node(side, &self.node, &self.host) && has_mark(side, &self.service.meta)
    }

    fn is_critical(&self) -> bool {
        self.status == v1::Status::Critical
    }

    /// Id, address and port. Registrations in which they are equal belong to one process.
    fn identity(&self) -> (&str, &str, u32) {
        let own = &self.service.address;
        (&self.service.id, if own.is_empty() { &self.host.address } else { own }, self.service.port)
    }

    fn copy_for(&self, side: Side) -> Self {
        let mut copy = self.clone();
        copy.node = format!("{NODE_PREFIX}{}", self.node.to_ascii_lowercase());
        // The host may register itself under this id later.
        copy.host.id.clear();
        for meta in [&mut copy.host.meta, &mut copy.service.meta] {
            // Consul reserves these names.
            meta.retain(|name, _| !name.starts_with("consul-"));
            meta.insert(ORIGIN_MARK.to_owned(), origin_of_copies(side).to_owned());
        }
        if let Some(weights) = copy.service.weights.as_mut().filter(|weights| weights.passing == 0) {
            // The weight 0 means no traffic. Consul refuses it, so the copy is critical instead.
            weights.passing = 1;
            copy.status = v1::Status::Critical;
        }
        copy
    }
}

#[cfg(test)]
mod tests {
    use v1::Status::{Critical, Passing};

    use super::*;

    fn web(node: &str, port: u32, status: v1::Status) -> Instance {
        Instance {
            node: node.into(),
            host: v1::NodeDefinition { address: "10.0.0.1".into(), ..Default::default() },
            service: v1::Service { id: "web".into(), name: "web".into(), port, ..Default::default() },
            status,
        }
    }

    /// Planned writes to the old registry and to Spine, as `+NODE`, `-NODE` if replaced, and `?NODE` if
    /// vanished.
    fn writes(old: &[&Instance], spine: &[&Instance]) -> [String; 2] {
        let [old, spine] = [old, spine].map(|all| all.iter().copied().cloned().collect());
        let found = Pair { old, spine };
        crate::pair::SIDES.map(|side| {
            let Plan { register, replaced, vanished } = plan(side, &found);
            let registered = register.iter().map(|copy| format!("+{}", copy.node));
            registered
                .chain(replaced.iter().map(|copy| format!("-{}", copy.node)))
                .chain(vanished.iter().map(|copy| format!("?{}", copy.node)))
                .collect()
        })
    }

    #[test]
    fn copies_follow_their_originals_and_are_not_copied_back() {
        let (a, b) = (web("a", 1, Passing), web("b", 2, Passing));
        let copy = a.copy_for(Side::Spine);
        assert_eq!(writes(&[&a], &[&b]), ["+mirror-b", "+mirror-a"]);
        assert_eq!(writes(&[&a], &[&copy]), ["", ""]);
        assert_eq!(writes(&[&web("a", 1, Critical)], &[&copy]), ["", "+mirror-a"]);
        assert_eq!(writes(&[], &[&copy]), ["", "?mirror-a"]);
    }

    #[test]
    fn a_client_that_moves_is_healthy_on_both_sides() {
        let (before, after) = (web("a", 1, Passing), web("b", 1, Passing));
        let copy = before.copy_for(Side::Spine);
        assert_eq!(writes(&[&before], &[&copy, &web("b", 1, Critical)]), ["", ""]);
        assert_eq!(writes(&[&before], &[&copy, &after]), ["", "-mirror-a"]);
        assert_eq!(writes(&[&web("a", 1, Critical)], &[&after]), ["+mirror-b", ""]);
    }

    #[test]
    fn a_critical_registration_replaces_a_copy_only_if_its_original_is_seen() {
        let (copy, critical) = (web("a", 1, Passing).copy_for(Side::Spine), web("b", 1, Critical));
        assert_eq!(writes(&[&web("a", 1, Critical)], &[&copy, &critical]), ["", "-mirror-a"]);
        assert_eq!(writes(&[], &[&copy, &critical]), ["+mirror-b", "?mirror-a"]);
        assert_eq!(writes(&[&web("c", 1, Critical)], &[&copy, &critical]), ["", "?mirror-a"]);
        assert_eq!(writes(&[], &[&copy, &web("b", 1, Passing)]), ["+mirror-b", "-mirror-a"]);
    }

    #[test]
    fn rows_of_others_stay() {
        let a = web("a", 1, Passing);
        assert_eq!(writes(&[&a], &[&web("mirror-a", 2, Passing)])[1], "");
        assert_eq!(writes(&[], &[&a.copy_for(Side::Old)]), ["", ""]);
    }

    #[test]
    fn a_copy_is_the_mirrors_only_on_a_node_with_its_prefix_and_its_mark() {
        let copy = web("a", 1, Passing).copy_for(Side::Spine);
        let (mut renamed, mut unmarked) = (copy.clone(), copy);
        renamed.node = "a".into();
        unmarked.host.meta.clear();
        assert_eq!(writes(&[], &[&renamed, &unmarked]), ["", ""]);
    }

    #[test]
    fn a_copy_has_the_metadata_that_consul_does_not_reserve() {
        let mut original = web("a", 1, Passing);
        original.host.meta = ["consul-version", "rack"].map(|name| (name.into(), "1".into())).into();
        assert!(original.copy_for(Side::Old).host.meta.keys().eq(["rack", ORIGIN_MARK]));
    }

    #[test]
    fn servers_and_proxies_are_not_copied() {
        let (mut server, mut proxy) = (web("a", 1, Passing), web("b", 2, Passing));
        (server.service.name, proxy.service.kind) = ("consul".into(), "connect-proxy".into());
        assert_eq!(writes(&[&server, &proxy], &[]), ["", ""]);
    }

    #[test]
    fn an_instance_without_weight_gets_no_traffic_on_the_other_side() {
        let mut drained = web("a", 1, Passing);
        drained.service.weights = Some(v1::Weights::default());
        assert_eq!(drained.copy_for(Side::Old).status, Critical);
    }
}
