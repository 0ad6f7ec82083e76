//! Rules for creating, changing and removing tokens.
//!
//! A secret is in the response to the request that created it. Later the cluster knows only its hash, so a
//! secret is shown to nobody but its holder.

use std::sync::Arc;

use spine_core::{
    GovernanceChange, WallTime,
    access::{ANONYMOUS, GLOBAL_MANAGEMENT, Governance, Token},
};
use spine_model::{
    duration::GoDuration,
    moment,
    objects::{self as model, HIDDEN, NO_SECRET, is_uuid},
};

use super::{ObjectError, ObjectStore, RESERVED_IDS, builtin, check_missing_id, imported_id, links, shown};
use crate::access::hash_secret;

/// Accessor id and secret of a new token.
pub(super) struct TokenIds {
    pub(super) accessor: String,
    /// Accessor id as the client wrote it, if that differs and the cluster can store it.
    spelled_accessor: Option<Arc<str>>,
    pub(super) secret: String,
}

impl TokenIds {
    /// Those that a definition has chosen, or new ones.
    pub(super) fn chosen(store: &ObjectStore<'_>, given: &model::Token) -> Result<Self, ObjectError> {
        let has_choice = !given.accessor_id.is_empty() || !given.secret_id.is_empty();
        if has_choice && !given.team.is_empty() {
            let text = "the team has no such token; the cluster chooses the ID and the secret of a new one";
            return Err(ObjectError::Invalid(text.into()));
        }
        let accessor = chosen_or_new(store, &given.accessor_id, "AccessorID")?;
        Ok(Self::new(&accessor, chosen_or_new(store, &given.secret_id, "SecretID")?))
    }

    /// Those of a token from another cluster. Consul's configuration and its legacy API take any text as a
    /// secret.
    pub(super) fn imported(given: &model::Token) -> Result<Self, ObjectError> {
        let secret = &given.secret_id;
        if ["", HIDDEN, NO_SECRET].contains(&secret.as_str()) || secret.starts_with(RESERVED_IDS) {
            return Err(ObjectError::Malformed("an imported token needs a SecretID of its own".into()));
        }
        imported_id(&given.accessor_id)?;
        Ok(Self::new(&given.accessor_id, secret.clone()))
    }

    /// Ids that were checked. The accessor id may be in any case.
    pub(super) fn new(spelled: &str, secret: String) -> Self {
        let accessor = spelled.to_ascii_lowercase();
        Self { spelled_accessor: (spelled != accessor).then(|| spelled.into()), accessor, secret }
    }

    /// Change that adds a token with these ids, unless they are in use.
    pub(super) fn addition(
        &self,
        tables: &Governance,
        mut token: Token,
    ) -> Result<GovernanceChange, ObjectError> {
        for (id, field) in [(&self.accessor, "AccessorID"), (&self.secret, "SecretID")] {
            let is_secret = tables.token_with_secret(&hash_secret(id)).is_some();
            if is_secret || builtin::token(tables, id).is_some() {
                return Err(ObjectError::Invalid(format!("Invalid Token: {field} is already in use")));
            }
        }
        token.accessor = self.accessor.as_str().into();
        token.spelled_accessor.clone_from(&self.spelled_accessor);
        token.secret = hash_secret(&self.secret);
        Ok(GovernanceChange::SetToken(token))
    }
}

/// Converts a definition to a token without ids.
pub(super) fn new_token(
    tables: &Governance,
    given: &model::Token,
    created: WallTime,
) -> Result<Token, ObjectError> {
    if !given.auth_method.is_empty() {
        let text = "AuthMethod field is disallowed outside of login";
        return Err(ObjectError::Invalid(text.into()));
    }
    let mut token = Token::default();
    token.created = created;
    token.expires = expiry(given, created)?;
    token.local = given.local;
    set_content(&mut token, tables, given)?;
    Ok(token)
}

/// First management token, and its secret. That is the chosen one, unless it is empty.
pub(super) fn first(store: &ObjectStore<'_>, chosen: &str) -> Result<(Token, String), ObjectError> {
    let mut token = Token::default();
    token.accessor = store.new_id().into();
    let secret = chosen_or_new(store, chosen, "BootstrapSecret")?;
    token.secret = hash_secret(&secret);
    token.description = "Bootstrap Token (Global Management)".into();
    token.links.policies = vec![GLOBAL_MANAGEMENT.into()];
    token.created = store.now();
    Ok((token, secret))
}

/// Copy of a token, without ids of its own. It keeps the description unless it gets another.
pub(super) fn copy(
    tables: &Governance,
    original: &str,
    description: &str,
    created: WallTime,
) -> Result<Token, ObjectError> {
    let Some(row) = builtin::live_token(tables, original, created) else {
        check_missing_id("token", original)?;
        return Err(ObjectError::NoToken);
    };
    let mut token = row.content.clone();
    if token.origin.is_some() {
        return Err(ObjectError::Invalid("Cannot clone a token created from an auth method".into()));
    }
    token.created = created;
    if !description.is_empty() {
        token.description = description.into();
    }
    Ok(token)
}

/// Stored token with the description and the links of a definition.
pub(super) fn replacement(
    tables: &Governance,
    accessor: &str,
    given: &model::Token,
    now: WallTime,
) -> Result<Token, ObjectError> {
    let row = builtin::live_token(tables, accessor, now);
    let missing = || ObjectError::Invalid(format!("Cannot find token {accessor:?}"));
    let mut token = row.ok_or_else(missing)?.content.clone();
    check_constants(&token, given)?;
    set_content(&mut token, tables, given)?;
    Ok(token)
}

/// Checks the fields that can't be changed. Clients send them as they got them.
fn check_constants(token: &Token, given: &model::Token) -> Result<(), ObjectError> {
    let accessor = &token.accessor;
    let text = if ![shown::secret_of(token, &given.secret_id), HIDDEN, ""].contains(&given.secret_id.as_str())
    {
        "Changing a token's SecretID is not permitted".into()
    } else if token.local != given.local {
        format!("Cannot toggle local mode of {accessor}")
    } else if !given.auth_method.is_empty() {
        format!("Cannot change AuthMethod of {accessor}")
    } else if given.expiration_ttl != GoDuration(0)
        || given
            .expiration_time
            .is_some_and(|time| token.expires.map(moment::rfc3339) != Some(moment::rfc3339(time)))
    {
        format!("Cannot change expiration time of {accessor}")
    } else {
        return Ok(());
    };
    Err(ObjectError::Invalid(text))
}

/// Sets the fields that a client may change at any time.
fn set_content(token: &mut Token, tables: &Governance, given: &model::Token) -> Result<(), ObjectError> {
    token.description = given.description.as_str().into();
    token.links = links::resolve(given.links(), tables, "token")?;
    token.roles = links::ids(
        &given.roles,
        "role",
        |id| Some(builtin::role(tables, id)?.content.id.clone()),
        |name| Some(builtin::role_named(tables, name)?.content.id.clone()),
    )?;
    Ok(())
}

/// Change that removes a token, unless it is the anonymous one or that of the request.
pub(super) fn removal(
    store: &ObjectStore<'_>,
    tables: &Governance,
    accessor: &str,
) -> Result<GovernanceChange, ObjectError> {
    let own = hash_secret(store.cx.credential.as_ref().map_or("", crate::registry::Credential::secret));
    let text = if accessor == ANONYMOUS {
        "Delete operation not permitted on the anonymous token"
    } else if builtin::token(tables, accessor).is_some_and(|row| row.content.secret == own) {
        "Deletion of the request's authorization token is not permitted"
    } else {
        return Ok(GovernanceChange::RemoveToken(accessor.into()));
    };
    Err(ObjectError::Invalid(text.into()))
}

/// Id that the client has chosen, or a new one.
fn chosen_or_new(store: &ObjectStore<'_>, chosen: &str, field: &str) -> Result<String, ObjectError> {
    if chosen.is_empty() {
        return Ok(store.new_id());
    }
    let problem = if !is_uuid(chosen) {
        "not a valid UUID".to_owned()
    } else if chosen.starts_with(RESERVED_IDS) {
        format!("UUIDs with the prefix {RESERVED_IDS:?} are reserved")
    } else {
        return Ok(chosen.to_owned());
    };
    Err(ObjectError::Invalid(format!("Invalid Token: {field} - {problem}")))
}

/// Time at which a new token expires.
fn expiry(given: &model::Token, created: WallTime) -> Result<Option<WallTime>, ObjectError> {
    let time = given.expiration_time;
    let text = match given.expiration_ttl {
        GoDuration(0) => match time {
            Some(time) if time <= created => "ExpirationTime cannot be before CreateTime".into(),
            time => return Ok(time),
        },
        _ if time.is_some() => "Token Expiration TTL and Expiration Time cannot both be set".into(),
        span => match span.ttl() {
            Some(ttl) => return Ok(Some(WallTime(created.0.saturating_add(ttl.0)))),
            None => format!("Token Expiration TTL '{span}' should be > 0"),
        },
    };
    Err(ObjectError::Invalid(text))
}
