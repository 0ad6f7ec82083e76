//! Reads and writes of the objects that operators administer: teams, policies, roles, tokens, auth methods, binding
//! rules and prepared queries. Every API calls these, with the types of [`spine_model::objects`].
//!
//! ```text
//! Definition ──► draft ──► change of a row ──► Registry::propose
//!                  ▲
//!                tables ──► shown ──► Stored<Definition>
//! ```
//!
//! Only `tables` and `prepared_query` wait for the registry. The other files are functions of its state.
//! Messages are Consul's, because its clients search them.

pub mod builtin;
mod draft;
mod error;
pub mod links;
mod login;
mod policy;
pub mod prepared_query;
mod role;
mod rows;
pub mod shown;
mod tables;
mod team;
mod token;

use std::{fmt::Debug, sync::Arc};

use ring::rand::{SecureRandom, SystemRandom};
use spine_core::{
    GovernanceStatus, Index, Query, WallTime,
    access::{Access, Mode, Need, Resource},
};
use spine_model::objects::{Definition, Stored, is_uuid};

pub use self::{error::ObjectError, tables::Existence};
use crate::{
    access::{Demand, precheck},
    read::Read,
    registry::{Consistency, Context, Registry},
};

/// Ids that begin like this are those of built-in rows.
const RESERVED_IDS: &str = "00000000-0000-0000-0000-0000000000";

/// Reads and writes objects with the rights of one request's sender.
pub struct ObjectStore<'a> {
    registry: &'a dyn Registry,
    cx: Context,
    host: Option<&'a dyn ObjectHost>,
}

/// Clock and random source for new objects, in the place of the registry's clock and the operating system.
pub trait ObjectHost: Debug + Send + Sync {
    /// Wall-clock time, for the expiry of tokens.
    fn wall(&self) -> WallTime;

    /// Random bits that nobody can predict, for ids and secrets.
    fn random_bits(&self) -> u128;
}

/// Stored object of any kind.
pub type Object = Stored<Definition>;

/// Objects of one state. Each is converted when it is taken.
pub type ObjectList = Box<dyn Iterator<Item = Object> + Send>;

/// Kind of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    /// Row of the governance tables.
    Governance(GovernanceKind),
    /// Prepared query.
    PreparedQuery,
}

/// Kind of a row of the governance tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GovernanceKind {
    /// Policy.
    Policy,
    /// Role.
    Role,
    /// Token.
    Token,
    /// Auth method.
    AuthMethod,
    /// Binding rule.
    BindingRule,
    /// Team.
    Team,
}

/// Options of [`ObjectStore::put`].
#[derive(Debug)]
pub struct PutOptions {
    /// Index of the last change that the client knows, or 0 for a new object. `None`: any.
    pub expected_index: Option<Index>,
    /// True if nothing is written.
    pub check_only: bool,
    /// Objects that count as existing in a check: `policy/NAME`, `role/NAME` or `auth-method/NAME`.
    pub assumed: Vec<String>,
    /// True for an object of another cluster. A new one keeps its id, and a token's secret needn't be a UUID.
    pub imported: bool,
}

/// Result of writing an object. It has no `Debug`, because a new token contains its secret.
pub enum PutOutcome {
    /// The object was written, or would be.
    Changed(Object),
    /// The stored object is equal to the given one.
    Unchanged(Object),
    /// The object has another index than the expected one.
    Conflict,
}

/// Result of deleting an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteOutcome {
    /// The object is deleted.
    Deleted,
    /// There is no such object.
    Missing,
    /// The object has another index than the expected one.
    Conflict,
}

impl<'a> ObjectStore<'a> {
    /// Opens the store for a request. Its reads are linearizable, whatever the context says.
    pub fn new(registry: &'a dyn Registry, cx: Context, host: Option<&'a dyn ObjectHost>) -> Self {
        Self { registry, cx: Context { consistency: Consistency::Linearizable, ..cx }, host }
    }

    /// Objects with a greater id than `after`, by id.
    pub async fn list(&self, kind: ObjectKind, after: &str) -> Result<ObjectList, ObjectError> {
        match kind {
            ObjectKind::Governance(kind) => Ok(self.rows(kind).await?.following(after)),
            ObjectKind::PreparedQuery => self.list_queries(after).await,
        }
    }

    /// Reads an object by its id or its name. `None` if there is none.
    pub async fn get(&self, kind: ObjectKind, name: &str) -> Result<Option<Object>, ObjectError> {
        match kind {
            ObjectKind::Governance(kind) => Ok(self.rows(kind).await?.find(name, name)),
            ObjectKind::PreparedQuery => self.get_query(name).await,
        }
    }

    /// Creates an object, or replaces the one with its id or else its name, or only checks it. An equal
    /// object isn't written again.
    pub async fn put(&self, definition: Definition, options: &PutOptions) -> Result<PutOutcome, ObjectError> {
        match definition {
            Definition::PreparedQuery(query) => self.put_query(query, options).await,
            row => self.put_row(row, options).await,
        }
    }

    /// Deletes an object by its id or its name, with `expected` only if that is the index of its last change.
    pub async fn delete(
        &self,
        kind: ObjectKind,
        name: &str,
        expected: Option<Index>,
    ) -> Result<DeleteOutcome, ObjectError> {
        match kind {
            ObjectKind::Governance(kind) => self.delete_row(kind, name, expected).await,
            ObjectKind::PreparedQuery => self.delete_query(name, expected).await,
        }
    }

    /// Fails if the cluster requires no credentials.
    pub async fn check_enabled(&self) -> Result<(), ObjectError> {
        match self.read_local(&GovernanceStatus).await?.settings.mode {
            Mode::Open => Err(ObjectError::Disabled),
            Mode::Writes | Mode::All => Ok(()),
        }
    }

    /// Fails unless the sender may change the governance tables. An API decodes nothing of a change before
    /// this check.
    pub async fn check_writer(&self) -> Result<(), ObjectError> {
        self.check_access(Access::Write).await
    }

    /// Fails unless the sender may write an object of a kind, or have it checked. A check changes nothing, so the right
    /// to read is enough. Only that of a token would tell whether a secret is in use. A member passes for tokens: the
    /// leader decides whether it is one of its team's.
    pub async fn check_sender(&self, kind: ObjectKind, check_only: bool) -> Result<(), ObjectError> {
        match kind {
            ObjectKind::PreparedQuery => Ok(()),
            ObjectKind::Governance(kind) if check_only && kind != GovernanceKind::Token => {
                self.check_access(Access::Read).await
            }
            ObjectKind::Governance(GovernanceKind::Token)
                if self.registry.consistent_view(&self.cx).await?.is_member() =>
            {
                Ok(())
            }
            ObjectKind::Governance(_) => self.check_writer().await,
        }
    }

    async fn check_access(&self, access: Access) -> Result<(), ObjectError> {
        if self.check_enabled().await.is_err() {
            // The mode may just have been set through another server.
            self.registry.consistent_view(&self.cx).await?;
            self.check_enabled().await?;
        }
        let need = Need::unnamed(access, Resource::Governance);
        Ok(precheck(self.registry, &self.cx, &Demand::Right(need)).await?)
    }

    /// Id for a new object: 122 random bits, so that it also serves as a secret. Whoever knows the id of a
    /// prepared query without a name can use it.
    ///
    /// # Panics
    /// If the operating system has no random numbers.
    pub fn new_id(&self) -> String {
        let mut bytes = [0; 16];
        match self.host {
            Some(host) => bytes = host.random_bits().to_be_bytes(),
            None => SystemRandom::new().fill(&mut bytes).expect("the operating system has random numbers"),
        }
        uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
    }

    fn now(&self) -> WallTime {
        self.host.map_or_else(|| self.registry.access().wall(), ObjectHost::wall)
    }

    /// Runs a query on the current state of this server, leader or not.
    async fn read_local<Q: Query>(&self, query: &Q) -> Result<Q::Value, ObjectError> {
        let cx = Context { consistency: Consistency::Stale, ..self.cx.clone() };
        Ok(self.registry.read(&cx, query, None).await?.value)
    }
}

/// Error for an id that no row has, if it isn't a UUID either. Then it is rather a name or a mistake.
pub fn check_missing_id(what: &str, id: &str) -> Result<(), ObjectError> {
    if is_uuid(id) {
        return Ok(());
    }
    Err(ObjectError::Invalid(format!("failed acl {what} lookup: the ID must be a UUID of 36 characters")))
}

/// Checks the id that an imported object brings.
fn imported_id(id: &str) -> Result<String, ObjectError> {
    if !is_uuid(id) || id.starts_with(RESERVED_IDS) {
        let text = "the ID of an imported object must be a UUID that isn't reserved";
        return Err(ObjectError::Malformed(text.into()));
    }
    Ok(id.to_ascii_lowercase())
}

/// True if a client expects another index than an object has. A missing object has the index 0.
fn conflicts(expected: Option<Index>, stored: Option<Index>) -> bool {
    expected.is_some_and(|expected| expected != stored.unwrap_or_default())
}

/// Texts in the form in which the core has them.
fn shared(texts: &[String]) -> Vec<Arc<str>> {
    texts.iter().map(|text| text.as_str().into()).collect()
}
