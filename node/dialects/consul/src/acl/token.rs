//! `/v1/acl/token`, `/v1/acl/tokens` and `/v1/acl/bootstrap`.
//!
//! A secret is in the response to the request that created it. Later the cluster knows only its hash, so a
//! secret is shown to nobody but its holder.

use std::sync::Arc;

use spine_core::{
    AccessBootstrap, Command, Feature, GovernanceChange, GovernanceStatus, GovernanceTables,
    GovernanceUpdate, Index, TokenBySecret, TokenWithLinks, WallTime,
    access::{ANONYMOUS, GLOBAL_MANAGEMENT, Governance, SecretHash, Token},
};
use spine_registry::{read::Read, registry::Consistency};

use super::{
    super::{
        call::{Call, HandlerResult, NO_SECRET},
        duration::GoDuration,
        error::Failure,
        moment,
    },
    RESERVED_IDS,
    body::{BootstrapBody, LinkBody, TokenBody},
    builtin, change, check_enabled, check_missing_id, check_writer, decode, hash_secret, id_to_set, is_uuid,
    new_id, only_found, read_tables, role, stored,
    wire::{BootstrapWire, ExpandedWire, HIDDEN, PolicyWire, RoleWire, TokenWire, shown_secret},
};

/// Creates the first management token.
pub(crate) async fn bootstrap(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let body: BootstrapBody =
        if call.body.is_empty() { BootstrapBody::default() } else { decode(&call, "Request")? };
    let mut token = Token::default();
    token.accessor = new_id(&call).into();
    let secret = chosen_or_new(&call, &body.bootstrapsecret, "BootstrapSecret")?;
    token.secret = hash_secret(&secret);
    token.description = "Bootstrap Token (Global Management)".into();
    token.links.policies = vec![GLOBAL_MANAGEMENT.into()];
    token.created = call.settings().host.wall();
    let by_secret = TokenBySecret(token.secret);
    let reset = call.settings().host.bootstrap_reset().map(Index);
    let bootstrap = GovernanceChange::Bootstrap(AccessBootstrap { token, reset });
    call.propose(Command::Governance(Box::new(GovernanceUpdate::always(bootstrap)))).await?;
    if reset.is_some() {
        call.settings().host.bootstrap_was_reset();
    }
    // This server has applied the change.
    let view = call.query_local(&by_secret).await?;
    stored(
        &call,
        view.as_ref().map(|view| BootstrapWire { secret: &secret, token: TokenWire::of(view, &secret) }),
    )
}

/// Lists the tokens, with one parameter those of an auth method, or that are linked to a policy, a role or a
/// service.
pub(crate) async fn list(call: Call) -> HandlerResult {
    let found = read_tables(&call).await?;
    let now = call.settings().host.wall();
    let policy = call.params.text("policy");
    let role = call.params.text("role");
    let service = call.params.text("servicename");
    let method = call.params.text("authmethod");
    if [policy, role, service, method].iter().flatten().count() > 1 {
        let text = "can only filter by one of policy, role, serviceName, or methodName at a time";
        return Err(Failure::Acl(text.into()));
    }
    let is_listed = |token: &Token| {
        let policies = &token.links.policies;
        let services = &token.links.services;
        let has = |ids: &[Arc<str>], id: &str| ids.iter().any(|other| other.eq_ignore_ascii_case(id));
        is_live(token, now)
            && policy.is_none_or(|id| has(policies, id))
            && role.is_none_or(|id| has(&token.roles, id))
            && service.is_none_or(|name| services.iter().any(|identity| *identity.service == *name))
            && method.is_none_or(|name| token.origin.as_ref().is_some_and(|origin| *origin.method == *name))
    };
    let tokens = builtin::tokens(&found.value).filter(|row| is_listed(&row.content));
    let tokens: Vec<_> = tokens.map(|row| TokenWithLinks::of(&found.value, row)).collect();
    let tokens: Vec<_> = tokens.iter().map(|view| TokenWire::of(view, "")).collect();
    Ok(call.json(&tokens).with_all(found.headers))
}

/// Reads a token by its accessor id.
pub(crate) async fn read(call: Call) -> HandlerResult {
    let accessor = call.name_or(Failure::bad_request("Missing token AccessorID"))?;
    let found = read_tables(&call).await?;
    let now = call.settings().host.wall();
    let token = builtin::token(&found.value, &accessor).filter(|row| is_live(&row.content, now));
    let view = token.map(|row| TokenWithLinks::of(&found.value, row));
    if view.is_none() {
        check_missing_id("token", &accessor)?;
    }
    let reply = response(&call, view.as_ref()).await?;
    Ok(reply.with_all(found.headers))
}

/// Reads the token of the request. That needs no right.
pub(crate) async fn read_self(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let found = call.query(&TokenBySecret(hash_secret(&credential(&call)))).await?;
    let now = call.settings().host.wall();
    let view = if call.sent_token() == Some(NO_SECRET) { anonymous(&call)? } else { found.value };
    let reply = response(&call, view.filter(|view| is_live(&view.token.content, now)).as_ref()).await?;
    Ok(reply.with_all(found.headers))
}

/// Anonymous token. Everybody holds it, so everybody may read it.
fn anonymous(call: &Call) -> Result<Option<TokenWithLinks>, Failure> {
    let tables = call.unrestricted_view().ask(&GovernanceTables)?.value;
    Ok(builtin::token(&tables, ANONYMOUS).map(|row| TokenWithLinks::of(&tables, row)))
}

/// Response with a token, with `?expanded` also with the policies and roles that it refers to.
async fn response(call: &Call, view: Option<&TokenWithLinks>) -> HandlerResult {
    let missing = Failure::NoSuchToken;
    // The secret of the server's default token stays hidden from those who use it.
    let wire = |view| TokenWire::of(view, call.sent_token().unwrap_or_default());
    if !call.params.has("expanded") {
        return Ok(only_found(call, view.map(wire), &missing));
    }
    let settings = call.query_local(&GovernanceStatus).await?.settings;
    let policies = view.map(builtin::all_policies).unwrap_or_default();
    let expanded = view.map(|view| ExpandedWire {
        policies: policies.iter().map(|row| PolicyWire::of(row)).collect(),
        roles: view.roles.iter().map(|row| RoleWire::of(row, |id| builtin::policy_of(view, id))).collect(),
        namespace_policies: None,
        namespace_roles: None,
        default_policy: if settings.tokens_allow_by_default { "allow" } else { "deny" },
        down_policy: "deny",
        agent: call.settings().node.as_str(),
        token: wire(view),
    });
    Ok(only_found(call, expanded, &missing))
}

/// Creates a token, or a copy of the one that the path names, or changes that one.
pub(crate) async fn write(call: Call) -> HandlerResult {
    check_writer(&call).await?;
    let path = call.name()?;
    let body: TokenBody = decode(&call, "Token")?;
    match path.strip_suffix("/clone") {
        Some(accessor) => copy(&call, accessor, &body).await,
        None if path.is_empty() => create(&call, &body).await,
        None => update(&call, &path, &body).await,
    }
}

async fn create(call: &Call, body: &TokenBody) -> HandlerResult {
    let ids = TokenIds::chosen(call, body)?;
    let created = call.settings().host.wall();
    add(call, &ids, |tables| new_token(tables, body, created)).await
}

/// Accessor id and secret of a new token.
pub(super) struct TokenIds {
    pub(super) accessor: String,
    /// Accessor id as the client wrote it, if that differs and the cluster can store it.
    spelled_accessor: Option<Arc<str>>,
    pub(super) secret: String,
}

impl TokenIds {
    /// Those that a body has chosen, or new ones.
    pub(super) fn chosen(call: &Call, body: &TokenBody) -> Result<Self, Failure> {
        let accessor = chosen_or_new(call, &body.accessorid, "AccessorID")?;
        Ok(Self::new(call, &accessor, chosen_or_new(call, &body.secretid, "SecretID")?))
    }

    /// Ids that were checked. The accessor id may be in any case.
    pub(super) fn new(call: &Call, spelled: &str, secret: String) -> Self {
        let accessor = spelled.to_ascii_lowercase();
        let is_kept = spelled != accessor && call.registry().rules() >= Feature::SpellingsKept.level();
        Self { accessor, spelled_accessor: is_kept.then(|| spelled.into()), secret }
    }

    /// Change that adds a token with these ids, unless they are in use.
    pub(super) fn addition(
        &self,
        tables: &Governance,
        mut token: Token,
    ) -> Result<GovernanceChange, Failure> {
        for (id, field) in [(&self.accessor, "AccessorID"), (&self.secret, "SecretID")] {
            let is_secret = tables.token_with_secret(&hash_secret(id)).is_some();
            if is_secret || builtin::token(tables, id).is_some() {
                return Err(Failure::Acl(format!("Invalid Token: {field} is already in use")));
            }
        }
        token.accessor = self.accessor.as_str().into();
        token.spelled_accessor.clone_from(&self.spelled_accessor);
        token.secret = hash_secret(&self.secret);
        Ok(GovernanceChange::SetToken(token))
    }
}

/// Converts a body to a token without ids.
pub(super) fn new_token(tables: &Governance, body: &TokenBody, created: WallTime) -> Result<Token, Failure> {
    if !body.authmethod.is_empty() {
        let text = "AuthMethod field is disallowed outside of login";
        return Err(Failure::Acl(text.into()));
    }
    let mut token = Token::default();
    token.created = created;
    token.expires = expiry(body, created)?;
    token.local = body.local;
    set_content(&mut token, tables, body)?;
    Ok(token)
}

async fn copy(call: &Call, original: &str, body: &TokenBody) -> HandlerResult {
    let created = call.settings().host.wall();
    let ids = TokenIds::new(call, &new_id(call), new_id(call));
    add(call, &ids, |tables| {
        let Some(row) = builtin::token(tables, original).filter(|row| is_live(&row.content, created)) else {
            check_missing_id("token", original)?;
            return Err(Failure::NoSuchToken);
        };
        let mut token = row.content.clone();
        if token.origin.is_some() {
            let text = "Cannot clone a token created from an auth method";
            return Err(Failure::Acl(text.into()));
        }
        token.created = created;
        if !body.description.is_empty() {
            token.description = body.description.as_str().into();
        }
        Ok(token)
    })
    .await
}

/// Adds a token with new ids.
async fn add<M>(call: &Call, ids: &TokenIds, make: M) -> HandlerResult
where
    M: Fn(&Governance) -> Result<Token, Failure> + Send + Sync,
{
    let tables = change(call, |tables| ids.addition(tables, make(tables)?));
    respond(call, &tables.await?.0, &ids.accessor, &ids.secret)
}

async fn update(call: &Call, path: &str, body: &TokenBody) -> HandlerResult {
    let mismatch = "Token Accessor ID in URL and payload do not match";
    let accessor = id_to_set(path, &body.accessorid, mismatch)?;
    let now = call.settings().host.wall();
    let tables = change(call, |tables| replacement(tables, &accessor, body, now));
    respond(call, &tables.await?.0, &accessor, &body.secretid)
}

/// Change that gives a token the description and the links of a body.
pub(super) fn replacement(
    tables: &Governance,
    accessor: &str,
    body: &TokenBody,
    now: WallTime,
) -> Result<GovernanceChange, Failure> {
    let row = builtin::token(tables, accessor).filter(|row| is_live(&row.content, now));
    let missing = || Failure::Acl(format!("Cannot find token {accessor:?}"));
    let mut token = row.ok_or_else(missing)?.content.clone();
    check_constants(&token, body)?;
    set_content(&mut token, tables, body)?;
    Ok(GovernanceChange::SetToken(token))
}

/// Checks the fields that can't be changed. Clients send them as they got them.
fn check_constants(token: &Token, body: &TokenBody) -> Result<(), Failure> {
    let accessor = &token.accessor;
    let text = if ![shown_secret(token, &body.secretid), HIDDEN, ""].contains(&body.secretid.as_str()) {
        "Changing a token's SecretID is not permitted".into()
    } else if token.local != body.local {
        format!("Cannot toggle local mode of {accessor}")
    } else if !body.authmethod.is_empty() {
        format!("Cannot change AuthMethod of {accessor}")
    } else if body.expirationttl != GoDuration(0)
        || expiration_time(body)?
            .is_some_and(|time| token.expires.map(moment::rfc3339) != Some(moment::rfc3339(time)))
    {
        format!("Cannot change expiration time of {accessor}")
    } else {
        return Ok(());
    };
    Err(Failure::Acl(text))
}

/// Sets the fields that a client may change at any time.
fn set_content(token: &mut Token, tables: &Governance, body: &TokenBody) -> Result<(), Failure> {
    token.description = body.description.as_str().into();
    token.links = body.links.links(tables, "token")?;
    token.roles = LinkBody::ids(
        &body.roles,
        "role",
        |id| Some(role::role(tables, id)?.content.id.clone()),
        |name| Some(role::role_named(tables, name)?.content.id.clone()),
    )?;
    Ok(())
}

fn respond(call: &Call, tables: &Governance, accessor: &str, secret: &str) -> HandlerResult {
    let row = builtin::token(tables, accessor);
    let view = row.map(|row| TokenWithLinks::of(tables, row));
    stored(call, view.as_ref().map(|view| TokenWire::of(view, secret)))
}

/// Removes a token.
pub(crate) async fn delete(call: Call) -> HandlerResult {
    check_writer(&call).await?;
    let accessor = call.name_or(Failure::bad_request("Missing token AccessorID"))?;
    if !is_uuid(&accessor) {
        let text = "Accessor ID is missing or an invalid UUID";
        return Err(Failure::Acl(text.into()));
    }
    let accessor = accessor.to_ascii_lowercase();
    match change(&call, |tables| removal(&call, tables, &accessor)).await? {
        (_, true) => Ok(call.json(&true)),
        (_, false) => Err(Failure::NothingToDelete("token")),
    }
}

/// Change that removes a token, unless it is the anonymous one or that of the request.
pub(super) fn removal(call: &Call, tables: &Governance, accessor: &str) -> Result<GovernanceChange, Failure> {
    let own: SecretHash = hash_secret(&credential(call));
    let text = if accessor == ANONYMOUS {
        "Delete operation not permitted on the anonymous token"
    } else if builtin::token(tables, accessor).is_some_and(|row| row.content.secret == own) {
        "Deletion of the request's authorization token is not permitted"
    } else {
        return Ok(GovernanceChange::RemoveToken(accessor.into()));
    };
    Err(Failure::Acl(text.into()))
}

/// Id that the client has chosen, or a new one.
fn chosen_or_new(call: &Call, chosen: &str, field: &str) -> Result<String, Failure> {
    if chosen.is_empty() {
        return Ok(new_id(call));
    }
    let problem = if !is_uuid(chosen) {
        "not a valid UUID".to_owned()
    } else if chosen.starts_with(RESERVED_IDS) {
        format!("UUIDs with the prefix {RESERVED_IDS:?} are reserved")
    } else {
        return Ok(chosen.to_owned());
    };
    Err(Failure::Acl(format!("Invalid Token: {field} - {problem}")))
}

/// Time at which a new token expires.
fn expiry(body: &TokenBody, created: WallTime) -> Result<Option<WallTime>, Failure> {
    let time = expiration_time(body)?;
    let text = match body.expirationttl {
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
    Err(Failure::Acl(text))
}

/// `ExpirationTime` of a body. Go's zero time means none.
fn expiration_time(body: &TokenBody) -> Result<Option<WallTime>, Failure> {
    let text = body.expirationtime.as_str();
    if text.is_empty() || text == moment::ZERO {
        return Ok(None);
    }
    let invalid =
        || Failure::bad_request(format!("Token decoding failed: ExpirationTime: invalid time {text:?}"));
    moment::parse(text).map(Some).ok_or_else(invalid)
}

/// Secret that the request presents. Empty if it has none.
fn credential(call: &Call) -> Arc<str> {
    let credential = call.context(Consistency::Stale).credential;
    credential.map_or_else(|| "".into(), |credential| credential.0)
}

pub(super) fn is_live(token: &Token, now: WallTime) -> bool {
    token.expires.is_none_or(|expires| now < expires)
}
