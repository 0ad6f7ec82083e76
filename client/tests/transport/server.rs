//! Server that answers every call, until it is paused.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, future::join_all, stream, stream::BoxStream};
use spine_client::proto::{self as v1, election_server, kv_server, watch_server};
use tokio::{net::TcpListener, sync::watch, task::JoinHandle, time::sleep};
use tonic::{
    Request, Response, Status,
    transport::{self, server::TcpIncoming},
};

type Answer<T> = Result<Response<T>, Status>;
type Messages<T> = BoxStream<'static, Result<T, Status>>;

/// Servers from this number on say that they are agents.
pub(crate) const AGENT: u64 = 100;
/// Watches after this index get events as fast as they take them. Others get one every 20 ms.
pub(crate) const FLOOD: u64 = 1_000_000;
/// Watches after this index get numbered events without end, which all belong to the next index.
pub(crate) const LARGE_INDEX: u64 = 2_000_000;

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    state: Arc<State>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct State {
    /// Number of the server. It is the version of each key.
    number: u64,
    is_paused: watch::Sender<bool>,
    /// Time that each answer takes.
    delay: watch::Sender<Duration>,
    requests: AtomicUsize,
    /// Each open watch holds a clone.
    watches: Arc<()>,
}

impl Server {
    pub(crate) async fn several(count: u64) -> Vec<Self> {
        join_all((0..count).map(|number| Self::start(number, transport::Server::builder()))).await
    }

    pub(crate) async fn start(number: u64, mut builder: transport::Server) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(State { number, ..State::default() });
        let serving = builder
            .add_service(kv_server::KvServer::from_arc(state.clone()))
            .add_service(election_server::ElectionServer::from_arc(state.clone()))
            .add_service(watch_server::WatchServer::from_arc(state.clone()))
            .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)));
        Self { address, state, task: tokio::spawn(async { serving.await.unwrap() }) }
    }

    /// Holds all responses and messages, or lets them pass again.
    pub(crate) fn pause(&self, is_paused: bool) {
        self.state.is_paused.send_replace(is_paused);
    }

    pub(crate) fn delay(&self, delay: Duration) {
        self.state.delay.send_replace(delay);
    }

    pub(crate) fn open_watches(&self) -> usize {
        Arc::strong_count(&self.state.watches) - 1
    }

    /// Number of requests that have arrived.
    pub(crate) fn requests(&self) -> usize {
        self.state.requests.load(Ordering::Relaxed)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl State {
    async fn answer<T>(&self, message: T) -> Answer<T> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let delay = *self.delay.borrow();
        if !delay.is_zero() {
            sleep(delay).await;
        }
        self.is_paused.subscribe().wait_for(|is_paused| !is_paused).await.unwrap();
        Ok(Response::new(message))
    }
}

#[tonic::async_trait]
impl kv_server::Kv for State {
    async fn get(&self, _: Request<v1::GetRequest>) -> Answer<v1::GetResponse> {
        let kv = Some(v1::KeyValue { version: self.number, ..Default::default() });
        self.answer(v1::GetResponse { kv, ..Default::default() }).await
    }

    async fn put(&self, _: Request<v1::PutRequest>) -> Answer<v1::PutResponse> {
        let mut answer = self.answer(v1::PutResponse::default()).await?;
        if self.number >= AGENT {
            answer.metadata_mut().insert("spine-host", format!("h{}", self.number).parse().unwrap());
        }
        Ok(answer)
    }

    /// Never answers.
    async fn count(&self, _: Request<v1::CountRequest>) -> Answer<v1::CountResponse> {
        std::future::pending().await
    }

    type ScanStream = Messages<v1::ScanResponse>;

    /// Sends pages without end.
    async fn scan(&self, _: Request<v1::ScanRequest>) -> Answer<Self::ScanStream> {
        let row = v1::KeyValue { value: vec![0; 64 << 10].into(), ..Default::default() };
        let page = v1::ScanResponse { kvs: vec![row], ..Default::default() };
        self.answer(stream::repeat(page).map(Ok).boxed()).await
    }

    async fn list(&self, _: Request<v1::ListRequest>) -> Answer<v1::ListResponse> {
        self.answer(v1::ListResponse::default()).await
    }

    /// Never answers.
    async fn delete(&self, _: Request<v1::DeleteRequest>) -> Answer<v1::DeleteResponse> {
        std::future::pending().await
    }

    async fn txn(&self, _: Request<v1::TxnRequest>) -> Answer<v1::TxnResponse> {
        Err(Status::unimplemented("no test has a transaction"))
    }

    async fn history(&self, _: Request<v1::HistoryRequest>) -> Answer<v1::HistoryResponse> {
        Err(Status::unimplemented("no test asks for a history"))
    }

    async fn compact(&self, _: Request<v1::CompactRequest>) -> Answer<v1::CompactResponse> {
        Err(Status::unimplemented("no test compacts"))
    }
}

/// Sends an event for each index.
#[tonic::async_trait]
impl watch_server::Watch for State {
    type WatchStream = Messages<v1::WatchResponse>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Answer<Self::WatchStream> {
        let from = request.get_ref().from_index.unwrap_or_default();
        let (is_paused, open) = (self.is_paused.subscribe(), self.watches.clone());
        let events = stream::iter(from + 1..).then(move |index| {
            let (mut is_paused, _) = (is_paused.clone(), &open);
            async move {
                let after = Some(v1::KeyValue { value: index.to_string().into(), ..Default::default() });
                let mut change = v1::KeyChange { key: "k".into(), before: None, after };
                if from >= FLOOD {
                    change.key = vec![0; 32 << 10].into();
                } else {
                    sleep(Duration::from_millis(20)).await;
                }
                let _ = is_paused.wait_for(|is_paused| !is_paused).await;
                let (of_event, index) = if from == LARGE_INDEX { (from + 1, from) } else { (index, index) };
                let event = v1::Event { index: of_event, change: Some(v1::event::Change::Key(change)) };
                v1::WatchResponse { events: vec![event], index, ..Default::default() }
            }
        });
        let first = v1::WatchResponse { index: from, ..Default::default() };
        self.answer(stream::iter([first]).chain(events).map(Ok).boxed()).await
    }
}

#[tonic::async_trait]
impl election_server::Election for State {
    type ObserveStream = Messages<v1::LeaderResponse>;

    /// Says once that there is no leader.
    async fn observe(&self, _: Request<v1::ObserveRequest>) -> Answer<Self::ObserveStream> {
        self.answer(stream::iter([Ok(v1::LeaderResponse::default())]).chain(stream::pending()).boxed()).await
    }

    async fn campaign(&self, _: Request<v1::CampaignRequest>) -> Answer<v1::CampaignResponse> {
        Err(Status::unimplemented("tests only observe"))
    }

    async fn proclaim(&self, _: Request<v1::ProclaimRequest>) -> Answer<v1::ProclaimResponse> {
        Err(Status::unimplemented("tests only observe"))
    }

    async fn leader(&self, _: Request<v1::LeaderRequest>) -> Answer<v1::LeaderResponse> {
        Err(Status::unimplemented("tests only observe"))
    }

    async fn resign(&self, _: Request<v1::ResignRequest>) -> Answer<v1::ResignResponse> {
        Err(Status::unimplemented("tests only observe"))
    }
}
