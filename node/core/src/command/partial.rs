//! Registrations that leave some fields as they are stored.
//!
//! A client changes an instance by sending back what it has read. That may lack fields: the client is older
//! than they are, or they are secrets that it may not read. The stored values take their place when the
//! command is applied, so no concurrent write is lost.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{CheckDefinition, CheckDetails, CheckKind, HttpProbe, Registration, Service, ServiceDetails};
use crate::{health::without_password, id::CheckId, mesh::PROXY_KIND, tagged::tagged_fields};

/// Registration that is completed from the rows that it replaces. Since level 9.
///
/// Beside its [unstated fields](UnstatedFields), it keeps what no client states by leaving it out:
/// - the settings of a proxy, while the instance has the kind of one;
/// - the password of a probe's URL, if the URL is the stored one with its password hidden;
/// - the agent as the runner of an unchanged probe, its access to the loopback interface, and the unchanged lease of an agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartialRegistration {
    /// Registration with defaults in the place of the unstated fields.
    pub registration: Registration,
    /// Fields for which the client gave no value.
    pub unstated: UnstatedFields,
}

tagged_fields! {
    /// Fields of a registration that keep their stored values.
    pub UnstatedFields encoded as UnstatedField {
        /// True for [`ServiceDetails::is_mesh_native`]. An instance that becomes a proxy loses it.
        mesh_native: bool => MeshNative,
        /// True for [`Service::enable_tag_override`].
        tag_override: bool => TagOverride,
        /// Checks without a kind. An alias stays one, and the definition of an external monitor stays.
        check_kinds: BTreeSet<CheckId> => CheckKinds,
        /// HTTP checks without headers and body. They keep those of the stored probe of the same URL.
        check_secrets: BTreeSet<CheckId> => CheckSecrets,
        /// Checks that have their id as their name. One that is stored without a name stays so.
        check_names: BTreeSet<CheckId> => CheckNames,
        /// True if the instance stays in maintenance although the registration replaces its checks.
        maintenance: bool => Maintenance,
        /// True for the address in the definition of the node.
        node_address: bool => NodeAddress,
    }
}

impl PartialRegistration {
    /// Creates a partial registration.
    pub fn new(registration: Registration, unstated: UnstatedFields) -> Self {
        Self { registration, unstated }
    }

    /// Completes the registration from the instance that it replaces, and from the checks that
    /// `stored_check` finds by their ids.
    pub fn complete<'a>(
        &self,
        stored_instance: Option<(&Service, &ServiceDetails)>,
        stored_check: impl Fn(&CheckId) -> Option<(&'a CheckDefinition, &'a CheckDetails)>,
    ) -> Registration {
        let mut whole = self.registration.clone();
        if let Some((service, stored)) = whole.register.service.as_mut().zip(stored_instance) {
            self.unstated.complete_instance((service, &mut whole.service), stored);
        }
        let Registration { register, checks, .. } = &mut whole;
        register.checks.retain_mut(|check| {
            let Some(stored) = stored_check(&check.id) else { return true };
            let mut details = checks.remove(&check.id).unwrap_or_default();
            self.unstated.complete_check((check, &mut details), stored);
            // Only its agent may register a lease, and any other check in its place would end it.
            let plain = || CheckDefinition { status: None, output: Arc::default(), ..check.clone() };
            if stored.1.host_lease && plain() == *stored.0 {
                return false;
            }
            if !details.is_empty() {
                checks.insert(check.id.clone(), details);
            }
            true
        });
        whole
    }
}

impl UnstatedFields {
    fn complete_instance(
        &self,
        (service, details): (&mut Service, &mut ServiceDetails),
        (stored, stored_details): (&Service, &ServiceDetails),
    ) {
        if self.tag_override {
            service.enable_tag_override = stored.enable_tag_override;
        }
        let is_proxy = *service.kind == *PROXY_KIND;
        if is_proxy && details.proxy.is_none() {
            details.proxy.clone_from(&stored_details.proxy);
        }
        if !is_proxy && self.mesh_native {
            details.is_mesh_native = stored_details.is_mesh_native;
        }
    }

    fn complete_check(
        &self,
        (check, details): (&mut CheckDefinition, &mut CheckDetails),
        (stored, stored_details): (&CheckDefinition, &CheckDetails),
    ) {
        if stored.name.is_empty() && self.check_names.contains(&check.id) {
            check.name = Arc::default();
        }
        match (&mut check.kind, &stored.kind) {
            (CheckKind::External, CheckKind::External) if self.check_kinds.contains(&check.id) => {
                *details =
                    CheckDetails { host_lease: false, agent_reports_misses: false, ..stored_details.clone() };
            }
            (CheckKind::Http(probe), CheckKind::Http(stored)) => {
                restore_secrets(probe, stored, self.check_secrets.contains(&check.id));
                // The two differ in rows from before level 3.
                if details.follow_redirects == stored_details.follow_redirects {
                    probe.disable_redirects = stored.disable_redirects;
                }
            }
            _ => {}
        }
        // A client must not choose the target of an agent, which reaches its host's loopback interface.
        details.on_host |= stored_details.on_host && check.kind == stored.kind;
        // Whoever sends a probe back unchanged hasn't chosen its target.
        details.is_remote &= stored_details.is_remote || check.kind != stored.kind;
    }
}

/// Gives a probe the secrets that a read has hidden. They never go to another URL.
fn restore_secrets(probe: &mut HttpProbe, stored: &HttpProbe, are_unstated: bool) {
    if *probe.url == *without_password(&stored.url) {
        probe.url = stored.url.clone();
    }
    if are_unstated && probe.url == stored.url {
        probe.header.clone_from(&stored.header);
        probe.body = stored.body.clone();
    }
}
