//! Services behind a sidecar.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use axum::{
    Extension, Json, Router,
    extract::Request,
    http::{StatusCode, Uri},
};
use serde_json::{Value, json};
use tokio::{
    io::{self, AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    runtime::{self, Runtime},
};
use tonic::service::Routes;

/// Running service. Dropping it closes its port and its connections.
pub(crate) struct Application {
    pub address: SocketAddr,
    fails: Arc<AtomicBool>,
    _runtime: Runtime,
}

impl Application {
    /// Starts a service that answers with its name, and with the path and the headers of the request.
    pub(crate) fn echo(name: &'static str) -> Self {
        let fails = Arc::<AtomicBool>::default();
        let shared = fails.clone();
        let answer = async move |request: Request| {
            let headers =
                request.headers().iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap()));
            let status =
                if shared.load(Ordering::Relaxed) { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
            (
                status,
                Json(
                    json!({"name": name, "path": request.uri().to_string(), "headers": headers.collect::<Value>()}),
                ),
            )
        };
        Self { fails, ..Self::serve(Router::new().fallback(answer)) }
    }

    /// Starts a service that answers with its name. It fails the path `/broken`, and every `n`th request unless that
    /// is 0. It takes two seconds for the path `/slow`.
    pub(crate) fn faulty(name: &'static str, n: u32) -> Self {
        let count = Arc::new(AtomicU32::new(1));
        Self::serve(Router::new().fallback(async move |uri: Uri| {
            if uri == "/slow" {
                tokio::time::sleep(Duration::from_secs(2)).await;
            }
            if uri == "/stuck" {
                std::future::pending::<()>().await;
            }
            let fails = uri == "/broken" || count.fetch_add(1, Ordering::Relaxed).is_multiple_of(n);
            (
                if fails { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK },
                Json(json!({"name": name})),
            )
        }))
    }

    /// Starts gRPC's health service. Its stream `Watch` is silent after the first message.
    pub(crate) fn grpc() -> Self {
        let (reporter, service) = tonic_health::server::health_reporter();
        Self::serve(Routes::new(service).into_axum_router().layer(Extension(Arc::new(reporter))))
    }

    /// Starts a service that accepts a web socket and sends back what it gets, until that is `q`. It answers nothing else.
    pub(crate) fn web_sockets() -> Self {
        Self::with_connections(|mut connection| async move {
            let head =
                b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(connection.read_u8().await?);
            }
            if !String::from_utf8_lossy(&request).contains("websocket") {
                return io::copy(&mut connection, &mut io::sink()).await;
            }
            connection.write_all(head).await?;
            loop {
                match connection.read_u8().await? {
                    b'q' => return Ok(0),
                    byte => connection.write_u8(byte).await?,
                }
            }
        })
    }

    /// Starts a service that speaks first.
    pub(crate) fn greeting() -> Self {
        Self::with_connections(|mut connection| async move { connection.write_all(b"hello").await })
    }

    /// Starts a relay that passes connections on.
    pub(crate) fn relay(to: SocketAddr) -> Self {
        Self::with_connections(move |mut connection| async move {
            io::copy_bidirectional(&mut connection, &mut TcpStream::connect(to).await?).await
        })
    }

    pub(crate) fn serve(router: Router) -> Self {
        Self::start(|listener| axum::serve(listener, router).into_future())
    }

    fn with_connections<F>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> Self
    where
        F: Future<Output: Send> + Send + 'static,
    {
        Self::start(|listener| async move {
            while let Ok((connection, _)) = listener.accept().await {
                tokio::spawn(serve(connection));
            }
        })
    }

    fn start<F: Future<Output: Send> + Send + 'static>(serve: impl FnOnce(TcpListener) -> F) -> Self {
        let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let address = spine_tests::spine_process::free_address();
        let listener = runtime.block_on(TcpListener::bind(address)).unwrap();
        runtime.spawn(serve(listener));
        Self { address, fails: Arc::default(), _runtime: runtime }
    }

    pub(crate) fn set_failing(&self, fails: bool) {
        self.fails.store(fails, Ordering::Relaxed);
    }
}
