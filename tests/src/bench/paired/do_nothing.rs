//! Server with Spine's HTTP stack that reads each request and sends a prepared response. Its rate is the
//! limit that the machine, the HTTP libraries and the load generator set.

use std::{
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

use axum::{
    Router,
    body::Body,
    extract::State,
    response::IntoResponse,
    routing::{get, post, put},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use http_body_util::{BodyExt, Full};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
    service::TowerToHyperService,
};
use spine_etcd_proto::etcdserverpb::{PutResponse, ResponseHeader};
use spine_tests::{cluster::SERVERS, spine_process::free_address};
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::Runtime,
    sync::watch,
};

use super::{
    etcd::{calls::PUT, grpc::encode},
    plan::Plan,
    processes::Processes,
};
use crate::BenchResult;

/// Argument that starts this program as such a server.
pub(crate) const ARGUMENT: &str = "--do-nothing";
/// Name of this peer.
pub(crate) const NAME: &str = "a do-nothing server";
/// Path that takes a whole HTTP response. Health queries get it from then on.
pub(crate) const PREPARE: &str = "/prepare";

/// Head and body of the response to health queries.
type Prepared = Arc<watch::Sender<(HeaderMap, Bytes)>>;

/// Starts as many of these servers as a cluster has.
pub(crate) async fn start(plan: &Plan) -> BenchResult<Processes> {
    let mut processes = Processes::new(plan)?;
    for at in 0..SERVERS {
        let (mut command, address) = (Command::new(std::env::current_exe()?), free_address());
        command.args([ARGUMENT, &address.to_string()]);
        processes.add(command, address)?;
        processes.retry(at, async || Ok(TcpStream::connect(address).await?)).await?;
    }
    Ok(processes)
}

/// Serves until the process is killed.
pub(crate) fn serve(address: &str) -> BenchResult {
    let router: Router = Router::new()
        .route(PUT, post(answer_put))
        .route(PREPARE, put(prepare))
        .route("/v1/health/service/{name}", get(answer_query))
        .route("/v1/agent/service/register", put(|_: Bytes| async {}))
        .with_state(Prepared::default());
    Runtime::new()?.block_on(async {
        let listener = TcpListener::bind(address).await?;
        loop {
            let (socket, _) = listener.accept().await?;
            socket.set_nodelay(true)?;
            let service = TowerToHyperService::new(router.clone());
            tokio::spawn(async move {
                let server = auto::Builder::new(TokioExecutor::new());
                // The client reports a broken connection.
                let _ = server.serve_connection(TokioIo::new(socket), service).await;
            });
        }
    })
}

async fn answer_put(_: Bytes) -> impl IntoResponse {
    static REVISION: AtomicI64 = AtomicI64::new(2);
    let header = ResponseHeader {
        cluster_id: u64::MAX,
        member_id: u64::MAX,
        revision: REVISION.fetch_add(1, Ordering::Relaxed),
        raft_term: 1,
    };
    let message = encode(&[PutResponse { header: Some(header), prev_kv: None }]);
    let status =
        HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"))]);
    let body = Full::new(message).with_trailers(std::future::ready(Some(Ok(status))));
    ([(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"))], Body::new(body))
}

async fn prepare(State(prepared): State<Prepared>, response: String) {
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    let headers = head.lines().filter_map(|line| {
        let (name, value) = line.split_once(": ").filter(|(name, _)| *name != "connection")?;
        Some((name.parse().ok()?, value.parse().ok()?))
    });
    prepared.send_replace((headers.collect(), body.to_owned().into()));
}

async fn answer_query(State(prepared): State<Prepared>) -> (HeaderMap, Bytes) {
    prepared.borrow().clone()
}
