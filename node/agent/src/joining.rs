//! Joining a cluster with an invitation, and the settings that follow from the host's identity.

use std::path::Path;

use sha2::{Digest, Sha256};
use spine_identity::{Enrolled, Error, Fingerprint, IdentityDirectory, Invitation, renew_or_enroll};
use spine_replica::tls::PemFile;
use tokio::time::sleep;

use super::{
    AgentError,
    host::{RETRY_DELAY, Waiting},
    options::{AgentCredential, Settings, machine_name},
    servers::ServerAddress,
    tokens::TokenKind,
};

/// File of the identity with the fingerprint of the invitation that the host has used. A launch template
/// keeps that invitation for longer than the chain of a certificate names its CA.
const FIRST_CA: &str = "first-ca";
/// Length of a public key of P-256.
const PUBLIC_KEY_BYTES: usize = 65;

/// Reads the identity of this host, or gets one with its invitation. `None` if it has neither. Waits while
/// no server answers.
pub(super) async fn join(settings: &Settings) -> Result<Option<Enrolled>, AgentError> {
    let directory = IdentityDirectory::within(&settings.data_dir);
    let name = settings.name.as_str();
    let Some(enrolled) = directory.enrolled()? else {
        let Some(invitation) = &settings.invitation else { return Ok(None) };
        return Ok(Some(enroll(&directory, invitation, name).await?));
    };
    if let Some(invitation) = &settings.invitation
        && !may_be_of_same_cluster(&directory, invitation).await?
    {
        return Err(AgentError::Identity(Error::OtherCluster(format!(
            "the invitation is of another cluster than the one that this host has joined; start without it, or \
             remove {} to join that cluster",
            directory.path().display()
        ))));
    }
    if settings.is_setup_only && settings.invitation.is_some() {
        tracing::warn!("this machine has joined before, as {name}, so the invitation isn't used");
    }
    if settings.is_setup_only && !settings.servers.is_empty() {
        // The agent's unit has no options, so after a move of all servers it finds them only in the identity.
        let given: Vec<_> = settings.servers.iter().map(ToString::to_string).collect();
        return Ok(Some(spine_identity::renew(&directory, &given).await?));
    }
    if settings.name_is_from_identity && !machine_name().eq_ignore_ascii_case(name) {
        tracing::warn!(
            "this machine is called {}, and its node stays {name}, as which it has joined; to keep that name give \
             --name {name}, and {}",
            machine_name(),
            way_to_rename(&settings.data_dir)
        );
    }
    Ok(Some(enrolled))
}

/// Tells how a host that has joined gets another name.
pub(super) fn way_to_rename(data_dir: &Path) -> String {
    format!(
        "to change it remove `identity` and `node-id` in {}, and join with a new invitation",
        data_dir.display()
    )
}

async fn enroll(
    directory: &IdentityDirectory,
    invitation: &Invitation,
    name: &str,
) -> Result<Enrolled, Error> {
    let first_ca = directory.path().join(FIRST_CA);
    spine_identity::write_private(&first_ca, invitation.fingerprint.to_string().as_bytes())?;
    let mut waiting = Waiting::default();
    loop {
        match spine_identity::enroll(directory, invitation, name).await {
            Err(error) if error.is_temporary() => {
                waiting.because("the agent waits for a server that takes its invitation", error.to_string());
                sleep(RETRY_DELAY).await;
            }
            Err(error) => {
                // The next invitation replaces a file that stays.
                let _ = std::fs::remove_file(first_ca);
                return Err(error);
            }
            Ok(enrolled) => {
                tracing::info!(node = name, "this host has joined the cluster");
                return Ok(enrolled);
            }
        }
    }
}

/// Returns false only if the servers have shown that the invitation is of another cluster.
async fn may_be_of_same_cluster(
    directory: &IdentityDirectory,
    invitation: &Invitation,
) -> Result<bool, Error> {
    if knows(directory, invitation.fingerprint)? {
        return Ok(true);
    }
    // The CA may have been rotated while this host was off.
    match renew_or_enroll(directory, &invitation.servers, Some(invitation)).await {
        // The host's programs need the agent also while its servers are away.
        Err(error) if error.is_temporary() => {
            tracing::warn!(
                %error,
                "the invitation names an unknown CA, and is ignored; to join by it, stop the agent and remove {}",
                directory.path().display()
            );
            Ok(true)
        }
        Ok(_) | Err(_) => knows(directory, invitation.fingerprint),
    }
}

/// Returns true if this is a present or an earlier CA of the host's cluster.
fn knows(directory: &IdentityDirectory, fingerprint: Fingerprint) -> Result<bool, Error> {
    let wanted = fingerprint.to_string();
    let first = directory.read(&directory.path().join(FIRST_CA), |text| Some(text.to_owned()))?;
    let is_in = |file: &Path| {
        let known = PemFile::new("--data-dir", file).authorities();
        known.iter().flat_map(|known| &known.roots).any(|ca| {
            let key = ca.subject_public_key_info.last_chunk::<PUBLIC_KEY_BYTES>();
            key.is_some_and(|key| hex::encode(Sha256::digest(key)) == wanted)
        })
    };
    Ok(first.as_ref() == Some(&wanted) || is_in(&directory.ca_file()) || is_in(&directory.certificate_file()))
}

/// Fills in what the options leave open.
pub(super) fn complete(settings: &mut Settings, enrolled: &Enrolled) -> Result<(), AgentError> {
    let directory = IdentityDirectory::within(&settings.data_dir);
    if settings.servers.is_empty() {
        settings.servers = addresses(enrolled);
    }
    if settings.servers.is_empty() {
        return Err(AgentError::Refused("its servers have no HTTPS port; give them --https-addr".to_owned()));
    }
    for server in &mut settings.servers {
        server.tls = true;
    }
    let tls = &mut settings.tls;
    if tls.ca.is_none() {
        tls.ca = Some(directory.ca_file());
        tls.server_name = Some(enrolled.server_name());
    }
    tls.certificate.get_or_insert((directory.certificate_file(), directory.key_file()));
    // Only the agent's own calls get this token. It would let every program of the host change the node.
    let token = settings.identity_token.insert(directory.token()?.as_str().into()).clone();
    settings.credentials.entry(TokenKind::Agent).or_insert(AgentCredential::Token(token));
    Ok(())
}

/// HTTPS addresses of the servers.
pub(super) fn addresses(enrolled: &Enrolled) -> Vec<ServerAddress> {
    let addresses = enrolled.https_addresses.iter().filter_map(|address| address.parse().ok());
    addresses.map(|at| ServerAddress { tls: true, at }).collect()
}
