//! Invitations, those that have joined with them, and the cluster's CA.

use bytes::Bytes;
use spine_proto::v1::{self, IdentityRole};

use crate::{
    error::{Kind, Result},
    pool::Caller,
};

/// Invitations, the servers, hosts and operators that have joined with them, and the cluster's CA.
#[derive(Clone, Debug)]
pub struct Identities(Caller);

impl Identities {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Makes an invitation.
    pub async fn invite(&self, request: v1::InviteRequest) -> Result<v1::InviteResponse> {
        self.0.pool.call(Kind::Write, request).await
    }

    /// Lists the invitations, with those that have ended recently.
    pub async fn invitations(&self) -> Result<Vec<v1::Invitation>> {
        Ok(self.0.pool.call(Kind::Read, v1::ListInvitationsRequest {}).await?.invitations)
    }

    /// Ends an invitation. Those that have joined with it stay.
    pub async fn revoke_invitation(&self, id: impl Into<String>) -> Result<()> {
        self.0.pool.call(Kind::Write, v1::RevokeInvitationRequest { id: id.into() }).await.map(drop)
    }

    /// Lists the servers, hosts and operators.
    pub async fn list(&self) -> Result<Vec<v1::Identity>> {
        Ok(self.0.pool.call(Kind::Read, v1::ListIdentitiesRequest {}).await?.identities)
    }

    /// Ends the identity of a host or an operator, with its token and its authority.
    pub async fn revoke(&self, role: IdentityRole, name: impl Into<String>) -> Result<()> {
        let request =
            v1::RevokeIdentityRequest { role: role.into(), name: name.into(), kept_grants: Vec::new() };
        self.0.pool.call(Kind::Write, request).await.map(drop)
    }

    /// Ends the identity of an operator, except for the grants with these ids. A repeated call adds to them.
    pub async fn revoke_operator(&self, name: impl Into<String>, kept_grants: Vec<Bytes>) -> Result<()> {
        let request =
            v1::RevokeIdentityRequest { role: IdentityRole::Operator.into(), name: name.into(), kept_grants };
        self.0.pool.call(Kind::Write, request).await.map(drop)
    }

    /// Lists the invitations, tokens and operators that stem from an operator.
    pub async fn describe_operator(&self, name: impl Into<String>) -> Result<v1::DescribeOperatorResponse> {
        self.0.pool.call(Kind::Read, v1::DescribeOperatorRequest { name: name.into() }).await
    }

    /// Creates a user of etcd's API, or gives one further prefixes. Returns its password, if it has got a new one.
    pub async fn put_etcd_user(&self, request: v1::PutEtcdUserRequest) -> Result<Option<String>> {
        let user = self.0.pool.call(Kind::Write, request).await?;
        Ok(Some(user.password).filter(|password| !password.is_empty()))
    }

    /// Reads the state of the cluster's CA, and which former servers have known its keys.
    pub async fn ca(&self) -> Result<v1::GetClusterCaResponse> {
        self.0.pool.call(Kind::Read, v1::GetClusterCaRequest {}).await
    }

    /// Reads the certificates of the CAs to trust, in PEM form. Needs no credential. Empty from a server before 0.7.0.
    pub async fn ca_certificates(&self) -> Result<String> {
        Ok(self.0.pool.call(Kind::Read, v1::DescribeRequest {}).await?.ca_certificates)
    }

    /// Replaces the cluster's CA. Returns the number of the new one.
    pub async fn rotate_ca(&self) -> Result<u32> {
        Ok(self.0.pool.call(Kind::Write, v1::RotateClusterCaRequest {}).await?.generation)
    }

    /// Begins to replace the cluster's CA and its sealing key. Returns the number of the new CA;
    /// [`ca`](Self::ca) shows the progress.
    pub async fn rotate_keys(&self, request: v1::RotateKeysRequest) -> Result<u32> {
        Ok(self.0.pool.call(Kind::Write, request).await?.generation)
    }
}
