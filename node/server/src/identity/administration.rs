//! Service `spine.v1.Identities`: invitations, those that have joined, and the cluster's CA.

use std::sync::Arc;

use async_trait::async_trait;
use spine_core::{
    Command, GovernanceTables, State, WallTime,
    access::{Access, BUILTIN_POLICIES, Need, Resource, SecretHash},
    identity::{
        ClusterCaStatus, Identity, IdentityChange, IdentityRejection, IdentityRole, Invitation, KeysChange,
        ListIdentities, ListInvitations,
    },
};
use spine_identity::{InvitationSecret, Role};
use spine_native::context_of;
use spine_proto::v1::{self, identities_server::IdentitiesServer};
use spine_registry::{
    Context, Error, Read, Registry,
    seal::key_in_use,
    secrets::{is_sealed_by, rotate_seal},
};
use tonic::{Request, Response, Status};

use super::{
    core_role,
    enrollment::{grpc_addresses, invalid, unsupported},
    keeper::{Keeper, open_ca, seal_ca},
    rotation::lacking_seal_key,
};

/// Size limit of a request. The largest has the ids of kept grants.
const REQUEST_BYTES_MAX: usize = 128 << 10;

type Answer<T> = Result<Response<T>, Status>;

pub(crate) struct Administration {
    registry: Arc<dyn Registry>,
    keeper: Option<Arc<Keeper>>,
}

impl Administration {
    /// Creates the service. Without a keeper it makes no invitations, and rotates nothing.
    pub(crate) fn new(registry: Arc<dyn Registry>, keeper: Option<Arc<Keeper>>) -> Self {
        Self { registry, keeper }
    }

    pub(crate) fn service(self) -> IdentitiesServer<Self> {
        IdentitiesServer::new(self).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    /// Stores a new invitation, and returns it with its secret.
    pub(crate) async fn create_invitation(
        &self,
        cx: &Context,
        request: v1::InviteRequest,
    ) -> Result<v1::InviteResponse, Error> {
        let state = self.state_for_change(cx).await?;
        let keeper = self.keeper.as_ref().ok_or_else(unsupported)?;
        let (role, secret) = (decode_role(request.role())?, InvitationSecret::random());
        let invitation = decode_invitation(&state, &request, &secret, keeper.wall(&*self.registry))?;
        self.propose(cx, IdentityChange::Invite(invitation.clone())).await?;
        let text = spine_identity::Invitation {
            role,
            name: Some(request.names).filter(|name| !name.is_empty() && !name.ends_with('*')),
            servers: grpc_addresses(&state),
            fingerprint: keeper.authority().fingerprint(),
            secret,
        };
        let invitation = Some(encode_invitation(&state, &invitation));
        Ok(v1::InviteResponse { text: text.expose(), invitation })
    }

    async fn propose(&self, cx: &Context, change: IdentityChange) -> Result<(), Error> {
        self.registry.propose(cx, Command::Identity(Box::new(change))).await?.result?;
        Ok(())
    }

    /// Requires write access to these resources also in the mode `open` and in a dry run, because a credential or
    /// a key that the sender gets outlasts both.
    async fn require_in_every_mode(
        &self,
        cx: &Context,
        action: &str,
        resources: &[Resource],
    ) -> Result<(), Status> {
        let view = self.registry.consistent_view(cx).await?;
        for resource in resources {
            let need = Need::unnamed(Access::Write, *resource);
            if view.allows_protected(&need) && !view.explain(&need).allowed {
                let reason =
                    format!("{action} needs a management token in every mode; run the command on a server");
                return Err(Status::permission_denied(reason));
            }
            view.require(need)?;
        }
        Ok(())
    }

    /// Returns the present state to a sender that may change identities.
    async fn state_for_change(&self, cx: &Context) -> Result<Arc<State>, Error> {
        self.registry
            .consistent_view(cx)
            .await?
            .require(Need::unnamed(Access::Write, Resource::Governance))?;
        Ok(self.registry.hub().newest())
    }
}

#[async_trait]
impl v1::identities_server::Identities for Administration {
    async fn invite(&self, request: Request<v1::InviteRequest>) -> Answer<v1::InviteResponse> {
        let (cx, request) = (context_of(&request), request.into_inner());
        if self.keeper.is_some() {
            let resources: &[_] = match request.role() {
                v1::IdentityRole::Server => &[Resource::Governance, Resource::Operator],
                _ => &[Resource::Governance],
            };
            self.require_in_every_mode(&cx, "inviting", resources).await?;
        }
        Ok(Response::new(self.create_invitation(&cx, request).await?))
    }

    async fn list_invitations(
        &self,
        request: Request<v1::ListInvitationsRequest>,
    ) -> Answer<v1::ListInvitationsResponse> {
        let found = self.registry.read(&context_of(&request), &ListInvitations, None).await?.value;
        let state = self.registry.hub().newest();
        let invitations = found.iter().map(|invitation| encode_invitation(&state, invitation)).collect();
        Ok(Response::new(v1::ListInvitationsResponse { invitations }))
    }

    async fn revoke_invitation(
        &self,
        request: Request<v1::RevokeInvitationRequest>,
    ) -> Answer<v1::RevokeInvitationResponse> {
        let change = IdentityChange::RevokeInvitation(request.get_ref().id.as_str().into());
        self.propose(&context_of(&request), change).await?;
        Ok(Response::new(v1::RevokeInvitationResponse {}))
    }

    async fn list_identities(
        &self,
        request: Request<v1::ListIdentitiesRequest>,
    ) -> Answer<v1::ListIdentitiesResponse> {
        let found = self.registry.read(&context_of(&request), &ListIdentities, None).await?.value;
        Ok(Response::new(v1::ListIdentitiesResponse {
            identities: found.iter().map(encode_identity).collect(),
        }))
    }

    async fn revoke_identity(
        &self,
        request: Request<v1::RevokeIdentityRequest>,
    ) -> Answer<v1::RevokeIdentityResponse> {
        let (cx, request) = (context_of(&request), request.into_inner());
        let role = core_role(decode_role(request.role())?);
        let (name, kept_grants) = (request.name.into(), request.kept_grants);
        let change = match role {
            _ if kept_grants.is_empty() => IdentityChange::Revoke { role, name },
            IdentityRole::Operator => IdentityChange::RevokeOperator { name, kept_grants },
            IdentityRole::Server | IdentityRole::Host | IdentityRole::Cluster => {
                return Err(invalid("only an operator has grants").into());
            }
        };
        self.propose(&cx, change).await?;
        Ok(Response::new(v1::RevokeIdentityResponse {}))
    }

    async fn describe_operator(
        &self,
        request: Request<v1::DescribeOperatorRequest>,
    ) -> Answer<v1::DescribeOperatorResponse> {
        self.registry.read(&context_of(&request), &GovernanceTables, None).await?;
        let (state, role, name) =
            (self.registry.hub().newest(), IdentityRole::Operator, &request.get_ref().name);
        let unknown =
            || Error::Refused(IdentityRejection::UnknownIdentity { role, name: name.as_str().into() }.into());
        let datacenter = self.registry.status().datacenter;
        let described = super::people::describe(&state, name, &datacenter, self.registry.access().wall());
        Ok(Response::new(described.ok_or_else(unknown)?))
    }

    async fn get_cluster_ca(
        &self,
        request: Request<v1::GetClusterCaRequest>,
    ) -> Answer<v1::GetClusterCaResponse> {
        let registry = &*self.registry;
        registry.read(&context_of(&request), &ClusterCaStatus, None).await?;
        // All fields are of one state, so that the end of a rotation comes with its result.
        let state = registry.hub().newest();
        let (status, identities) =
            (spine_core::Query::ask(&ClusterCaStatus, &state).value, state.identities());
        let authority = status.ca.as_ref().and_then(|ca| open_ca(registry.seal_keys(), ca).ok());
        Ok(Response::new(v1::GetClusterCaResponse {
            generation: status.ca.map_or(0, |ca| ca.generation),
            fingerprint: authority.map_or_default(|authority| authority.fingerprint().to_string()),
            waiting_for: texts(&status.waiting_for),
            ca_key_known_to: texts(&status.ca_key_known_to),
            seal_key_known_to: texts(&status.seal_key_known_to),
            recovery_key: identities.recovery().map_or_default(|it| it.public_key.clone()),
            rotation: identities.rotation().map(|rotation| v1::KeyRotation {
                generation: rotation.ca.generation,
                lacking_seal_key: texts(&lacking_seal_key(registry, rotation)),
            }),
            rotated_index: Some(identities.rotated().0),
        }))
    }

    async fn rotate_cluster_ca(
        &self,
        request: Request<v1::RotateClusterCaRequest>,
    ) -> Answer<v1::RotateClusterCaResponse> {
        let cx = context_of(&request);
        let (state, keys) = (self.state_for_change(&cx).await?, self.registry.seal_keys());
        let present = open_ca(keys, state.identities().ca().ok_or_else(unsupported)?)?;
        let next = present.next().map_err(|error| invalid(&error.to_string()))?;
        self.propose(&cx, IdentityChange::SetCa(seal_ca(keys, key_in_use(&*self.registry)?, &next))).await?;
        Ok(Response::new(v1::RotateClusterCaResponse { generation: next.generation() }))
    }

    async fn put_etcd_user(
        &self,
        request: Request<v1::PutEtcdUserRequest>,
    ) -> Answer<v1::PutEtcdUserResponse> {
        let cx = context_of(&request);
        self.state_for_change(&cx).await?;
        let password = super::etcd_user::put(&*self.registry, &cx, request.into_inner()).await?;
        Ok(Response::new(v1::PutEtcdUserResponse { password }))
    }

    async fn rotate_keys(&self, request: Request<v1::RotateKeysRequest>) -> Answer<v1::RotateKeysResponse> {
        let (cx, registry) = (context_of(&request), &*self.registry);
        let keeper = self.keeper.as_ref().ok_or_else(unsupported)?;
        self.require_in_every_mode(&cx, "a rotation", &[Resource::Governance, Resource::Operator]).await?;
        let state = registry.hub().newest();
        if state.identities().rotation().is_some() {
            return Err(Error::Refused(IdentityRejection::KeysRotating.into()).into());
        }
        // The members keep only one key beside the new one.
        if !is_sealed_by(&state, key_in_use(registry)?.id()) {
            rotate_seal(registry, &cx).await?;
        }
        let keys = keeper.new_keys(registry, &registry.hub().newest(), request.get_ref())?;
        let generation = keys.ca.generation;
        self.propose(&cx, IdentityChange::Keys(KeysChange::BeginRotation(keys))).await?;
        Ok(Response::new(v1::RotateKeysResponse { generation }))
    }
}

fn decode_role(role: v1::IdentityRole) -> Result<Role, Error> {
    Role::of(role).ok_or_else(|| invalid("the role must be server, host, operator or cluster"))
}

fn decode_invitation(
    state: &State,
    request: &v1::InviteRequest,
    secret: &InvitationSecret,
    now: WallTime,
) -> Result<Invitation, Error> {
    let id_of = |name: &String| {
        let found = policies(state).find(|(id, known)| known == name || id == name);
        found
            .map(|(id, _)| Arc::from(id))
            .ok_or_else(|| IdentityRejection::UnknownPolicy(name.as_str().into()).into())
    };
    let mut invitation = Invitation::default();
    invitation.secret = SecretHash(secret.hash());
    invitation.id = Invitation::id_of(&invitation.secret);
    invitation.role = core_role(decode_role(request.role())?);
    invitation.names = request.names.as_str().into();
    invitation.policies =
        request.policies.iter().map(id_of).collect::<Result<_, _>>().map_err(Error::Refused)?;
    invitation.expires = (request.ttl_ms > 0).then(|| WallTime(now.0.saturating_add(request.ttl_ms)));
    invitation.uses_max = Some(request.uses).filter(|uses| *uses > 0);
    invitation.replaces = request.replace;
    invitation.created = now;
    invitation.kept_grants.clone_from(&request.kept_grants);
    invitation.exports = request.exports.iter().map(|pattern| pattern.as_str().into()).collect();
    Ok(invitation)
}

pub(super) fn encode_invitation(state: &State, invitation: &Invitation) -> v1::Invitation {
    v1::Invitation {
        id: invitation.id.to_string(),
        role: encode_role(invitation.role),
        names: invitation.names.to_string(),
        policies: invitation.policies.iter().map(|id| policy_name(state, id)).collect(),
        expires_ms: invitation.expires.map_or(0, |time| time.0),
        uses_max: invitation.uses_max.unwrap_or(0),
        uses: invitation.uses,
        replace: invitation.replaces,
        revoked: invitation.is_revoked,
        founding: invitation.is_founding,
        creator: invitation.creator.as_ref().map_or_default(|it| it.name.to_string()),
        exports: texts(&invitation.exports),
    }
}

pub(super) fn encode_identity(identity: &Identity) -> v1::Identity {
    v1::Identity {
        role: encode_role(identity.role),
        name: identity.name.to_string(),
        token_accessor: identity.token.to_string(),
        invitation_id: identity.invitation.to_string(),
        joined_ms: identity.joined.0,
        revoked: identity.is_revoked,
        exports: texts(&identity.exports),
    }
}

fn encode_role(role: IdentityRole) -> i32 {
    match role {
        IdentityRole::Server => v1::IdentityRole::Server,
        IdentityRole::Host => v1::IdentityRole::Host,
        IdentityRole::Operator => v1::IdentityRole::Operator,
        IdentityRole::Cluster => v1::IdentityRole::Cluster,
    }
    .into()
}

/// Name of a policy. One that was deleted is shown by its id.
pub(super) fn policy_name(state: &State, id: &str) -> String {
    policies(state).find(|(known, _)| *known == id).map_or(id, |(_, name)| name).to_owned()
}

/// Ids and names of all policies.
fn policies(state: &State) -> impl Iterator<Item = (&str, &str)> {
    let rows = state.governance().policies().iter().map(|(_, row)| (&*row.content.id, &*row.content.name));
    rows.chain(BUILTIN_POLICIES)
}

fn texts(names: &[Arc<str>]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}
