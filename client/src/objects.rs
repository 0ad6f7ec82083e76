//! Objects that operators administer: policies, roles, tokens, auth methods, binding rules and prepared
//! queries.

use spine_proto::v1::{self, ObjectKind};

use crate::{
    error::{Kind, Result},
    pool::Caller,
};

/// Policies, roles, tokens, auth methods, binding rules and prepared queries, in the JSON form of Consul's
/// API.
#[derive(Clone, Debug)]
pub struct Objects(Caller);

impl Objects {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Lists the objects of a kind, by name and id.
    pub async fn list(&self, kind: ObjectKind) -> Result<Vec<v1::Object>> {
        let mut all: Vec<v1::Object> = Vec::new();
        loop {
            let after = all.last().map(|last| last.id.clone()).unwrap_or_default();
            let request = v1::ListObjectsRequest { kind: kind.into(), after };
            let page = self.0.pool.call(Kind::Read, request).await?;
            all.extend(page.objects);
            if !page.more {
                all.sort_by(|one, other| one.name.cmp(&other.name));
                return Ok(all);
            }
        }
    }

    /// Reads an object by its name or id. `None` if there is none.
    pub async fn get(&self, kind: ObjectKind, name: impl Into<String>) -> Result<Option<v1::Object>> {
        let request = v1::GetObjectRequest { kind: kind.into(), name: name.into() };
        Ok(self.0.pool.call(Kind::Read, request).await?.object)
    }

    /// Creates or replaces an object, or only checks it.
    pub async fn put(&self, request: v1::PutObjectRequest) -> Result<v1::PutObjectResponse> {
        let kind = if request.check_only { Kind::Read } else { Kind::Write };
        self.0.pool.call(kind, request).await
    }

    /// Deletes an object.
    pub async fn delete(&self, request: v1::DeleteObjectRequest) -> Result<v1::DeleteObjectResponse> {
        self.0.pool.call(Kind::Write, request).await
    }
}
