//! Requests without a credential, when everything needs one. Each call of the native API and each route of
//! Consul's API is sent with valid requests. None changes the state, and no answer contains anything that was
//! stored.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

use std::{collections::BTreeMap, time::Duration};

use axum::body::Body as AxumBody;
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full};
use prost::Message;
use prost_types::FileDescriptorSet;
use spine_consul::routes;
use spine_core::{
    Command, GovernanceChange, LeaseGrant, LeaseId, Ttl,
    access::{AccessSettings, Mode, Policy, Token},
};
use spine_fixtures::governed::Governed;
use spine_native::{Settings, services};
use spine_proto::v1::{self, deregister_request::Target, key_range::Range, topic, txn_op};
use spine_registry::Registry;
use tonic::body::Body;
use tower::ServiceExt;
use uuid::{Uuid, uuid};

/// Text that everything stored contains.
const STORED: &str = "confidential";
/// Id of a lease, and of a token.
const SESSION: Uuid = uuid!("5e551000-0000-4000-8000-000000000001");
/// Time limit for an answer. A watch that is not refused sends nothing, and is dropped then.
const PATIENCE: Duration = Duration::from_millis(200);

/// Registry with a row of each kind, in which everything needs a credential.
async fn governed() -> Governed {
    let governed = Governed::start(Mode::Open, false).await;
    let service = format!(
        r#"{{"Name": "web", "ID": "web", "Port": 80, "Tags": ["{STORED}"], "Meta": {{"a": "{STORED}"}},
            "Check": {{"CheckID": "up", "TTL": "60s", "Notes": "{STORED}"}}}}"#
    );
    let node = format!(
        r#"{{"Node": "db", "Address": "{STORED}.example", "Check": {{"CheckID": "ping", "Notes": "{STORED}"}}}}"#
    );
    for (path, body) in [
        ("/v1/catalog/register", r#"{"Node": "n1", "Address": "10.0.0.1"}"#.to_owned()),
        ("/v1/kv/a", STORED.to_owned()),
        ("/v1/catalog/register", node),
        ("/v1/agent/service/register", service),
        ("/v1/agent/check/update/up", format!(r#"{{"Status": "passing", "Output": "{STORED}"}}"#)),
        ("/v1/session/create", format!(r#"{{"Name": "{STORED}", "NodeChecks": [], "TTL": "60s"}}"#)),
    ] {
        let (status, answer) = send(&governed, "PUT", path, &body).await;
        assert_eq!(status, StatusCode::OK, "{path}: {answer}");
    }
    let (mut policy, mut token) = (Policy::default(), Token::default());
    (policy.id, policy.name, policy.description) = ("p".into(), "p".into(), STORED.into());
    (token.accessor, token.description) = (SESSION.to_string().into(), STORED.into());
    governed.change(GovernanceChange::SetPolicy(policy)).await;
    governed.change(GovernanceChange::SetToken(token)).await;
    let lease = LeaseGrant { id: LeaseId(SESSION.as_u128()), ttl: Ttl::seconds(60) };
    governed.apply(Command::LeaseGrant(lease)).await;
    let mut settings = AccessSettings::default();
    settings.mode = Mode::All;
    governed.change(GovernanceChange::SetSettings(settings)).await;
    governed
}

pub(crate) async fn send(governed: &Governed, method: &str, path: &str, body: &str) -> (StatusCode, String) {
    let request = Request::builder().method(method).uri(path);
    let request = request.body(AxumBody::from(body.to_owned())).unwrap();
    let response = governed.router.clone().oneshot(request).await.unwrap();
    let status = response.status();
    let answer = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8_lossy(&answer).into_owned())
}

#[tokio::test]
async fn no_route_of_consuls_api_tells_or_changes_anything() {
    let governed = governed().await;
    let before = governed.local.hub().newest();
    let names = ["a", "web", "db", "n1", "up", "critical", "p", &SESSION.to_string(), "?recurse", "?keys"];
    let bodies = [
        "{}".to_owned(),
        r#"{"Name": "web", "Node": "db", "Address": "10.0.0.1", "ServiceID": "web", "Status": "critical"}"#
            .to_owned(),
        r#"{"Node": "db", "Address": "10.0.0.1", "Service": {"Service": "web"}}"#.to_owned(),
        r#"[{"KV": {"Verb": "set", "Key": "a", "Value": ""}}]"#.to_owned(),
        r#"[{"KV": {"Verb": "get", "Key": "a"}}]"#.to_owned(),
        format!(r#"{{"AccessorID": "{SESSION}", "ID": "{SESSION}", "Name": "x"}}"#),
    ];
    let encoded = BASE64_STANDARD.encode(STORED);
    // Creating the first management token needs no credential, and is possible once.
    for (method, path) in routes().filter(|(_, path)| *path != "/v1/acl/bootstrap") {
        let names = if path.ends_with('/') { &names[..] } else { &["", "?enable=true"] };
        for path in names.iter().map(|name| format!("{path}{name}")) {
            for body in &bodies {
                let (_, answer) = send(&governed, method, &path, body).await;
                let tells = answer.contains(STORED) || answer.contains(&encoded);
                assert!(!tells, "{method} {path} {body}: {answer}");
                let after = governed.local.hub().newest();
                assert_eq!(after.digest(), before.digest(), "{method} {path} {body}: {answer}");
            }
        }
    }
}

/// Valid requests by call. An empty one is sent as well.
fn requests() -> BTreeMap<&'static str, Vec<Vec<u8>>> {
    let mut requests: BTreeMap<_, Vec<_>> = BTreeMap::new();
    macro_rules! add {
        ($($call:literal: $message:ident { $($field:ident: $value:expr),* };)*) => {$(
            #[allow(clippy::needless_update, reason = "some messages have no further fields")]
            let message = v1::$message { $($field: $value,)* ..v1::$message::default() };
            requests.entry($call).or_default().push(message.encode_to_vec());
        )*};
    }
    let range = || Some(v1::KeyRange { range: Some(Range::Key("a".into())) });
    let all = || Some(v1::KeyRange { range: Some(Range::Prefix(Bytes::new())) });
    let lease = || Bytes::copy_from_slice(SESSION.as_bytes());
    let watch = |topic| vec![v1::Topic { topic: Some(topic) }];
    let put = || v1::PutRequest { key: "a".into(), ..v1::PutRequest::default() };
    add! {
        "KV/Put": PutRequest { key: "a".into() };
        "KV/Get": GetRequest { key: "a".into() };
        "KV/List": ListRequest { range: range() };
        "KV/List": ListRequest { range: all() };
        "KV/Count": CountRequest { range: all() };
        "KV/Scan": ScanRequest { range: all() };
        "KV/Delete": DeleteRequest { range: all() };
        "KV/Txn": TxnRequest { then: vec![v1::TxnOp { op: Some(txn_op::Op::Put(put())) }] };
        "KV/Txn": TxnRequest { then: vec![v1::TxnOp {
            op: Some(txn_op::Op::Read(v1::TxnRead { range: all(), ..v1::TxnRead::default() })) }] };
        "KV/Compact": CompactRequest { revision: 1 };
        "Watch/Watch": WatchRequest { topics: watch(topic::Topic::Keys(all().unwrap())), from_index: Some(0) };
        "Feed/Follow": FollowRequest { subscribe: vec![v1::Subscription {
            services: Some(v1::subscription::Services::Prefix(String::new())), ..v1::Subscription::default() }] };
        "Catalog/Register": RegisterRequest { node: "db".into(),
            service: Some(v1::Service { name: "web".into(), ..v1::Service::default() }) };
        "Catalog/UpdateInstance": UpdateInstanceRequest { instance: "web".into(), passing_weight: Some(7) };
        "Catalog/Deregister": DeregisterRequest { node: "n1".into(), target: Some(Target::Instance("web".into())) };
        "Catalog/ServiceInstances": ServiceInstancesRequest { service: "web".into() };
        "Catalog/Resolve": ResolveRequest { service: "web".into(), include_warning: true };
        "Catalog/ListServices": ListServicesRequest { filter: "Node is not empty".into() };
        "Catalog/NodeInstances": NodeInstancesRequest { node: "db".into() };
        "Catalog/NodeInstances": NodeInstancesRequest { node: "n1".into() };
        "Maintenance/SetMaintenance": SetMaintenanceRequest { enable: true,
            target: Some(v1::set_maintenance_request::Target::Instance("web".into())) };
        "Transactions/Transact": TransactRequest { ops: vec![v1::TransactOp {
            op: Some(v1::transact_op::Op::RevokeLease(lease())) }] };
        "Events/FireEvent": FireEventRequest { name: "a".into() };
        "Health/UpdateCheck": UpdateCheckRequest { node: "n1".into(), check: "up".into(),
            status: v1::Status::Critical.into() };
        "Mesh/RegisterSidecar": RegisterSidecarRequest { instance_id: "web".into() };
        "Mesh/ConfigureCa": ConfigureCaRequest { leaf_ttl_ms: 60_000 };
        "Health/SetHoldLimit": SetHoldLimitRequest { limit_ms: 1 };
        "Lease/Grant": LeaseGrantRequest { id: vec![7; 16].into(), ttl_ms: 60_000 };
        "Lease/Renew": LeaseRenewRequest { id: lease() };
        "Lease/Revoke": LeaseRevokeRequest { id: lease() };
        "Lease/Get": LeaseGetRequest { id: lease() };
        "Lock/Acquire": LockAcquireRequest { name: "a".into(), lease: lease() };
        "Lock/Release": LockReleaseRequest { name: "a".into(), lease: lease() };
        "Lock/Holder": LockHolderRequest { name: "a".into() };
        "Election/Campaign": CampaignRequest { name: "a".into(), lease: lease() };
        "Election/Proclaim": ProclaimRequest { name: "a".into(), lease: lease() };
        "Election/Leader": LeaderRequest { name: "a".into() };
        "Election/Observe": ObserveRequest { name: "a".into() };
        "Election/Resign": ResignRequest { name: "a".into(), lease: lease() };
        "Mirror/UpdateMirror": UpdateMirrorRequest { lease: lease(),
            update: Some(v1::update_mirror_request::Update::Start(v1::MirrorStart::default())) };
        "Governance/SetGovernanceMode": SetGovernanceModeRequest { mode: v1::GovernanceMode::Open.into() };
        "Governance/SetAuthority": SetAuthorityRequest { name: "root".into(), public_key: vec![7; 32].into() };
        "Governance/RevokeGrants": RevokeGrantsRequest { ids: vec![vec![7; 64].into()] };
    }
    requests
}

/// Names of all calls, as `SERVICE/CALL`.
pub(crate) fn calls() -> Vec<String> {
    let files = FileDescriptorSet::decode(v1::FILE_DESCRIPTOR_SET).unwrap().file;
    let services = files.into_iter().flat_map(|file| file.service);
    let calls = services.flat_map(|service| {
        let name = service.name().to_owned();
        let calls = service.method.into_iter();
        calls.map(move |call| format!("{name}/{}", call.name()))
    });
    calls.collect()
}

#[tokio::test]
async fn no_native_call_tells_or_changes_anything() {
    let governed = governed().await;
    let before = governed.local.hub().newest();
    let routes = services(governed.local.clone(), Settings::default()).prepare();
    let mut requests = requests();
    for call in calls() {
        let messages = requests.remove(&*call).unwrap_or_default();
        for message in messages.into_iter().chain([Vec::new()]) {
            let length = u32::try_from(message.len()).unwrap().to_be_bytes();
            let frame = [&[0][..], &length, &message].concat();
            let request = Request::post(format!("/spine.v1.{call}"))
                .header("content-type", "application/grpc")
                .body(Body::new(Full::new(Bytes::from(frame))))
                .unwrap();
            let mut body = routes.clone().oneshot(request).await.unwrap().into_body();
            let mut answer = Vec::new();
            while let Ok(Some(Ok(frame))) = tokio::time::timeout(PATIENCE, body.frame()).await {
                answer.extend(frame.into_data().unwrap_or_default());
            }
            let text = String::from_utf8_lossy(&answer);
            assert!(!text.contains(STORED), "{call} {message:?}: {text}");
            let after = governed.local.hub().newest();
            assert_eq!(after.digest(), before.digest(), "{call} {message:?}: {text}");
        }
    }
    assert_eq!(requests, BTreeMap::new(), "there are no such calls");
}
