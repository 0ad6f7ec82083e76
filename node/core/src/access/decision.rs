//! Decisions about requests.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{Access, Need, Resource, Rule};
use crate::outcome::RejectionRow;

/// Decision about a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// True if the request may be executed. In a dry run this is so even if the reason is a refusal.
    pub allowed: bool,
    /// Reason of the decision.
    pub reason: Reason,
    /// First need that isn't met. `None` if the request is allowed, or the refusal concerns the credential.
    pub need: Option<Need>,
    /// Rule that decided. `None` if no rule matched, or none was asked.
    pub rule: Option<Rule>,
}

impl Decision {
    pub(super) fn granted(reason: Reason) -> Self {
        Self { allowed: true, reason, need: None, rule: None }
    }

    pub(super) fn refused(reason: Reason) -> Self {
        Self { allowed: false, ..Self::granted(reason) }
    }
}

/// Refusal of a request, as its client gets it. It names the credential by its public id, never by its
/// secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// Reason.
    pub reason: Reason,
    /// Name of the principal: the accessor id of a token, the name of a user, or the subject of a grant.
    /// Empty without a valid credential.
    pub principal: Arc<str>,
    /// First need that isn't met. `None` if the refusal concerns the credential.
    pub need: Option<Need>,
}

impl Refusal {
    /// Row of the error table for the reason.
    ///
    /// # Panics
    /// The reason isn't one of a refusal.
    pub fn row(&self) -> RejectionRow {
        self.reason.row().expect("a refusal has a row")
    }
}

/// Formats the refusal as in `no rule of the credential allows the access: write service "photo" for "ci"`.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason.row().map_or("not refused", |row| row.meaning))?;
        if let Some(need) = &self.need {
            write!(f, ": {need}")?;
        }
        if !self.principal.is_empty() {
            write!(f, " for {:?}", self.principal)?;
        }
        // A refusal doesn't say what the need was for, and the client may have named no key at all.
        if self.need == Some(Need::all(Access::Write, Resource::Key)) {
            f.write_str("; a lease that belongs to somebody else and has no keys needs this right, too")?;
        }
        Ok(())
    }
}

/// Reason of a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Reason {
    /// The mode requires no rights for this request.
    Open,
    /// The rules of the credential allow the request.
    Granted,
    /// The request has no credential.
    NoCredential,
    /// No credential with this id or secret exists.
    UnknownCredential,
    /// The credential can't be decoded.
    Malformed,
    /// The signature of the grant is wrong.
    BadSignature,
    /// The authority that signed the grant isn't registered.
    UnknownAuthority,
    /// The authority that signed the grant, or one above it, is revoked.
    AuthorityRevoked,
    /// The credential is revoked.
    Revoked,
    /// The credential has expired.
    Expired,
    /// The credential isn't valid yet.
    NotYetValid,
    /// The grant allows more than its authority may grant.
    TooWide,
    /// The grant is valid for longer than its authority may grant.
    TooLong,
    /// The policies and roles of the credential have more rules than are supported.
    TooManyRules,
    /// A rule denies the access, or allows less than is needed.
    Denied,
    /// No rule allows the access.
    NoRule,
    /// The grant can't be used from the client's network address.
    WrongSource,
    /// The grant can't be used through this API.
    WrongDialect,
    /// The grant allows no instance at this address.
    WrongAddress,
    /// The grant was issued before the time from which the cluster accepts grants.
    IssuedTooEarly,
    /// No auth method accepts the issuer of the JWT.
    UnknownIssuer,
    /// The signature, the audience or the algorithm of the JWT isn't accepted.
    UnacceptableJwt,
    /// No binding rule gives the holder of the JWT a right.
    NoBindingRule,
    /// The keys of the JWT's issuer can't be fetched.
    KeysUnavailable,
}

impl Reason {
    /// All reasons, in their order.
    pub const ALL: [Self; 24] = [
        Self::Open,
        Self::Granted,
        Self::NoCredential,
        Self::UnknownCredential,
        Self::Malformed,
        Self::BadSignature,
        Self::UnknownAuthority,
        Self::AuthorityRevoked,
        Self::Revoked,
        Self::Expired,
        Self::NotYetValid,
        Self::TooWide,
        Self::TooLong,
        Self::TooManyRules,
        Self::Denied,
        Self::NoRule,
        Self::WrongSource,
        Self::WrongDialect,
        Self::WrongAddress,
        Self::IssuedTooEarly,
        Self::UnknownIssuer,
        Self::UnacceptableJwt,
        Self::NoBindingRule,
        Self::KeysUnavailable,
    ];

    /// Row of the error table for this reason. `None` if it isn't a refusal.
    pub const fn row(self) -> Option<RejectionRow> {
        let Some(code) = self.code() else {
            return None;
        };
        let (meaning, remedy) = self.explanation();
        Some(RejectionRow {
            code,
            meaning,
            remedy,
            retry: matches!(self, Self::NotYetValid | Self::KeysUnavailable),
        })
    }

    /// Code in APIs. `None` if nothing is refused.
    const fn code(self) -> Option<&'static str> {
        Some(match self {
            Self::Open | Self::Granted => return None,
            Self::NoCredential => "no_credential",
            Self::UnknownCredential => "unknown_credential",
            Self::Malformed => "malformed_credential",
            Self::BadSignature => "bad_signature",
            Self::UnknownAuthority => "unknown_authority",
            Self::AuthorityRevoked => "authority_revoked",
            Self::Revoked => "revoked",
            Self::Expired => "expired",
            Self::NotYetValid => "not_yet_valid",
            Self::TooWide => "too_wide",
            Self::TooLong => "too_long",
            Self::TooManyRules => "too_many_rules",
            Self::Denied => "denied",
            Self::NoRule => "no_rule",
            Self::WrongSource => "wrong_source",
            Self::WrongDialect => "wrong_dialect",
            Self::WrongAddress => "wrong_address",
            Self::IssuedTooEarly => "issued_too_early",
            Self::UnknownIssuer => "unknown_issuer",
            Self::UnacceptableJwt => "unacceptable_jwt",
            Self::NoBindingRule => "no_binding_rule",
            Self::KeysUnavailable => "keys_unavailable",
        })
    }

    /// Meaning of a refusal, and what to do.
    const fn explanation(self) -> (&'static str, &'static str) {
        match self {
            Self::Open | Self::Granted => ("the request is allowed", ""),
            Self::NoCredential => ("the request has no credential, and needs one", "send a token or a grant"),
            Self::UnknownCredential => {
                ("there is no such token or user", "check the token; it may have been deleted")
            }
            Self::Malformed => ("the credential can't be decoded", "check that it was copied completely"),
            Self::BadSignature => (
                "the signature of the grant is wrong",
                "check that the grant is for this cluster, and ask its authority for a new one",
            ),
            Self::UnknownAuthority => (
                "the authority that signed the grant isn't registered in this cluster",
                "register the authority, or use a grant of another one",
            ),
            Self::AuthorityRevoked => (
                "the authority that signed the grant, or one above it, is revoked",
                "ask another authority for a grant",
            ),
            Self::Revoked => ("the grant is revoked", "ask its authority for a new one"),
            Self::Expired => ("the credential has expired", "get a new one"),
            Self::NotYetValid => {
                ("the credential isn't valid yet", "wait, or check the clocks of the servers")
            }
            Self::TooWide => {
                ("the grant allows more than its authority may grant", "ask for a grant with fewer rights")
            }
            Self::TooLong => (
                "the grant is valid for longer than its authority may grant",
                "ask for a grant with an earlier end",
            ),
            Self::TooManyRules => {
                ("the credential has more rules than are supported", "link it to fewer policies")
            }
            Self::Denied => ("a rule of the credential refuses the access", "ask an operator for this right"),
            Self::NoRule => ("no rule of the credential allows the access", "ask an operator for this right"),
            Self::WrongSource => (
                "the grant can't be used from this network address",
                "send the request from an address that `spine grant inspect` shows",
            ),
            Self::WrongDialect => {
                ("the grant can't be used through this API", "use an API that `spine grant inspect` shows")
            }
            Self::WrongAddress => (
                "the grant allows no instance at this address",
                "register an IP address that lies in the ranges of the grant",
            ),
            Self::IssuedTooEarly => (
                "the cluster refuses grants that were issued as early as this one",
                "ask its authority for a new one",
            ),
            Self::UnknownIssuer => (
                "no auth method accepts the issuer of the JWT",
                "use a JWT of another issuer, or ask an operator for an auth method with this issuer",
            ),
            Self::UnacceptableJwt => (
                "the signature, the audience or the algorithm of the JWT isn't accepted",
                "get a JWT for the audience of the auth method",
            ),
            Self::NoBindingRule => {
                ("no binding rule gives the holder of the JWT a right", "ask an operator for a binding rule")
            }
            Self::KeysUnavailable => (
                "the keys of the JWT's issuer can't be fetched",
                "try again later; the log of the server has the error",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_for_all_keys_mentions_leases_of_others() {
        let text =
            |need| Refusal { reason: Reason::NoRule, principal: "ci".into(), need: Some(need) }.to_string();
        assert_eq!(
            text(Need::all(Access::Write, Resource::Key)),
            "no rule of the credential allows the access: write key prefix \"\" for \"ci\"; \
             a lease that belongs to somebody else and has no keys needs this right, too"
        );
        assert!(!text(Need::named(Access::Write, Resource::Key, "a")).contains("lease"));
        assert!(!text(Need::all(Access::List, Resource::Key)).contains("lease"));
    }
}
