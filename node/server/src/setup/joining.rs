//! Joins a cluster by an invitation.

use std::time::Duration;

use spine_identity::{Error, IdentityDirectory, Invitation, Role, enroll_server, grpc_addresses};
use spine_proto::v1;
use spine_replica::{World, internal::predecessors_ended};

use super::{Draft, Prepared, Setup, SetupError};
use crate::config::invalid;

/// Time for which a cluster is asked that doesn't answer. It may be electing a leader.
const PATIENCE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);

impl Setup {
    /// Gets an identity from the cluster of an invitation, unless this server has one.
    ///
    /// # Errors
    /// [`SetupError`]. The invitation isn't used before the options are known to be valid.
    pub async fn join(self, invitation: Option<Invitation>, world: &World) -> Result<Prepared, SetupError> {
        let invitation = invitation.map(|invitation| invitation.expect_role(Role::Server)).transpose()?;
        predecessors_ended().await;
        let mut draft = Draft::open(self, world)?;
        // A founder that its cluster has refused still needs an invitation.
        let is_unsettled = !draft.has_cluster && draft.identity.settings.options.join.is_empty();
        if !draft.is_new && (invitation.is_none() || !is_unsettled) {
            return draft.save();
        }
        let missing = "give the line that `spine invite server` prints, as an argument or in this file";
        let invitation = invitation.ok_or_else(|| invalid("--invitation-file", missing))?;
        if draft.has_cluster {
            let problem = "it holds the data of a server without an identity; name an empty directory, or switch \
                           that server's cluster with `spine init --founding-secret-file`";
            return Err(invalid("--data-dir", problem).into());
        }
        let addresses = grpc_addresses(&invitation.servers);
        let other = tokio::net::lookup_host(addresses.first().map_or("", String::as_str)).await.ok();
        draft.find_address(other.and_then(|mut found| Some(found.next()?.ip())))?;
        let stored = &mut draft.identity.settings.options;
        stored.name = stored.name.take().or_else(|| invitation.name.clone());
        // They stand in for what the cluster will send, so that the other options can be checked.
        stored.join = addresses;
        stored.governance = Some("open".to_owned());
        let name = draft.config()?.name;

        let response = enroll(&draft.identity.directory, &invitation, name.as_str()).await?;
        if let Some(given) = draft.given.datacenter.as_ref().filter(|given| **given != response.datacenter) {
            let problem =
                format!("{given:?}, but the cluster is {:?}; leave the option out", response.datacenter);
            return Err(invalid("--datacenter", problem).into());
        }
        draft.identity.store_enrollment(&response)?;
        draft.identity.forget_founding_invitation()?;
        draft.identity.settings.servers.clear();
        draft.identity.settings.root = None;
        let stored = &mut draft.identity.settings.options;
        stored.datacenter = Some(response.datacenter);
        stored.governance = Some(response.mode);
        stored.join = response.peer_addresses;
        draft.save()
    }
}

async fn enroll(
    directory: &IdentityDirectory,
    invitation: &Invitation,
    name: &str,
) -> Result<v1::EnrollResponse, Error> {
    let end = tokio::time::Instant::now() + PATIENCE;
    loop {
        match enroll_server(directory, invitation, name).await {
            Err(error) if error.is_temporary() && tokio::time::Instant::now() < end => {
                tokio::time::sleep(PAUSE).await;
            }
            answer => return answer,
        }
    }
}
