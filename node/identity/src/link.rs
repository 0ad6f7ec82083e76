//! Identity of a cluster at another one, whose services it imports. It is a value and no directory, because all servers
//! of the importer share it.

use serde::{Deserialize, Serialize};
use spine_proto::v1;
use tonic::transport::Channel;

use crate::{
    Error, IdentityKey, Invitation, Role,
    connection::{Trust, channel},
    derive,
    enrollment::{ask_any, ask_own_cluster, grpc_addresses},
    lineage::Lineage,
    sha256,
};

/// Addresses of the exporter's servers that are kept. The exporter chooses them.
const SERVERS_MAX: usize = 16;

/// Key and token of an importer, and what it knows of the exporter. It has no `Debug` output.
#[derive(Clone, Serialize, Deserialize)]
pub struct LinkIdentity {
    name: String,
    /// Key and token follow from it.
    seed: [u8; 32],
    /// Address of a load balancer, which replaces those of the servers.
    via: Option<String>,
    servers: Vec<String>,
    /// CAs of the exporter, in PEM form.
    roots: String,
    lineage: Lineage,
}

impl LinkIdentity {
    /// Uses an invitation. Returns the identity, and the exporter's mode of access control.
    ///
    /// The key follows from the invitation and a secret of the importer, so the call can be repeated at any of its
    /// servers, and nothing needs to be stored before it.
    ///
    /// # Errors
    /// The exporter can't be reached, or refuses.
    pub async fn enroll(
        invitation: &Invitation,
        own_secret: &[u8],
        via: Option<String>,
    ) -> Result<(Self, String), Error> {
        let new = Self {
            name: invitation.name.clone().unwrap_or_default(),
            seed: derive(&sha256(own_secret), &format!("link {}", hex::encode(invitation.secret.expose()))),
            via,
            servers: invitation.servers.iter().take(SERVERS_MAX).cloned().collect(),
            roots: String::new(),
            lineage: Lineage::default(),
        };
        let request = v1::EnrollRequest {
            secret: invitation.secret.expose().to_vec().into(),
            proof: Some(new.proof()?),
        };
        let response = ask_any(&new.addresses(), &Trust::Pinned(invitation.fingerprint), |mut client| {
            let request = request.clone();
            async move { client.enroll(request).await }
        })
        .await?;
        Ok((new.with(&response), response.mode))
    }

    /// Asks the exporter, or a cluster that was restored from its backup, for the present CAs and addresses. `None` if
    /// they are the known ones.
    ///
    /// # Errors
    /// The exporter can't be reached, or has revoked the identity.
    pub async fn renewed(&self) -> Result<Option<Self>, Error> {
        let request = v1::RenewIdentityRequest { proof: Some(self.proof()?), ..Default::default() };
        let response =
            ask_own_cluster(&self.lineage, &Trust::roots(&self.roots), &self.addresses(), |mut client| {
                let request = request.clone();
                async move { client.renew(request).await }
            })
            .await?;
        let new = self.with(&response);
        let is_same =
            new.roots == self.roots && new.servers == self.servers && new.lineage.is_like(&self.lineage);
        Ok((!is_same).then_some(new))
    }

    /// Addresses at which the exporter's native API is reached.
    pub fn addresses(&self) -> Vec<String> {
        grpc_addresses(if self.via.is_some() { self.via.as_slice() } else { &self.servers })
    }

    /// Connects to one of them. The channel has one connection, and opens no other.
    ///
    /// # Errors
    /// The server doesn't answer, or has the certificate of another CA.
    pub async fn connect(&self, address: &str) -> Result<Channel, Error> {
        channel(address, &Trust::roots(&self.roots)).await
    }

    /// Secret of the token with which the exporter is called.
    pub fn token(&self) -> String {
        let bytes = *derive(&self.seed, "token").first_chunk().expect("there are 32 bytes");
        uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
    }

    fn proof(&self) -> Result<v1::IdentityProof, Error> {
        let unusable = || Error::Refused("no key follows from this invitation; ask for a new one".into());
        IdentityKey::from_seed(&derive(&self.seed, "key")).ok_or_else(unusable)?.prove(v1::IdentityClaim {
            role: v1::IdentityRole::from(Role::Cluster).into(),
            name: self.name.clone(),
            token_hash: sha256(self.token().as_bytes()).to_vec().into(),
            ..v1::IdentityClaim::default()
        })
    }

    fn with(&self, response: &v1::EnrollResponse) -> Self {
        let told: Vec<_> = response.grpc_addresses.iter().take(SERVERS_MAX).cloned().collect();
        Self {
            // The first server of a restored cluster may answer before it is listed.
            servers: if told.is_empty() { self.servers.clone() } else { told },
            roots: response.ca_certificates.clone(),
            lineage: Lineage::of(response),
            ..self.clone()
        }
    }
}
