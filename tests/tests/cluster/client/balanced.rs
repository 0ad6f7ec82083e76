//! Channels and tower services that follow the instances of a service. The backends are registries
//! themselves, each with its own name under a key.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use futures::{
    StreamExt,
    future::join_all,
    stream::{self, BoxStream},
};
use spine_client::{
    Client, Registration,
    proto::{
        GetRequest, WatchRequest, WatchResponse,
        kv_client::KvClient,
        watch_client::WatchClient,
        watch_server::{Watch, WatchServer},
    },
    resolver::{Balanced, Targets},
};
use spine_tests::{
    local_api::{LocalApi, local},
    spine_process::free_address,
};
use tokio::{net::TcpListener, time::timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    Code, Request, Response, Status,
    codegen::{Body, Bytes, StdError},
    transport::{Channel, ClientTlsConfig, Endpoint, Server, server::TcpIncoming},
};

const PATIENCE: Duration = Duration::from_secs(30);

/// Backend that returns `name` under the key `name`.
async fn backend(name: &'static str) -> LocalApi {
    let api = LocalApi::serve(local("").await);
    let client = Client::connect(&api.address().to_string()).unwrap();
    client.kv.put("name", name).await.unwrap();
    api
}

async fn register(registry: &Client, name: &str, backend: &LocalApi, weight: u16) {
    let address = backend.address();
    let registration = Registration::new("names", &address.ip().to_string(), address.port());
    let registration = registration.id(name).weight(weight);
    registry.catalog.register(registration).await.unwrap();
}

async fn registry() -> (LocalApi, Client) {
    let api = LocalApi::serve(local("").await);
    let client = Client::connect(&api.address().to_string()).unwrap();
    (api, client)
}

/// Asks the backend that gets the request for its name.
async fn name<T>(stub: &mut KvClient<T>) -> Result<String, Status>
where
    T: tonic::client::GrpcService<tonic::body::Body>,
    T::Error: Into<StdError>,
    T::ResponseBody: Body<Data = Bytes> + Send + 'static,
    <T::ResponseBody as Body>::Error: Into<StdError> + Send,
{
    let mut request = Request::new(GetRequest { key: "name".into(), ..GetRequest::default() });
    request.set_timeout(PATIENCE);
    let answer = stub.get(request).await?.into_inner();
    let value = answer.kv.unwrap_or_default().value;
    Ok(String::from_utf8_lossy(&value).into_owned())
}

#[tokio::test]
async fn a_channel_follows_the_service() {
    let (_api, client) = registry().await;
    let (red, blue) = (backend("red").await, backend("blue").await);
    let resolver = client.resolver("names").start().await.unwrap();
    let mut stub = KvClient::new(resolver.channel());
    drop(resolver);
    register(&client, "red", &red, 1).await;
    // The request was sent before the instance was registered.
    assert_eq!(name(&mut stub).await.unwrap(), "red");

    register(&client, "blue", &blue, 1).await;
    let mut seen = BTreeSet::new();
    let both = async {
        while seen.len() < 2 {
            seen.insert(name(&mut stub).await.unwrap());
        }
    };
    timeout(PATIENCE, both).await.unwrap();

    client.catalog.deregister(None, "red").await.unwrap();
    let follows = client.resolver("names").start().await.unwrap();
    assert_eq!(follows.targets().len(), 1);
    let only_blue = async {
        let mut in_a_row = 0;
        while in_a_row < 20 {
            let is_blue = name(&mut stub).await.unwrap() == "blue";
            in_a_row = if is_blue { in_a_row + 1 } else { 0 };
        }
    };
    timeout(PATIENCE, only_blue).await.unwrap();
}

#[tokio::test]
async fn a_balanced_service_goes_by_weights_and_leaves_the_dead_alone() {
    let (_api, client) = registry().await;
    let (red, blue) = (backend("red").await, backend("blue").await);
    register(&client, "red", &red, 90).await;
    register(&client, "blue", &blue, 10).await;
    let resolver = client.resolver("names").start().await.unwrap();
    let mut stub = KvClient::new(resolver.balanced());
    let mut reds = 0;
    for _ in 0..400 {
        reds += usize::from(name(&mut stub).await.unwrap() == "red");
    }
    assert!((310..=390).contains(&reds), "90 of 100 would be 360 of 400, and {reds} are");

    // The backend stops, and stays registered. Only a request on its old connection can fail.
    drop(red);
    let mut failures = 0;
    for _ in 0..200 {
        match name(&mut stub).await {
            Ok(name) => assert_eq!(name, "blue"),
            Err(_) => failures += 1,
        }
    }
    assert!(failures <= 1, "{failures}");
}

#[tokio::test]
async fn without_an_instance_the_answer_says_so() {
    let (_api, client) = registry().await;
    let resolver = client.resolver("names").start().await.unwrap();
    let mut stub = KvClient::new(resolver.balanced());
    let status = name(&mut stub).await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unavailable, "names has no instances, or you may not read the service or its nodes")
    );
}

/// Backend that begins a response, and then fails.
struct Failing;

#[tonic::async_trait]
impl Watch for Failing {
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, _: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let failed = Err(Status::unavailable("it has no disk"));
        Ok(Response::new(Box::pin(stream::iter([failed]))))
    }
}

#[tokio::test]
async fn an_answer_that_fails_behind_its_head_counts_as_a_failure() {
    let (_api, client) = registry().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving = Server::builder().add_service(WatchServer::new(Failing));
    tokio::spawn(serving.serve_with_incoming(TcpListenerStream::new(listener)));
    let failing = Registration::new("names", &address.ip().to_string(), address.port());
    client.catalog.register(failing).await.unwrap();
    let resolver = client.resolver("names").start().await.unwrap();
    let mut stub = WatchClient::new(resolver.balanced());
    for _ in 0..3 {
        let mut answer = stub.watch(WatchRequest::default()).await.unwrap().into_inner();
        let status = answer.message().await.unwrap_err();
        assert_eq!(status.message(), "it has no disk");
    }
    let status = stub.watch(WatchRequest::default()).await.unwrap_err();
    assert!(status.message().contains("have failed"), "{status}");

    // A channel goes on, because there is no other instance.
    let mut stub = WatchClient::new(resolver.channel());
    for _ in 0..5 {
        let answer = async { stub.watch(WatchRequest::default()).await?.into_inner().message().await };
        assert_eq!(answer.await.unwrap_err().message(), "it has no disk");
    }
    assert!(resolver.pick().is_err());
}

#[tokio::test]
async fn the_connection_to_a_removed_instance_is_closed() {
    let (_api, client) = registry().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let registration = Registration::new("names", "127.0.0.1", listener.local_addr().unwrap().port());
    client.catalog.register(registration.id("only")).await.unwrap();
    let (accepted, mut connections) = tokio::sync::mpsc::unbounded_channel();
    let incoming = TcpListenerStream::new(listener).map(move |socket| {
        // The server gets a pipe, so that the end of the connection can be seen.
        let (mut socket, (mut near, far)) = (socket?, tokio::io::duplex(1 << 16));
        let copy = async move { tokio::io::copy_bidirectional(&mut socket, &mut near).await };
        accepted.send(tokio::spawn(copy)).unwrap();
        Ok::<_, std::io::Error>(far)
    });
    let serving = Server::builder().add_service(WatchServer::new(Counting::default()));
    tokio::spawn(serving.serve_with_incoming(incoming));
    let channel = client.resolver("names").start().await.unwrap().channel();
    assert!(call(&channel, Patience::Deadline(PATIENCE)).await);

    assert!(client.catalog.deregister(None, "only").await.unwrap());
    let connection = connections.recv().await.unwrap();
    assert!(timeout(PATIENCE, connection).await.is_ok(), "it is still open");
}

/// Backend that counts its calls, and whose handler may hang.
#[derive(Clone, Default)]
struct Counting {
    hangs: Arc<AtomicBool>,
    calls: Arc<AtomicUsize>,
}

#[tonic::async_trait]
impl Watch for Counting {
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        if self.hangs.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        let agent = request.metadata().get("user-agent").unwrap().to_str().unwrap();
        assert_eq!(agent.matches("tonic").count(), 1, "{agent}");
        Ok(Response::new(stream::iter([Ok(WatchResponse::default())]).boxed()))
    }
}

impl Counting {
    async fn start(registry: &Client, hangs: bool) -> Self {
        let backend = Self { hangs: Arc::new(hangs.into()), ..Self::default() };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let serving = Server::builder().add_service(WatchServer::new(backend.clone()));
        tokio::spawn(serving.serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true))));
        registry.catalog.register(Registration::new("names", "127.0.0.1", port)).await.unwrap();
        backend
    }

    fn calls(&self) -> usize {
        self.calls.load(Ordering::Relaxed)
    }
}

/// Way in which a caller gives up a call.
#[derive(Clone, Copy, Debug)]
enum Patience {
    Cancels(Duration),
    Deadline(Duration),
}

/// Makes a call, and returns true if it was answered.
async fn call(channel: &Channel, patience: Patience) -> bool {
    let mut request = Request::new(WatchRequest::default());
    let limit = match patience {
        Patience::Cancels(after) => after,
        Patience::Deadline(after) => {
            request.set_timeout(after);
            PATIENCE
        }
    };
    let answered =
        async { WatchClient::new(channel.clone()).watch(request).await?.into_inner().message().await };
    matches!(timeout(limit, answered).await, Ok(Ok(_)))
}

#[tokio::test]
async fn a_hung_instance_is_skipped_however_the_caller_gives_up() {
    let soon = Duration::from_millis(300);
    for patience in [Patience::Cancels(soon), Patience::Deadline(soon)] {
        let (_api, client) = registry().await;
        let (hung, _healthy) = (Counting::start(&client, true).await, Counting::start(&client, false).await);
        let channel = client.resolver("names").start().await.unwrap().channel();
        let mut in_a_row = 0;
        while in_a_row < 40 {
            in_a_row = if call(&channel, patience).await { in_a_row + 1 } else { 0 };
            // Three count. Those before the first response don't, nor do those after a slow one.
            assert!(hung.calls() <= 25, "{patience:?}");
        }
    }
}

#[tokio::test]
async fn a_caller_that_cancels_many_calls_ends_no_other_call_and_ejects_not_all_instances() {
    let (_api, client) = registry().await;
    Counting::start(&client, false).await;
    let channel = client.resolver("names").start().await.unwrap().channel();
    let hasty = (0..300).map(|number| match number % 3 {
        0 => Patience::Cancels(Duration::ZERO),
        1 => Patience::Deadline(Duration::from_nanos(1)),
        _ => Patience::Deadline(PATIENCE),
    });
    let answered = join_all(hasty.map(|patience| call(&channel, patience))).await;
    assert!(answered.iter().skip(2).step_by(3).all(|answered| *answered));

    // The only instance is slower than this caller likes.
    let (_api, client) = registry().await;
    let only = Counting::start(&client, false).await;
    let resolver = client.resolver("names").start().await.unwrap();
    let (channel, began) = (resolver.channel(), Instant::now());
    // A wait only counts after a response, and if it is twice as long.
    assert!(call(&channel, Patience::Deadline(PATIENCE)).await);
    let soon = began.elapsed() * 3 + Duration::from_millis(100);
    only.hangs.store(true, Ordering::Relaxed);
    join_all(
        [Patience::Cancels(soon), Patience::Deadline(soon)].repeat(5).iter().map(|way| call(&channel, *way)),
    )
    .await;
    call(&channel, Patience::Deadline(soon)).await;
    assert!(resolver.pick().is_ok());
}

#[tokio::test]
async fn a_deadline_holds_without_instances_and_without_a_connection() {
    let (_api, client) = registry().await;
    let resolver = client.resolver("names").start().await.unwrap();
    let request = || {
        let mut request = Request::new(GetRequest::default());
        request.set_timeout(Duration::from_millis(100));
        request
    };
    let status =
        timeout(PATIENCE, KvClient::new(resolver.channel()).get(request())).await.unwrap().unwrap_err();
    assert_eq!(status.code(), Code::Cancelled);

    // The handshake of TLS never ends.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let registration = Registration::new("names", "127.0.0.1", silent.local_addr().unwrap().port());
    client.catalog.register(registration).await.unwrap();
    let balanced = Balanced::with(client.resolver("names").start().await.unwrap(), |address| {
        Endpoint::from_shared(format!("https://{address}")).ok()?.tls_config(ClientTlsConfig::new()).ok()
    });
    let status = timeout(PATIENCE, KvClient::new(balanced).get(request())).await.unwrap().unwrap_err();
    assert_eq!(status.code(), Code::Cancelled);
}

#[tokio::test]
async fn a_call_that_was_never_sent_goes_to_another_instance_up_to_a_limit() {
    let (_api, client) = registry().await;
    let register_dead = async |count| {
        for _ in 0..count {
            let dead = Registration::new("names", "127.0.0.1", free_address().port()).weight(1_000);
            client.catalog.register(dead).await.unwrap();
        }
        client.resolver("names").start().await.unwrap()
    };
    let red = backend("red").await;
    register(&client, "red", &red, 1).await;
    let mut stub = KvClient::new(register_dead(3).await.channel());
    for _ in 0..20 {
        assert_eq!(name(&mut stub).await.unwrap(), "red");
    }

    client.catalog.deregister(None, "red").await.unwrap();
    let tried = Arc::new(AtomicUsize::new(0));
    let counter = tried.clone();
    let channel = register_dead(20).await.channel_with(move |address| {
        counter.fetch_add(1, Ordering::Relaxed);
        Endpoint::from_shared(format!("http://{address}")).ok()
    });
    assert_eq!(name(&mut KvClient::new(channel)).await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(tried.load(Ordering::Relaxed), 16, "limits::INSTANCES_TRIED_MAX");
}

#[tokio::test]
async fn a_channel_sends_no_call_to_an_instance_that_its_resolver_has_dropped() {
    let (_api, client) = registry().await;
    let (red, blue) = (backend("red").await, backend("blue").await);
    register(&client, "blue", &blue, 1).await;
    let resolver = client.resolver("names").start().await.unwrap();
    let (mut stub, mut targets) = (KvClient::new(resolver.channel()), resolver.changes());
    let has_red = |targets: &Targets| targets.iter().any(|target| target.id == "red" && target.weight > 0);
    for way in ["weight", "removal", "maintenance"] {
        register(&client, "red", &red, 1_000).await;
        timeout(PATIENCE, targets.wait_for(has_red)).await.unwrap().unwrap();
        while name(&mut stub).await.unwrap() != "red" {}
        match way {
            "weight" => register(&client, "red", &red, 0).await,
            "removal" => assert!(client.catalog.deregister(None, "red").await.unwrap()),
            _ => drop(client.catalog.maintenance(None, "red").begin("").await.unwrap()),
        }
        timeout(PATIENCE, targets.wait_for(|targets| !has_red(targets))).await.unwrap().unwrap();
        for _ in 0..10 {
            assert_eq!(name(&mut stub).await.unwrap(), "blue", "{way}");
        }
    }
}
