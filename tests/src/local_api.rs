//! Native API in this process, on a registry in memory. A test can start and stop it at any time.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    extract::Request,
    middleware::{self, Next},
};
use spine_core::{Command, Dialect, Member, NodeName, Rejection};
use spine_registry::{Context, Error, Registry, local::Local};
use tokio::{net::TcpListener, runtime::Runtime};
use tonic::{
    Status,
    service::Routes,
    transport::{Server, server::TcpIncoming},
};

use crate::spine_process::free_address;

/// Largest number of calls and streams at the same time on one connection, as on a real server.
const STREAMS_MAX: u32 = 1_000;
/// Time limit for its tasks to end. They wait for nothing else, so they end at once.
const ENDED_WITHIN: Duration = Duration::from_secs(10);

/// A served registry. Dropping it closes its connections, as the end of a killed process does.
#[derive(Debug)]
pub struct LocalApi {
    address: SocketAddr,
    /// Runtime of its own, so that its connections end with it.
    runtime: Option<Runtime>,
}

impl LocalApi {
    /// Serves `registry` on a free port of the loopback interface.
    pub fn serve(registry: Arc<dyn Registry>) -> Self {
        Self::serve_at(registry, free_address())
    }

    /// Serves `registry` at this address.
    pub fn serve_at(registry: Arc<dyn Registry>, address: SocketAddr) -> Self {
        Self::start(registry, address, true)
    }

    /// The same, but the feed refuses each list as too large.
    pub fn serve_without_feed(registry: Arc<dyn Registry>, address: SocketAddr) -> Self {
        Self::start(registry, address, false)
    }

    fn start(registry: Arc<dyn Registry>, address: SocketAddr, has_feed: bool) -> Self {
        let listener = std::net::TcpListener::bind(address).expect("the address is free");
        let address = listener.local_addr().expect("a bound socket has an address");
        listener.set_nonblocking(true).expect("a socket can be told not to block");
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a thread can be started");
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).expect("it belongs to this runtime now");
            let routes = spine_native::services(registry, spine_native::Settings::default());
            let refuse_feed = move |request: Request, next: Next| async move {
                if !has_feed && request.uri().path() == spine_native::feed::FOLLOW {
                    let refusal = Rejection::TooLarge { what: "list".into(), size: 1, limit: 0 };
                    return Status::from(Error::Refused(refusal)).into_http();
                }
                next.run(request).await
            };
            let routes = Routes::from(routes.into_axum_router().layer(middleware::from_fn(refuse_feed)));
            Server::builder()
                .max_concurrent_streams(STREAMS_MAX)
                .add_routes(routes)
                .serve_with_incoming(TcpIncoming::from(listener))
                .await
                .expect("it serves until it is dropped");
        });
        Self { address, runtime: Some(runtime) }
    }

    /// Address that it serves on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for LocalApi {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // `shutdown_timeout` must not run on the caller's thread, which may belong to a runtime. It is
            // awaited, so that the address is free afterwards.
            let ending = std::thread::spawn(move || runtime.shutdown_timeout(ENDED_WITHIN));
            let _ = ending.join();
        }
    }
}

/// Registry in memory of the server `n1`, which serves the native API at `grpc`.
pub async fn local(grpc: &str) -> Arc<Local> {
    let name = NodeName::parse("n1").expect("a name");
    let local = Arc::new(Local::new(name.clone()));
    let up = Command::MemberUp(Member {
        name,
        id: 1,
        node_uuid: "".into(),
        host: "127.0.0.1".into(),
        peer_address: "".into(),
        http_address: "".into(),
        grpc_address: grpc.into(),
        version: "0.1.0".into(),
        rules: 1,
    });
    let applied = local.propose(&Context::new(Dialect::Internal), up).await;
    applied.expect("it has a leader").result.expect("the first member is let in");
    local
}
