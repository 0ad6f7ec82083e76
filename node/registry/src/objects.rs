//! Objects that operators administer: policies, roles, tokens, auth methods, binding rules and prepared
//! queries. Every API takes them in Consul's JSON form, so the server passes that dialect's [`ObjectStore`]
//! to the others.

use std::fmt::Debug;

use async_trait::async_trait;
use spine_core::Index;

use crate::registry::{Context, Error};

/// Reads and writes objects with the rights of a request's sender. An object is named by its id or its name.
#[async_trait]
pub trait ObjectStore: Debug + Send + Sync {
    /// Objects with a greater id than `after`, by id. Each is encoded when it is taken.
    async fn list(&self, cx: &Context, kind: ObjectKind, after: &str) -> Result<ObjectList, Error>;

    /// Reads an object. `None` if there is none.
    async fn get(&self, cx: &Context, kind: ObjectKind, name: &str) -> Result<Option<Object>, Error>;

    /// Creates or replaces an object, or only checks it.
    async fn put(&self, cx: &Context, put: ObjectPut) -> Result<PutOutcome, Error>;

    /// Deletes an object, with `expected_index` only if that is the index of its last change.
    async fn delete(
        &self,
        cx: &Context,
        kind: ObjectKind,
        name: &str,
        expected_index: Option<Index>,
    ) -> Result<DeleteOutcome, Error>;
}

/// Objects of one state.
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
}

/// Stored object. It has no `Debug`, because a new token contains its secret.
pub struct Object {
    /// Id.
    pub id: String,
    /// Name. Empty if it has none.
    pub name: String,
    /// Whole object.
    pub json: String,
    /// Index of its last change.
    pub modify_index: Index,
}

/// Request to write an object. It has no `Debug`, because it may contain a secret.
pub struct ObjectPut {
    /// Kind.
    pub kind: ObjectKind,
    /// Whole object.
    pub json: String,
    /// Index of the last change that the client knows, or 0 for a new object. `None`: any.
    pub expected_index: Option<Index>,
    /// True if nothing is written.
    pub check_only: bool,
    /// Objects that count as existing in a check: `policy/NAME`, `role/NAME` or `auth-method/NAME`.
    pub assumed: Vec<String>,
    /// True for an object of another cluster. A new one keeps its id, and a token's secret needn't be a UUID.
    pub imported: bool,
}

/// Result of writing an object.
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
