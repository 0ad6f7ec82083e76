//! Leaf certificates of services, and the times at which they are renewed.

use std::{collections::BTreeMap, fmt, sync::Arc};

use parking_lot::Mutex;
use spine_core::{
    MeshCa, Rejection, ServiceName, Ttl, WallTime,
    access::{Access, Need, Resource},
    mesh::{CaView, spiffe_id},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{signer, unsigned};
use crate::{
    limits,
    registry::{Error, NodeStatus, Registry},
    view::View,
};

/// Certificate of a service with its private key. Its `Debug` output doesn't contain the key.
pub struct Leaf {
    /// Certificate in PEM format, followed by the cross certificates that lead to older roots.
    pub chain_pem: String,
    /// Private key in PEM format.
    pub key_pem: String,
    /// SPIFFE id of the service.
    pub uri: String,
    /// Serial number, as `ab:cd:…`.
    pub serial: String,
    /// Start of the validity.
    pub not_before: WallTime,
    /// End of the validity.
    pub not_after: WallTime,
    /// Term in which it was signed.
    pub term: LeafTerm,
}

impl fmt::Debug for Leaf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leaf").field("uri", &self.uri).field("serial", &self.serial).finish_non_exhaustive()
    }
}

/// Period in which a service keeps its certificate: two thirds of a certificate's lifetime, unless the CA
/// changes earlier.
///
/// All servers compute the same terms. So a proxy that moves to another server keeps its certificate, and
/// nothing is stored about it. The terms of each service are shifted by a hash of its name, so that renewals
/// are spread evenly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeafTerm {
    /// Identity of the term. A certificate is replaced when it changes.
    pub version: u64,
    /// Beginning of the period.
    pub since: WallTime,
    /// End of the period.
    pub renew_at: WallTime,
}

impl LeafTerm {
    /// Term of a service at a time.
    pub fn at(ca: &CaView, service: &str, now: WallTime) -> Self {
        Self::with_lifetime(ca, service, now, ca.leaf_ttl)
    }

    /// Term of a short-lived certificate. It lies within the ordinary term, and never begins with it: the
    /// index of a blocking query follows from the beginning, and must tell the two certificates apart.
    fn cut_off(ca: &CaView, service: &str, now: WallTime) -> Self {
        let ordinary = Self::at(ca, service, now);
        let short = Self::with_lifetime(ca, service, now, limits::CUT_OFF_LEAF_TTL_MAX);
        Self {
            version: short.version,
            since: short.since.max(WallTime(ordinary.since.0 + 1)),
            renew_at: short.renew_at.min(ordinary.renew_at),
        }
    }

    fn with_lifetime(ca: &CaView, service: &str, now: WallTime, lifetime: Ttl) -> Self {
        let service = service.to_ascii_lowercase();
        let length = (lifetime.0 / 3 * 2).max(1);
        let elapsed = (now.0 + xxh3_64(service.as_bytes()) % length) % length;
        let end = now.0 + length - elapsed;
        let root = ca.active().map_or("", |active| &active.root.id);
        let identity = format!("{root} {} {length} {end} {service}", ca.intermediates().count());
        Self {
            version: xxh3_64(identity.as_bytes()),
            since: WallTime(end.saturating_sub(length)),
            renew_at: WallTime(end),
        }
    }
}

/// Leaf certificates that this server has signed, by service and by the hash of their DNS names.
#[derive(Debug, Default)]
pub struct Leaves(Mutex<BTreeMap<(ServiceName, u64), Arc<Leaf>>>);

impl Leaves {
    /// Returns the certificate of a service for the present term. The first call of a term signs it.
    ///
    /// A server that is cut off can't know whether the sender's credential was revoked. It returns only
    /// short-lived certificates, also if it has signed an ordinary one before.
    ///
    /// # Errors
    /// The service can't have a SPIFFE ID, the sender may not write it, or this server can't sign
    /// ([`Error::NoSealKey`]).
    pub fn get(&self, registry: &dyn Registry, view: &View, service: &str) -> Result<Arc<Leaf>, Error> {
        self.get_with_hosts(registry, view, service, &[])
    }

    /// The same for a gateway, whose certificate also has the DNS names of its routes.
    pub fn get_with_hosts(
        &self,
        registry: &dyn Registry,
        view: &View,
        service: &str,
        hosts: &[String],
    ) -> Result<Arc<Leaf>, Error> {
        let name = (ServiceName::parse(service)?.folded(), xxh3_64(hosts.join(" ").as_bytes()));
        // A verifier that normalizes the path would see an ID that names no service.
        if matches!(service, "." | "..") {
            let text = format!("a SPIFFE ID can't end with {service:?}; give the service another name");
            return Err(Rejection::Invalid(text.into()).into());
        }
        view.require(Need::named(Access::Write, Resource::Service, service))?;
        let ca = view.ask(&MeshCa)?.value;
        let now = super::now(registry, view);
        let status = registry.status();
        let (term, lifetime) = if is_cut_off(&status) && ca.leaf_ttl > limits::CUT_OFF_LEAF_TTL_MAX {
            (LeafTerm::cut_off(&ca, service, now), limits::CUT_OFF_LEAF_TTL_MAX)
        } else {
            (LeafTerm::at(&ca, service, now), ca.leaf_ttl)
        };
        // A leaf of this term may still be invalid, if the clock was wrong when it was signed.
        let is_usable = |leaf: &&Arc<Leaf>| leaf.term == term && leaf.not_before <= now;
        if let Some(leaf) = self.0.lock().get(&name).filter(is_usable) {
            return Ok(leaf.clone());
        }
        let uri = spiffe_id(ca.trust_domain(), &status.datacenter, service);
        let signed = signer(&ca, registry.seal_keys())?.leaf(uri, hosts, now, lifetime, term);
        let mut leaf = signed.map_err(|error| unsigned(&error))?;
        leaf.chain_pem.extend(ca.intermediates());
        let (leaf, mut kept) = (Arc::new(leaf), self.0.lock());
        if kept.len() >= limits::LEAVES_KEPT_MAX {
            kept.pop_first();
        }
        kept.insert(name, leaf.clone());
        Ok(leaf)
    }
}

/// True if a server has heard no leader for long. A former leader reports no contact, or an old one, until it
/// hears its successor. It stays ready through an ordinary election.
fn is_cut_off(status: &NodeStatus) -> bool {
    !status.ready && status.last_contact.is_none_or(|silence| silence >= limits::LEAF_SILENCE_MAX)
}
