//! Sharing of equal texts between rows.
//!
//! Each decoded text is an allocation of its own, even an empty one. Most texts of an instance or a check
//! repeat those of its node or of a similar row, so they are replaced by clones of these before the row is
//! stored. The keys of the indexes are made from the row, and share them too. Nothing but memory can tell the
//! difference.

use std::{mem, sync::Arc};

use crate::{
    catalog::{Catalog, Instance},
    command::{CheckKind, Service},
    deadline::DeadlineKey,
    health::{Check, Health},
};

/// Replaces a value by a clone of `known`, if both are equal.
fn share<T: Clone + PartialEq>(value: &mut T, known: &T) {
    if value == known {
        value.clone_from(known);
    }
}

impl Catalog {
    /// Row that shares its texts with its node and with another instance of its service.
    pub(crate) fn with_shared_texts(&self, mut instance: Instance) -> Arc<Instance> {
        if let Some(node) = self.node(&instance.node) {
            instance.node = node.name.clone();
            share(&mut instance.service.address, &node.definition.address);
        }
        let similar = self.of_service(&instance.service.name).next();
        if let Some(similar) = similar {
            share_service(&mut instance.service, &similar.service);
        }
        Arc::new(instance)
    }
}

fn share_service(service: &mut Service, known: &Service) {
    share(&mut service.id, &known.id);
    share(&mut service.name, &known.name);
    share(&mut service.kind, &known.kind);
    share(&mut service.address, &known.address);
    share(&mut service.socket_path, &known.socket_path);
    for (tag, known) in service.tags.iter_mut().zip(&known.tags) {
        share(tag, known);
    }
    for (mut key, mut value) in mem::take(&mut service.meta) {
        if let Some((known_key, known_value)) = known.meta.get_key_value(&key) {
            key = known_key.clone();
            share(&mut value, known_value);
        }
        service.meta.insert(key, value);
    }
}

impl Check {
    /// Row that shares its texts with its node, its instance, and the check of another instance of the
    /// service.
    pub(crate) fn with_shared_texts(mut self, catalog: &Catalog, health: &Health) -> Self {
        if let Some(node) = catalog.node(&self.node) {
            self.node = node.name.clone();
        }
        let Some(instance) = self.instance_key().and_then(|key| catalog.instance(&key)) else { return self };
        self.definition.service = Some(instance.service.id.clone());
        let first = catalog.of_service(&instance.service.name).next().unwrap_or(instance);
        if let Some(similar) = health.of(&first.node, Some(&first.service.id)).next() {
            share_check(&mut self, similar);
        }
        self
    }
}

fn share_check(check: &mut Check, known: &Check) {
    share(&mut check.output, &known.output);
    share(&mut check.details, &known.details);
    let (definition, known) = (&mut check.definition, &known.definition);
    share(&mut definition.id, &known.id);
    share(&mut definition.name, &known.name);
    share(&mut definition.notes, &known.notes);
    share(&mut definition.output, &known.output);
    if let (CheckKind::Http(probe), CheckKind::Http(known)) = (&mut definition.kind, &known.kind) {
        share(&mut probe.url, &known.url);
        share(&mut probe.method, &known.method);
        share(&mut probe.body, &known.body);
        share(&mut probe.tls_server_name, &known.tls_server_name);
    }
}

impl DeadlineKey {
    /// Key that shares its names with its check, if it has one.
    pub(crate) fn with_shared_texts(mut self, health: &Health) -> Self {
        if let Self::CheckTtl(key) | Self::Critical(key) | Self::Implicit(key) | Self::Output(key) = &mut self
            && let Some(check) = health.check(key)
        {
            *key = check.key();
        }
        self
    }
}
