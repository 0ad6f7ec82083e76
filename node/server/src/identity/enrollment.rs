//! Service `spine.v1.Enrollment`: the calls of newcomers, and the renewals of hosts and operators.
//!
//! They come without a credential. So a request is compared with the state first, and proposed only if it
//! would be accepted.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use async_trait::async_trait;
use spine_core::{
    Command, Dialect, Rejection, State,
    access::{Mode, SecretHash},
    identity::{Identity, IdentityChange, IdentityRejection, IdentityRole, Newcomer},
};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_identity::{HostCertificate, InvitationSecret, verify_proof};
use spine_proto::v1::{self, enrollment_server::EnrollmentServer};
use spine_registry::{Context, Error, Registry};
use spine_replica::raft::Peer;
use tonic::{Request, Response, Status};

use super::{date_time, keeper::Keeper, newcomer};

/// Size limit of a request. The largest has a certificate.
const REQUEST_BYTES_MAX: usize = 32 << 10;
/// Time by which the clock of a machine that restores may be behind, in milliseconds.
const CLOCK_BEHIND_MAX: u64 = 24 * 60 * 60 * 1_000;

/// Answering side of enrollments. Clones share it.
#[derive(Clone)]
pub(crate) struct Enrollment(Arc<Shared>);

struct Shared {
    keeper: Option<Arc<Keeper>>,
    own: Peer,
    has_cluster: AtomicBool,
    registry: OnceLock<Arc<dyn Registry>>,
}

impl Enrollment {
    /// Creates the service of a server that is starting. Without a keeper it supports nothing.
    pub(crate) fn new(keeper: Option<Arc<Keeper>>, own: Peer, has_cluster: bool) -> Self {
        Self(Arc::new(Shared { keeper, own, has_cluster: has_cluster.into(), registry: OnceLock::new() }))
    }

    /// Records that the server has founded or joined a cluster.
    pub(crate) fn set_member(&self) {
        self.0.has_cluster.store(true, Ordering::Relaxed);
    }

    /// Begins to answer all calls.
    pub(crate) fn set_ready(&self, registry: Arc<dyn Registry>) {
        self.0.registry.get_or_init(|| registry);
    }

    pub(crate) fn service(&self) -> EnrollmentServer<Self> {
        EnrollmentServer::new(self.clone()).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    /// Checks the proof of a request.
    fn open<T>(&self, request: &Request<T>, proof: Option<&v1::IdentityProof>) -> Result<Call<'_>, Status> {
        let keeper = self.0.keeper.as_deref().ok_or_else(unsupported)?;
        let registry =
            self.0.registry.get().ok_or_else(|| spine_native::not_ready("this server is starting"))?;
        let claim =
            proof.and_then(verify_proof).ok_or_else(|| invalid("the proof isn't signed with its key"))?;
        let newcomer =
            newcomer(&claim, registry.status().datacenter, keeper.wall(&**registry), &*keeper.world.rng);
        let newcomer =
            newcomer.ok_or_else(|| invalid("the claim lacks its role or the hash of its token"))?;
        // The server vouches for the request. The address stays, for the audit trail.
        let cx =
            Context { dialect: Dialect::Internal, credential: None, ..spine_native::context_of(request) };
        Ok(Call { keeper, registry: &**registry, cx, newcomer, public_key: claim.public_key.to_vec() })
    }
}

#[async_trait]
impl v1::enrollment_server::Enrollment for Enrollment {
    async fn describe(
        &self,
        _: Request<v1::DescribeRequest>,
    ) -> Result<Response<v1::DescribeResponse>, Status> {
        let Shared { keeper, own, has_cluster, registry } = &*self.0;
        let authority = keeper.as_ref().ok_or_else(unsupported)?.authority();
        let has_cluster = has_cluster.load(Ordering::Relaxed);
        let roots = |registry: &Arc<dyn Registry>| {
            authority.roots(!registry.hub().newest().members_with_old_ca().is_empty())
        };
        Ok(Response::new(v1::DescribeResponse {
            ca_certificates: registry.get().map_or_default(roots),
            name: own.name.clone(),
            peer_address: own.address.clone(),
            has_cluster,
            ready: Some(registry.get().is_some_and(|registry| registry.status().ready)),
            vouchers: authority.vouchers().into_iter().map(Into::into).collect(),
        }))
    }

    async fn enroll(
        &self,
        request: Request<v1::EnrollRequest>,
    ) -> Result<Response<v1::EnrollResponse>, Status> {
        let call = self.open(&request, request.get_ref().proof.as_ref())?;
        let secret = InvitationSecret::from_bytes(&request.get_ref().secret);
        let invitation = SecretHash(secret.ok_or_else(|| invalid("the secret has another length"))?.hash());
        let state = call.registry.view(&call.cx).await?;
        call.apply(&state, IdentityChange::Enroll { invitation, newcomer: call.newcomer.clone() }).await?;
        let response = call.response().map_err(|error| match error {
            // The newcomer repeats its request after an unknown outcome. The other errors would last.
            Error::Deadline(_) => error.after_write("the invitation was used"),
            other => other,
        });
        Ok(Response::new(response?))
    }

    async fn renew(
        &self,
        request: Request<v1::RenewIdentityRequest>,
    ) -> Result<Response<v1::EnrollResponse>, Status> {
        let call = self.open(&request, request.get_ref().proof.as_ref())?;
        // The response to a server has the cluster's keys, which only an invitation opens.
        if call.newcomer.role == IdentityRole::Server {
            return Err(invalid("a server renews its certificate itself").into());
        }
        let state = call.registry.view(&call.cx).await?;
        if let Some(change) = call.renewal(&state, request.get_ref()).map_err(Error::Refused)? {
            call.apply(&state, change).await?;
        }
        Ok(Response::new(call.response()?))
    }
}

/// Request whose sender has proved that it has its key.
struct Call<'a> {
    keeper: &'a Keeper,
    registry: &'a dyn Registry,
    cx: Context,
    newcomer: Newcomer,
    public_key: Vec<u8>,
}

impl Call<'_> {
    async fn apply(&self, state: &State, change: IdentityChange) -> Result<(), Error> {
        state.check_identity_change(&change)?;
        self.registry.propose(&self.cx, Command::Identity(Box::new(change))).await?.result?;
        Ok(())
    }

    /// Change that a renewal needs: that of a host which a restore has made unknown.
    fn renewal(
        &self,
        state: &State,
        request: &v1::RenewIdentityRequest,
    ) -> Result<Option<IdentityChange>, Rejection> {
        let Newcomer { role, name, token, .. } = &self.newcomer;
        let policies = match self.row(state) {
            Some(row) if row.is_revoked => {
                return Err(IdentityRejection::IdentityRevoked { role: *role, name: name.clone() }.into());
            }
            Some(_)
                if *role != IdentityRole::Host || state.governance().token_with_secret(token).is_some() =>
            {
                return Ok(None);
            }
            Some(row) => row.policies.clone(),
            None => {
                let is_rotating = !state.members_with_old_ca().is_empty();
                let (authority, certificate) = (self.keeper.authority(), &request.certificate);
                let chain: Vec<_> = request.chain.iter().map(AsRef::as_ref).collect();
                let host = authority.read_host(certificate, is_rotating);
                let host = host.or_else(|| authority.read_later_host(certificate, &chain));
                let host = host.filter(|host| host.name == **name && host.public_key == self.public_key);
                let unknown = IdentityRejection::UnknownIdentity { role: *role, name: name.clone() };
                host.ok_or(unknown)?.policies.into_iter().map(Arc::from).collect()
            }
        };
        Ok(Some(IdentityChange::Return { newcomer: self.newcomer.clone(), policies }))
    }

    /// Row of the sender, if it has the sender's key.
    fn row<'s>(&self, state: &'s State) -> Option<&'s Identity> {
        let Newcomer { role, name, key, .. } = &self.newcomer;
        state.identities().get(*role, name).filter(|row| row.key == *key)
    }

    /// Response to a sender that the cluster has accepted.
    fn response(&self) -> Result<v1::EnrollResponse, Error> {
        let (state, authority) = (self.registry.hub().newest(), self.keeper.authority());
        // This server takes a new CA over within a second. A newcomer must not be left with the old one.
        if state.identities().ca().is_some_and(|ca| ca.generation > authority.generation()) {
            return Err(Error::Deadline("this server takes over the cluster's new CA".into()));
        }
        let further = |kind: &str| {
            let addresses =
                state.members().filter_map(|member| state.addresses_of(&member.name).remove(kind));
            addresses.map(|address| address.to_string()).collect()
        };
        let access = &state.governance().settings().content;
        let mode = match self.newcomer.role {
            _ if access.dry_run => Mode::Open,
            // A linked cluster learns from this only whether everybody may find the services.
            IdentityRole::Cluster if access.has_public_discovery() => Mode::Writes,
            IdentityRole::Cluster | IdentityRole::Server | IdentityRole::Host | IdentityRole::Operator => {
                access.mode
            }
        };
        let mut response = v1::EnrollResponse {
            datacenter: self.newcomer.datacenter.to_string(),
            ca_certificates: authority.roots(!state.members_with_old_ca().is_empty()),
            grpc_addresses: grpc_addresses(&state),
            https_addresses: further("https"),
            etcd_urls: further(spine_etcd::ADDRESS_NAME),
            peer_addresses: state.members().map(|member| member.peer_address.to_string()).collect(),
            mode: mode.as_str().to_owned(),
            recovery_key: state.identities().recovery().map_or_default(|it| it.public_key.clone()),
            restored_ms: authority.restored_at().0,
            vouchers_after_ms: authority
                .restored_at()
                .0
                .max(self.newcomer.now.0.saturating_sub(CLOCK_BEHIND_MAX)),
            ..v1::EnrollResponse::default()
        };
        match self.newcomer.role {
            // Its keys would be outdated before it has started.
            IdentityRole::Server if state.identities().rotation().is_some() => {
                return Err(Error::Deadline("the cluster replaces its keys".into()));
            }
            IdentityRole::Server => {
                response.certificate_names.clone_from(&self.keeper.identity.settings.certificate_names);
                response.authority = authority.expose();
                let keys = self
                    .keeper
                    .seal_keys()
                    .into_iter()
                    .map(|file| spine_file::read(file, SMALL_FILE_BYTES_MAX).map(Into::into));
                let unreadable =
                    |error| Error::NoSealKey(format!("this server can't read its key: {error}").into());
                response.seal_keys = keys.collect::<Result<_, _>>().map_err(unreadable)?;
            }
            IdentityRole::Host => {
                let row = self.row(&state).ok_or_else(|| invalid("another host has just taken this name"))?;
                let host = HostCertificate {
                    name: self.newcomer.name.to_string(),
                    public_key: self.public_key.clone(),
                    policies: row.policies.iter().map(ToString::to_string).collect(),
                };
                let lifetime = self.keeper.identity.settings.certificate_lifetime();
                let certificate = authority.certify_host(&host, date_time(self.newcomer.now), lifetime);
                response.certificate = certificate.map_err(|error| invalid(&error.to_string()))?;
            }
            IdentityRole::Operator | IdentityRole::Cluster => {}
        }
        Ok(response)
    }
}

/// Addresses of the members' native API.
pub(super) fn grpc_addresses(state: &State) -> Vec<String> {
    state
        .members()
        .map(|member| member.grpc_address.to_string())
        .filter(|address| !address.is_empty())
        .collect()
}

pub(super) fn invalid(problem: &str) -> Error {
    Error::Refused(Rejection::Invalid(problem.into()))
}

pub(super) fn unsupported() -> Error {
    Error::Unsupported("invitations, on a server that `spine init` or `spine join` hasn't set up".into())
}
