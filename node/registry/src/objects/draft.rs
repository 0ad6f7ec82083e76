//! Definitions of rows on their way to the governance tables.

use std::sync::Arc;

use spine_core::{
    GovernanceChange, Index,
    access::{AuthMethod, Governance, Policy, Role, RuleSet},
};
use spine_model::{
    filter::ScannedFilter,
    objects::{self as model, Definition},
    rules,
};
use tokio::sync::Semaphore;

use super::{
    GovernanceKind as Kind, Object, ObjectError, ObjectStore, login, policy, role,
    rows::Rows,
    team,
    token::{self, TokenIds},
};
use crate::compiling::run_in_turn;

/// Length of the rules above which they are parsed on another thread. These take about 0.1 ms.
const SHORT_RULES_BYTES: usize = 4 << 10;

/// Threads for long rules and for the regular expressions of selectors. Only members and readers of the tables
/// get here, so no stranger can delay a change of rights.
static THREADS: Semaphore = Semaphore::const_new(2);

/// Definition of a row, checked as far as that is possible without the tables.
pub(super) enum Draft {
    /// Its id is that of the definition, and may be empty.
    Policy(Policy),
    Role(model::Role),
    /// With the rules of a team's token.
    Token(model::Token, Option<RuleSet>),
    Team(model::Team),
    AuthMethod(AuthMethod),
    BindingRule(model::BindingRule),
}

/// Row that a draft becomes.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    /// Stored row with this id.
    Stored(&'a str),
    /// New row with this id. A token has the ids of its definition, or new ones.
    New(&'a str),
    /// The same for a row of another cluster.
    Imported(&'a str),
}

/// Change of a row.
pub(super) struct Planned {
    pub(super) change: GovernanceChange,
    pub(super) id: String,
    /// Secret of a new token. Empty for other rows.
    pub(super) secret: String,
}

impl Draft {
    /// Checks the definition of a sender who may write the tables.
    pub(super) async fn new(store: &ObjectStore<'_>, definition: Definition) -> Result<Self, ObjectError> {
        Ok(match definition {
            Definition::Policy(policy) => {
                let is_long = policy.rules.as_ref().is_some_and(|rules| rules.len() > SHORT_RULES_BYTES);
                Self::Policy(apart_if(is_long, move || policy::parsed(policy)).await?)
            }
            Definition::Role(role) => {
                role::check_name(&role.name)?;
                Self::Role(role)
            }
            Definition::Token(token) => {
                let text = token.team_rules.clone();
                let is_long = text.as_ref().is_some_and(|rules| rules.len() > SHORT_RULES_BYTES);
                let parse = |text: String| Ok::<_, ObjectError>(RuleSet::new(rules::parse(&text)?)?);
                Self::Token(token, apart_if(is_long, move || text.map(parse).transpose()).await?)
            }
            Definition::Team(team) => Self::Team(team),
            Definition::AuthMethod(method) => Self::AuthMethod(login::method(store.identities(), method)?),
            Definition::BindingRule(rule) => {
                login::check_lengths(&rule)?;
                let selector = ScannedFilter::new(&rule.selector);
                let selector = apart_if(selector.has_patterns(), move || selector.compile()).await;
                if let Some(error) = selector.error() {
                    return Err(login::invalid_selector(error));
                }
                Self::BindingRule(rule)
            }
            Definition::PreparedQuery(_) => {
                return Err(ObjectError::Malformed(
                    "a prepared query is no row of the governance tables".into(),
                ));
            }
        })
    }

    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Policy(_) => Kind::Policy,
            Self::Role(_) => Kind::Role,
            Self::Token(..) => Kind::Token,
            Self::Team(_) => Kind::Team,
            Self::AuthMethod(_) => Kind::AuthMethod,
            Self::BindingRule(_) => Kind::BindingRule,
        }
    }

    /// Row with the draft's id, or else with its name.
    pub(super) fn stored(&self, rows: &Rows) -> Option<Object> {
        match self {
            Self::Policy(policy) => rows.find(&policy.id, &policy.name),
            Self::Role(role) => rows.find(&role.id, &role.name),
            Self::Team(team) => rows.find(&team.id, &team.name),
            Self::Token(token, _) => rows.with_id(&token.accessor_id, ""),
            Self::AuthMethod(method) => rows.with_id(&method.name, ""),
            // A rule has no name. An equal one stands for it, so that a repeated command adds no copy.
            Self::BindingRule(given) if given.id.is_empty() => {
                let mut rule = login::rule(&rows.tables, "", given).ok()?;
                let (id, _) = rows.tables.binding_rules().iter().find(|(id, row)| {
                    rule.id = Arc::clone(id);
                    row.content == rule
                })?;
                rows.with_id(id, "")
            }
            Self::BindingRule(rule) => rows.with_id(&rule.id, ""),
        }
    }

    /// Change that sets the row.
    pub(super) fn plan(
        &self,
        store: &ObjectStore<'_>,
        rows: &Rows,
        target: Target<'_>,
        assumed: &Assumed<'_>,
    ) -> Result<Planned, ObjectError> {
        let tables = &rows.tables;
        let (Target::Stored(id) | Target::New(id) | Target::Imported(id)) = target;
        let (mut id, mut secret) = (id.to_owned(), String::new());
        let change = match self {
            Self::Policy(draft) => {
                let mut policy = draft.clone();
                policy.id = id.as_str().into();
                policy::set(tables, policy)?
            }
            Self::Role(role) => role::set(tables, &id, role)?,
            Self::Team(team) => team::set(store, tables, &id, team)?,
            Self::Token(given, rules) => {
                let ids = match target {
                    Target::Stored(_) => None,
                    Target::New(_) => Some(TokenIds::chosen(store, given)?),
                    Target::Imported(_) => Some(TokenIds::imported(given)?),
                };
                let mut token = match ids {
                    Some(_) => token::new_token(tables, given, rows.now)?,
                    None => token::replacement(tables, &id, given, rows.now)?,
                };
                team::set_rules(store, tables, &mut token, (given, rules.as_ref()))?;
                let Some(ids) = ids else {
                    return Ok(Planned { change: GovernanceChange::SetToken(token), id, secret });
                };
                let change = ids.addition(tables, token)?;
                (id, secret) = (ids.accessor, ids.secret);
                change
            }
            Self::AuthMethod(method) => {
                id = method.name.to_string();
                login::set_method(tables, method.clone())?
            }
            Self::BindingRule(given) => {
                if !given.id.is_empty() {
                    id = given.id.to_ascii_lowercase();
                }
                let rule = login::rule(tables, &id, given)?;
                if assumed.methods.contains(&&*rule.method) {
                    login::check_selector_for_any_method(&rule)?;
                    GovernanceChange::SetBindingRule(rule)
                } else {
                    login::set_rule(store.identities(), tables, rule)?
                }
            }
        };
        Ok(Planned { change, id, secret })
    }
}

async fn apart_if<T: Send + 'static>(is_costly: bool, work: impl FnOnce() -> T + Send + 'static) -> T {
    if is_costly { run_in_turn(THREADS.acquire().await, work).await } else { work() }
}

/// Names of the rows that count as existing in a check.
#[derive(Default)]
pub(super) struct Assumed<'a> {
    policies: Vec<&'a str>,
    roles: Vec<&'a str>,
    methods: Vec<&'a str>,
}

impl<'a> Assumed<'a> {
    pub(super) fn parse(texts: &'a [String]) -> Result<Self, ObjectError> {
        let mut assumed = Self::default();
        for text in texts {
            match text.split_once('/') {
                Some(("policy", name)) => assumed.policies.push(name),
                Some(("role", name)) => assumed.roles.push(name),
                Some(("auth-method", name)) => assumed.methods.push(name),
                _ => {
                    let text = "assumed: expected policy/NAME, role/NAME or auth-method/NAME";
                    return Err(ObjectError::Malformed(text.into()));
                }
            }
        }
        Ok(assumed)
    }

    /// Adds empty rows to a copy of the tables, if a row of this kind can refer to them.
    pub(super) fn add_to(&self, store: &ObjectStore<'_>, kind: Kind, tables: &mut Governance) {
        // The core refuses a name that exists, and one that no row can have. Neither needs a new row.
        if matches!(kind, Kind::Role | Kind::Token | Kind::Team) {
            for name in &self.policies {
                let mut policy = Policy::default();
                (policy.id, policy.name) = (store.new_id().into(), (*name).into());
                let _ = tables.set_policy(Index(0), policy);
            }
        }
        for name in self.roles.iter().filter(|_| kind == Kind::Token) {
            let mut role = Role::default();
            (role.id, role.name) = (store.new_id().into(), (*name).into());
            let _ = tables.set_role(Index(0), role);
        }
        for name in self.methods.iter().filter(|_| kind == Kind::BindingRule) {
            let mut method = AuthMethod::default();
            method.name = (*name).into();
            let _ = tables.set_auth_method(Index(0), method);
        }
    }
}
