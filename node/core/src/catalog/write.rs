//! Writes of nodes and instances.

use std::sync::Arc;

use super::{Catalog, Instance, Node};
use crate::{
    command::{NodeDefinition, NodeDetails, Service, ServiceDetails},
    event::{Change, Delta},
    id::{InstanceKey, NodeName},
    outcome::Rejection,
    writer::Writer,
};

impl Catalog {
    /// Rejects a node id that another node has.
    pub(crate) fn check_node_id(
        &self,
        name: &NodeName,
        definition: &NodeDefinition,
    ) -> Result<(), Rejection> {
        match self.by_node_id.get(&definition.id) {
            Some(owner) if owner.name != *name && !definition.id.is_empty() => {
                Err(Rejection::NodeIdTaken { id: definition.id.clone(), owner: owner.name.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Stores a node's row. Returns true if anything changed.
    pub(crate) fn put_node(
        &mut self,
        w: &mut Writer,
        name: &NodeName,
        definition: &NodeDefinition,
        details: &NodeDetails,
    ) -> bool {
        let before = self.nodes.get(name).cloned();
        let is_same = |node: &Arc<Node>| node.definition == *definition && node.details == *details;
        if before.as_ref().is_some_and(is_same) {
            return false;
        }
        if let Some(before) = &before {
            self.forget_node(before);
        }
        let node = Arc::new(Node {
            name: name.clone(),
            definition: definition.clone(),
            details: details.clone(),
            create_index: before.as_ref().map_or(w.index, |node| node.create_index),
            modify_index: w.index,
        });
        self.load_node(node.clone());
        w.emit(Change::Node(name.clone(), Delta { before, after: Some(node) }));
        true
    }

    /// Removes a node's row. Its instances and checks must be removed before. Returns true if it existed.
    pub(crate) fn remove_node(&mut self, w: &mut Writer, name: &NodeName) -> bool {
        let Some(before) = self.nodes.remove(name) else {
            return false;
        };
        self.forget_node(&before);
        w.emit(Change::Node(name.clone(), Delta { before: Some(before), after: None }));
        true
    }

    /// Stores an instance's row. Returns true if anything changed that clients can see.
    pub(crate) fn put_instance(
        &mut self,
        w: &mut Writer,
        node: &NodeName,
        service: &Service,
        details: &ServiceDetails,
        content: u64,
    ) -> bool {
        let key = InstanceKey { node: node.clone(), id: service.id.clone() };
        let before = self.instances.get(&key).cloned();
        let mut details = details.clone();
        details.is_from_server_file |= before.as_ref().is_some_and(|row| row.details.is_from_server_file);
        let same = before
            .as_ref()
            .is_some_and(|instance| instance.service == *service && instance.details == details);
        let instance = self.with_shared_texts(Instance {
            node: node.clone(),
            service: service.clone(),
            details,
            content,
            create_index: before.as_ref().map_or(w.index, |instance| instance.create_index),
            modify_index: before.as_ref().filter(|_| same).map_or(w.index, |instance| instance.modify_index),
        });
        if let Some(before) = &before {
            self.forget_instance(before);
        }
        self.store_instance(instance.clone());
        if !same {
            w.emit(Change::Instance(key, Delta { before, after: Some(instance) }));
        }
        !same
    }

    /// Clears the hash of an instance's registration, because parts of it don't hold any more. The client's
    /// next repeat is then applied as a registration, not as a renewal.
    pub(crate) fn forget_content(&mut self, key: &InstanceKey) {
        if let Some(instance) = self.instances.get(key).filter(|instance| instance.content != 0) {
            let instance = Instance { content: 0, ..Instance::clone(instance) };
            self.store_row(Arc::new(instance));
        }
    }

    /// Removes an instance's row. Its checks must be removed before. Returns true if it existed.
    pub(crate) fn remove_instance(&mut self, w: &mut Writer, key: &InstanceKey) -> bool {
        let Some(before) = self.instances.remove(key) else {
            return false;
        };
        self.forget_instance(&before);
        w.emit(Change::Instance(key.clone(), Delta { before: Some(before), after: None }));
        true
    }

    /// Removes an instance from the derived indexes.
    fn forget_instance(&mut self, instance: &Instance) {
        self.lists_memory -= instance.lists_memory();
        self.by_address.remove_instance(instance);
        self.groups.remove(&instance.service);
        self.by_service.remove(&(instance.service.name.folded(), instance.key()));
        if let Some(service) = instance.proxied_service() {
            self.by_proxied.remove(&(service, instance.key()));
        }
        for call in instance.calls() {
            self.by_call.remove(&(call, instance.key()));
        }
    }

    /// Removes a node from the derived indexes.
    fn forget_node(&mut self, node: &Node) {
        self.lists_memory -= node.lists_memory();
        self.by_address.remove_node(node);
        self.by_node_id.remove(&node.definition.id);
        self.by_name.remove(&(node.name.folded(), node.create_index, node.name.clone()));
    }

    pub(crate) fn load_node(&mut self, node: Arc<Node>) {
        self.lists_memory += node.lists_memory();
        self.by_address.add_node(&node);
        if !node.definition.id.is_empty() {
            self.by_node_id.insert(node.definition.id.clone(), node.clone());
        }
        self.by_name.insert((node.name.folded(), node.create_index, node.name.clone()), ());
        self.nodes.put(node.name.clone(), node);
    }

    pub(crate) fn load_instance(&mut self, instance: Instance) {
        self.store_instance(self.with_shared_texts(instance));
    }

    fn store_instance(&mut self, instance: Arc<Instance>) {
        self.lists_memory += instance.lists_memory();
        self.by_address.add_instance(&instance);
        self.groups.add(&instance.service);
        if let Some(service) = instance.proxied_service() {
            self.by_proxied.insert((service, instance.key()), ());
        }
        for call in instance.calls() {
            self.by_call.insert((call, instance.key()), ());
        }
        self.store_row(instance);
    }

    fn store_row(&mut self, instance: Arc<Instance>) {
        self.by_service.insert((instance.service.name.folded(), instance.key()), instance.clone());
        self.instances.put(instance.key(), instance);
    }
}
