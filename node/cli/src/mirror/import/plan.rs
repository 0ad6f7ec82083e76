//! Verdict on each item of an import. An item is left out with anything that it needs.
//!
//! Invariant: nothing is written while something that restricts it is left out.

use std::collections::BTreeMap;

use super::item::Item;
use crate::items::ItemId;

/// Items in the order in which they are written.
pub(super) struct Plan {
    items: Vec<Item>,
    verdicts: Vec<Verdict>,
    positions: BTreeMap<ItemId, usize>,
    /// Positions of the items that need each item.
    dependents: Vec<Vec<usize>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The cluster wasn't asked yet.
    Unchecked,
    /// Spine lacks it. The index is 0, or that of an anonymous token without rights.
    New(u64),
    /// It replaces what Spine has at this index.
    Replaces(u64),
    Unchanged,
    LeftOut(String),
}

/// Spine's counterpart of an item.
#[derive(Clone, Copy, Debug)]
pub(super) enum Counterpart {
    Missing,
    /// Anonymous token without rights, with its index. Every cluster has one.
    Blank(u64),
    Equal,
    /// One with other content, and its index.
    Different(u64),
}

impl Plan {
    pub(super) fn new(items: Vec<Item>) -> Self {
        let positions: BTreeMap<_, _> = items.iter().map(|item| item.id.clone()).zip(0..).collect();
        let mut dependents = vec![Vec::new(); items.len()];
        let mut obstacles = Vec::new();
        for (position, item) in items.iter().enumerate() {
            obstacles.extend(item.obstacle.clone().map(|reason| (position, reason)));
            for need in &item.needs {
                match positions.get(need) {
                    Some(needed) => dependents[*needed].push(position),
                    None => obstacles.push((position, format!("it needs {need}, which Consul didn't list"))),
                }
            }
        }
        let mut plan = Self { verdicts: vec![Verdict::Unchecked; items.len()], items, positions, dependents };
        // In reverse, so that an item with an obstacle of its own is listed with that one.
        for (position, reason) in obstacles.into_iter().rev() {
            plan.leave_out(position, reason);
        }
        plan
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&Item, &Verdict)> {
        self.items.iter().zip(&self.verdicts)
    }

    pub(super) fn positions(&self) -> std::ops::Range<usize> {
        0..self.items.len()
    }

    pub(super) fn position(&self, id: &ItemId) -> Option<usize> {
        self.positions.get(id).copied()
    }

    pub(super) fn item(&self, position: usize) -> &Item {
        &self.items[position]
    }

    pub(super) fn verdict(&self, position: usize) -> &Verdict {
        &self.verdicts[position]
    }

    /// Index that Spine's counterpart must still have. `None` if the item isn't to be written.
    pub(super) fn expected_index(&self, position: usize) -> Option<u64> {
        match self.verdicts[position] {
            Verdict::New(index) | Verdict::Replaces(index) => Some(index),
            Verdict::Unchecked | Verdict::Unchanged | Verdict::LeftOut(_) => None,
        }
    }

    /// Decides on an unchecked item. Other content may be Spine's own, and rights may rest on it.
    pub(super) fn decide(&mut self, position: usize, counterpart: Counterpart, overwrite: bool) {
        self.verdicts[position] = match counterpart {
            Counterpart::Missing => Verdict::New(0),
            Counterpart::Blank(index) => Verdict::New(index),
            Counterpart::Equal => Verdict::Unchanged,
            Counterpart::Different(index) if overwrite => Verdict::Replaces(index),
            Counterpart::Different(_) => {
                let reason = "Spine has it with other content: add --overwrite to replace that";
                return self.leave_out(position, reason.into());
            }
        };
    }

    /// Leaves out an item, and all that need it.
    pub(super) fn leave_out(&mut self, position: usize, reason: String) {
        self.verdicts[position] = Verdict::LeftOut(reason);
        let mut causes = vec![position];
        while let Some(cause) = causes.pop() {
            for &dependent in &self.dependents[cause] {
                if !matches!(self.verdicts[dependent], Verdict::LeftOut(_)) {
                    self.verdicts[dependent] = Verdict::LeftOut(format!("it needs {}", self.items[cause].id));
                    causes.push(dependent);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use spine_mirror::{Definitions, Unread};

    use super::{super::item, *};

    /// Items that are left out after the cluster has refused these, in the datacenter `dc1`.
    fn left_out(found: Definitions, refused: &[&str]) -> Vec<String> {
        let mut plan = Plan::new(item::all(found, "dc1"));
        for position in plan.positions() {
            if refused.contains(&plan.item(position).id.to_string().as_str()) {
                plan.leave_out(position, "refused".into());
            }
        }
        let left_out = plan.all().filter(|(_, verdict)| matches!(verdict, Verdict::LeftOut(_)));
        left_out.map(|(item, _)| item.id.to_string()).collect()
    }

    fn access_rules(datacenter: &str) -> Definitions {
        let token = |id: &str, field: &str, name: &str| json!({"AccessorID": id, "SecretID": format!("secret-{id}"), field: [{"ID": "1", "Name": name}]});
        let rule = |id: &str, method: &str, kind: &str, name: &str| json!({"ID": id, "AuthMethod": method, "BindType": kind, "BindName": name});
        Definitions {
            datacenter: datacenter.into(),
            policies: vec![json!({"Name": "open"}), json!({"Name": "deny", "Datacenters": [datacenter]})],
            roles: vec![json!({"Name": "team-a", "Policies": [{"Name": "open"}, {"Name": "deny"}]})],
            tokens: vec![token("t1", "Roles", "team-a"), token("t2", "Policies", "open")],
            auth_methods: vec![json!({"Name": "m1"}), json!({"Name": "m2"})],
            binding_rules: vec![
                rule("r1", "m1", "service", "web"),
                rule("r2", "m1", "role", "team-${value.team}"),
                rule("r3", "m2", "role", "other-${value.team}"),
            ],
            prepared_queries: vec![
                json!({"ID": "q1", "Token": "secret-t1"}),
                json!({"ID": "q2", "Token": ""}),
            ],
            ..Definitions::default()
        }
    }

    #[test]
    fn a_missing_policy_takes_along_everything_that_it_may_restrict() {
        let expected = [
            "policy deny",
            "role team-a",
            "token t1",
            "auth-method m1",
            "binding-rule r1",
            "binding-rule r2",
            "prepared-query q1",
        ];
        assert_eq!(left_out(access_rules("dc1"), &[]), [""; 0]);
        assert_eq!(left_out(access_rules("dc1"), &["policy deny"]), expected);
        // The policy would be stored, and have no effect.
        assert_eq!(left_out(access_rules("dc2"), &[]), expected);
    }

    #[test]
    fn a_link_to_an_unlisted_policy_is_not_left_to_a_policy_of_spine_with_that_name() {
        let found = Definitions { policies: vec![json!({"Name": "open"})], ..access_rules("dc1") };
        assert!(left_out(found, &[]).contains(&"token t1".to_owned()));
    }

    #[test]
    fn an_extension_takes_along_the_intentions_that_allow_its_services() {
        let intentions = |name: &str, action: &str| json!({"Kind": "service-intentions", "Name": name, "Sources": [{"Name": "web", "Action": action}]});
        let found = |kind: &str, name: &str, is_required: bool| Definitions {
            config_entries: vec![
                json!({"Kind": kind, "Name": name, "EnvoyExtensions": [{"Name": "builtin/ext-authz", "Required": is_required}]}),
                intentions("api", "allow"),
                intentions("db", "allow"),
                intentions("vault", "deny"),
                intentions("*", "allow"),
            ],
            ..Definitions::default()
        };
        let [all, db, api] = ["service-intentions *", "service-intentions db", "service-intentions api"];
        assert_eq!(
            left_out(found("service-defaults", "api", false), &[]),
            ["service-defaults api", api, all]
        );
        assert_eq!(left_out(found("service-defaults", "api", true), &[]), ["service-defaults api", api, all]);
        assert_eq!(left_out(found("service-defaults", "vault", true), &[]), ["service-defaults vault", all]);
        assert_eq!(
            left_out(found("proxy-defaults", "global", true), &[]),
            ["proxy-defaults global", api, db, all]
        );
    }

    #[test]
    fn an_allow_for_all_destinations_needs_every_deny() {
        let entry = |name: &str, source: Value| json!({"Kind": "service-intentions", "Name": name, "Sources": [source]});
        let found = |wildcard: &str, unread: Vec<Unread>| Definitions {
            config_entries: vec![
                entry("*", json!({"Name": "*", "Action": wildcard})),
                entry("db", json!({"Name": "web", "Permissions": [{"Action": "deny"}]})),
                entry("api", json!({"Name": "web", "Action": "allow"})),
            ],
            unread,
            ..Definitions::default()
        };
        let [all, db, api] = ["service-intentions *", "service-intentions db", "service-intentions api"];
        assert_eq!(left_out(found("allow", vec![]), &[db]), [db, all]);
        assert_eq!(left_out(found("allow", vec![]), &[api]), [api]);
        assert_eq!(left_out(found("deny", vec![]), &[db]), [db]);
        assert_eq!(left_out(found("allow", vec![Unread::Services]), &[]).last().unwrap(), all);
    }
}
