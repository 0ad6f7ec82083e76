//! Policies, roles, tokens, auth methods, binding rules and prepared queries. The server's
//! [`ObjectStore`] decodes, checks and encodes them.

use spine_core::Index;
use spine_proto::v1::{self, objects_server::Objects};
use spine_registry::{
    objects::{DeleteOutcome, GovernanceKind, Object, ObjectKind, ObjectPut, ObjectStore, PutOutcome},
    registry::Error,
    workers::Effort,
};
use tonic::{Request, Response, Status};

use super::{
    Api,
    decode::{Decoded, invalid},
    page,
};

#[tonic::async_trait]
impl Objects for Api {
    async fn list_objects(
        &self,
        request: Request<v1::ListObjectsRequest>,
    ) -> Result<Response<v1::ListObjectsResponse>, Status> {
        let (cx, request) = self.open(request);
        let rows = self.objects()?.list(&cx, kind(request.kind)?, &request.after).await?;
        let first_page = move || page::cut(rows.map(encoded), page::limit(0));
        let (objects, more) = self.workers.make(Effort::Brief, first_page).await;
        Ok(Response::new(v1::ListObjectsResponse { objects, more }))
    }

    async fn get_object(
        &self,
        request: Request<v1::GetObjectRequest>,
    ) -> Result<Response<v1::GetObjectResponse>, Status> {
        let (cx, request) = self.open(request);
        let object = self.objects()?.get(&cx, kind(request.kind)?, &request.name).await?;
        Ok(Response::new(v1::GetObjectResponse { object: object.map(encoded) }))
    }

    async fn put_object(
        &self,
        request: Request<v1::PutObjectRequest>,
    ) -> Result<Response<v1::PutObjectResponse>, Status> {
        let (cx, request) = self.open(request);
        let put = ObjectPut {
            kind: kind(request.kind)?,
            json: request.json,
            expected_index: request.expected_index.map(Index),
            check_only: request.check_only,
            assumed: request.assumed,
            imported: request.imported,
        };
        let (changed, object) = match self.objects()?.put(&cx, put).await? {
            PutOutcome::Changed(object) => (true, Some(encoded(object))),
            PutOutcome::Unchanged(object) => (false, Some(encoded(object))),
            PutOutcome::Conflict => (false, None),
        };
        Ok(Response::new(v1::PutObjectResponse { conflict: object.is_none(), changed, object }))
    }

    async fn delete_object(
        &self,
        request: Request<v1::DeleteObjectRequest>,
    ) -> Result<Response<v1::DeleteObjectResponse>, Status> {
        let (cx, request) = self.open(request);
        let expected = request.expected_index.map(Index);
        let outcome = self.objects()?.delete(&cx, kind(request.kind)?, &request.name, expected).await?;
        Ok(Response::new(v1::DeleteObjectResponse {
            deleted: outcome == DeleteOutcome::Deleted,
            conflict: outcome == DeleteOutcome::Conflict,
        }))
    }
}

impl Api {
    fn objects(&self) -> Result<&dyn ObjectStore, Error> {
        let unsupported = || Error::Unsupported("this program administers no objects".into());
        self.settings.objects.as_deref().ok_or_else(unsupported)
    }
}

fn kind(wire: i32) -> Decoded<ObjectKind> {
    Ok(ObjectKind::Governance(match v1::ObjectKind::try_from(wire) {
        Ok(v1::ObjectKind::Policy) => GovernanceKind::Policy,
        Ok(v1::ObjectKind::Role) => GovernanceKind::Role,
        Ok(v1::ObjectKind::Token) => GovernanceKind::Token,
        Ok(v1::ObjectKind::AuthMethod) => GovernanceKind::AuthMethod,
        Ok(v1::ObjectKind::BindingRule) => GovernanceKind::BindingRule,
        Ok(v1::ObjectKind::PreparedQuery) => return Ok(ObjectKind::PreparedQuery),
        Ok(v1::ObjectKind::Unspecified) | Err(_) => return invalid("kind: there is no such kind of objects"),
    }))
}

fn encoded(Object { id, name, json, modify_index }: Object) -> v1::Object {
    v1::Object { id, name, json, modify_index: modify_index.0 }
}
