//! Keeps a server's identity current: it renews the certificate, follows the cluster's CA, and records the
//! server in the cluster. Renewal needs no other server. Its part in a rotation is in [`super::rotation`].

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use spine_core::{
    Command, Dialect, State, WallTime,
    access::SecretHash,
    identity::{ClusterCa, IdentityChange, IdentityRole, Invitation, Newcomer},
};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_identity::{ClusterAuthority, Error, WrappingKey, renewal_time, update_private, write_private};
use spine_proto::v1;
use spine_registry::{
    Context, Registry,
    access::hash_secret,
    seal::{SealKeys, Sealed, SecretKey, key_in_use},
};
use spine_replica::{World, condition::PeerStatus, startup::WaitStatus, tls::server_name};
use time::OffsetDateTime;

use super::{ServerIdentity, date_time, newcomer};
use crate::{config::Config, server::certificates::Certificates};

/// Interval between two looks at the clock and at the state. A look that finds nothing to do touches no file.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same while the server waits for its record.
const FIRST_INTERVAL: Duration = Duration::from_millis(100);
/// Step by which the clock may go back behind a certificate's signing. Certificates are backdated by more.
const SET_BACK_MAX: Duration = Duration::from_mins(1);
/// Refusals after which a start goes on without the server's record. Founders refuse each other's first CA.
const REFUSALS_MAX: usize = 10;

/// Keeper of a running server's identity.
pub(crate) struct Keeper {
    pub(crate) identity: ServerIdentity,
    /// Files with the sealing keys, as configured.
    seal_keys: Vec<PathBuf>,
    pub(super) world: World,
    /// This server as the cluster records it.
    pub(super) record: Newcomer,
    public_key: Vec<u8>,
    pub(super) wrapping_key: WrappingKey,
    /// Names in its certificate.
    hosts: Vec<String>,
    current: Mutex<Current>,
    node: OnceLock<RunningNode>,
}

/// Node of the server, once the cluster has recorded it.
pub(crate) struct RunningNode {
    pub(crate) registry: Arc<dyn Registry>,
    pub(crate) condition: Arc<PeerStatus>,
}

/// Content of the identity's files.
struct Current {
    authority: ClusterAuthority,
    renew_at: OffsetDateTime,
    /// Replicated CA that was last compared with the files, and whether its rotation lasted.
    compared: Option<(Bytes, bool)>,
    has_founding_invitation: bool,
}

/// Reason why the identity isn't current.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error(transparent)]
    Files(#[from] Error),
    #[error(transparent)]
    Cluster(#[from] spine_registry::Error),
    #[error("this server isn't among the members yet")]
    NoMember,
}

impl Keeper {
    /// Reads the identity, and writes a new certificate for the ports to read, unless the stored one is good.
    pub(crate) fn open(identity: ServerIdentity, config: &Config, world: &World) -> Result<Self, Error> {
        let public_key = identity.directory.key()?.public().to_vec();
        let claim = v1::IdentityClaim {
            role: v1::IdentityRole::Server.into(),
            name: config.name.to_string(),
            public_key: public_key.clone().into(),
            token_hash: hash_secret(&identity.directory.token()?).0.to_vec().into(),
            ..v1::IdentityClaim::default()
        };
        let record = newcomer(&claim, config.datacenter.as_str().into(), world.clock.wall(), &*world.rng);
        let authority = identity.authority()?;
        identity.repair_roots(&authority)?;
        let keeper = Self {
            record: record.expect("the claim has a role and a hash"),
            current: Mutex::new(Current {
                authority,
                renew_at: OffsetDateTime::UNIX_EPOCH,
                compared: None,
                has_founding_invitation: identity.founding_invitation()?.is_some(),
            }),
            hosts: hosts(&identity, config),
            seal_keys: config.seal_keys.clone(),
            world: world.clone(),
            node: OnceLock::new(),
            wrapping_key: identity.directory.wrapping_key()?,
            identity,
            public_key,
        };
        keeper.keep_stored_certificate()?;
        keeper.renew_if_due()?;
        Ok(keeper)
    }

    /// Files with the sealing keys, the newest first.
    pub(crate) fn seal_keys(&self) -> Vec<PathBuf> {
        self.identity.seal_keys(&self.seal_keys)
    }

    /// True if an option names a sealing key, so that this server can't store another one.
    pub(super) fn has_given_seal_key(&self) -> bool {
        self.seal_keys != [self.identity.seal_key_file()]
    }

    /// CA with which this server signs.
    pub(crate) fn authority(&self) -> ClusterAuthority {
        self.current.lock().authority.clone()
    }

    /// Reads the CA again, after this server has got it from its cluster, and writes a certificate of it.
    pub(crate) fn reopen(&self) -> Result<(), Error> {
        let authority = self.identity.authority()?;
        let mut current = self.current.lock();
        current.authority = authority;
        self.renew(&mut current)
    }

    /// Waits until the cluster has recorded this server, so that its token works once it is ready.
    pub(crate) async fn record(&self, node: RunningNode, status: &WaitStatus) {
        let (registry, mut refusals) = (&*node.registry, 0);
        loop {
            match self.propose_changes(registry).await {
                Ok(()) => break,
                Err(error) if error.is_lasting() && refusals == REFUSALS_MAX => break,
                Err(error) => {
                    refusals += usize::from(error.is_lasting());
                    status.set(format!("recording this server's identity: {error}"));
                }
            }
            tokio::time::sleep(FIRST_INTERVAL).await;
        }
        self.node.get_or_init(|| node);
    }

    /// Keeps the certificates current, and after [`record`](Self::record) the cluster too.
    pub(crate) async fn run(self: Arc<Self>, certificates: Certificates) {
        // Separate loops, so that a proposal without a quorum delays no renewal.
        let files = repeat("this server's certificate can't be renewed", || async {
            let keeper = self.clone();
            let written = tokio::task::spawn_blocking(move || keeper.update_files()).await;
            if written.map_err(|error| error.to_string())?.map_err(|error| error.to_string())? {
                certificates.read_again().map_err(|error| error.to_string())?;
            }
            Ok(())
        });
        let cluster = repeat("this server's identity isn't recorded in its cluster", || async {
            let Some(node) = self.node.get() else { return Ok(()) };
            lasting(self.propose_changes(&*node.registry).await)
        });
        let rotation = repeat("the rotation of the cluster's keys can't go on", || async {
            let Some(node) = self.node.get() else { return Ok(()) };
            lasting(self.advance_rotation(node).await)
        });
        tokio::join!(files, cluster, rotation);
    }

    /// Returns true if the ports must read their files again.
    fn update_files(&self) -> Result<bool, Obstacle> {
        let followed = self.node.get().map_or(Ok(false), |node| self.follow_ca(&*node.registry));
        // The CA in the files still serves if the cluster's can't be opened.
        if self.renew_if_due()? { Ok(true) } else { followed }
    }

    fn renew_if_due(&self) -> Result<bool, Error> {
        let mut current = self.current.lock();
        let now = date_time(self.world.clock.wall());
        if !is_due(now, current.renew_at, self.identity.settings.certificate_lifetime()) {
            return Ok(false);
        }
        self.renew(&mut current).map(|()| true)
    }

    /// A machine whose clock is behind has accepted the stored certificate, and might refuse a new one.
    fn keep_stored_certificate(&self) -> Result<(), Error> {
        let mut current = self.current.lock();
        let file = self.identity.directory.certificate_file();
        let stored = spine_file::read_text(file, SMALL_FILE_BYTES_MAX).unwrap_or_default();
        let new = self.certify(&current.authority, date_time(self.world.clock.wall()))?;
        if let Some(due) = renewal_time(&stored).filter(|_| current.authority.is_equivalent(&stored, &new)) {
            current.renew_at = due;
        }
        Ok(())
    }

    fn certify(&self, authority: &ClusterAuthority, now: OffsetDateTime) -> Result<String, Error> {
        let lifetime = self.identity.settings.certificate_lifetime();
        authority.certify_server(&self.record.name, &self.public_key, self.hosts.clone(), now, lifetime)
    }

    fn renew(&self, current: &mut Current) -> Result<(), Error> {
        let now = date_time(self.world.clock.wall());
        let certificate = self.certify(&current.authority, now)?;
        write_private(&self.identity.directory.certificate_file(), certificate.as_bytes())?;
        current.renew_at = renewal_time(&certificate).unwrap_or(now);
        Ok(())
    }

    /// Takes over the cluster's CA, and stops trusting the one before when all members have done so.
    fn follow_ca(&self, registry: &dyn Registry) -> Result<bool, Obstacle> {
        let state = registry.hub().newest();
        let mut current = self.current.lock();
        // A restore may bring back an older one. This server then proposes its own, which the hosts trust.
        let Some(ca) = state.identities().ca().filter(|ca| ca.generation >= current.authority.generation())
        else {
            return Ok(false);
        };
        let is_rotating = !state.members_with_old_ca().is_empty();
        let seen = Some((ca.sealed.clone(), is_rotating));
        if current.compared == seen {
            return Ok(false);
        }
        let authority = open_ca(registry.seal_keys(), ca)?;
        let is_changed = if authority.fingerprint() == current.authority.fingerprint() {
            // Each founder has signed a root of its own for the first key. A start compares the file with it.
            update_private(&self.identity.directory.ca_file(), &current.authority.roots(is_rotating))?
        } else {
            self.identity.store_authority(&authority, &authority.roots(is_rotating))?;
            tracing::info!(
                generation = authority.generation(),
                "this server signs with the cluster's new CA"
            );
            current.authority = authority;
            current.renew_at = OffsetDateTime::UNIX_EPOCH;
            true
        };
        current.compared = seen;
        Ok(is_changed)
    }

    /// Proposes what the cluster lacks about this server.
    async fn propose_changes(&self, registry: &dyn Registry) -> Result<(), Obstacle> {
        while let Some(change) = self.next_change(registry, &registry.hub().newest())? {
            propose(registry, change).await?;
        }
        Ok(())
    }

    fn next_change(
        &self,
        registry: &dyn Registry,
        state: &State,
    ) -> Result<Option<IdentityChange>, Obstacle> {
        // The removal of an earlier member of this name would revoke a record that is made too early.
        let node = registry.status().node_id;
        state.members().find(|member| member.id == node).ok_or(Obstacle::NoMember)?;
        let mut current = self.current.lock();
        let (identities, generation) = (state.identities(), current.authority.generation());
        if identities.ca().is_none_or(|ca| ca.generation < generation) {
            return Ok(Some(IdentityChange::SetCa(seal_ca(
                registry.seal_keys(),
                key_in_use(registry)?,
                &current.authority,
            ))));
        }
        if current.has_founding_invitation {
            if let Some(secret) = self.identity.founding_invitation()? {
                let secret = SecretHash(secret.hash());
                if identities.invitation(&Invitation::id_of(&secret)).is_none() {
                    return Ok(Some(IdentityChange::Invite(founding_invitation(
                        secret,
                        self.wall(registry),
                    ))));
                }
                self.identity.forget_founding_invitation()?;
            }
            current.has_founding_invitation = false;
        }
        let is_recorded = identities.get(IdentityRole::Server, &self.record.name).is_some_and(|row| {
            let has_token = state.governance().token_with_secret(&self.record.token).is_some();
            row.key == self.record.key && row.ca_generation == generation && has_token
        });
        // The others drop the old CA once this record names the new one, so its certificate must be in use.
        if current.renew_at == OffsetDateTime::UNIX_EPOCH {
            return Ok(None);
        }
        if is_recorded {
            return Ok(self.own_keys_change(registry, state).map(IdentityChange::Keys));
        }
        let newcomer = Newcomer { now: self.wall(registry), ..self.record.clone() };
        let change = IdentityChange::RegisterServer { newcomer, ca_generation: generation };
        state.check_identity_change(&change).map_err(spine_registry::Error::Refused)?;
        Ok(Some(change))
    }

    /// Wall time for a change of identities. Such a change drops the invitations that have expired by its time, so
    /// this server's clock alone must not decide it.
    pub(super) fn wall(&self, registry: &dyn Registry) -> WallTime {
        registry.agreed_wall(self.world.clock.wall())
    }
}

fn founding_invitation(secret: SecretHash, created: WallTime) -> Invitation {
    let mut invitation = Invitation::default();
    invitation.secret = secret;
    invitation.role = IdentityRole::Server;
    invitation.is_founding = true;
    invitation.created = created;
    invitation
}

impl Obstacle {
    /// True unless the cluster only lacks a leader, or needs a moment.
    fn is_lasting(&self) -> bool {
        use spine_registry::Error::{NoSealKey, Refused};
        matches!(self, Self::Files(_) | Self::Cluster(Refused(_) | NoSealKey(_)))
    }
}

/// Text of an error that lasts.
fn lasting(result: Result<(), Obstacle>) -> Result<(), String> {
    result.err().filter(Obstacle::is_lasting).map_or(Ok(()), |error| Err(error.to_string()))
}

/// Proposes a change as this server's own.
pub(super) async fn propose(
    registry: &dyn Registry,
    change: IdentityChange,
) -> Result<(), spine_registry::Error> {
    registry.propose(&Context::new(Dialect::Internal), Command::Identity(Box::new(change))).await?.result?;
    Ok(())
}

/// Whether a certificate that is to be renewed at `renew_at`, half of its lifetime, must be renewed now.
fn is_due(now: OffsetDateTime, renew_at: OffsetDateTime, lifetime: Duration) -> bool {
    // A certificate that was signed while the clock was ahead isn't valid yet, for anybody.
    let signed = renew_at - lifetime / 2;
    now >= renew_at || now + SET_BACK_MAX < signed
}

/// Repeats a step for ever, and logs each new reason for its failure.
async fn repeat<F: Future<Output = Result<(), String>>>(failure: &str, step: impl Fn() -> F) {
    let mut logged = None;
    loop {
        let reason = step().await.err();
        if let Some(reason) = reason.as_ref().filter(|reason| logged.as_ref() != Some(*reason)) {
            tracing::error!("{failure}: {reason}");
        }
        logged = reason;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Seals a CA for the cluster's state.
pub(crate) fn seal_ca(keys: &SealKeys, by: &SecretKey, authority: &ClusterAuthority) -> ClusterCa {
    let generation = authority.generation();
    let sealed = keys.seal(by, Sealed::ClusterCa(&generation.to_string()), authority.expose().as_bytes());
    ClusterCa { generation, sealed: sealed.into() }
}

/// Opens the CA in the cluster's state.
pub(crate) fn open_ca(keys: &SealKeys, ca: &ClusterCa) -> Result<ClusterAuthority, spine_registry::Error> {
    let opened = keys.open(Sealed::ClusterCa(&ca.generation.to_string()), &ca.sealed)?;
    ClusterAuthority::parse(&opened)
        .map_err(|error| spine_registry::Error::NoSealKey(error.to_string().into()))
}

/// Names under which clients and peers reach a server.
fn hosts(identity: &ServerIdentity, config: &Config) -> Vec<String> {
    let https = config.https.as_ref().map(|https| &https.endpoint);
    let endpoints = [https, config.grpc.as_ref(), config.etcd.endpoint.as_ref(), config.peer.as_ref()];
    let addresses = endpoints.into_iter().flatten().flat_map(|it| it.binds().chain(&it.advertise));
    let mut hosts: Vec<_> = addresses
        .filter(|address| !address.is_unspecified())
        .map(|address| address.host.clone())
        .chain(["localhost", "127.0.0.1", "::1", config.name.as_str()].map(str::to_owned))
        .chain([server_name(&config.datacenter), identity.settings.advertise.clone()])
        .chain(identity.settings.certificate_names.iter().cloned())
        .collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_renewed_at_half_of_its_life_and_if_it_was_signed_in_the_future() {
        let (hours, signed) =
            (Duration::from_hours, OffsetDateTime::UNIX_EPOCH + Duration::from_hours(9_000));
        let is_due_at = |now| is_due(now, signed + hours(15 * 24), hours(30 * 24));
        assert!(!is_due_at(signed) && !is_due_at(signed - SET_BACK_MAX));
        assert!(!is_due_at(signed + hours(15 * 24 - 1)));
        assert!(is_due_at(signed + hours(15 * 24)));
        assert!(is_due_at(signed - hours(1)));
    }
}
