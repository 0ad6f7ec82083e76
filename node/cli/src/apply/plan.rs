//! Decides what is written and in which order, from the items and what was read of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use spine_client::proto as v1;
use spine_core::{
    ConfigEntry,
    access::{Access, Need, Resource},
    stored::{ConfigChange, ConfigKey},
};

use super::{
    config_order,
    item::{Content, Item, ItemId, Kind},
    record::{Claim, Record},
    view,
};

/// Changes that make the cluster match the files.
#[derive(Default)]
pub(super) struct Plan<'a> {
    /// Changes, in their order.
    pub(super) steps: Vec<Step<'a>>,
    /// Records to correct before the steps.
    pub(super) repairs: Vec<Repair<'a>>,
    /// Number of items that are as the files say.
    pub(super) unchanged: usize,
    /// Number of items that pruning would remove, if it isn't asked for.
    pub(super) unpruned: usize,
}

/// Change of one item.
pub(super) struct Step<'a> {
    pub(super) id: &'a ItemId,
    /// `None` for a creation.
    pub(super) before: Option<&'a StoredItem>,
    /// `None` for a removal.
    pub(super) after: Option<WantedItem<'a>>,
}

/// Item of the files, with the view that it will have in the cluster.
pub(super) struct WantedItem<'a> {
    pub(super) item: &'a Item,
    pub(super) view: Value,
}

/// Correction of a record that an interrupted run has left, or whose item somebody else has removed.
pub(super) struct Repair<'a> {
    pub(super) id: &'a ItemId,
    pub(super) record: Record,
    /// Create index of the item, if it is the set's.
    pub(super) created_at: Option<u64>,
}

/// Part of the cluster that concerns the files and the set.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) stored: BTreeMap<ItemId, StoredItem>,
    /// Objects that differ from the files, each with the view that the cluster would give it.
    pub(super) differing_objects: BTreeMap<ItemId, Value>,
    /// Fields of these objects that have no effect, each as a sentence.
    pub(super) warnings: Vec<String>,
    pub(super) config_entries: Vec<ConfigEntry>,
    pub(super) records: BTreeMap<ItemId, Record>,
    /// Records of the other sets.
    pub(super) foreign_records: BTreeMap<ItemId, Vec<Record>>,
    /// Policies and roles with their holders. Read only if one of them may be pruned.
    pub(super) holders: Vec<(ItemId, Holder)>,
    /// Auth methods by the ids of their binding rules. Read only if the set has created an auth method.
    pub(super) binding_rules: BTreeMap<String, String>,
}

/// Holder of a policy or a role.
#[derive(Clone)]
pub(super) enum Holder {
    /// Role, which the files may change or remove.
    Item(ItemId),
    /// Binding rule by its ID. The files may change or remove it, too.
    BindingRule(String),
    /// Token or invitation, as a message names it.
    Other(String),
}

/// Item in the cluster.
pub(super) struct StoredItem {
    pub(super) view: Value,
    pub(super) create_index: u64,
    pub(super) modify_index: u64,
    pub(super) instance: Option<StoredInstance>,
}

/// Facts about an instance that aren't part of its view.
#[derive(PartialEq)]
pub(super) struct StoredInstance {
    pub(super) node: String,
    pub(super) id: String,
    /// Check of a maintenance. It belongs to the operator who began that, and not to the files.
    pub(super) maintenance: Option<v1::CheckDefinition>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Change,
    Remove,
}

impl Observed {
    /// True if another set has this very item among its own.
    fn is_shared(&self, id: &ItemId) -> bool {
        let covers = |record: &Record| self.stored.get(id).is_some_and(|stored| record.covers(stored));
        self.foreign_records.get(id).is_some_and(|records| records.iter().any(covers))
    }

    /// Assumes that the secrets of config entries which the credential may not see are as the files say.
    /// Returns these entries.
    pub(super) fn assume_hidden_secrets<'a>(&mut self, items: &'a [Item]) -> Vec<&'a ItemId> {
        let assumed = items.iter().filter(|item| match (&item.content, self.stored.get_mut(&item.id)) {
            (Content::Config(entry, _), Some(stored)) if entry.kind.may_have_secrets() => {
                view::fill_hidden(&mut stored.view, &view::config_entry(entry))
            }
            _ => false,
        });
        assumed.map(|item| &item.id).collect()
    }
}

impl<'a> Plan<'a> {
    /// Plans the changes. `items` are ordered by their ids. The plan is valid only if it adds no problem.
    pub(super) fn new(
        items: &'a [Item],
        cluster: &'a Observed,
        prunes: bool,
        problems: &mut Vec<String>,
    ) -> Self {
        let mut plan = Self::default();
        for item in items {
            let before = cluster.stored.get(&item.id);
            match differing_view(item, cluster) {
                Some(view) => {
                    plan.steps.push(Step { id: &item.id, before, after: Some(WantedItem { item, view }) });
                }
                None => plan.unchanged += 1,
            }
        }
        // By their create indexes, because the cluster may find one item under two spellings.
        let kept =
            items.iter().filter_map(|item| Some((item.id.kind, cluster.stored.get(&item.id)?.create_index)));
        let kept: BTreeSet<_> = kept.collect();
        for (id, record) in cluster.records.iter().rev() {
            let own = cluster.stored.get(id).filter(|stored| record.covers(stored));
            if own.is_none() || matches!(record.claim, Claim::Creating(_)) {
                plan.repairs.push(Repair {
                    id,
                    record: *record,
                    created_at: own.map(|own| own.create_index),
                });
            }
            match own {
                Some(own) if kept.contains(&(id.kind, own.create_index)) => {}
                // The last set that drops an item removes it.
                Some(_) if prunes && cluster.is_shared(id) => {
                    plan.repairs.retain(|repair| repair.id != id);
                    plan.repairs.push(Repair { id, record: *record, created_at: None });
                }
                Some(_) if prunes => plan.steps.push(Step { id, before: own, after: None }),
                Some(_) => plan.unpruned += 1,
                None => {}
            }
        }
        // An item whose file has moved here from another set.
        for id in items.iter().map(|item| &item.id).filter(|id| cluster.is_shared(id)) {
            let stored = &cluster.stored[id];
            if cluster.records.get(id).is_none_or(|own| !own.covers(stored)) {
                let record = Record { claim: Claim::CreatedAt(stored.create_index), index: 0 };
                plan.repairs.push(Repair { id, record, created_at: Some(stored.create_index) });
            }
        }
        check_registrations(items, cluster, problems);
        plan.check_removals(items, cluster, problems);
        plan.order_config_entries(&cluster.config_entries, problems);
        plan
    }

    /// Refuses the removal of what is still needed, and of what would take other items with it.
    fn check_removals(&self, items: &[Item], cluster: &Observed, problems: &mut Vec<String>) {
        let removed = self.steps.iter().filter(|step| step.after.is_none()).map(|step| step.id);
        let removed: BTreeSet<_> = removed.collect();
        for item in items {
            for id in item.references().iter().filter(|id| removed.contains(id)) {
                problems.push(format!("{}: {} needs {id}, which --prune would remove", item.place, item.id));
            }
        }
        // A missing deny widens rights, and a missing allow stops a program.
        for id in &removed {
            let holders =
                cluster.holders.iter().filter(|(held, _)| held == *id).filter_map(
                    |(_, holder)| match holder {
                        Holder::Item(role)
                            if removed.contains(role) || items.iter().any(|item| item.id == *role) =>
                        {
                            None
                        }
                        Holder::Item(role) => Some(role.to_string()),
                        Holder::BindingRule(rule) => {
                            let mut managed =
                                removed.iter().copied().chain(items.iter().map(|item| &item.id));
                            let is_managed =
                                managed.any(|id| id.kind == Kind::BindingRule && id.object_name() == *rule);
                            (!is_managed).then(|| format!("binding rule {rule}"))
                        }
                        Holder::Other(name) => Some(name.clone()),
                    },
                );
            if let holders @ [_, ..] = &holders.collect::<Vec<_>>()[..] {
                let (holders, kind) = (holders.join(", "), id.kind.as_str());
                problems.push(format!(
                    "--prune would remove {id}, which is in use by {holders}; take it from them first, or run `spine {kind} delete {}`",
                    id.name
                ));
            }
        }
        let rules = removed.iter().filter(|id| id.kind == Kind::BindingRule);
        let rules: BTreeSet<_> = rules.map(|id| id.object_name()).collect();
        for (rule, method) in &cluster.binding_rules {
            let method = ItemId::new(Kind::AuthMethod, method);
            if removed.contains(&method) && !rules.contains(rule) {
                problems.push(format!(
                    "--prune would remove {method}, and with it the binding rule {rule}; delete that rule first"
                ));
            }
        }
    }

    /// The steps for config entries stand together: the last writes and the first removals.
    fn order_config_entries(&mut self, existing: &[ConfigEntry], problems: &mut Vec<String>) {
        let first = self.steps.iter().position(|step| step.config_change().is_some()).unwrap_or(0);
        let mut changes = Vec::new();
        let mut later = Vec::new();
        for step in self.steps.split_off(first) {
            match step.config_change() {
                Some(change) => changes.push((step, change)),
                None => later.push(step),
            }
        }
        match config_order::order(existing, changes) {
            Ok(ordered) => self.steps.extend(ordered),
            Err(refused) => problems.extend(refused.iter().map(|(step, reason)| step.problem(reason))),
        }
        self.steps.extend(later);
    }
}

/// View of an item, unless the cluster has it like this.
fn differing_view(item: &Item, cluster: &Observed) -> Option<Value> {
    let stored = cluster.stored.get(&item.id).map(|stored| &stored.view);
    let view = match &item.content {
        Content::Object(..) => return cluster.differing_objects.get(&item.id).cloned(),
        Content::Config(entry, _) => view::config_entry(entry),
        Content::Key { value, flags } => view::key(value, *flags),
        Content::Registration(request) => match (&request.service, &request.node_definition) {
            (Some(service), _) => view::instance(service, &request.checks),
            (None, definition) => {
                let mut view = view::node(definition.as_ref()?);
                // A node keeps its id, unless the file has one.
                if let Some(stored) = stored.filter(|_| view["ID"] == "") {
                    view["ID"] = stored["ID"].clone();
                }
                view
            }
        },
    };
    (stored != Some(&view)).then_some(view)
}

/// Checks that each external service has a node, and that none takes the check of another.
fn check_registrations(items: &[Item], cluster: &Observed, problems: &mut Vec<String>) {
    let mut checks = BTreeMap::new();
    for item in items {
        let Content::Registration(request) = &item.content else {
            continue;
        };
        let node = ItemId::new(Kind::Node, &request.node);
        if !cluster.stored.contains_key(&node) && items.binary_search_by(|item| item.id.cmp(&node)).is_err() {
            problems.push(format!("{}: there is no {node}; give its `Address`", item.place));
        }
        for check in &request.checks {
            if let Some(other) = checks.insert((node.clone(), &check.id), &item.id) {
                problems.push(format!("{}: {other} has a check with the ID {:?}, too", item.place, check.id));
            }
        }
    }
}

impl Step<'_> {
    pub(super) fn action(&self) -> Action {
        match (self.before, &self.after) {
            (None, _) => Action::Create,
            (Some(_), Some(_)) => Action::Change,
            (Some(_), None) => Action::Remove,
        }
    }

    /// True if the step writes the record of a set. A node has none, and is never pruned: its removal would
    /// take along what others have registered on it.
    pub(super) fn is_recorded(&self) -> bool {
        self.action() != Action::Change && self.id.kind != Kind::Node
    }

    /// Rights for the step. The cluster has checked those for writing an object.
    pub(super) fn needs(&self) -> Vec<Need> {
        let write = |resource, name: &str| Need::named(Access::Write, resource, name);
        let ItemId { kind, name } = self.id;
        match kind {
            Kind::Key => vec![write(Resource::Key, name)],
            Kind::Config(kind) => vec![ConfigKey::new(*kind, name).write_need()],
            Kind::Node | Kind::ExternalService => {
                let content = self.after.as_ref().map(|after| &after.item.content);
                let node = match content {
                    Some(Content::Registration(request)) if *kind == Kind::Node => Some(&request.node),
                    _ => None,
                };
                let views = self.before.map(|before| &before.view).into_iter();
                let views = views.chain(self.after.as_ref().map(|after| &after.view));
                let services =
                    views.filter_map(|view| Some(write(Resource::Service, view["Service"].as_str()?)));
                services.chain(node.map(|node| write(Resource::Node, node))).collect()
            }
            _ if self.after.is_some() => Vec::new(),
            Kind::PreparedQuery => vec![write(Resource::Query, name)],
            Kind::Policy | Kind::Team | Kind::Role | Kind::Token | Kind::AuthMethod | Kind::BindingRule => {
                vec![Need::unnamed(Access::Write, Resource::Governance)]
            }
        }
    }

    /// Message about the step, with the place of its item.
    pub(super) fn problem(&self, reason: &str) -> String {
        match &self.after {
            Some(after) => format!("{}: {}: {reason}", after.item.place, self.id),
            None => format!("--prune can't remove {}: {reason}", self.id),
        }
    }

    fn config_change(&self) -> Option<ConfigChange> {
        let Kind::Config(kind) = self.id.kind else {
            return None;
        };
        Some(match self.after.as_ref().map(|after| &after.item.content) {
            Some(Content::Config(entry, _)) => ConfigChange::Set((**entry).clone()),
            _ => ConfigChange::Remove(ConfigKey::new(kind, &self.id.name)),
        })
    }
}

impl Action {
    pub(super) fn verb(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Change => "change",
            Self::Remove => "remove",
        }
    }

    pub(super) fn past(self) -> String {
        format!("{}d", self.verb())
    }

    pub(super) fn sign(self) -> char {
        match self {
            Self::Create => '+',
            Self::Change => '~',
            Self::Remove => '-',
        }
    }
}
