//! Governance: who may do what.

use bytes::Bytes;
use spine_proto::v1;

use crate::{
    error::{Kind, Result},
    pool::Caller,
};

/// Reads and changes the settings of the cluster's governance.
#[derive(Clone, Debug)]
pub struct Governance(Caller);

impl Governance {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Reads the settings from one server, the first that answers. Needs no leader, and no credential.
    pub async fn status(&self) -> Result<v1::GovernanceStatusResponse> {
        let request = v1::GovernanceStatusRequest {};
        self.0.pool.call(Kind::Read, request).await
    }

    /// Sets the mode of the cluster. In a dry run, refusals are only counted and logged. A cluster that
    /// enforces a mode refuses to begin one.
    pub async fn set_mode(&self, mode: v1::GovernanceMode, dry_run: bool) -> Result<()> {
        self.set(v1::SetGovernanceModeRequest { mode: mode.into(), dry_run, public_discovery: false }).await
    }

    /// Sets the mode `all` with public discovery: everybody finds services, and other reads need a right.
    pub async fn set_public_discovery(&self, dry_run: bool) -> Result<()> {
        // An older server would ignore the field, and hide all services.
        if self.status().await?.public_discovery.is_none() {
            return Err(crate::Error::Config("public discovery needs servers of release 0.8.0".into()));
        }
        let mode = v1::GovernanceMode::All.into();
        self.set(v1::SetGovernanceModeRequest { mode, dry_run, public_discovery: true }).await
    }

    async fn set(&self, request: v1::SetGovernanceModeRequest) -> Result<()> {
        let set: v1::SetGovernanceModeResponse = self.0.pool.call(Kind::Write, request).await?;
        let v1::SetGovernanceModeResponse {} = set;
        Ok(())
    }

    /// Registers an authority, or replaces its key and limits. Returns false if it exists and wasn't to be
    /// replaced.
    pub async fn set_authority(&self, request: v1::SetAuthorityRequest) -> Result<bool> {
        let set: v1::SetAuthorityResponse = self.0.pool.call(Kind::Write, request).await?;
        Ok(set.stored)
    }

    /// Lists the authorities, with the revoked ones.
    pub async fn authorities(&self) -> Result<Vec<v1::Authority>> {
        let request = v1::ListAuthoritiesRequest {};
        let listed: v1::ListAuthoritiesResponse = self.0.pool.call(Kind::Read, request).await?;
        Ok(listed.authorities)
    }

    /// Revokes an authority with all its grants and all authorities below it. Returns false if it doesn't
    /// exist.
    pub async fn revoke_authority(&self, name: impl Into<String>) -> Result<bool> {
        let request = v1::RevokeAuthorityRequest { name: name.into() };
        let revoked: v1::RevokeAuthorityResponse = self.0.pool.call(Kind::Write, request).await?;
        Ok(revoked.found)
    }

    /// Revokes a grant by the id of one of its blocks, with all grants that were narrowed from this block.
    /// `expires_ms` is the time at which the grant expires, in milliseconds since 1970. Without it, the
    /// revocation is kept for ever. Returns the index of the revocation: no write with a greater index was
    /// made with one of these grants.
    pub async fn revoke_grant(&self, id: Bytes, expires_ms: Option<u64>) -> Result<u64> {
        let request = v1::RevokeGrantsRequest { ids: vec![id], expires_ms };
        let revoked: v1::RevokeGrantsResponse = self.0.pool.call(Kind::Write, request).await?;
        Ok(revoked.index)
    }

    /// Lists the grants, and the tokens that expire, which one server has seen: the first that answers.
    pub async fn used_credentials(&self) -> Result<Vec<v1::UsedCredential>> {
        Ok(self.0.pool.call(Kind::Read, v1::ListUsedCredentialsRequest {}).await?.credentials)
    }

    /// Asks whether this client's credential allows an access, such as `write` of the `service` `photo`, and
    /// why.
    pub async fn explain(
        &self,
        access: impl Into<String>,
        resource: impl Into<String>,
        name: impl Into<Bytes>,
    ) -> Result<v1::ExplainResponse> {
        let (access, resource) = (access.into(), resource.into());
        self.explain_with(v1::ExplainRequest { access, resource, name: name.into(), is_prefix: false }).await
    }

    /// Like [`explain`](Self::explain), also for all names with a prefix.
    pub async fn explain_with(&self, request: v1::ExplainRequest) -> Result<v1::ExplainResponse> {
        self.0.pool.call(Kind::Read, request).await
    }

    /// Lists everybody who has an access, or can give it. Needs the right to read the governance tables.
    pub async fn who_can(&self, question: v1::ExplainRequest) -> Result<Vec<v1::RightHolder>> {
        let (mut request, mut all) =
            (v1::WhoCanRequest { question: Some(question), from: String::new() }, Vec::new());
        loop {
            let page: v1::WhoCanResponse = self.0.pool.call(Kind::Read, request.clone()).await?;
            all.extend(page.holders);
            if page.next.is_empty() {
                return Ok(all);
            }
            request.from = page.next;
        }
    }

    /// Asks the same about a stored token, policy or role. Needs the right to read the governance tables.
    pub async fn explain_for(&self, request: v1::ExplainForRequest) -> Result<v1::ExplainForResponse> {
        self.0.pool.call(Kind::Read, request).await
    }

    /// Asks whether the intentions, or their default, let one service of the mesh call another.
    pub async fn may_call(&self, source: impl Into<String>, destination: impl Into<String>) -> Result<bool> {
        let request = v1::MayCallRequest { source: source.into(), destination: destination.into() };
        Ok(self.0.pool.call(Kind::Read, request).await?.allowed)
    }

    /// Describes this client's credential: its holder, its expiry and its rules.
    pub async fn who_am_i(&self) -> Result<v1::WhoAmIResponse> {
        self.0.pool.call(Kind::Read, v1::WhoAmIRequest {}).await
    }

    /// Refuses all grants that were issued before a time, in milliseconds since 1970. With 0 none is refused
    /// for its age.
    pub async fn refuse_grants_before(&self, issued_ms: u64) -> Result<()> {
        let request = v1::RefuseGrantsBeforeRequest { issued_ms };
        let set: v1::RefuseGrantsBeforeResponse = self.0.pool.call(Kind::Write, request).await?;
        let v1::RefuseGrantsBeforeResponse {} = set;
        Ok(())
    }

    /// Exchanges the credential of another system, such as a JWT, for a token. `method` is the auth method
    /// that accepts it.
    pub async fn login(
        &self,
        method: impl Into<String>,
        credential: impl Into<String>,
    ) -> Result<v1::LoginResponse> {
        let request = v1::LoginRequest {
            method: method.into(),
            credential: credential.into(),
            description: String::new(),
        };
        self.0.pool.for_credential()?.call(Kind::Write, request).await
    }

    /// Begins the login of a person with a browser.
    pub async fn begin_login(&self, request: v1::BeginLoginRequest) -> Result<v1::BeginLoginResponse> {
        self.0.pool.for_credential()?.call(Kind::Read, request).await
    }

    /// Ends that login, with the code from the provider.
    pub async fn finish_login(&self, request: v1::FinishLoginRequest) -> Result<v1::FinishLoginResponse> {
        self.0.pool.for_credential()?.call(Kind::Write, request).await
    }

    /// Ends the login whose token this client uses.
    pub async fn logout(&self) -> Result<()> {
        let ended: v1::LogoutResponse = self.0.pool.call(Kind::Write, v1::LogoutRequest {}).await?;
        let v1::LogoutResponse {} = ended;
        Ok(())
    }

    /// Creates the first management token, and returns its secret. It succeeds once. In a cluster that has
    /// other credentials already, it needs the right to write `governance`.
    ///
    /// With a `secret` of your own, a UUID, the token isn't lost if the call ends with an unknown outcome.
    pub async fn create_first_token(&self, secret: Option<&str>) -> Result<String> {
        let request = v1::CreateFirstTokenRequest { secret: secret.unwrap_or_default().to_owned() };
        Ok(self.0.pool.for_credential()?.call(Kind::Write, request).await?.secret)
    }
}
