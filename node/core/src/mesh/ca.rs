//! Certificate authority of the mesh: its settings, and the rotation of its root.
//!
//! A rotation is one step, and proxies may learn of it in any order:
//! - The old root signs the key of the new one, and new leaf certificates come with this *cross certificate*.
//!   So a proxy that knows only the old root accepts them.
//! - The old root stays trusted for twice the lifetime of its leaves. So a proxy that knows the new root
//!   accepts old leaves.

use std::{collections::BTreeMap, fmt::Write as _, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{command::CaRoot, limits, query::CaRootView, tagged::tagged_fields, time::Ttl};

/// Change of the CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CaUpdate {
    /// Set the lifetime of new leaf certificates.
    SetLeafTtl(Ttl),
    /// Replace the active root.
    Rotate(Box<RootRotation>),
    /// Stop trusting all roots but the active one now.
    RetireOldRoots,
}

/// Replacement of the active root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootRotation {
    /// New root.
    pub root: CaRoot,
    /// Its link to the root before it. If that one isn't active any more, nothing is stored.
    pub link: RotatedRoot,
}

tagged_fields! {
    /// Additions to a root that came by a rotation.
    pub RotatedRoot encoded as RotatedRootField {
        /// Common name in the root's subject.
        name: Arc<str> => Name,
        /// Id of the root that it replaced.
        replaced: Arc<str> => Replaced,
        /// Certificate of its key, signed by the replaced root, in PEM format.
        cross_certificate_pem: Arc<str> => CrossCertificate,
    }
}

tagged_fields! {
    /// Stored values of the CA beside the table of roots.
    pub CaState encoded as CaField {
        /// Lifetime of leaf certificates, if it was ever set.
        leaf_ttl: Option<Ttl> => LeafTtl,
        /// Longest earlier lifetime with which the active root has signed.
        earlier_leaf_ttl: Ttl => EarlierLeafTtl,
        /// Additions to roots, by their ids.
        rotated: Arc<BTreeMap<Arc<str>, RotatedRoot>> => Rotated,
    }
}

impl CaState {
    /// Lifetime of new leaf certificates.
    pub(crate) fn leaf_ttl(&self) -> Ttl {
        self.leaf_ttl.unwrap_or(limits::LEAF_TTL_DEFAULT)
    }

    /// Longest lifetime with which the active root has signed.
    pub(crate) fn longest_leaf_ttl(&self) -> Ttl {
        self.leaf_ttl().max(self.earlier_leaf_ttl)
    }
}

/// Roots and settings of the CA.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CaView {
    /// Trusted roots, the newest first.
    pub roots: Vec<CaRootView>,
    /// Lifetime of new leaf certificates.
    pub leaf_ttl: Ttl,
    /// Additions to the roots that came by a rotation, by their ids.
    pub rotated: Arc<BTreeMap<Arc<str>, RotatedRoot>>,
    /// Time for which replaced roots are still trusted, by their ids.
    pub trusted_for: BTreeMap<Arc<str>, Ttl>,
}

impl CaView {
    /// Root that signs. `None` while a new cluster hasn't made it.
    pub fn active(&self) -> Option<&CaRootView> {
        self.roots.iter().find(|root| root.active)
    }

    /// SPIFFE trust domain. Empty while there is no root.
    pub fn trust_domain(&self) -> &str {
        self.active().map_or("", |active| &active.root.trust_domain)
    }

    /// Certificates of all trusted roots in PEM format.
    pub fn trusted_pem(&self) -> String {
        self.roots.iter().map(|view| &*view.root.certificate_pem).collect()
    }

    /// Cross certificates that lead from the active root to the older trusted ones, in PEM format.
    pub fn intermediates(&self) -> impl Iterator<Item = &str> {
        self.roots.windows(2).map_while(|pair| {
            let link = self.rotated.get(&pair[0].root.id)?;
            (link.replaced == pair[1].root.id).then_some(&*link.cross_certificate_pem)
        })
    }
}

/// Identity of a service in certificates, in Consul's form. Names of services are compared without regard to
/// case, so it has them in lower case.
pub fn spiffe_id(trust_domain: &str, datacenter: &str, service: &str) -> String {
    let mut id = format!("spiffe://{trust_domain}/ns/default/dc/{datacenter}/svc/");
    for byte in service.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
            id.push(byte.to_ascii_lowercase().into());
        } else {
            write!(id, "%{byte:02X}").expect("writes to memory");
        }
    }
    id
}
