//! Tokens and authorities that belong to identities.
//!
//! The authority of an operator has a ceiling that allows everything. Its real ceiling is the operator's
//! token, which is looked up whenever a grant is judged. So grants follow each change of the token, of its
//! policies and of its roles.

use std::sync::Arc;

use bytes::Bytes;

use super::{Governance, GovernanceRow, check_name, put};
use crate::{
    access::{Authority, CredentialId, Token, consul::is_builtin_policy},
    command::GovernanceRowId,
    id::Index,
    identity::{Identity, short_hex},
    limits,
    outcome::Rejection,
};

/// Number of bytes of an authority's key that its name shows.
const NAME_KEY_BYTES: usize = 4;

impl Governance {
    pub(crate) fn has_policy(&self, id: &Arc<str>) -> bool {
        is_builtin_policy(id) || self.policies.contains(id)
    }

    /// True if a server has an identity, and with it a management token. Changes of these tables then need a
    /// credential in every mode.
    pub fn has_server_identity(&self) -> bool {
        self.identities.servers().any(|server| !server.is_revoked)
    }

    /// Name of a credential's holder for people. The signer of a grant chooses its subject freely, so the
    /// operator or the authority that has signed comes first. Other names are the
    /// [display names](Self::display_name).
    pub fn holder_name(
        &self,
        credential: &CredentialId,
        principal: &Arc<str>,
        authority: Option<&Arc<str>>,
    ) -> Arc<str> {
        let Some(authority) = authority else {
            return self.display_name(credential, principal);
        };
        match self.identities.with_authority(authority) {
            Some(operator) => format!("operator {} (grant {principal})", operator.name).into(),
            None => format!("authority {authority} (grant {principal})").into(),
        }
    }

    /// Ends the creation of the first management token without a credential, because there is one now.
    pub(crate) fn close_bootstrap(&mut self, index: Index) {
        if self.lacks_first_token() {
            self.bootstrapped = Some(index);
            self.revision = index;
        }
    }

    /// Registers the authority of an operator, below the root if there is one. Returns its name.
    pub(crate) fn add_operators_authority(
        &mut self,
        index: Index,
        operator: &str,
        key: &Bytes,
    ) -> Result<Arc<str>, Rejection> {
        let Ok(key) = <[u8; 32]>::try_from(&key[..]) else {
            return Err(Rejection::invalid("the public key of an authority has 32 bytes"));
        };
        let name: Arc<str> = format!("{operator}-{}", short_hex(&key, NAME_KEY_BYTES)).into();
        check_name("authority name", &name)?;
        if self.authorities.contains(&name) {
            return Err(Rejection::invalid(format!("authority {name:?} exists: use a new key for grants")));
        }
        // The limits of the root aren't copied: a grant is checked against each authority of its chain.
        let parent = self.root_authority().map(|root| root.content.name.clone());
        let authority = Authority { name: name.clone(), parent, ..Authority::root(key) };
        self.check_key(&authority)?;
        put(&mut self.authorities, index, &name, authority, ("authorities", limits::GOVERNANCE_ROWS_MAX))?;
        self.revision = index;
        Ok(name)
    }

    /// Operators whose tokens limit the grants of a chain of authorities.
    pub(in crate::access) fn operators_of<'a>(
        &'a self,
        chain: &'a [&'a Arc<GovernanceRow<Authority>>],
    ) -> impl Iterator<Item = &'a Identity> {
        chain.iter().filter_map(|row| self.identities.with_authority(&row.content.name))
    }

    /// Token of an identity, if it exists.
    pub(crate) fn token_of(&self, identity: &Identity) -> Option<&Token> {
        self.tokens.get(&identity.token).map(|row| &row.content)
    }

    /// Revokes an identity with its token and its authority. Returns the changed rows.
    pub(crate) fn revoke_identity(&mut self, index: Index, identity: &Identity) -> Vec<GovernanceRowId> {
        if identity.is_revoked {
            return Vec::new();
        }
        let changed = self.end_credentials(index, identity);
        self.identities.put(index, Identity { is_revoked: true, ..identity.clone() });
        changed
    }

    /// Forgets an identity, and ends its token and its authority. Returns the changed rows.
    pub(crate) fn drop_identity(&mut self, index: Index, identity: &Identity) -> Vec<GovernanceRowId> {
        self.identities.remove(identity.role, &identity.name);
        self.end_credentials(index, identity)
    }

    fn end_credentials(&mut self, index: Index, identity: &Identity) -> Vec<GovernanceRowId> {
        let mut changed = vec![identity.role.row(&identity.name)];
        // The accessor id of a revoked identity may be that of another token by now.
        if identity.is_revoked {
            return changed;
        }
        if self.drop_token(index, &identity.token) {
            changed.push(GovernanceRowId::Token(identity.token.clone()));
        }
        if let Some(name) = &identity.authority {
            self.revoke_authority(index, name);
            changed.push(GovernanceRowId::Authority(name.clone()));
        }
        self.revision = index;
        changed
    }
}
