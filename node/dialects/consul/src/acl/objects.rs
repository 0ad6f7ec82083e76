//! Rows of the governance tables as [objects](crate::objects).
//!
//! A write is first made on a copy of the tables. That shows what the core would refuse, and whether anything
//! changes. It is then proposed with the row's index in these tables as its guard.

use std::sync::Arc;

use spine_core::{
    Applied, Command, GovernanceChange, GovernanceDone, GovernanceTables, GovernanceUpdate, Guard, Index,
    Outcome, Rejection, TokenWithLinks, WallTime,
    access::{AuthMethod, AuthMethodKind, BindingRule, Governance, Policy, Role},
};
use spine_registry::{
    objects::{DeleteOutcome, GovernanceKind as Kind, Object, ObjectList, ObjectPut, PutOutcome},
    read::Read,
    registry::Consistency,
};

use super::{
    CHANGE_ATTEMPTS, NOTATION,
    auth_method::{self, AuthMethodWire},
    binding_rule::{self, BindingRuleWire},
    body::{BindingRuleBody, PolicyBody, RoleBody, TokenBody},
    builtin, check_enabled, check_writer, contended, decode, guarded, is_uuid, new_id, policy, role,
    token::{self, TokenIds},
    wire::{PolicyWire, TokenWire},
};
use crate::{
    call::Call,
    error::Failure,
    objects::{conflicts, encoded},
};

/// Rows with a greater id than `after`.
pub(crate) async fn list(call: &Call, kind: Kind, after: &str) -> Result<ObjectList, Failure> {
    let rows = Rows::read(call, kind).await?;
    let tables = &rows.tables;
    let ids: Box<dyn Iterator<Item = &Arc<str>>> = match kind {
        Kind::Policy => Box::new(builtin::policies(tables).map(|row| &row.content.id)),
        Kind::Role => Box::new(tables.roles().iter().map(|(id, _)| id)),
        Kind::Token => Box::new(builtin::tokens(tables).map(|row| &row.content.accessor)),
        Kind::AuthMethod => Box::new(tables.auth_methods().iter().map(|(name, _)| name)),
        Kind::BindingRule => Box::new(tables.binding_rules().iter().map(|(id, _)| id)),
    };
    let mut ids: Vec<_> = ids.filter(|id| ***id > *after).cloned().collect();
    ids.sort();
    Ok(Box::new(ids.into_iter().filter_map(move |id| rows.with_id(&id, ""))))
}

pub(crate) async fn get(call: &Call, kind: Kind, name: &str) -> Result<Option<Object>, Failure> {
    Ok(Rows::read(call, kind).await?.find(name, name))
}

/// Writes the row in the body of a request whose sender may write the tables.
pub(crate) async fn put(call: &Call, kind: Kind, put: &ObjectPut) -> Result<PutOutcome, Failure> {
    let draft = Draft::decode(call, kind).await?;
    let assumed = if put.check_only { Assumed::parse(&put.assumed)? } else { Assumed::default() };
    let mut rows = Rows::read(call, kind).await?;
    for _ in 0..CHANGE_ATTEMPTS {
        let before = draft.stored(&rows);
        let index = before.as_ref().map(|object| object.modify_index);
        if conflicts(put.expected_index, index) {
            return Ok(PutOutcome::Conflict);
        }
        assumed.add_to(call, &mut rows);
        let id = before.as_ref().map(|object| object.id.as_str());
        let Planned { change, id, secret } = draft.plan(call, &rows, id, &assumed, put.imported)?;
        if let Some(object) = before.filter(|_| rows.has(&change)) {
            return Ok(PutOutcome::Unchanged(object));
        }
        let update = guarded(&rows.tables, change);
        let command = Command::Governance(Box::new(update.clone()));
        command.check_sent()?;
        let checked = rows.after(index.unwrap_or_default(), &update, &id, "")?;
        if put.check_only {
            return Ok(PutOutcome::Changed(checked));
        }
        let Applied { index: applied, result } =
            call.registry().propose(&call.context(Consistency::Linearizable), command).await?;
        match result {
            Ok(Outcome::Governance(GovernanceDone::GuardFailed { .. })) => {}
            // The tables aren't read again, because the change may have taken that right from the sender.
            Ok(_) => return Ok(PutOutcome::Changed(rows.after(applied, &update, &id, &secret)?)),
            // The copy accepted the change, so somebody has just taken the name, or removed a linked row.
            Err(Rejection::Invalid(_))
                if Rows::read(call, kind).await?.tables.revision() != rows.revision => {}
            Err(rejection) => return Err(rejection.into()),
        }
        rows = Rows::read(call, kind).await?;
    }
    Err(contended())
}

pub(crate) async fn delete(
    call: &Call,
    kind: Kind,
    name: &str,
    expected: Option<Index>,
) -> Result<DeleteOutcome, Failure> {
    check_writer(call).await?;
    for _ in 0..CHANGE_ATTEMPTS {
        let rows = Rows::read(call, kind).await?;
        let Some(Object { id, modify_index, .. }) = rows.find(name, name) else {
            return Ok(DeleteOutcome::Missing);
        };
        if conflicts(expected, Some(modify_index)) {
            return Ok(DeleteOutcome::Conflict);
        }
        let change = match kind {
            Kind::Policy => policy::removal(&id)?,
            Kind::Role => GovernanceChange::RemoveRole(id.into()),
            Kind::Token => token::removal(call, &rows.tables, &id)?,
            Kind::AuthMethod => GovernanceChange::RemoveAuthMethod(id.into()),
            Kind::BindingRule => GovernanceChange::RemoveBindingRule(id.into()),
        };
        let outcome = call.propose(Command::Governance(Box::new(guarded(&rows.tables, change)))).await?;
        if !matches!(outcome, Outcome::Governance(GovernanceDone::GuardFailed { .. })) {
            return Ok(DeleteOutcome::Deleted);
        }
    }
    Err(contended())
}

/// Rows of one kind at one moment.
#[derive(Clone)]
struct Rows {
    kind: Kind,
    tables: Governance,
    /// Governance revision at which the tables were read.
    revision: Index,
    /// Time at which tokens may have expired.
    now: WallTime,
}

impl Rows {
    async fn read(call: &Call, kind: Kind) -> Result<Self, Failure> {
        let cx = call.context(Consistency::Linearizable);
        let tables = call.registry().read(&cx, &GovernanceTables, None).await?.value;
        check_enabled(call).await?;
        Ok(Self { kind, revision: tables.revision(), tables, now: call.settings().host.wall() })
    }

    /// Row with an id, or else the one with a name.
    fn find(&self, id: &str, name: &str) -> Option<Object> {
        self.with_id(id, "").or_else(|| {
            let id = match self.kind {
                Kind::Policy => &builtin::policy_named(&self.tables, name)?.content.id,
                Kind::Role => &role::role_named(&self.tables, name)?.content.id,
                Kind::Token | Kind::AuthMethod | Kind::BindingRule => return None,
            };
            self.with_id(id, "")
        })
    }

    /// Row with an id. A token shows its secret if that is the given one.
    fn with_id(&self, id: &str, secret: &str) -> Option<Object> {
        let tables = &self.tables;
        Some(match self.kind {
            Kind::Policy => {
                let row = builtin::policy(tables, id)?;
                encoded(&row.content.id, &row.content.name, row.modify_index, &PolicyWire::of(row))
            }
            Kind::Role => {
                let row = role::role(tables, id)?;
                encoded(&row.content.id, &row.content.name, row.modify_index, &role::wire(tables, row))
            }
            Kind::Token => {
                let row = builtin::token(tables, id).filter(|row| token::is_live(&row.content, self.now))?;
                let view = TokenWithLinks::of(tables, row);
                encoded(&row.content.accessor, "", row.modify_index, &TokenWire::of(&view, secret))
            }
            Kind::AuthMethod => {
                let row = tables.auth_methods().get(&id.into())?;
                encoded(id, id, row.modify_index, &AuthMethodWire::of(row))
            }
            Kind::BindingRule => {
                let row = tables.binding_rules().get(&id.to_ascii_lowercase().into())?;
                encoded(&row.content.id, "", row.modify_index, &BindingRuleWire::of(row))
            }
        })
    }

    /// True if the row that a change sets has this content already.
    fn has(&self, change: &GovernanceChange) -> bool {
        let tables = &self.tables;
        match change {
            // The rules follow from the text, and a built-in policy has only that.
            GovernanceChange::SetPolicy(new) => builtin::policy(tables, &new.id).is_some_and(|row| {
                let old = &row.content;
                (&old.name, &old.description, &old.text, &old.datacenters)
                    == (&new.name, &new.description, &new.text, &new.datacenters)
            }),
            GovernanceChange::SetRole(new) => {
                tables.roles().get(&new.id).is_some_and(|row| row.content == *new)
            }
            GovernanceChange::SetToken(new) => {
                builtin::token(tables, &new.accessor).is_some_and(|row| row.content == *new)
            }
            GovernanceChange::SetAuthMethod(new) => {
                tables.auth_methods().get(&new.name).is_some_and(|row| row.content == *new)
            }
            GovernanceChange::SetBindingRule(new) => {
                tables.binding_rules().get(&new.id).is_some_and(|row| row.content == *new)
            }
            _ => false,
        }
    }

    /// Row as it is after an update at an index.
    fn after(
        &self,
        index: Index,
        update: &GovernanceUpdate,
        id: &str,
        secret: &str,
    ) -> Result<Object, Failure> {
        // The clone shares all rows.
        let mut after = self.clone();
        after
            .tables
            .update(index, &GovernanceUpdate { change: update.change.clone(), guard: Guard::Always })?;
        after.with_id(id, secret).ok_or_else(|| Failure::Acl("the token would have expired already".into()))
    }
}

/// Decoded body, checked as far as that is possible without the tables.
enum Draft {
    /// Its id is that of the body, and may be empty.
    Policy(Policy),
    Role(RoleBody),
    Token(TokenBody),
    AuthMethod(AuthMethod),
    BindingRule(BindingRuleBody),
}

/// Change that sets a row.
struct Planned {
    change: GovernanceChange,
    id: String,
    /// Secret of a new token. Empty for other rows.
    secret: String,
}

impl Draft {
    async fn decode(call: &Call, kind: Kind) -> Result<Self, Failure> {
        Ok(match kind {
            Kind::Policy => {
                let body: PolicyBody = decode(call, "Policy")?;
                Self::Policy(policy::parsed(call, body.id.clone(), body).await?)
            }
            Kind::Role => {
                let body: RoleBody = decode(call, "Role")?;
                role::check_name(&body.name)?;
                Self::Role(body)
            }
            // A response names the auth method of a login, which no client sets.
            Kind::Token => Self::Token(TokenBody { authmethod: String::new(), ..decode(call, "Token")? }),
            Kind::AuthMethod => Self::AuthMethod(auth_method::checked(call, decode(call, "AuthMethod")?)?),
            Kind::BindingRule => {
                let body: BindingRuleBody = decode(call, "BindingRule")?;
                if !body.id.is_empty() && !is_uuid(&body.id) {
                    return Err(Failure::Acl("Invalid Binding Rule: ID is not a valid UUID".into()));
                }
                binding_rule::check_limits(call, &body).await?;
                Self::BindingRule(body)
            }
        })
    }

    /// Row that the draft replaces.
    fn stored(&self, rows: &Rows) -> Option<Object> {
        match self {
            Self::Policy(policy) => rows.find(&policy.id, &policy.name),
            Self::Role(body) => rows.find(&body.id, &body.name),
            Self::Token(body) => rows.with_id(&body.accessorid, ""),
            Self::AuthMethod(method) => rows.with_id(&method.name, ""),
            // A rule has no name. An equal one stands for it, so that a repeated command adds no copy.
            Self::BindingRule(body) if body.id.is_empty() => {
                let mut rule = binding_rule::rule(&rows.tables, "", body).ok()?;
                let (id, _) = rows.tables.binding_rules().iter().find(|(id, row)| {
                    rule.id = Arc::clone(id);
                    row.content == rule
                })?;
                rows.with_id(id, "")
            }
            Self::BindingRule(body) => rows.with_id(&body.id, ""),
        }
    }

    /// Change that replaces the row with the id `stored`, or creates one.
    fn plan(
        &self,
        call: &Call,
        rows: &Rows,
        stored: Option<&str>,
        assumed: &Assumed<'_>,
        is_imported: bool,
    ) -> Result<Planned, Failure> {
        let tables = &rows.tables;
        let mut id = match (stored, self) {
            (Some(id), _) => id.to_owned(),
            (None, Self::Policy(policy)) if is_imported => imported_id(&policy.id)?,
            (None, Self::Role(body)) if is_imported => imported_id(&body.id)?,
            (None, _) => new_id(call),
        };
        let mut secret = String::new();
        let change = match self {
            Self::Policy(draft) => {
                let mut policy = draft.clone();
                policy.id = id.as_str().into();
                policy::set(tables, policy)?
            }
            Self::Role(body) => role::set(tables, &id, body)?,
            Self::Token(body) if stored.is_some() => token::replacement(tables, &id, body, rows.now)?,
            Self::Token(body) => {
                let ids =
                    if is_imported { imported_token_ids(call, body) } else { TokenIds::chosen(call, body) }?;
                let change = ids.addition(tables, token::new_token(tables, body, rows.now)?)?;
                (id, secret) = (ids.accessor, ids.secret);
                change
            }
            Self::AuthMethod(method) => {
                id = method.name.to_string();
                auth_method::set(tables, method.clone())?
            }
            Self::BindingRule(body) => {
                if !body.id.is_empty() {
                    id = body.id.to_ascii_lowercase();
                }
                let rule = binding_rule::rule(tables, &id, body)?;
                if assumed.methods.contains(&&*rule.method) {
                    check_selector(&rule)?;
                    GovernanceChange::SetBindingRule(rule)
                } else {
                    binding_rule::set(call, tables, rule)?
                }
            }
        };
        Ok(Planned { change, id, secret })
    }
}

/// Checks the id that an imported object brings.
pub(crate) fn imported_id(id: &str) -> Result<String, Failure> {
    if !is_uuid(id) || id.starts_with(super::RESERVED_IDS) {
        return Err(Failure::bad_request("the ID of an imported object must be a UUID that isn't reserved"));
    }
    Ok(id.to_ascii_lowercase())
}

/// Consul's configuration and its legacy API take any text as a secret.
fn imported_token_ids(call: &Call, body: &TokenBody) -> Result<TokenIds, Failure> {
    let secret = &body.secretid;
    let is_placeholder = ["", super::wire::HIDDEN, crate::call::NO_SECRET].contains(&secret.as_str());
    if is_placeholder || secret.starts_with(super::RESERVED_IDS) {
        return Err(Failure::bad_request("an imported token needs a SecretID of its own"));
    }
    imported_id(&body.accessorid)?;
    Ok(TokenIds::new(call, &body.accessorid, secret.clone()))
}

/// Checks that the selector of a rule suits some type of auth method. Its own method isn't known yet.
fn check_selector(rule: &BindingRule) -> Result<(), Failure> {
    let compile = |kind| (NOTATION.selector)(&rule.selector, kind).map(drop);
    if rule.selector.is_empty() || compile(AuthMethodKind::Kubernetes).is_ok() {
        return Ok(());
    }
    let invalid = |error| Failure::Acl(format!("invalid Binding Rule: Selector is invalid: {error}"));
    compile(AuthMethodKind::Jwt).map_err(invalid)
}

/// Names of the rows that count as existing in a check.
#[derive(Default)]
struct Assumed<'a> {
    policies: Vec<&'a str>,
    roles: Vec<&'a str>,
    methods: Vec<&'a str>,
}

impl<'a> Assumed<'a> {
    fn parse(texts: &'a [String]) -> Result<Self, Failure> {
        let mut assumed = Self::default();
        for text in texts {
            match text.split_once('/') {
                Some(("policy", name)) => assumed.policies.push(name),
                Some(("role", name)) => assumed.roles.push(name),
                Some(("auth-method", name)) => assumed.methods.push(name),
                _ => {
                    return Err(Failure::bad_request(
                        "assumed: expected policy/NAME, role/NAME or auth-method/NAME",
                    ));
                }
            }
        }
        Ok(assumed)
    }

    /// Adds empty rows to a copy of the tables, if the checked row can refer to them.
    fn add_to(&self, call: &Call, rows: &mut Rows) {
        // The core refuses a name that exists, and one that no row can have. Neither needs a new row.
        let tables = &mut rows.tables;
        if matches!(rows.kind, Kind::Role | Kind::Token) {
            for name in &self.policies {
                let mut policy = Policy::default();
                (policy.id, policy.name) = (new_id(call).into(), (*name).into());
                let _ = tables.set_policy(Index(0), policy);
            }
        }
        for name in self.roles.iter().filter(|_| rows.kind == Kind::Token) {
            let mut role = Role::default();
            (role.id, role.name) = (new_id(call).into(), (*name).into());
            let _ = tables.set_role(Index(0), role);
        }
        for name in self.methods.iter().filter(|_| rows.kind == Kind::BindingRule) {
            let mut method = AuthMethod::default();
            method.name = (*name).into();
            let _ = tables.set_auth_method(Index(0), method);
        }
    }
}
