//! Secrets for services, and the sealing keys that protect them.

use spine_core::{ListSecrets, Secret, SecretVersion};
use spine_proto::v1::{self, secrets_server::Secrets};
use spine_registry::secrets::{self, NewValue, Written};
use tonic::{Request, Response, Status};

use super::{Api, consistency, page};

#[tonic::async_trait]
impl Secrets for Api {
    async fn put_secret(
        &self,
        request: Request<v1::PutSecretRequest>,
    ) -> Result<Response<v1::PutSecretResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let value = NewValue::Given(&request.value);
        let written = secrets::write(&*self.registry, &cx, &request.name, value, request.expected_version);
        let (stored, version) = result(written.await?);
        Ok(Response::new(v1::PutSecretResponse { stored, version }))
    }

    async fn rotate_secret(
        &self,
        request: Request<v1::RotateSecretRequest>,
    ) -> Result<Response<v1::RotateSecretResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let written = secrets::write(&*self.registry, &cx, &request.name, NewValue::Random, None);
        let (stored, version) = result(written.await?);
        Ok(Response::new(v1::RotateSecretResponse { stored, version }))
    }

    async fn get_secret(
        &self,
        request: Request<v1::GetSecretRequest>,
    ) -> Result<Response<v1::GetSecretResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let found = secrets::read(&*self.registry, &cx, &request.name, request.version).await?;
        let (version, value) = found.map(|plain| (version(&plain.version), plain.value)).unzip();
        Ok(Response::new(v1::GetSecretResponse { version, value: value.unwrap_or_default().into() }))
    }

    async fn list_secrets(
        &self,
        request: Request<v1::ListSecretsRequest>,
    ) -> Result<Response<v1::ListSecretsResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let query = ListSecrets { prefix: request.prefix.into(), after: request.after.into() };
        let (rows, _) = self.ask(&cx, &query).await?;
        let rows = rows.iter().map(|(name, secret)| summary(name, secret));
        let (secrets, more) = page::cut(rows, page::limit(request.limit));
        Ok(Response::new(v1::ListSecretsResponse { secrets, more }))
    }

    async fn delete_secret(
        &self,
        request: Request<v1::DeleteSecretRequest>,
    ) -> Result<Response<v1::DeleteSecretResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let done = secrets::delete(&*self.registry, &cx, &request.name, request.expected_version).await?;
        Ok(Response::new(v1::DeleteSecretResponse {
            deleted: done == Ok(true),
            version: done.err().unwrap_or_default(),
        }))
    }

    async fn destroy_secret_version(
        &self,
        request: Request<v1::DestroySecretVersionRequest>,
    ) -> Result<Response<v1::DestroySecretVersionResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let destroyed = secrets::destroy(&*self.registry, &cx, &request.name, request.version).await?;
        Ok(Response::new(v1::DestroySecretVersionResponse { destroyed }))
    }

    async fn seal_status(
        &self,
        request: Request<v1::SealStatusRequest>,
    ) -> Result<Response<v1::SealStatusResponse>, Status> {
        let (cx, _) = self.open(request);
        let status = secrets::seal_status(&*self.registry, &cx).await?;
        let members = status.members.into_iter().map(|member| v1::MemberSealKeys {
            name: member.name.to_string(),
            unknown: member.keys.is_none(),
            key_ids: member.keys.iter().flatten().map(ToString::to_string).collect(),
        });
        let sealed = status
            .sealed
            .into_iter()
            .map(|(name, key)| v1::SealedKey { name, key_id: key.map_or_default(|key| key.to_string()) });
        Ok(Response::new(v1::SealStatusResponse { members: members.collect(), sealed: sealed.collect() }))
    }

    async fn rotate_seal(
        &self,
        request: Request<v1::RotateSealRequest>,
    ) -> Result<Response<v1::RotateSealResponse>, Status> {
        let (cx, _) = self.open(request);
        let (key, resealed) = secrets::rotate_seal(&*self.registry, &cx).await?;
        Ok(Response::new(v1::RotateSealResponse {
            key_id: key.to_string(),
            resealed: u32::try_from(resealed).unwrap_or(u32::MAX),
        }))
    }
}

/// Result of a write: whether it was stored, and the newest version.
fn result(written: Written) -> (bool, u64) {
    match written {
        Written::Version(version) => (true, version),
        Written::Conflict(newest) => (false, newest),
    }
}

fn summary(name: &str, secret: &Secret) -> v1::SecretSummary {
    v1::SecretSummary { name: name.to_owned(), versions: secret.versions.iter().map(version).collect() }
}

fn version(version: &SecretVersion) -> v1::SecretVersion {
    v1::SecretVersion { number: version.number, written_ms: version.written.0, index: version.index.0 }
}
