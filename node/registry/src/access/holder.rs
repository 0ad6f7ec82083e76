//! Holders of credentials: finds the principal of a token or a grant, and keeps it for the next request.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use spine_core::{
    State,
    access::{Principal, Reason, StoredCredential},
};
use spine_grant::{Contents, Grant, GrantCache};

use super::{
    ExternalIdentities, Sender, WallClock, hash_secret, principals::Principals, used::UsedCredentials,
};
use crate::registry::Credential;

/// Least length of a grant's text. A key, its secret and a signature alone have 128 bytes, which is more in
/// base64. Tokens of Consul have 36 characters.
const GRANT_TEXT_BYTES_MIN: usize = 128;

/// Finds the holders of credentials.
pub(super) struct Holders {
    /// Name of this data centre. Policies and identities may be valid in others only.
    datacenter: Arc<str>,
    principals: Principals,
    grants: GrantCache,
    pub(super) used: UsedCredentials,
    wall: Arc<WallClock>,
    /// Verifier of credentials of other systems.
    pub(super) identities: OnceLock<Arc<dyn ExternalIdentities>>,
    /// Number of secrets that were hashed and looked up.
    pub(super) lookups: AtomicU64,
}

/// Holder of a credential. The authorizer checks whether it is valid at this time.
#[derive(Clone)]
pub(super) struct Holder {
    pub(super) principal: Arc<Principal>,
    /// Grant, if that is the credential. It may have further conditions.
    grant: Option<Arc<Grant>>,
}

impl Holders {
    pub(super) fn new(datacenter: Arc<str>, wall: Arc<WallClock>) -> Self {
        Self {
            datacenter,
            wall,
            used: UsedCredentials::default(),
            principals: Principals::default(),
            grants: GrantCache::default(),
            identities: OnceLock::new(),
            lookups: AtomicU64::new(0),
        }
    }

    /// Holder of a request's credential. A request without one has the rights of the anonymous token.
    pub(super) fn find(&self, state: &State, sender: Sender<'_>) -> Result<Holder, Reason> {
        let governance = state.governance();
        let find = |credential| self.principals.find(governance, credential, &self.datacenter);
        let without_grant = |principal| Holder { principal, grant: None };
        let text = match sender.credential {
            None => return find(StoredCredential::Anonymous).map(without_grant),
            Some(Credential::User(login)) => {
                return find(StoredCredential::User(login.clone())).map(without_grant);
            }
            Some(Credential::Secret(text)) => text,
        };
        self.lookups.fetch_add(1, Ordering::Relaxed);
        let hash = hash_secret(text);
        match find(StoredCredential::Token(hash)) {
            // The parts of a JWT are separated by dots, which neither tokens nor grants contain.
            Err(Reason::UnknownCredential) if text.contains('.') => {
                let identities = self.identities.get().ok_or(Reason::UnknownCredential)?;
                identities.identify(governance, text).map(without_grant)
            }
            Err(Reason::UnknownCredential) if text.len() >= GRANT_TEXT_BYTES_MIN => {
                let grant = self.grants.verify_hashed(text, || hash.0, governance)?;
                check_conditions(&grant, sender)?;
                let life = || {
                    (
                        grant.issued,
                        Contents::read(text).ok().and_then(|it| it.blocks.first()?.restrictions.expires),
                    )
                };
                // A signer's proof has no right, and is meant to expire.
                if !grant.principal.is_signers_proof() {
                    self.used.record(&grant.principal, sender.peer, (self.wall)(), life);
                }
                Ok(Holder { principal: grant.principal.clone(), grant: Some(grant) })
            }
            Ok(principal) if principal.expires.is_some() => {
                // The token of a login is meant to expire, and its holder logs in again.
                let token = governance.tokens().get(&principal.id).filter(|row| row.content.origin.is_none());
                if let Some(token) = token {
                    self.used.record(&principal, sender.peer, (self.wall)(), || {
                        (token.content.created, principal.expires)
                    });
                }
                Ok(without_grant(principal))
            }
            token => token.map(without_grant),
        }
    }
}

impl Holder {
    /// True if the holder may register instances at these addresses.
    pub(super) fn may_register_at(&self, addresses: impl FnOnce() -> Vec<Arc<str>>) -> bool {
        let caveats = self.grant.as_ref().map(|grant| &grant.caveats);
        caveats
            .filter(|caveats| caveats.addresses.is_some())
            .is_none_or(|caveats| addresses().iter().all(|address| caveats.allow_instance_at(address)))
    }
}

/// Checks from where and through which API a grant is used.
fn check_conditions(grant: &Grant, sender: Sender<'_>) -> Result<(), Reason> {
    let caveats = &grant.caveats;
    if !caveats.allow_dialect(sender.dialect) {
        return Err(Reason::WrongDialect);
    }
    let is_allowed = |address| caveats.allow_source(address);
    if caveats.sources.is_some() && !network_address(sender).is_some_and(is_allowed) {
        return Err(Reason::WrongSource);
    }
    Ok(())
}

/// Network address of a client. `None` for one that uses a Unix socket.
fn network_address(sender: Sender<'_>) -> Option<IpAddr> {
    let address: SocketAddr = sender.peer?.parse().ok()?;
    Some(address.ip().to_canonical())
}
