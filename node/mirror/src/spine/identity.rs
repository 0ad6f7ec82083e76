//! Identity of the Spine cluster, to detect a mirror of it into itself.

use spine_client::Error::Refused;
use xxhash_rust::xxh3::xxh3_64;

use super::Spine;
use crate::{Error, Result, identity::Identity, services::Catalog};

impl Spine {
    /// Reads the marks that Consul's and etcd's API of this cluster show. Those that the credential may not
    /// read are left out.
    pub(crate) async fn identity(&self) -> Result<Identity> {
        let mut identity = Identity::default();
        if let Some(status) = unless_refused(self.client.members.server_status().await)? {
            // The same number as the `cluster_id` in the responses of `spine-etcd`.
            identity.id.insert(xxh3_64(status.cluster_id.as_bytes()).max(1).to_string());
        }
        identity.id.extend(unless_refused(self.client.mesh.ca().await)?.map(|ca| ca.trust_domain));
        let servers = unless_refused(self.instances("consul").await)?.unwrap_or_default();
        identity.servers.extend(servers.into_iter().map(|server| server.host.id));
        let members = unless_refused(self.client.members.list().await)?.unwrap_or_default();
        identity.addresses.extend(members.into_iter().map(|member| member.peer_address));
        Ok(identity)
    }
}

fn unless_refused<T>(result: Result<T, impl Into<Error>>) -> Result<Option<T>> {
    match result.map_err(Into::into) {
        Err(Error::Spine(Refused(_))) => Ok(None),
        result => result.map(Some),
    }
}
