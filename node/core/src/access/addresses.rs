//! Addresses at which a command registers instances. A grant may limit them.

use std::sync::Arc;

use crate::{
    command::{CatalogOp, Command, NodeDefinition, Register, Service},
    id::NodeName,
    state::State,
};

/// All addresses at which a command registers instances. The address of a node counts, because it is that of
/// the instances without one of their own. So do the further addresses, such as `wan`.
pub fn registered_addresses(command: &Command, state: &State) -> Vec<Arc<str>> {
    match command.unmarked() {
        Command::Register(register) => of_registration(register, state),
        Command::Registration(registration) => of_registration(&registration.register, state),
        Command::PartialRegistration(partial) if partial.unstated.node_address => {
            of_registration(&state.completed(partial).register, state)
        }
        Command::PartialRegistration(partial) => of_registration(&partial.registration.register, state),
        Command::InstanceUpdate(update) => state.instance_to_update(update).map_or(Vec::new(), |row| {
            of_registration(&row.registration_as(row.service.clone()).register, state)
        }),
        Command::CatalogTxn(txn) => {
            let rows = txn.ops.iter().filter_map(|op| match op {
                CatalogOp::Set(row, _) => Some(row.registration()),
                CatalogOp::Keys(_) | CatalogOp::Read(_) | CatalogOp::Remove(..) | CatalogOp::EndLease(_) => {
                    None
                }
            });
            rows.flat_map(|register| of_registration(&register, state)).collect()
        }
        _ => Vec::new(),
    }
}

fn of_registration(register: &Register, state: &State) -> Vec<Arc<str>> {
    let node = register.node_update.as_ref();
    let mut addresses: Vec<_> = node.into_iter().flat_map(of_node).collect();
    if let Some(service) = &register.service {
        addresses.extend(of_service(service));
        if service.address.is_empty() && node.is_none() {
            addresses.extend(known_address(&register.node, state));
        }
    }
    addresses
}

fn of_node(node: &NodeDefinition) -> impl Iterator<Item = Arc<str>> {
    let further = node.tagged_addresses.values();
    further.chain([&node.address]).cloned()
}

fn of_service(service: &Service) -> impl Iterator<Item = Arc<str>> {
    let further = service.tagged_addresses.values().map(|tagged| &tagged.address);
    let own = Some(&service.address).filter(|address| !address.is_empty());
    further.chain(own).cloned()
}

/// Address of a node that is registered already.
fn known_address(node: &NodeName, state: &State) -> Option<Arc<str>> {
    let row = state.catalog().node_called(node)?;
    Some(row.definition.address.clone())
}
