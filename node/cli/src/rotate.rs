//! `spine rotate`: replaces the cluster's CA and its sealing key. The servers do the work; this begins it, and waits.

mod recovery_file;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use spine_client::{Client, Error, proto as v1};
use spine_core::{access::SecretHash, identity::Invitation};
use spine_identity::FoundingSecret;
use tokio::time::{Instant, sleep};

use self::recovery_file::Replacement;
use crate::{Connection, Printing, Streams, context, exit::Failure, print};

/// Interval between two looks at the progress.
const INTERVAL: Duration = Duration::from_millis(250);
/// Time without progress after which the command stops waiting.
const PATIENCE: Duration = Duration::from_mins(2);
/// Time without progress after which it says why.
const STALLED_AFTER: Duration = Duration::from_secs(10);
const ADVICE: &str = "start the servers that are down, or remove those that are lost. The rotation goes on without this \
                      command; run `spine rotate` again to follow it";

/// Replace the cluster's CA and its sealing key, and shut out the servers that were removed. No server restarts.
/// Run it again to continue after an interruption.
#[derive(Args, Debug)]
pub struct Rotate {
    #[command(flatten)]
    recovery: Replacement,
    /// New founding secret for servers that start unattended. It is written if the file doesn't exist
    #[arg(long, value_name = "FILE")]
    founding_secret_file: Option<PathBuf>,
    /// Go on although servers were started with a founding secret. New ones need an invitation from now on
    #[arg(long, conflicts_with = "founding_secret_file")]
    without_founding_secret: bool,
    /// Don't ask before invitations or grants end
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

impl Rotate {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.clone().consistent().client(streams).await?;
        let mut keys = client.identities().ca().await?;
        if keys.generation == 0 {
            let problem = "this cluster has no CA of its own; `spine seal rotate` replaces its sealing key";
            return Err(Failure::NotFound(problem.into()));
        }
        self.recovery.check_is_new()?;
        if self.founding_secret_file.is_some() && self.founding_secret_file.as_deref() == self.recovery.path()
        {
            return Err(Failure::Usage(
                "the servers must not get the recovery file; name another file for the founding secret"
                    .into(),
            ));
        }
        let is_resumed = keys.rotation.is_some();
        if is_resumed {
            writeln!(streams.err, "a rotation is under way")?;
            keys = wait(&client, streams).await?;
        }
        let former = [&keys.ca_key_known_to[..], &keys.seal_key_known_to].concat();
        // A command that names a new file has done its work once the cluster uses that file.
        let uses_secret = match &self.founding_secret_file {
            Some(file) => Some(founding_invitation(&client, file).await?.is_some_and(|it| !it.revoked)),
            None => None,
        };
        let uses_files =
            [self.recovery.is_in_use(&keys), uses_secret].into_iter().flatten().reduce(|a, b| a && b);
        if !(uses_files.unwrap_or(is_resumed) && former.is_empty()) {
            self.begin(&client, &keys, streams).await?;
            keys = wait(&client, streams).await?;
        } else if !is_resumed && self.recovery.path().is_none() {
            let problem = "the cluster has this founding secret already, so nothing was replaced; name a file for a new one";
            return Err(Failure::GuardFailed(problem.into()));
        } else if !is_resumed {
            let note = "an earlier rotation has brought that file, so nothing was replaced now; to rotate again, name a new one";
            writeln!(streams.err, "note: {note}")?;
            // That command may have been interrupted before its last steps.
            context::renew(&self.connection, streams).await?;
            return wait_for_backup(&self.connection, &client, keys.rotated_index(), streams).await;
        }
        if !keys.seal_key_known_to.is_empty() {
            let servers = keys.seal_key_known_to.join(", ");
            return Err(Failure::Other(format!(
                "{servers} left during the rotation, and knows the new keys; rotate again, with a new file for any founding secret"
            )));
        }
        context::renew(&self.connection, streams).await?;
        self.report(&keys, !former.is_empty(), streams)?;
        wait_for_backup(&self.connection, &client, keys.rotated_index(), streams).await
    }

    async fn begin(
        &self,
        client: &Client,
        keys: &v1::GetClusterCaResponse,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let plan = self.recovery.plan(&self.connection, client, keys).await?;
        let mut effects = plan.as_ref().map_or_default(|plan| plan.effects.clone());
        let invitations = client.identities().invitations().await?.into_iter();
        let open =
            invitations.filter(|it| it.role() == v1::IdentityRole::Server && crate::invite::is_open(it));
        effects
            .extend(open.map(|invitation| format!("this ends the invitation {} for servers", invitation.id)));
        if let Some(file) = self.founding_secret_file.as_deref().filter(|file| file.exists()) {
            effects.push(format!(
                "{} exists, and its content becomes the founding secret: whoever knows it can add a server",
                file.display()
            ));
        }
        streams.announce(&effects, self.yes)?;
        let secret =
            self.founding_secret_file.as_deref().map(spine_server::setup::new_founding_secret).transpose()?;
        let mut request = v1::RotateKeysRequest {
            founding_secret: secret.map_or_default(|secret| secret.expose()),
            without_founding_secret: self.without_founding_secret,
            ..v1::RotateKeysRequest::default()
        };
        if let Some(plan) = plan {
            plan.write(&mut request)?;
        }
        client.identities().rotate_keys(request).await?;
        Ok(())
    }

    fn report(
        &self,
        keys: &v1::GetClusterCaResponse,
        had_former: bool,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let line = format!("the cluster has a new sealing key, and a new CA, number {}", keys.generation);
        print::brief(
            streams,
            self.printing.output,
            &serde_json::json!({ "generation": keys.generation }),
            line,
        )?;
        if let Some(file) = self.recovery.path() {
            writeln!(
                streams.err,
                "note: {} is the cluster's recovery file now; move it to a safe place",
                file.display()
            )?;
        }
        if let Some(file) = &self.founding_secret_file {
            writeln!(
                streams.err,
                "note: give the servers the founding secret in {}; the former one has ended",
                file.display()
            )?;
        }
        if had_former {
            writeln!(
                streams.err,
                "note: a removed server still knows what it has read: the values of secrets, the credentials for backups, and \
                 the key of the mesh's CA, which `spine ca rotate` replaces"
            )?;
        }
        Ok(())
    }
}

/// Invitation of the founding secret in a file. `None` if the file has no secret that the cluster knows.
async fn founding_invitation(client: &Client, file: &Path) -> Result<Option<v1::Invitation>, Error> {
    let Ok(secret) = FoundingSecret::read(file) else { return Ok(None) };
    let id = Invitation::id_of(&SecretHash(secret.invitation_secret().hash()));
    Ok(client.identities().invitations().await?.into_iter().find(|invitation| *invitation.id == *id))
}

/// Prints each step until the rotation has ended.
async fn wait(client: &Client, streams: &mut Streams<'_>) -> Result<v1::GetClusterCaResponse, Failure> {
    let (mut shown, mut since, mut is_explained) = (String::new(), Instant::now(), false);
    while since.elapsed() < PATIENCE {
        if since.elapsed() > STALLED_AFTER && !shown.is_empty() && !std::mem::replace(&mut is_explained, true)
        {
            writeln!(streams.err, "note: still at step {shown}; {ADVICE}")?;
        }
        match client.identities().ca().await {
            Ok(keys) => match step(&keys) {
                None => return Ok(keys),
                Some(step) if step == shown => {}
                Some(step) => {
                    writeln!(streams.err, "{step}")?;
                    (shown, since, is_explained) = (step, Instant::now(), false);
                }
            },
            Err(error @ Error::Refused(_)) => return Err(error.into()),
            // A server may restart meanwhile.
            Err(_) => {}
        }
        sleep(INTERVAL).await;
    }
    Err(Failure::Other(format!("the rotation isn't finished ({shown}); {ADVICE}")))
}

/// Present step of a rotation. `None` if none is under way.
pub(crate) fn step(keys: &v1::GetClusterCaResponse) -> Option<String> {
    let rotation = keys.rotation.as_ref()?;
    Some(if !rotation.lacking_seal_key.is_empty() {
        format!("1/3 storing the sealing key on {}", rotation.lacking_seal_key.join(", "))
    } else if keys.generation < rotation.generation {
        "2/3 sealing everything with it".to_owned()
    } else if keys.waiting_for.is_empty() {
        "3/3 ending the trust in the old CA".to_owned()
    } else {
        format!("3/3 making certificates of the new CA on {}", keys.waiting_for.join(", "))
    })
}

/// Waits until the leader has a backup with the new keys, if it writes any.
async fn wait_for_backup(
    connection: &Connection,
    client: &Client,
    index: u64,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let schedule = async || {
        let leader =
            client.members.list().await?.into_iter().find(|member| member.leader).ok_or(Error::NoLeader)?;
        let diagnosis = connection.member(client, &leader.name, &leader.grpc_address).diagnose().await?;
        Ok::<_, Error>(diagnosis.upkeep.and_then(|upkeep| upkeep.backups.or(upkeep.local_backups)))
    };
    let end = Instant::now() + PATIENCE;
    let problem = loop {
        match schedule().await {
            Ok(None) => {
                return Ok(writeln!(
                    streams.err,
                    "note: no backups are scheduled; save one: spine snapshot save FILE"
                )?);
            }
            Ok(Some(backups)) if backups.index >= index => {
                return Ok(writeln!(streams.err, "a backup with the new keys is written")?);
            }
            Ok(Some(backups)) if backups.failing => break "backups fail".to_owned(),
            Ok(Some(_)) if Instant::now() > end => break "the backup isn't written yet".to_owned(),
            Ok(Some(_)) | Err(Error::NoLeader) if Instant::now() <= end => sleep(INTERVAL).await,
            other => {
                break other.err().map_or_else(String::new, |error| {
                    format!("the leader can't be asked for its backup: {error}")
                });
            }
        }
    };
    // The keys are replaced, and a repetition would only replace them again.
    Ok(writeln!(streams.err, "warning: {problem}; see `spine doctor`")?)
}
