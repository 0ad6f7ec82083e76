//! Objects that operators administer: policies, roles, tokens, auth methods, binding rules and prepared
//! queries.

use spine_proto::v1::{self, ObjectKind, object_content::Kind as Content};

use crate::{
    error::{Error, Kind, Result},
    pool::Caller,
};

/// Policies, roles, tokens, auth methods, binding rules and prepared queries.
///
/// [`read`](Self::read), [`write`](Self::write) and their kin take a [`TypedObject`]. The other methods take every
/// kind, in the JSON form of Consul's API.
///
/// ```no_run
/// # async fn example(client: spine_client::Client) -> spine_client::Result<()> {
/// use spine_client::proto::{AccessPolicy, AccessToken};
///
/// let rules = r#"key_prefix "app/" { policy = "write" }"#.into();
/// client.objects().write(AccessPolicy { name: "app".into(), rules, ..Default::default() }).await?;
/// let token = AccessToken { policies: vec!["app".into()], ..Default::default() };
/// let secret = client.objects().write(token).await?.object.secret;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Objects(Caller);

impl Objects {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Reads an object by its name or id. `None` if there is none.
    pub async fn read<T: TypedObject>(&self, name: impl Into<String>) -> Result<Option<T>> {
        self.get(T::KIND, name).await?.map(typed).transpose()
    }

    /// Reads all objects of a type, by name and id.
    pub async fn read_all<T: TypedObject>(&self) -> Result<Vec<T>> {
        self.list(T::KIND).await?.into_iter().map(typed).collect()
    }

    /// Creates an object, or replaces the one with its id or, if it has none, with its name.
    pub async fn write<T: TypedObject>(&self, object: T) -> Result<WrittenObject<T>> {
        let written = self.write_at(object, None).await?;
        written.ok_or_else(|| Error::Unknown("the server's response has no object".into()))
    }

    /// The same if `expected_index` is the `modify_index` of the stored object, or 0 and there is none.
    /// Otherwise nothing is written, and the result is `None`.
    pub async fn write_if<T: TypedObject>(
        &self,
        object: T,
        expected_index: u64,
    ) -> Result<Option<WrittenObject<T>>> {
        self.write_at(object, Some(expected_index)).await
    }

    /// Deletes an object by its name or id. Returns false if there is none.
    pub async fn remove<T: TypedObject>(&self, name: impl Into<String>) -> Result<bool> {
        let request =
            v1::DeleteObjectRequest { kind: T::KIND.into(), name: name.into(), expected_index: None };
        Ok(self.delete(request).await?.deleted)
    }

    async fn write_at<T: TypedObject>(
        &self,
        object: T,
        expected_index: Option<u64>,
    ) -> Result<Option<WrittenObject<T>>> {
        let content = Some(v1::ObjectContent { kind: Some(object.into_content()) });
        let done = self.put(v1::PutObjectRequest { content, expected_index, ..Default::default() }).await?;
        let v1::PutObjectResponse { object, changed, ignored_fields, .. } = done;
        object.map(|object| Ok(WrittenObject { object: typed(object)?, changed, ignored_fields })).transpose()
    }

    /// Lists the objects of a kind, by name and id.
    pub async fn list(&self, kind: ObjectKind) -> Result<Vec<v1::Object>> {
        let mut all: Vec<v1::Object> = Vec::new();
        loop {
            let after = all.last().map_or_default(|last| last.id.clone());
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

/// Result of writing an object.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WrittenObject<T> {
    /// Object as it is stored now. A new token has its secret.
    pub object: T,
    /// False if the stored object was equal already.
    pub changed: bool,
    /// Fields that have no effect, by their paths in the JSON form, such as `Service.Failover`.
    pub ignored_fields: Vec<String>,
}

/// Object with a typed form: [`AccessPolicy`](v1::AccessPolicy), [`AccessRole`](v1::AccessRole),
/// [`AccessToken`](v1::AccessToken) or [`PreparedQueryDefinition`](v1::PreparedQueryDefinition).
pub trait TypedObject: sealed::Conversion {}

mod sealed {
    use super::{Content, ObjectKind};

    pub trait Conversion: Sized {
        const KIND: ObjectKind;

        fn into_content(self) -> Content;

        fn from_content(content: Content) -> Option<Self>;
    }
}

macro_rules! typed_objects {
    ($($kind:ident: $message:ident),+) => {$(
        impl TypedObject for v1::$message {}

        impl sealed::Conversion for v1::$message {
            const KIND: ObjectKind = ObjectKind::$kind;

            fn into_content(self) -> Content {
                Content::$kind(self)
            }

            fn from_content(content: Content) -> Option<Self> {
                if let Content::$kind(object) = content { Some(object) } else { None }
            }
        }
    )+};
}

typed_objects!(Policy: AccessPolicy, Role: AccessRole, Token: AccessToken, PreparedQuery: PreparedQueryDefinition);

fn typed<T: TypedObject>(object: v1::Object) -> Result<T> {
    let content = object.content.and_then(|content| content.kind).and_then(T::from_content);
    content.ok_or_else(|| Error::Unknown("the server's response has no object of this type".into()))
}
