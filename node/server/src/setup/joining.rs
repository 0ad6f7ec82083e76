//! Joins a cluster by an invitation.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use futures::future::BoxFuture;
use spine_core::access::SecretHash;
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_identity::{
    Error, IdentityDirectory, Invitation, Role, enroll_server, grpc_addresses, write_private,
};
use spine_proto::v1;
use spine_replica::{World, predecessors_ended};

use super::{Draft, Prepared, Setup, SetupError, has_data};
use crate::{
    config::{ServerIdentity, invalid},
    identity::discovery::ask_all,
};

/// Time for which a cluster is asked that doesn't answer. It may be electing a leader.
const PATIENCE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);

impl Setup {
    /// Gets an identity from the cluster of an invitation, unless this server has one.
    ///
    /// # Errors
    /// [`SetupError`]. The invitation isn't used before the options are known to be valid.
    pub async fn join(self, invitation: Option<Invitation>, world: &World) -> Result<Prepared, SetupError> {
        self.join_with(invitation, false, world, &|note| tracing::warn!("{note}")).await
    }

    /// The same. With `replace_data` it sets the data aside, unless this machine has got them by this very
    /// invitation. `say` gets notes for the user.
    ///
    /// # Errors
    /// As there.
    #[doc(hidden)]
    pub fn join_with<'a>(
        self,
        invitation: Option<Invitation>,
        replace_data: bool,
        world: &'a World,
        say: &'a (dyn Fn(&str) + Sync),
    ) -> BoxFuture<'a, Result<Prepared, SetupError>> {
        Box::pin(async move {
            let invitation = invitation.map(|invitation| invitation.expect_role(Role::Server)).transpose()?;
            predecessors_ended().await;
            let replaces = match invitation.as_ref().filter(|_| replace_data) {
                // So the option may stay in a unit or a script.
                Some(invitation) => {
                    !ServerIdentity::read(&self.data_dir()?)?.is_some_and(|it| has_used(&it, invitation))
                }
                None => false,
            };
            let mut draft = if replaces { Draft::anew(self)? } else { Draft::open(self, world)? };
            if !draft.is_new && !Box::pin(draft.needs(invitation.as_ref())).await? {
                draft.check_move().await?;
                return draft.save();
            }
            let missing = "give the line that `spine invite server` prints, as an argument or in this file";
            let invitation = invitation.ok_or_else(|| invalid("--invitation-file", missing))?;
            if draft.has_cluster {
                let problem = "it holds the data of a server without an identity; name an empty directory, or switch \
                           that server's cluster with `spine init --founding-secret-file`, or give --replace-data";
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

            // The data and their identity stay until the cluster has accepted the keys that replace them.
            let staged = (replaces && has_data(world, draft.data_dir()))
                .then(|| StagedKeys::in_directory(draft.data_dir()));
            if replaces && staged.is_none() {
                // This removes what an interrupted restore has left.
                draft.replace_data(world, say)?;
            }
            let keys = staged.as_ref().map_or(&draft.identity.directory, |it| &it.0);
            let response = enroll(keys, &invitation, name.as_str()).await;
            let response = response.inspect_err(|error| {
                // After any other error the cluster may know the keys, and a repetition needs them.
                if let (Error::Refused(_) | Error::OtherCluster(_) | Error::PlainText(_), Some(staged)) =
                    (error, &staged)
                {
                    staged.remove();
                }
            })?;
            if let Some(given) =
                draft.given.datacenter.as_ref().filter(|given| **given != response.datacenter)
            {
                let problem =
                    format!("{given:?}, but the cluster is {:?}; leave the option out", response.datacenter);
                return Err(invalid("--datacenter", problem).into());
            }
            if let Some(staged) = staged {
                staged.replace_data(&draft, world, say)?;
            }
            draft.identity.store_enrollment(&response)?;
            draft.identity.forget_founding_invitation()?;
            draft.identity.settings.servers.clear();
            draft.identity.settings.invitation = Some(id_of(&invitation));
            draft.identity.settings.root = None;
            draft.identity.settings.recovery = None;
            // A load balancer's name must be in the certificate of each server.
            if draft.identity.settings.certificate_names.is_empty() {
                draft.identity.settings.certificate_names = response.certificate_names;
            }
            let stored = &mut draft.identity.settings.options;
            stored.datacenter = Some(response.datacenter);
            stored.governance = Some(response.mode);
            stored.join = response.peer_addresses;
            draft.save()
        })
    }
}

/// Keys with which a server joins in the place of its present identity.
struct StagedKeys(IdentityDirectory);

impl StagedKeys {
    /// They lie within that identity, where no server looks for data.
    fn in_directory(data_dir: &Path) -> Self {
        Self(IdentityDirectory::new(IdentityDirectory::within(data_dir).path().join("joining")))
    }

    /// Removes the keys, and the folder of the identity if it was made for them.
    fn remove(&self) {
        // Only their owner can read keys that are left.
        let _ = fs::remove_dir_all(self.0.path()).map(|()| self.0.path().parent().map(fs::remove_dir));
    }

    /// Sets the data aside, and makes these keys those of the draft.
    fn replace_data(&self, draft: &Draft, world: &World, say: &dyn Fn(&str)) -> Result<(), SetupError> {
        let own = &draft.identity.directory;
        let read = |from: PathBuf| {
            spine_file::read(&from, SMALL_FILE_BYTES_MAX)
                .map_err(|error| invalid("--data-dir", format!("can't read {}: {error}", from.display())))
        };
        let keys =
            [(own.key_file(), read(self.0.key_file())?), (own.token_file(), read(self.0.token_file())?)];
        // The invitation is used, so these keys stay on the disk until their copies are there.
        let folder = draft.replace_data(world, say)?;
        keys.iter().try_for_each(|(file, content)| write_private(file, content))?;
        Self::in_directory(folder.as_deref().unwrap_or(draft.data_dir())).remove();
        Ok(())
    }
}

impl Draft {
    /// True if a server that has an identity must use the invitation all the same.
    ///
    /// # Errors
    /// It belongs to another cluster.
    async fn needs(&self, invitation: Option<&Invitation>) -> Result<bool, SetupError> {
        let Some(invitation) = invitation else { return Ok(false) };
        if !self.has_cluster {
            // A founder that its cluster has refused, or a newcomer whose keys a rotation has outdated.
            let is_current = self.identity.authority()?.descends_from(invitation.fingerprint) != Some(false);
            return Ok(self.identity.settings.options.join.is_empty() || !is_current);
        }
        if is_of_other_cluster(&self.identity, invitation).await? {
            return Err(Error::OtherCluster(format!(
                "{} belongs to another cluster than the invitation; if that cluster can do without this server, give \
                 --replace-data, which sets its data aside",
                self.data_dir().display()
            ))
            .into());
        }
        Ok(false)
    }
}

/// True if the invitation is known to be of another cluster than the identity. A restored cluster is another one.
async fn is_of_other_cluster(identity: &ServerIdentity, invitation: &Invitation) -> Result<bool, Error> {
    let authority = identity.authority()?;
    let descends = authority.descends_from(invitation.fingerprint);
    if descends == Some(true) || has_used(identity, invitation) {
        return Ok(false);
    }
    // The CA may have been rotated while this server was off. Then its own is in the chain of the others.
    let answers = ask_all(&invitation.servers, authority.fingerprint()).await;
    let vouchers = authority.vouchers();
    let is_own = answers.values().flatten().any(|server| server.vouchers == vouchers);
    let has_answered = answers.values().any(|answer| matches!(answer, Ok(_) | Err(Error::OtherCluster(_))));
    // After many rotations the chain no longer reaches back to the first CAs.
    Ok(!is_own && (descends == Some(false) || has_answered))
}

fn has_used(identity: &ServerIdentity, invitation: &Invitation) -> bool {
    identity.settings.invitation == Some(id_of(invitation))
}

fn id_of(invitation: &Invitation) -> String {
    spine_core::identity::Invitation::id_of(&SecretHash(invitation.secret.hash())).to_string()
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
