//! Rows that a transaction puts.
//!
//! A check that was read lacks some of its row: the status, the runner of its probe, and maybe its secrets. They
//! are taken from the state just before the transaction. Only a guard rules out a write in between.

use std::collections::BTreeSet;

use spine_core::{
    CatalogOp, CatalogRow, ExistingChecks, NodeName, Register, Registration, ReplacedBy, Service,
    ServiceName, Weights,
    access::{Access, Need, Resource},
};
use spine_proto::v1::{self, catalog_put::Row as WireRow, transact_op::Op as WireOp};
use spine_registry::view::View;

use crate::{
    decode::{Decoded, invalid, node_name},
    registration::{decode, restore_monitors},
};

/// Weights that the core takes for absent ones in a transaction, because Consul's clients mean that.
const NO_WEIGHTS: Weights = Weights { passing: 0, warning: 0 };

/// True if [`row`] reads the stored row for this operation, so that its view must be up to date.
pub(super) fn reads_stored_row(op: &v1::TransactOp) -> bool {
    let Some(WireOp::Put(put)) = &op.op else { return false };
    match &put.row {
        Some(WireRow::Check(_) | WireRow::Service(_)) => true,
        Some(WireRow::NodeDefinition(node)) => node.address.is_empty(),
        None => false,
    }
}

/// Decodes the row of a put that follows the `earlier` operations.
pub(super) fn row(
    view: &View,
    earlier: &[CatalogOp],
    node: &str,
    wire: Option<WireRow>,
) -> Decoded<CatalogRow> {
    let node = node_name(node)?;
    match wire {
        Some(WireRow::NodeDefinition(wire)) => whole_node(view, earlier, &node, wire),
        Some(WireRow::Service(wire)) => instance(view, node, wire),
        Some(WireRow::Check(wire)) => check(view, node, wire),
        None => invalid("a put must have a node's definition, a service or a check"),
    }
}

/// Refuses to clear an address, which the instances without one of their own would lose. The stored address
/// can't be filled in: that would undo a write between the read and the transaction.
fn whole_node(
    view: &View,
    earlier: &[CatalogOp],
    node: &NodeName,
    wire: v1::NodeDefinition,
) -> Decoded<CatalogRow> {
    let (definition, details) = decode::node_definition(wire);
    // A sender without the right learns nothing here: the transaction refuses its operation.
    let may_clear = definition.address.is_empty()
        && view.would_allow(&Need::named(Access::Write, Resource::Node, node.as_str()));
    let row = CatalogRow::DetailedNode(node.clone(), definition, details);
    if may_clear {
        let gives_address = |op: &CatalogOp| {
            matches!(op, CatalogOp::Set(CatalogRow::DetailedNode(name, given, _), _)
                if name.folded() == node.folded() && !given.address.is_empty())
        };
        let stored = view.ask(&ReplacedBy(&row.detailed_registration()))?.value.node_address;
        if stored.is_some_and(|address| !address.is_empty()) || earlier.iter().any(gives_address) {
            return invalid(format!(
                "this put would clear the address of the node {node}; give the address, or use Register, which keeps it"
            ));
        }
    }
    Ok(row)
}

fn instance(view: &View, node: NodeName, wire: v1::Service) -> Decoded<CatalogRow> {
    let (service, details) = decode::service(wire)?;
    let has_no_weights = service.weights == NO_WEIGHTS;
    let row = CatalogRow::DetailedInstance(node, service.into(), details);
    if has_no_weights {
        let stored = view.ask(&ReplacedBy(&row.detailed_registration()))?.value.instance;
        if stored.is_none_or(|stored| stored.service.weights != NO_WEIGHTS) {
            return invalid("a transaction can't change both weights to 0; use UpdateInstance or Register");
        }
    }
    check_lasts(view, &row.detailed_registration())?;
    Ok(row)
}

/// Refuses the change of an instance that the agent of its host would undo, as `UpdateInstance` does.
fn check_lasts(view: &View, put: &Registration) -> Decoded<()> {
    // A sender without the right learns nothing here: the transaction refuses its operation.
    let may_write =
        |name: &ServiceName| view.would_allow(&Need::named(Access::Write, Resource::Service, name.as_str()));
    let Some(new) = put.register.service.as_ref().filter(|new| may_write(&new.name)) else { return Ok(()) };
    let stored = view.ask(&ReplacedBy(put))?.value;
    let is_on_host = stored.is_on_host;
    let Some(row) = stored.instance.filter(|row| is_on_host && may_write(&row.service.name)) else {
        return Ok(());
    };
    let tags = if row.service.enable_tag_override { &new.tags } else { &row.service.tags };
    if *new == (Service { tags: tags.clone(), ..row.service.clone() }) && put.service == row.details {
        return Ok(());
    }
    invalid(format!(
        "the agent of the host {} would undo this change of {:?}; send it to that agent with UpdateInstance or Register, or use Register at a server if the instance wasn't registered through the agent",
        row.node, new.id
    ))
}

fn check(view: &View, node: NodeName, wire: v1::CheckDefinition) -> Decoded<CatalogRow> {
    let replaces_secrets = wire.replaces_secrets;
    let register = Register {
        node: node.clone(),
        node_update: None,
        service: None,
        checks: Vec::new(),
        existing: ExistingChecks::Overwrite,
        heartbeat: None,
    };
    let mut partial = decode::with_rows(register, None, vec![wire])?;
    let stored = view.ask(&ReplacedBy(&partial.registration))?.value;
    if !replaces_secrets {
        restore_monitors(&mut partial.registration, &stored, &BTreeSet::new());
    }
    let before = stored.checks.first().map(|found| &found.check);
    let is_lease = before.is_some_and(|before| before.details.host_lease);
    let Registration { mut register, mut checks, .. } = stored.complete(&partial);
    let Some(mut check) = register.checks.pop().filter(|_| !is_lease) else {
        view.require(Need::named(Access::Write, Resource::Node, node.as_str()))?;
        return invalid(format!("only the agent of the host {node} writes its lease; leave that check out"));
    };
    let details = checks.remove(&check.id).unwrap_or_default();
    if let Some(before) = before.filter(|_| check.status.is_none()) {
        check.status = Some(before.status);
        if check.output.is_empty() {
            check.output = before.output.clone();
        }
    }
    Ok(CatalogRow::DetailedCheck(node, check.into(), details.into()))
}
