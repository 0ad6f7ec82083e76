//! Objects that operators administer, for the other APIs: the decoders, checks and encoders of `/v1/acl/` and
//! `/v1/query`, with stricter field names, and with compare-and-set.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};
use spine_core::{Index, Rejection};
use spine_registry::{
    objects::{
        DeleteOutcome, GovernanceKind, Object, ObjectKind, ObjectList, ObjectPut, ObjectStore, PutOutcome,
    },
    registry::{Context, Error},
};

use crate::{Dialect, acl, call::Call, error::Failure, limits, params::Params, prepared_query, shape};

/// Store of the objects of one server.
pub(crate) struct Objects(pub(crate) Arc<Dialect>);

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Objects").finish_non_exhaustive()
    }
}

#[async_trait]
impl ObjectStore for Objects {
    async fn list(&self, cx: &Context, kind: ObjectKind, after: &str) -> Result<ObjectList, Error> {
        let call = self.call(cx, Bytes::new());
        let listed = match kind {
            ObjectKind::Governance(kind) => acl::objects::list(&call, kind, after).await,
            ObjectKind::PreparedQuery => prepared_query::objects::list(&call, after).await,
        };
        listed.map_err(error)
    }

    async fn get(&self, cx: &Context, kind: ObjectKind, name: &str) -> Result<Option<Object>, Error> {
        let call = self.call(cx, Bytes::new());
        let found = match kind {
            ObjectKind::Governance(kind) => acl::objects::get(&call, kind, name).await,
            ObjectKind::PreparedQuery => prepared_query::objects::get(&call, name).await,
        };
        found.map_err(error)
    }

    async fn put(&self, cx: &Context, put: ObjectPut) -> Result<PutOutcome, Error> {
        if matches!(put.kind, ObjectKind::Governance(_)) {
            acl::check_writer(&self.call(cx, Bytes::new())).await.map_err(error)?;
        }
        let call = self.call(cx, body(put.kind, &put.json).map_err(error)?);
        let done = match put.kind {
            ObjectKind::Governance(kind) => acl::objects::put(&call, kind, &put).await,
            ObjectKind::PreparedQuery => prepared_query::objects::put(&call, &put).await,
        };
        done.map_err(error)
    }

    async fn delete(
        &self,
        cx: &Context,
        kind: ObjectKind,
        name: &str,
        expected_index: Option<Index>,
    ) -> Result<DeleteOutcome, Error> {
        let call = self.call(cx, Bytes::new());
        let done = match kind {
            ObjectKind::Governance(kind) => acl::objects::delete(&call, kind, name, expected_index).await,
            ObjectKind::PreparedQuery => prepared_query::objects::delete(&call, name, expected_index).await,
        };
        done.map_err(error)
    }
}

impl Objects {
    /// Request of another API, in the form that the decoders take.
    fn call(&self, cx: &Context, body: Bytes) -> Call {
        Call {
            dialect: self.0.clone(),
            path: String::new(),
            rest: String::new(),
            params: Params::parse(""),
            headers: http::HeaderMap::new(),
            body,
            encoding: self.0.root_encoding,
            peer: cx.peer.clone(),
            origin: Some(Box::new(cx.clone())),
        }
    }
}

/// Checks the field names of an object, and converts it to a body of Consul's API.
fn body(kind: ObjectKind, json: &str) -> Result<Bytes, Failure> {
    if json.len() > limits::BODY_BYTES_MAX {
        let (size, limit) = (json.len() as u64, limits::BODY_BYTES_MAX as u64);
        return Err(Rejection::TooLarge { what: "object".into(), size, limit }.into());
    }
    let shape = match kind {
        ObjectKind::Governance(GovernanceKind::Policy) => &shape::POLICY,
        ObjectKind::Governance(GovernanceKind::Role) => &shape::ROLE,
        ObjectKind::Governance(GovernanceKind::Token) => &shape::TOKEN,
        ObjectKind::Governance(GovernanceKind::AuthMethod) => &shape::AUTH_METHOD,
        ObjectKind::Governance(GovernanceKind::BindingRule) => &shape::BINDING_RULE,
        ObjectKind::PreparedQuery => &shape::PREPARED_QUERY,
    };
    let mut fields = shape.normalized(shape::parse(json.as_bytes())?).map_err(Failure::BadRequest)?;
    for name in ["Policies", "Roles"] {
        // A link may be a bare name or id.
        for link in fields.get_mut(name).and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(text) = link.as_str() {
                *link = if acl::is_uuid(text) { json!({ "ID": text }) } else { json!({ "Name": text }) };
            }
        }
    }
    Ok(Value::Object(fields).to_string().into())
}

/// Object with the JSON of a wire type.
pub(crate) fn encoded(id: &str, name: &str, modify_index: Index, wire: &impl Serialize) -> Object {
    let json = serde_json::to_string(wire).expect("the wire types have string keys");
    Object { id: id.to_owned(), name: name.to_owned(), json, modify_index }
}

/// True if a client expects another index than an object has. A missing object has the index 0.
pub(crate) fn conflicts(expected: Option<Index>, stored: Option<Index>) -> bool {
    expected.is_some_and(|expected| expected != stored.unwrap_or_default())
}

/// Converts a failure to an error that every API has a code for.
fn error(failure: Failure) -> Error {
    match failure {
        Failure::Registry(error) => error,
        Failure::Refused(rejection) => rejection.into(),
        Failure::Forbidden(refusal) => Rejection::Forbidden(refusal).into(),
        Failure::Unsupported(what) => Error::Unsupported(what.into()),
        Failure::AclDisabled => Error::Unsafe(
            "the cluster is in the mode open, in which it has no policies, roles, tokens and logins; \
             spine governance mode writes enables them"
                .into(),
        ),
        other => Rejection::Invalid(other.to_string().into()).into(),
    }
}
