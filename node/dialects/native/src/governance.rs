//! Settings of the cluster's governance, authorities and revocations.

mod first_token;
mod holders;
mod rules;
mod settings;

use spine_core::{
    Command, GovernanceChange, GovernanceDone, GovernanceStatus, GovernanceTables, GovernanceUpdate,
    GrantRevocation, Guard, Index, MayCall, Outcome, Ttl, WallTime,
    access::{AccessSettings, Authority, Governance as GovernanceState, Mode},
};
use spine_grant::PublicKey;
use spine_proto::v1::{self, governance_server::Governance};
use spine_registry::{
    read::Read,
    registry::{Context, Error},
};
use tonic::{Request, Response, Status};

use super::{Api, decode};

#[tonic::async_trait]
impl Governance for Api {
    async fn governance_status(
        &self,
        request: Request<v1::GovernanceStatusRequest>,
    ) -> Result<Response<v1::GovernanceStatusResponse>, Status> {
        let (cx, _) = self.open(request);
        let view = self.registry.newest_view(&cx).ask(&GovernanceStatus)?.value;
        let mode = match view.settings.mode {
            Mode::Open => v1::GovernanceMode::Open,
            Mode::Writes => v1::GovernanceMode::Writes,
            Mode::All => v1::GovernanceMode::All,
        };
        Ok(Response::new(v1::GovernanceStatusResponse {
            mode: mode.into(),
            dry_run: view.settings.dry_run,
            bootstrapped: view
                .bootstrapped
                .is_some_and(|index| index != spine_core::access::Governance::FIRST_RESET),
            revision: view.revision.0,
            grants_accepted_from_ms: view.settings.grants_accepted_from.0,
            public_discovery: Some(view.settings.has_public_discovery()),
        }))
    }

    async fn set_governance_mode(
        &self,
        request: Request<v1::SetGovernanceModeRequest>,
    ) -> Result<Response<v1::SetGovernanceModeResponse>, Status> {
        let (cx, request) = self.open(request);
        let mode = match v1::GovernanceMode::try_from(request.mode) {
            Ok(v1::GovernanceMode::Open) => Mode::Open,
            Ok(v1::GovernanceMode::Writes) => Mode::Writes,
            Ok(v1::GovernanceMode::All) => Mode::All,
            Ok(v1::GovernanceMode::Unspecified) | Err(_) => {
                return decode::invalid("the mode is open, writes or all").map_err(Status::from);
            }
        };
        if request.public_discovery && mode != Mode::All {
            return decode::invalid("only the mode all hides services").map_err(Status::from);
        }
        self.check_protection(mode)?;
        let set_mode = |settings: &mut AccessSettings| {
            settings.mode = mode;
            settings.dry_run = request.dry_run;
            settings.public_discovery = request.public_discovery;
        };
        self.change_settings(&cx, set_mode).await?;
        let status = self.registry.consistent_view(&cx).await?.ask(&GovernanceStatus)?.value;
        if let Some(choice) = status.choice_of_mode_writes.filter(|_| mode == Mode::Writes) {
            self.govern(&cx, GovernanceUpdate::always(choice)).await?;
        }
        Ok(Response::new(v1::SetGovernanceModeResponse {}))
    }

    async fn set_authority(
        &self,
        request: Request<v1::SetAuthorityRequest>,
    ) -> Result<Response<v1::SetAuthorityResponse>, Status> {
        let (cx, request) = self.open(request);
        let guard = if request.replace { Guard::Always } else { Guard::Absent };
        let change = GovernanceChange::SetAuthority(authority(request)?);
        let done = self.govern(&cx, GovernanceUpdate { change, guard }).await?;
        Ok(Response::new(v1::SetAuthorityResponse { stored: done == GovernanceDone::Stored }))
    }

    async fn list_authorities(
        &self,
        request: Request<v1::ListAuthoritiesRequest>,
    ) -> Result<Response<v1::ListAuthoritiesResponse>, Status> {
        let (cx, _) = self.open(request);
        let view = self.registry.consistent_view(&cx).await?;
        let tables = view.ask(&GovernanceTables)?.value;
        let authorities = tables.authorities().iter().map(|(_, row)| encoded(&tables, &row.content));
        Ok(Response::new(v1::ListAuthoritiesResponse { authorities: authorities.collect() }))
    }

    async fn revoke_authority(
        &self,
        request: Request<v1::RevokeAuthorityRequest>,
    ) -> Result<Response<v1::RevokeAuthorityResponse>, Status> {
        let (cx, request) = self.open(request);
        let change = GovernanceChange::RevokeAuthority(request.name.into());
        let done = self.govern(&cx, GovernanceUpdate::always(change)).await?;
        Ok(Response::new(v1::RevokeAuthorityResponse {
            found: done == GovernanceDone::Removed { found: true },
        }))
    }

    async fn revoke_grants(
        &self,
        request: Request<v1::RevokeGrantsRequest>,
    ) -> Result<Response<v1::RevokeGrantsResponse>, Status> {
        let (cx, request) = self.open(request);
        let change = GovernanceChange::RevokeGrants(GrantRevocation {
            ids: request.ids,
            expires: request.expires_ms.map(WallTime),
        });
        let (index, _) = self.govern_at(&cx, GovernanceUpdate::always(change)).await?;
        Ok(Response::new(v1::RevokeGrantsResponse { index: index.0 }))
    }

    async fn list_used_credentials(
        &self,
        request: Request<v1::ListUsedCredentialsRequest>,
    ) -> Result<Response<v1::ListUsedCredentialsResponse>, Status> {
        let (cx, _) = self.open(request);
        let tables = self.registry.newest_view(&cx).ask(&GovernanceTables)?.value;
        let access = self.registry.access();
        let used = access.used_credentials(&tables).into_iter();
        let credentials = used.map(|used| holders::used_credential(&tables, &used, access.wall())).collect();
        Ok(Response::new(v1::ListUsedCredentialsResponse { credentials }))
    }

    async fn explain(
        &self,
        request: Request<v1::ExplainRequest>,
    ) -> Result<Response<v1::ExplainResponse>, Status> {
        let (cx, request) = self.open(request);
        let need = rules::need(request)?;
        let decision = self.registry.consistent_view(&cx).await?.explain(&need);
        Ok(Response::new(holders::explanation(&decision)))
    }

    async fn explain_for(
        &self,
        request: Request<v1::ExplainForRequest>,
    ) -> Result<Response<v1::ExplainForResponse>, Status> {
        let (cx, request) = self.open(request);
        Ok(Response::new(self.explain_stored(&cx, request).await?))
    }

    async fn who_can(
        &self,
        request: Request<v1::WhoCanRequest>,
    ) -> Result<Response<v1::WhoCanResponse>, Status> {
        let (cx, request) = self.open(request);
        Ok(Response::new(self.list_holders(&cx, request).await?))
    }

    async fn may_call(
        &self,
        request: Request<v1::MayCallRequest>,
    ) -> Result<Response<v1::MayCallResponse>, Status> {
        let (cx, request) = self.open(request);
        let query = MayCall { source: request.source.into(), destination: request.destination.into() };
        Ok(Response::new(v1::MayCallResponse { allowed: self.ask(&cx, &query).await?.0 }))
    }

    async fn who_am_i(
        &self,
        request: Request<v1::WhoAmIRequest>,
    ) -> Result<Response<v1::WhoAmIResponse>, Status> {
        let (cx, _) = self.open(request);
        Ok(Response::new(self.describe_sender(&cx).await?))
    }

    async fn refuse_grants_before(
        &self,
        request: Request<v1::RefuseGrantsBeforeRequest>,
    ) -> Result<Response<v1::RefuseGrantsBeforeResponse>, Status> {
        let (cx, request) = self.open(request);
        let set_time = |settings: &mut AccessSettings| {
            settings.grants_accepted_from = WallTime(request.issued_ms);
        };
        self.change_settings(&cx, set_time).await?;
        Ok(Response::new(v1::RefuseGrantsBeforeResponse {}))
    }

    async fn login(&self, request: Request<v1::LoginRequest>) -> Result<Response<v1::LoginResponse>, Status> {
        let (cx, request) = self.open(request);
        Ok(Response::new(self.log_in(&cx, request).await?))
    }

    async fn begin_login(
        &self,
        request: Request<v1::BeginLoginRequest>,
    ) -> Result<Response<v1::BeginLoginResponse>, Status> {
        let (cx, request) = self.open(request);
        Ok(Response::new(self.begin_browser_login(&cx, request).await?))
    }

    async fn finish_login(
        &self,
        request: Request<v1::FinishLoginRequest>,
    ) -> Result<Response<v1::FinishLoginResponse>, Status> {
        let (cx, request) = self.open(request);
        Ok(Response::new(self.finish_browser_login(&cx, request).await?))
    }

    async fn logout(
        &self,
        request: Request<v1::LogoutRequest>,
    ) -> Result<Response<v1::LogoutResponse>, Status> {
        let (cx, _) = self.open(request);
        Ok(Response::new(self.log_out(&cx).await?))
    }

    async fn create_first_token(
        &self,
        request: Request<v1::CreateFirstTokenRequest>,
    ) -> Result<Response<v1::CreateFirstTokenResponse>, Status> {
        let (cx, request) = self.open(request);
        let secret = self.first_token(cx, &request.secret).await?;
        Ok(Response::new(v1::CreateFirstTokenResponse { secret }))
    }
}

/// Authority of a request.
fn authority(request: v1::SetAuthorityRequest) -> Result<Authority, Error> {
    let mut authority = Authority::default();
    authority.name = request.name.into();
    if PublicKey::from_bytes(&request.public_key).is_err() {
        return decode::invalid("public_key: this is no Ed25519 key");
    }
    authority.key = request.public_key;
    authority.parent = request.parent.map(Into::into);
    authority.ceiling = rules::rule_set(request.ceiling)?;
    authority.longest_lifetime = Ttl(request.longest_lifetime_ms);
    Ok(authority)
}

fn encoded(tables: &GovernanceState, authority: &Authority) -> v1::Authority {
    let widest = tables.widest_grant(&authority.name);
    let ceiling = widest.iter().flat_map(|principal| principal.rules.rules());
    v1::Authority {
        name: authority.name.to_string(),
        public_key: authority.key.clone(),
        parent: authority.parent.as_deref().map(str::to_owned),
        ceiling: ceiling.map(ToString::to_string).collect(),
        longest_lifetime_ms: authority.longest_lifetime.0,
        is_revoked: authority.is_revoked,
    }
}

impl Api {
    /// Changes the governance tables.
    async fn govern(&self, cx: &Context, update: GovernanceUpdate) -> Result<GovernanceDone, Error> {
        self.govern_at(cx, update).await.map(|(_, done)| done)
    }

    /// Changes the governance tables. Returns the index of the change as well.
    async fn govern_at(
        &self,
        cx: &Context,
        update: GovernanceUpdate,
    ) -> Result<(Index, GovernanceDone), Error> {
        match self.propose(cx, Command::Governance(Box::new(update))).await? {
            (index, Outcome::Governance(done)) => Ok((index, done)),
            (_, other) => Err(Error::unexpected(&other)),
        }
    }

    /// Refuses to protect writes while everybody on the network can read the credentials.
    fn check_protection(&self, mode: Mode) -> Result<(), Error> {
        let host = self.settings.host.as_deref();
        let ports = host.map_or_else(Vec::new, super::Host::unprotected_ports);
        spine_registry::access::check_protection(mode, &ports)
    }
}
