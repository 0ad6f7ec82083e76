//! Remote procedure calls of the native API: the method that each request belongs to.
//!
//! The functions here aren't generic, so the code of each call is compiled once, in this crate, and not again
//! in every program that uses it.

use futures::future::BoxFuture;
use spine_proto::v1;
use tonic::{Request, Response, Status, Streaming, transport::Channel};

use crate::pool::{Download, MESSAGE_BYTES_MAX, Traffic};

/// Request of one method.
pub(crate) trait Rpc: Clone + Send + Sync + 'static {
    /// Response of the method: a message, or a stream of them.
    type Response: Send;

    /// Connections that carry the call.
    const TRAFFIC: Traffic = Traffic::Calls;

    /// Sends the request to a server.
    fn send(channel: Channel, request: Request<Self>) -> ResponseFuture<Self::Response>;
}

/// Response that hasn't arrived yet.
pub(crate) type ResponseFuture<R> = BoxFuture<'static, Result<Response<R>, Status>>;

/// Metadata key with a warning for people.
const WARNING: &str = "spine-warning";

/// Request whose response comes with the server's warning, if there is one.
#[derive(Clone)]
pub(crate) struct WithWarning<T>(pub(crate) T);

impl<T: Rpc> Rpc for WithWarning<T> {
    type Response = (T::Response, Option<String>);

    fn send(channel: Channel, request: Request<Self>) -> ResponseFuture<Self::Response> {
        let sent = T::send(channel, request.map(|request| request.0));
        Box::pin(async {
            let response = sent.await?;
            let warning = response.metadata().get(WARNING).and_then(|text| text.to_str().ok());
            let warning = warning.map(str::to_owned);
            Ok(response.map(|message| (message, warning)))
        })
    }
}

/// The stream of a feed goes on after its only request.
impl Rpc for v1::FollowRequest {
    type Response = Streaming<v1::FollowResponse>;

    fn send(channel: Channel, request: Request<Self>) -> ResponseFuture<Self::Response> {
        let request = request.map(|request| futures::stream::iter([request]));
        Box::pin(async move {
            let client = v1::feed_client::FeedClient::new(channel);
            client.max_decoding_message_size(MESSAGE_BYTES_MAX).follow(request).await
        })
    }
}

macro_rules! methods {
    ($($module:ident::$client:ident { $($method:ident($request:ty) -> $response:ty;)+ })+) => {$($(
        impl Rpc for $request {
            type Response = $response;

            fn send(channel: Channel, request: Request<Self>) -> ResponseFuture<Self::Response> {
                Box::pin(async move {
                    let client = v1::$module::$client::new(channel);
                    client.max_decoding_message_size(MESSAGE_BYTES_MAX).$method(request).await
                })
            }
        }
    )+)+};
}

macro_rules! downloads {
    ($($module:ident::$client:ident::$method:ident($request:ty) -> $message:ty;)+) => {$(
        impl Rpc for $request {
            type Response = Download<$message>;

            const TRAFFIC: Traffic = Traffic::Transfers;

            fn send(channel: Channel, mut request: Request<Self>) -> ResponseFuture<Self::Response> {
                Box::pin(async move {
                    let connection = request.extensions_mut().remove();
                    let client = v1::$module::$client::new(channel);
                    let response = client.max_decoding_message_size(MESSAGE_BYTES_MAX).$method(request).await?;
                    Ok(response.map(|messages| Download::new(messages, connection)))
                })
            }
        }
    )+};
}

downloads! {
    admin_client::AdminClient::save_snapshot(v1::SaveSnapshotRequest) -> v1::SaveSnapshotResponse;
    kv_client::KvClient::scan(v1::ScanRequest) -> v1::ScanResponse;
}

#[rustfmt::skip]
methods! {
    admin_client::AdminClient {
        debug(v1::DebugRequest) -> v1::DebugResponse;
        diagnose(v1::DiagnoseRequest) -> v1::DiagnoseResponse;
        finalize_upgrade(v1::FinalizeUpgradeRequest) -> v1::FinalizeUpgradeResponse;
        upgrade_status(v1::UpgradeStatusRequest) -> v1::UpgradeStatusResponse;
    }
    audit_client::AuditClient {
        keep_audit_records(v1::KeepAuditRecordsRequest) -> v1::KeepAuditRecordsResponse;
        list_audit_records(v1::ListAuditRecordsRequest) -> v1::ListAuditRecordsResponse;
        watch_audit_records(v1::WatchAuditRecordsRequest) -> Streaming<v1::WatchAuditRecordsResponse>;
    }
    autopilot_client::AutopilotClient {
        get_autopilot(v1::GetAutopilotRequest) -> v1::GetAutopilotResponse;
        set_autopilot(v1::SetAutopilotRequest) -> v1::SetAutopilotResponse;
    }
    catalog_client::CatalogClient {
        deregister(v1::DeregisterRequest) -> v1::DeregisterResponse;
        list_nodes(v1::ListNodesRequest) -> v1::ListNodesResponse;
        list_services(v1::ListServicesRequest) -> v1::ListServicesResponse;
        mesh_instances(v1::MeshInstancesRequest) -> v1::ServiceInstancesResponse;
        node_instances(v1::NodeInstancesRequest) -> v1::NodeInstancesResponse;
        register(v1::RegisterRequest) -> v1::RegisterResponse;
        resolve(v1::ResolveRequest) -> v1::ResolveResponse;
        service_instances(v1::ServiceInstancesRequest) -> v1::ServiceInstancesResponse;
        update_instance(v1::UpdateInstanceRequest) -> v1::UpdateInstanceResponse;
    }
    election_client::ElectionClient {
        campaign(v1::CampaignRequest) -> v1::CampaignResponse;
        leader(v1::LeaderRequest) -> v1::LeaderResponse;
        observe(v1::ObserveRequest) -> Streaming<v1::LeaderResponse>;
        proclaim(v1::ProclaimRequest) -> v1::ProclaimResponse;
    }
    events_client::EventsClient {
        fire_event(v1::FireEventRequest) -> v1::FireEventResponse;
        list_events(v1::ListEventsRequest) -> v1::ListEventsResponse;
    }
    governance_client::GovernanceClient {
        create_first_token(v1::CreateFirstTokenRequest) -> v1::CreateFirstTokenResponse;
        explain(v1::ExplainRequest) -> v1::ExplainResponse;
        begin_login(v1::BeginLoginRequest) -> v1::BeginLoginResponse;
        finish_login(v1::FinishLoginRequest) -> v1::FinishLoginResponse;
        explain_for(v1::ExplainForRequest) -> v1::ExplainForResponse;
        who_can(v1::WhoCanRequest) -> v1::WhoCanResponse;
        governance_status(v1::GovernanceStatusRequest) -> v1::GovernanceStatusResponse;
        list_authorities(v1::ListAuthoritiesRequest) -> v1::ListAuthoritiesResponse;
        list_used_credentials(v1::ListUsedCredentialsRequest) -> v1::ListUsedCredentialsResponse;
        login(v1::LoginRequest) -> v1::LoginResponse;
        logout(v1::LogoutRequest) -> v1::LogoutResponse;
        may_call(v1::MayCallRequest) -> v1::MayCallResponse;
        refuse_grants_before(v1::RefuseGrantsBeforeRequest) -> v1::RefuseGrantsBeforeResponse;
        revoke_authority(v1::RevokeAuthorityRequest) -> v1::RevokeAuthorityResponse;
        revoke_grants(v1::RevokeGrantsRequest) -> v1::RevokeGrantsResponse;
        set_authority(v1::SetAuthorityRequest) -> v1::SetAuthorityResponse;
        set_governance_mode(v1::SetGovernanceModeRequest) -> v1::SetGovernanceModeResponse;
        who_am_i(v1::WhoAmIRequest) -> v1::WhoAmIResponse;
    }
    health_client::HealthClient {
        get_hold(v1::GetHoldRequest) -> v1::GetHoldResponse;
        list_checks(v1::ListChecksRequest) -> v1::ListChecksResponse;
        release_hold(v1::ReleaseHoldRequest) -> v1::ReleaseHoldResponse;
        set_hold_limit(v1::SetHoldLimitRequest) -> v1::SetHoldLimitResponse;
        update_check(v1::UpdateCheckRequest) -> v1::UpdateCheckResponse;
    }
    kv_client::KvClient {
        compact(v1::CompactRequest) -> v1::CompactResponse;
        count(v1::CountRequest) -> v1::CountResponse;
        history(v1::HistoryRequest) -> v1::HistoryResponse;
        delete(v1::DeleteRequest) -> v1::DeleteResponse;
        get(v1::GetRequest) -> v1::GetResponse;
        list(v1::ListRequest) -> v1::ListResponse;
        put(v1::PutRequest) -> v1::PutResponse;
        txn(v1::TxnRequest) -> v1::TxnResponse;
    }
    lease_client::LeaseClient {
        get(v1::LeaseGetRequest) -> v1::LeaseGetResponse;
        grant(v1::LeaseGrantRequest) -> v1::LeaseGrantResponse;
        list(v1::LeaseListRequest) -> v1::LeaseListResponse;
        renew(v1::LeaseRenewRequest) -> v1::LeaseRenewResponse;
        revoke(v1::LeaseRevokeRequest) -> v1::LeaseRevokeResponse;
    }
    links_client::LinksClient {
        add_link(v1::AddLinkRequest) -> v1::AddLinkResponse;
        list_links(v1::ListLinksRequest) -> v1::ListLinksResponse;
        remove_link(v1::RemoveLinkRequest) -> v1::RemoveLinkResponse;
        set_export(v1::SetExportRequest) -> v1::SetExportResponse;
    }
    lock_client::LockClient {
        acquire(v1::LockAcquireRequest) -> v1::LockAcquireResponse;
        holder(v1::LockHolderRequest) -> v1::LockHolderResponse;
        release(v1::LockReleaseRequest) -> v1::LockReleaseResponse;
    }
    maintenance_client::MaintenanceClient {
        set_maintenance(v1::SetMaintenanceRequest) -> v1::SetMaintenanceResponse;
    }
    members_client::MembersClient {
        leave(v1::LeaveRequest) -> v1::LeaveResponse;
        list_members(v1::ListMembersRequest) -> v1::ListMembersResponse;
        remove_member(v1::RemoveMemberRequest) -> v1::RemoveMemberResponse;
        server_status(v1::ServerStatusRequest) -> v1::ServerStatusResponse;
        transfer_leadership(v1::TransferLeadershipRequest) -> v1::TransferLeadershipResponse;
    }
    mesh_client::MeshClient {
        configure_ca(v1::ConfigureCaRequest) -> v1::ConfigureCaResponse;
        delete_config_entry(v1::DeleteConfigEntryRequest) -> v1::DeleteConfigEntryResponse;
        get_ca(v1::GetCaRequest) -> v1::GetCaResponse;
        get_config_entry(v1::GetConfigEntryRequest) -> v1::GetConfigEntryResponse;
        get_discovery_chain(v1::GetDiscoveryChainRequest) -> v1::GetDiscoveryChainResponse;
        get_intentions(v1::GetIntentionsRequest) -> v1::GetIntentionsResponse;
        get_leaf(v1::GetLeafRequest) -> v1::GetLeafResponse;
        get_split(v1::GetSplitRequest) -> v1::GetSplitResponse;
        list_config_entries(v1::ListConfigEntriesRequest) -> v1::ListConfigEntriesResponse;
        list_intentions(v1::ListIntentionsRequest) -> v1::ListIntentionsResponse;
        put_config_entry(v1::PutConfigEntryRequest) -> v1::PutConfigEntryResponse;
        put_intentions(v1::PutIntentionsRequest) -> v1::PutTypedEntryResponse;
        put_split(v1::PutSplitRequest) -> v1::PutTypedEntryResponse;
        register_sidecar(v1::RegisterSidecarRequest) -> v1::RegisterSidecarResponse;
        retire_ca_roots(v1::RetireCaRootsRequest) -> v1::RetireCaRootsResponse;
        rotate_ca(v1::RotateCaRequest) -> v1::RotateCaResponse;
    }
    effects_client::EffectsClient {
        preview_changes(v1::PreviewChangesRequest) -> v1::PreviewChangesResponse;
    }
    relay_client::RelayClient {
        ask_server(v1::AskServerRequest) -> v1::AskServerResponse;
    }
    overview_client::OverviewClient {
        get_overview(v1::GetOverviewRequest) -> v1::GetOverviewResponse;
        get_service_history(v1::GetServiceHistoryRequest) -> v1::GetServiceHistoryResponse;
    }
    proxies_client::ProxiesClient {
        list_proxies(v1::ListProxiesRequest) -> v1::ListProxiesResponse;
    }
    queries_client::QueriesClient {
        execute_query(v1::ExecuteQueryRequest) -> v1::ExecuteQueryResponse;
        explain_query(v1::ExplainQueryRequest) -> v1::ExplainQueryResponse;
    }
    transactions_client::TransactionsClient {
        transact(v1::TransactRequest) -> v1::TransactResponse;
    }
    mirror_client::MirrorClient {
        get_mirror(v1::GetMirrorRequest) -> v1::GetMirrorResponse;
        update_mirror(v1::UpdateMirrorRequest) -> v1::UpdateMirrorResponse;
    }
    secrets_client::SecretsClient {
        destroy_secret_version(v1::DestroySecretVersionRequest) -> v1::DestroySecretVersionResponse;
        delete_secret(v1::DeleteSecretRequest) -> v1::DeleteSecretResponse;
        get_secret(v1::GetSecretRequest) -> v1::GetSecretResponse;
        list_secrets(v1::ListSecretsRequest) -> v1::ListSecretsResponse;
        put_secret(v1::PutSecretRequest) -> v1::PutSecretResponse;
        rotate_seal(v1::RotateSealRequest) -> v1::RotateSealResponse;
        rotate_secret(v1::RotateSecretRequest) -> v1::RotateSecretResponse;
        seal_status(v1::SealStatusRequest) -> v1::SealStatusResponse;
    }
    enrollment_client::EnrollmentClient {
        describe(v1::DescribeRequest) -> v1::DescribeResponse;
    }
    identities_client::IdentitiesClient {
        describe_operator(v1::DescribeOperatorRequest) -> v1::DescribeOperatorResponse;
        get_cluster_ca(v1::GetClusterCaRequest) -> v1::GetClusterCaResponse;
        invite(v1::InviteRequest) -> v1::InviteResponse;
        list_identities(v1::ListIdentitiesRequest) -> v1::ListIdentitiesResponse;
        list_invitations(v1::ListInvitationsRequest) -> v1::ListInvitationsResponse;
        put_etcd_user(v1::PutEtcdUserRequest) -> v1::PutEtcdUserResponse;
        revoke_identity(v1::RevokeIdentityRequest) -> v1::RevokeIdentityResponse;
        revoke_invitation(v1::RevokeInvitationRequest) -> v1::RevokeInvitationResponse;
        rotate_cluster_ca(v1::RotateClusterCaRequest) -> v1::RotateClusterCaResponse;
        rotate_keys(v1::RotateKeysRequest) -> v1::RotateKeysResponse;
    }
    objects_client::ObjectsClient {
        delete_object(v1::DeleteObjectRequest) -> v1::DeleteObjectResponse;
        get_object(v1::GetObjectRequest) -> v1::GetObjectResponse;
        list_objects(v1::ListObjectsRequest) -> v1::ListObjectsResponse;
        put_object(v1::PutObjectRequest) -> v1::PutObjectResponse;
    }
    sessions_client::SessionsClient {
        open_session(v1::OpenSessionRequest) -> v1::OpenSessionResponse;
    }
    watch_client::WatchClient {
        watch(v1::WatchRequest) -> Streaming<v1::WatchResponse>;
    }
}
