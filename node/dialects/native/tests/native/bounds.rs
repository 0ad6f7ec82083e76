//! Tests of the limits of the native API, from a client's view.

use std::{sync::Arc, time::Duration};

use prost::Message;
use spine_core::limits::VALUE_BYTES_MAX;
use spine_proto::v1::{
    self, admin_client::AdminClient, catalog_client::CatalogClient, event::Change, kv_client::KvClient,
    save_snapshot_response::Part, topic::Topic, watch_client::WatchClient,
};
use spine_registry::{
    Registry, limits,
    memory::{MemoryLimit, Use},
};
use tokio::time::Instant;
use tonic::{Code, Request, Status, client::Grpc, service::Routes};
use tonic_prost::ProstCodec;

use super::served::{ScriptedRegistry, TestServer, photo, prefix, put};

/// API without a connection. With a paused clock, waiting for a socket doesn't work.
pub(crate) async fn served_here() -> (Arc<ScriptedRegistry>, Routes) {
    let registry = Arc::new(ScriptedRegistry::new().await);
    let routes = spine_native::services(registry.clone(), spine_native::Settings::default());
    (registry, routes)
}

/// Put request whose message has exactly this many bytes.
pub(crate) fn put_of(bytes: usize) -> v1::PutRequest {
    let mut request = put("k", "");
    request.value = vec![0; bytes].into();
    while request.encoded_len() > bytes {
        request.value.truncate(request.value.len() - 1);
    }
    request
}

/// Calls a method with a message of another type. The size is checked before the type.
async fn call(served: &TestServer, method: &'static str, message: v1::PutRequest) -> Result<(), Status> {
    let mut grpc = Grpc::new(served.channel.clone());
    grpc.ready().await.unwrap();
    let codec = ProstCodec::<v1::PutRequest, v1::PutResponse>::default();
    let path = http::uri::PathAndQuery::from_static(method);
    grpc.unary(Request::new(message), path, codec).await.map(drop)
}

#[tokio::test]
async fn a_further_service_keeps_its_own_limit() {
    use v1::relay_server::{Relay, RelayServer};

    struct Silent;
    #[tonic::async_trait]
    impl Relay for Silent {
        async fn ask_server(
            &self,
            _: Request<v1::AskServerRequest>,
        ) -> Result<tonic::Response<v1::AskServerResponse>, Status> {
            Ok(tonic::Response::new(v1::AskServerResponse::default()))
        }
    }
    let more = Routes::new(RelayServer::new(Silent).max_decoding_message_size(100));
    let registry = Arc::new(ScriptedRegistry::new().await);
    let routes = spine_native::services_with(registry, spine_native::Settings::default(), more);
    let mut client = v1::relay_client::RelayClient::new(routes);
    let request = |bytes| v1::AskServerRequest { server: "n".repeat(bytes), ..Default::default() };
    client.ask_server(request(98)).await.unwrap();
    let status = client.ask_server(request(99)).await.unwrap_err();
    assert_eq!(status.metadata().get("spine-code").unwrap(), "message_too_large", "{status}");
}

#[tokio::test]
async fn each_service_limits_the_size_of_messages() {
    let served = TestServer::start().await;
    for method in [
        "/spine.v1.KV/Put",
        "/spine.v1.Catalog/Register",
        "/spine.v1.Health/UpdateCheck",
        "/spine.v1.Lease/Grant",
        "/spine.v1.Lock/Acquire",
        "/spine.v1.Election/Campaign",
        "/spine.v1.Members/ListMembers",
        "/spine.v1.Watch/Watch",
        "/spine.v1.Admin/SaveSnapshot",
        "/grpc.health.v1.Health/Check",
    ] {
        let too_large = call(&served, method, put_of(spine_native::limits::GRPC_MESSAGE_BYTES_MAX + 1)).await;
        let status = too_large.unwrap_err();
        assert_eq!(status.code(), Code::OutOfRange, "{method}: {status}");
        let said = "found 2097153 bytes, the limit is: 2097152 bytes";
        assert!(status.message().ends_with(said), "{method}: {status}");
        let largest = call(&served, method, put_of(spine_native::limits::GRPC_MESSAGE_BYTES_MAX)).await;
        assert!(
            !matches!(&largest, Err(status) if status.code() == Code::OutOfRange),
            "{method}: {largest:?}"
        );
    }
    // A message within the limit is decoded, and the registry checks its content.
    let status =
        call(&served, "/spine.v1.KV/Put", put_of(spine_native::limits::GRPC_MESSAGE_BYTES_MAX)).await;
    let status = status.unwrap_err();
    assert_eq!(status.metadata().get("spine-code").unwrap(), "too_large", "{status}");
    let mut largest = put("k", "");
    largest.value = vec![0; VALUE_BYTES_MAX].into();
    served.kv().put(largest).await.unwrap();
}

/// Reflection ends its stream without an error if it can't read a message.
#[tokio::test]
async fn reflection_limits_the_size_of_messages() {
    use tonic_reflection::pb::v1::{
        ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
        server_reflection_request::MessageRequest,
    };
    let served = TestServer::start().await;
    let mut reflection = ServerReflectionClient::new(served.channel.clone());
    for (bytes, is_read) in [
        (spine_native::limits::GRPC_MESSAGE_BYTES_MAX / 2, true),
        (spine_native::limits::GRPC_MESSAGE_BYTES_MAX, false),
    ] {
        let request = ServerReflectionRequest {
            host: "x".repeat(bytes),
            message_request: Some(MessageRequest::ListServices(String::new())),
        };
        let answers = reflection.server_reflection_info(futures::stream::iter([request])).await;
        let answer = answers.unwrap().into_inner().message().await.unwrap();
        assert_eq!(answer.is_some(), is_read, "{bytes}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_deadline_of_a_call_is_limited() {
    let (registry, routes) = served_here().await;
    let budget = async |timeout: Option<Duration>| {
        let mut request = Request::new(put("a", "1"));
        if let Some(timeout) = timeout {
            request.set_timeout(timeout);
        }
        KvClient::new(routes.clone()).put(request).await.unwrap();
        registry.last_call().0
    };
    assert_eq!(budget(None).await, limits::REQUEST_DEADLINE);
    // A tenth of a second is reserved for the response.
    let longest = limits::REQUEST_DEADLINE_MAX;
    let answered = longest.saturating_sub(Duration::from_millis(100));
    for asked in [longest, longest + Duration::from_secs(1), 1_000 * longest] {
        assert_eq!(budget(Some(asked)).await, answered, "{asked:?}");
    }
    let shorter = longest / 2;
    assert!(budget(Some(shorter)).await < shorter);
}

#[tokio::test]
async fn the_number_of_rows_on_a_page_is_limited() {
    let (registry, routes) = served_here().await;
    for n in 0..=limits::PAGE_ROWS_MAX {
        let key: &'static str = format!("k{n:05}").leak();
        registry.put_here(key, "1".into()).await;
    }
    let mut kv = KvClient::new(routes);
    for limit in [0, 1_000_000] {
        let request = v1::ListRequest { range: Some(prefix("k")), limit, ..v1::ListRequest::default() };
        let page = kv.list(request).await.unwrap().into_inner();
        assert_eq!(page.kvs.len(), limits::PAGE_ROWS_MAX);
        assert_eq!(page.next.unwrap(), format!("k{:05}", limits::PAGE_ROWS_MAX));
    }
}

/// Returns true if the rows fill the size limit, so that one more would exceed it.
fn fills(rows: &[impl Message], bytes_max: usize) -> bool {
    let bytes: usize = rows.iter().map(Message::encoded_len).sum();
    let more = bytes + rows.first().unwrap().encoded_len();
    (bytes..more).contains(&bytes_max)
}

#[tokio::test]
async fn the_sizes_of_a_page_and_of_a_watch_message_are_limited() {
    let (registry, routes) = served_here().await;
    // All rows have the same size, and there are fewer than a page may have.
    for n in 0..100 {
        let key: &'static str = format!("k{n:05}").leak();
        registry.put_here(key, "x".repeat(spine_native::limits::PAGE_BYTES_MAX / 60)).await;
    }
    let request = v1::ListRequest { range: Some(prefix("k")), ..v1::ListRequest::default() };
    let page = KvClient::new(routes.clone()).list(request).await.unwrap().into_inner();
    assert!(
        page.next.is_some() && fills(&page.kvs, spine_native::limits::PAGE_BYTES_MAX),
        "{}",
        page.kvs.len()
    );

    let mut told = watch(routes, everything(1), 0).await.unwrap();
    told.message().await.unwrap().unwrap();
    let message = told.message().await.unwrap().unwrap();
    let keys: Vec<_> =
        message.events.into_iter().filter(|event| matches!(event.change, Some(Change::Key(_)))).collect();
    assert!(keys.len() < 100 && fills(&keys, spine_native::limits::PAGE_BYTES_MAX), "{}", keys.len());
}

#[tokio::test(start_paused = true)]
async fn the_events_of_a_watch_message_are_limited_and_count_while_it_waits_for_room() {
    let most = spine_native::limits::WATCH_MESSAGE_EVENTS_MAX;
    let (registry, routes) = served_here().await;
    for n in 0..=most {
        registry.put_here(format!("key/{n:05}").leak(), String::new()).await;
    }
    let topics = vec![v1::Topic { topic: Some(Topic::Keys(prefix("key/"))) }];
    let request = v1::WatchRequest { topics, ..v1::WatchRequest::default() };
    let mut told = WatchClient::new(routes.clone()).watch(request).await.unwrap().into_inner();
    told.message().await.unwrap().unwrap();
    let delete = v1::DeleteRequest { range: Some(prefix("key/")), guard: None };
    KvClient::new(routes).delete(delete).await.unwrap();

    let memory = registry.memory();
    memory.set_limit(MemoryLimit::LEAST);
    let taken = memory.count(Use::Unsent, memory.allowance(Use::Unsent));
    assert!(tokio::time::timeout(Duration::from_secs(1), told.message()).await.is_err());
    assert!(memory.used(Use::Responses) > (most * size_of::<v1::Event>()) as u64);
    drop(taken);
    for events in [most, 1] {
        assert_eq!(told.message().await.unwrap().unwrap().events.len(), events);
    }
}

fn everything(topics: usize) -> Vec<v1::Topic> {
    let everything = v1::Topic { topic: Some(Topic::Everything(v1::Everything {})) };
    vec![everything; topics]
}

/// Opens a watch from index 0.
async fn watch(
    routes: Routes,
    topics: Vec<v1::Topic>,
    progress_interval_ms: u64,
) -> Result<tonic::Streaming<v1::WatchResponse>, Status> {
    let request =
        v1::WatchRequest { topics, from_index: Some(0), progress_interval_ms, ..v1::WatchRequest::default() };
    let answer = WatchClient::new(routes).watch(request).await;
    answer.map(tonic::Response::into_inner)
}

#[tokio::test]
async fn the_number_of_topics_is_limited() {
    let (_, routes) = served_here().await;
    let most = watch(routes.clone(), everything(spine_native::limits::WATCH_TOPICS_MAX), 0).await;
    assert!(most.is_ok());
    let refused = watch(routes, everything(spine_native::limits::WATCH_TOPICS_MAX + 1), 0).await.unwrap_err();
    assert_eq!(refused.metadata().get("spine-code").unwrap(), "too_many");
    assert_eq!(refused.code(), Code::ResourceExhausted);
}

#[tokio::test(start_paused = true)]
async fn the_progress_interval_of_a_watch_is_limited() {
    for (asked, bound) in
        [(1, spine_native::limits::WATCH_PROGRESS_MIN), (u64::MAX, spine_native::limits::WATCH_PROGRESS_MAX)]
    {
        let (_, routes) = served_here().await;
        let nothing = v1::Topic { topic: Some(Topic::Keys(prefix("none"))) };
        let mut told = watch(routes, vec![nothing], asked).await.unwrap();
        told.message().await.unwrap().unwrap();
        for _ in 0..3 {
            let began = Instant::now();
            let progress = told.message().await.unwrap().unwrap();
            assert!(progress.events.is_empty());
            assert_eq!(began.elapsed(), bound);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_fails_if_there_are_too_many_waiters() {
    let (registry, routes) = served_here().await;
    let hub = registry.hub();
    let parked: Vec<_> =
        (0..limits::WAITERS_MAX).map(|_| hub.enroll(&[spine_core::Topic::Nodes]).unwrap()).collect();
    let mut told = watch(routes, everything(1), 0).await.unwrap();
    told.message().await.unwrap().unwrap();
    let status = told.message().await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    assert_eq!(status.metadata().get("spine-code").unwrap(), "overloaded");
    drop(parked);
}

/// Writes more data than connections and queues can buffer.
async fn fill(registry: &ScriptedRegistry) {
    for key in ["a", "b", "c", "d", "e", "f"] {
        registry.put_here(key, "x".repeat(VALUE_BYTES_MAX)).await;
    }
}

#[tokio::test]
async fn the_number_of_simultaneous_snapshots_is_limited() {
    let (registry, routes) = served_here().await;
    fill(&registry).await;
    let mut admin = AdminClient::new(routes);
    let mut sending = Vec::new();
    for _ in 0..limits::SNAPSHOTS_SENT_MAX {
        let request = v1::SaveSnapshotRequest::default();
        sending.push(admin.save_snapshot(request).await.unwrap().into_inner());
    }
    let refused = admin.save_snapshot(v1::SaveSnapshotRequest::default()).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert_eq!(refused.metadata().get("spine-code").unwrap(), "overloaded");
    // After a client has disconnected, another snapshot is possible as soon as the server notices.
    sending.pop();
    while admin.save_snapshot(v1::SaveSnapshotRequest::default()).await.is_err() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stops_reading_a_snapshot_is_disconnected() {
    let (registry, routes) = served_here().await;
    fill(&registry).await;
    let mut admin = AdminClient::new(routes);
    let request = v1::SaveSnapshotRequest::default();
    let mut parts = admin.save_snapshot(request).await.unwrap().into_inner();
    for _ in 0..3 {
        // A client may be slow as long as it reads something.
        tokio::time::sleep(limits::SNAPSHOT_PAUSE_MAX / 10 * 9).await;
        parts.message().await.unwrap().unwrap();
    }
    tokio::time::sleep(limits::SNAPSHOT_PAUSE_MAX + Duration::from_secs(1)).await;
    let status = loop {
        match parts.message().await {
            Ok(Some(part)) => assert!(!matches!(part.part, Some(Part::End(_)))),
            Ok(None) => panic!("it says why it ends"),
            Err(status) => break status,
        }
    };
    assert_eq!(status.code(), Code::Aborted, "{status}");
    assert_eq!(status.metadata().get("spine-code").unwrap(), "slow_reader");
}

/// Largest message that most clients accept.
const USUAL_MESSAGE_BYTES_MAX: usize = 4 << 20;

async fn resolve(catalog: &mut CatalogClient<Routes>) -> v1::ResolveResponse {
    let request = v1::ResolveRequest { service: "photo".into(), ..v1::ResolveRequest::default() };
    let answer = catalog.resolve(request).await.unwrap().into_inner();
    assert!(answer.encoded_len() < USUAL_MESSAGE_BYTES_MAX);
    answer
}

#[tokio::test]
async fn the_number_of_resolved_targets_is_limited() {
    let (_, routes) = served_here().await;
    let mut catalog = CatalogClient::new(routes);
    for n in 0..spine_native::limits::TARGETS_MAX {
        catalog.register(photo(&format!("p{n}"), "1", 1)).await.unwrap();
    }
    let answer = resolve(&mut catalog).await;
    assert_eq!((answer.targets.len(), answer.more), (spine_native::limits::TARGETS_MAX, false));
    catalog.register(photo("one-more", "1", 1)).await.unwrap();
    let answer = resolve(&mut catalog).await;
    assert_eq!((answer.targets.len(), answer.more), (spine_native::limits::TARGETS_MAX, true));
    assert_eq!(answer.registered as usize, spine_native::limits::TARGETS_MAX + 1);
}

#[tokio::test]
async fn the_size_of_the_resolved_targets_is_limited() {
    let (_, routes) = served_here().await;
    let mut catalog = CatalogClient::new(routes);
    // All instances have the same size.
    for n in 0..100 {
        let mut request = photo(&format!("p{n:02}"), "1", 1);
        request.service.as_mut().unwrap().address = "x".repeat(spine_native::limits::TARGETS_BYTES_MAX / 60);
        catalog.register(request).await.unwrap();
    }
    let answer = resolve(&mut catalog).await;
    assert!(fills(&answer.targets, spine_native::limits::TARGETS_BYTES_MAX), "{}", answer.targets.len());
    assert_eq!((answer.registered, answer.more), (100, true));
}

/// Many registrations can enlarge these rows, so they need their own limit.
#[tokio::test]
async fn the_sizes_of_a_services_tags_and_an_instances_checks_are_limited() {
    let (_, routes) = served_here().await;
    let mut catalog = CatalogClient::new(routes);
    for n in 0..20 {
        let mut request = photo(&format!("p{n:02}"), "1", 1);
        request.service.as_mut().unwrap().tags = vec![format!("{n:02}{}", "x".repeat(100 << 10))];
        catalog.register(request).await.unwrap();
    }
    let request = v1::ListServicesRequest { after: "consul".into(), ..v1::ListServicesRequest::default() };
    let page = catalog.list_services(request).await.unwrap().into_inner();
    let summary = &page.services[0];
    assert!(fills(&summary.tags, spine_native::limits::PAGE_BYTES_MAX), "{}", summary.tags.len());
    assert_eq!(summary.passing, 20, "all are counted");

    for n in 0..15 {
        let check = |i: usize| v1::CheckDefinition {
            id: format!("c{n:02}-{i:02}"),
            judges_node: true,
            status: v1::Status::Passing.into(),
            output: "x".repeat(4 << 10),
            ..v1::CheckDefinition::default()
        };
        let request =
            v1::RegisterRequest { checks: (0..20).map(check).collect(), ..v1::RegisterRequest::default() };
        catalog.register(request).await.unwrap();
    }
    let last = v1::CheckDefinition {
        id: "last".into(),
        judges_node: true,
        status: v1::Status::Warning.into(),
        ..v1::CheckDefinition::default()
    };
    let request = v1::RegisterRequest { checks: vec![last], ..v1::RegisterRequest::default() };
    catalog.register(request).await.unwrap();
    let request =
        v1::ServiceInstancesRequest { service: "photo".into(), ..v1::ServiceInstancesRequest::default() };
    let page = catalog.service_instances(request).await.unwrap().into_inner();
    assert!(page.more && page.encoded_len() < USUAL_MESSAGE_BYTES_MAX);
    let endpoint = &page.endpoints[0];
    assert!(fills(&endpoint.checks, spine_native::limits::PAGE_BYTES_MAX), "{}", endpoint.checks.len());
    assert_eq!(endpoint.status(), v1::Status::Warning, "all checks count");
}

/// Grants a lease and returns its id.
async fn leased(routes: &Routes) -> bytes::Bytes {
    let request = v1::LeaseGrantRequest { ttl_ms: 10_000, ..v1::LeaseGrantRequest::default() };
    let granted = v1::lease_client::LeaseClient::new(routes.clone()).grant(request).await;
    granted.unwrap().into_inner().id
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_lock_is_limited() {
    let (_registry, routes) = served_here().await;
    let mut lock = v1::lock_client::LockClient::new(routes.clone());
    let acquire =
        |lease, wait_ms| v1::LockAcquireRequest { name: "job".into(), lease, wait_ms, keep_place: true };
    let first = lock.acquire(acquire(leased(&routes).await, 0)).await.unwrap().into_inner();
    assert!(first.acquired);
    let other = leased(&routes).await;
    for (asked, waited) in [(1_000, Duration::from_secs(1)), (u64::MAX, limits::LOCK_WAIT_MAX)] {
        let began = Instant::now();
        let answer = lock.acquire(acquire(other.clone(), asked)).await.unwrap().into_inner();
        assert!(!answer.acquired);
        assert_eq!(began.elapsed(), waited);
    }
}

#[tokio::test(start_paused = true)]
async fn an_observer_receives_messages_without_changes() {
    let (_registry, routes) = served_here().await;
    let mut election = v1::election_client::ElectionClient::new(routes);
    let request = v1::ObserveRequest { name: "job".into() };
    let mut told = election.observe(request).await.unwrap().into_inner();
    assert_eq!(told.message().await.unwrap().unwrap().leader, None);
    for _ in 0..3 {
        let began = Instant::now();
        assert_eq!(told.message().await.unwrap().unwrap().leader, None);
        assert_eq!(began.elapsed(), spine_native::limits::OBSERVE_PROGRESS);
    }
}
