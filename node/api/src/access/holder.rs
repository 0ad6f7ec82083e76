//! Holders of credentials: finds the principal of a token or a grant, and keeps it for the next request.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use spine_core::{
    Index, State,
    access::{Governance, Principal, Reason, SecretHash, UserLogin},
};
use spine_grant::{Grant, GrantCache};

use super::{ExternalIdentities, Sender, hash_secret};
use crate::{limits::PRINCIPALS_CACHED_MAX, registry::Credential};

/// Least length of a grant's text. A key, its secret and a signature alone have 128 bytes, which is more in base64.
/// Tokens of Consul have 36 characters.
const GRANT_TEXT_BYTES_MIN: usize = 128;

/// Finds the holders of credentials.
pub(super) struct Holders {
    /// Name of this data centre. Policies and identities may be valid in others only.
    datacenter: Arc<str>,
    known: Mutex<KnownPrincipals>,
    grants: GrantCache,
    /// Verifier of credentials of other systems.
    pub(super) identities: OnceLock<Arc<dyn ExternalIdentities>>,
}

/// Principals of recently used tokens. Making one means merging the rules of all its policies.
#[derive(Default)]
struct KnownPrincipals {
    /// Governance revision at which the principals were made.
    revision: Index,
    by_identity: HashMap<Identity, Arc<Principal>>,
}

/// Sender whose principal follows from the governance tables alone.
#[derive(PartialEq, Eq, Hash)]
enum Identity {
    Anonymous,
    Token(SecretHash),
    User(UserLogin),
}

/// Holder of a credential. Whether it is valid at this time is judged by the authorizer.
pub(super) struct Holder {
    pub(super) principal: Arc<Principal>,
    /// Grant, if that is the credential. It may have further conditions.
    grant: Option<Arc<Grant>>,
}

impl Holders {
    pub(super) fn new(datacenter: Arc<str>) -> Self {
        Self {
            datacenter,
            known: Mutex::default(),
            grants: GrantCache::default(),
            identities: OnceLock::new(),
        }
    }

    /// Holder of a request's credential. A request without one has the rights of the anonymous token.
    pub(super) fn find(&self, state: &State, sender: Sender<'_>) -> Result<Holder, Reason> {
        let governance = state.governance();
        if let Some(login) = sender
            .credential
            .and_then(|credential| credential.login(sender.dialect))
        {
            let principal = self.principal(governance, Identity::User(login))?;
            return Ok(Holder {
                principal,
                grant: None,
            });
        }
        let hash = sender.credential.map(|Credential(secret)| hash_secret(secret));
        let token = self.principal(governance, hash.map_or(Identity::Anonymous, Identity::Token));
        match (token, sender.credential) {
            // The parts of a JWT are separated by dots, which neither tokens nor grants contain.
            (Err(Reason::UnknownCredential), Some(Credential(text))) if text.contains('.') => {
                let identities = self.identities.get().ok_or(Reason::UnknownCredential)?;
                Ok(Holder {
                    principal: identities.identify(governance, text)?,
                    grant: None,
                })
            }
            (Err(Reason::UnknownCredential), Some(Credential(text)))
                if text.len() >= GRANT_TEXT_BYTES_MIN =>
            {
                let grant = self.grants.verify(text, governance)?;
                check_conditions(&grant, sender)?;
                Ok(Holder {
                    principal: grant.principal.clone(),
                    grant: Some(grant),
                })
            }
            (token, _) => Ok(Holder {
                principal: token?,
                grant: None,
            }),
        }
    }

    fn principal(&self, governance: &Governance, identity: Identity) -> Result<Arc<Principal>, Reason> {
        let revision = governance.revision();
        {
            let mut known = self.known.lock();
            if known.revision < revision {
                (known.revision, known.by_identity) = (revision, HashMap::new());
            }
            if known.revision == revision
                && let Some(principal) = known.by_identity.get(&identity)
            {
                return Ok(principal.clone());
            }
        }
        let principal = Arc::new(match &identity {
            Identity::User(login) => governance.login(login)?,
            Identity::Anonymous => governance.anonymous(&self.datacenter)?,
            Identity::Token(hash) => governance.token(hash, &self.datacenter)?,
        });
        let mut known = self.known.lock();
        if known.revision == revision {
            if known.by_identity.len() >= PRINCIPALS_CACHED_MAX {
                known.by_identity.clear();
            }
            known.by_identity.insert(identity, principal.clone());
        }
        Ok(principal)
    }
}

impl Holder {
    /// True if the holder may register instances at these addresses.
    pub(super) fn may_register_at(&self, addresses: impl FnOnce() -> Vec<Arc<str>>) -> bool {
        let caveats = self.grant.as_ref().map(|grant| &grant.caveats);
        caveats
            .filter(|caveats| caveats.addresses.is_some())
            .is_none_or(|caveats| {
                addresses()
                    .iter()
                    .all(|address| caveats.allow_instance_at(address))
            })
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
