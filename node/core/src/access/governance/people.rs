//! People behind credentials: who has made a token or an invitation, and what stays of an operator who leaves.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Governance, GovernanceRow};
use crate::{
    access::{Authority, CredentialId, Reason, RequestAuthor, Token},
    id::Index,
    identity::{Identity, IdentityRole},
    limits,
    outcome::Rejection,
    validate::check_count,
};

/// Author of a token or an invitation. Since level 9.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Creator {
    /// Name of the credential's holder at that time, for people.
    pub name: Arc<str>,
    /// Operator from whom the credential stems: it is the operator's token, a grant that the operator has
    /// signed, or a token that was made with one of these, however indirectly. Since level 10 it may also be
    /// `METHOD/SUBJECT` of a person who has logged in with a browser.
    pub operator: Option<Arc<str>>,
}

impl Creator {
    /// True if the credential stems from this operator.
    pub fn is_of(&self, operator: &str) -> bool {
        self.operator.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(operator))
    }
}

impl Governance {
    /// Creator of the rows that an author makes. `None` without a credential.
    pub(crate) fn creator(&self, author: &RequestAuthor) -> Option<Creator> {
        let (credential, name) = (author.credentials.first()?, self.author_name(author)?);
        let operator = self.operator_behind(author).map(|operator| operator.name.clone());
        let inherited = || {
            let CredentialId::Token(accessor) = credential else { return None };
            self.tokens.get(accessor)?.content.creator.as_ref()?.operator.clone()
        };
        Some(Creator {
            name: name[..name.floor_char_boundary(limits::NAME_BYTES_MAX)].into(),
            operator: operator.or_else(inherited),
        })
    }

    /// Person behind an author who is no operator: by a login with a browser, or as the creator of a grant's authority.
    pub(crate) fn person_behind(&self, author: &RequestAuthor) -> Option<Arc<str>> {
        if let Some(authority) = &author.authority {
            return self.authorities.get(authority)?.content.creator.as_ref()?.operator.clone();
        }
        let CredentialId::Token(accessor) = author.credentials.first()? else { return None };
        self.person_id(&self.tokens.get(accessor)?.content)
    }

    /// `METHOD/SUBJECT` of a person's login with a browser. Unlike the person's name, it is never reassigned.
    pub fn person_id(&self, token: &Token) -> Option<Arc<str>> {
        let origin = token.origin.as_ref().filter(|_| self.person_of(token).is_some())?;
        Some(format!("{}/{}", origin.method, origin.subject).into())
    }

    /// Operator whose token or grant an author has used. Only a credential that has ended is searched among all.
    pub(crate) fn operator_behind(&self, author: &RequestAuthor) -> Option<&Identity> {
        let present = match (&author.authority, author.credentials.first()?) {
            (Some(name), _) if self.authorities.get(name).is_some_and(|row| !row.content.is_revoked) => {
                self.identities.with_authority(name)
            }
            (None, CredentialId::Token(accessor)) if self.tokens.contains(accessor) => {
                self.identities.with_token(accessor)
            }
            (Some(_), _) | (None, CredentialId::Token(_)) => {
                return self.identities.operators().find(|operator| operator.is_behind(author));
            }
            (None, _) => None,
        };
        present.filter(|identity| identity.role == IdentityRole::Operator)
    }

    /// Name of an author for people, also of an operator who has left. `None` without a credential.
    pub fn author_name(&self, author: &RequestAuthor) -> Option<Arc<str>> {
        let credential = author.credentials.first()?;
        if !author.name.is_empty() {
            return Some(author.name.clone());
        }
        Some(match (self.operator_behind(author), &author.authority) {
            (Some(operator), None) => format!("operator {}", operator.name).into(),
            (Some(operator), Some(_)) => {
                format!("operator {} (grant {})", operator.name, author.principal).into()
            }
            (None, authority) => match self.holder_name(credential, &author.principal, authority.as_ref()) {
                // Whoever makes a credential chooses its description or its subject.
                name if name.starts_with("operator ") => format!("{name:?}").into(),
                name => name,
            },
        })
    }

    /// True unless a token, or a grant with this first block and this authority, was revoked.
    pub fn accepts(&self, id: &CredentialId, authority: Option<&Arc<str>>) -> bool {
        match (id, authority) {
            (CredentialId::Grant(id), Some(authority)) => {
                !self.is_block_revoked(Some(authority), id) && self.signing_chain(authority, id).is_ok()
            }
            _ => self.credentials_changed(std::slice::from_ref(id), None).is_some(),
        }
    }

    /// Authorities from the signer of a grant up to the root, if they still stand behind its first block.
    pub(in crate::access) fn signing_chain(
        &self,
        signer: &Arc<str>,
        block: &Bytes,
    ) -> Result<Vec<&Arc<GovernanceRow<Authority>>>, Reason> {
        let chain = self.authority_chain(signer);
        let is_kept = chain.first().ok_or(Reason::UnknownAuthority)?.content.kept_grants.contains(block);
        if chain.iter().skip(is_kept.into()).any(|row| row.content.is_revoked) {
            return Err(Reason::AuthorityRevoked);
        }
        Ok(chain)
    }

    /// Lets some grants of an operator outlive the identity, by the ids of their first blocks. They keep at most
    /// the rights that the operator has now, or had at the revocation.
    pub(crate) fn keep_grants(
        &mut self,
        index: Index,
        operator: &Identity,
        ids: &[Bytes],
    ) -> Result<(), Rejection> {
        let row = operator.authority.as_ref().and_then(|name| self.authorities.get(name));
        let Some(mut row) = row.cloned() else {
            return check_none_kept(ids);
        };
        let changed = Arc::make_mut(&mut row);
        let authority = &mut changed.content;
        if !authority.is_revoked {
            let token = self.token_of(operator);
            let principal = token.and_then(|token| self.token_principal(token, &operator.datacenter).ok());
            authority.last_rules = principal.map(|principal| (*principal.rules).clone());
        }
        if authority.last_rules.is_none() {
            return check_none_kept(ids);
        }
        for id in ids {
            if !authority.kept_grants.contains(id) {
                authority.kept_grants.push(id.clone());
            }
        }
        check_count("kept grants", authority.kept_grants.len(), limits::KEPT_GRANTS_MAX)?;
        changed.modify_index = index;
        self.authorities.put(changed.content.name.clone(), row);
        self.revision = index;
        Ok(())
    }

    /// Ends the kept grants of an authority, and the way to keep further ones.
    pub(super) fn end_kept_grants(&mut self, name: &Arc<str>) {
        let row = self.authorities.get(name).filter(|row| row.content.last_rules.is_some());
        let Some(mut row) = row.cloned() else { return };
        let authority = &mut Arc::make_mut(&mut row).content;
        *authority = Authority { kept_grants: Vec::new(), last_rules: None, ..authority.clone() };
        self.authorities.put(name.clone(), row);
    }
}

fn check_none_kept(ids: &[Bytes]) -> Result<(), Rejection> {
    if ids.is_empty() {
        return Ok(());
    }
    Err(Rejection::invalid("the grants of this operator have ended for good; issue new ones"))
}
