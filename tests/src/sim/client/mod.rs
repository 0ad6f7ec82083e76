//! Clients as simulated hosts. Each sends `spine.v1` requests to one server at a time, changes to another
//! server after a failure, and records its operations and their results.

mod keys;
mod team;
mod ttl;
mod watcher;

use std::{cell::Cell, io, rc::Rc, time::Duration};

use http::Uri;
use hyper_util::rt::TokioIo;
use spine_tests::disk::Rng;
use tonic::{
    Request, Response, Status,
    transport::{Channel, Endpoint},
};
use turmoil::net::TcpStream;

pub(crate) use self::{
    keys::{prefixed, rows},
    ttl::TTL,
    watcher::key_change,
};
use crate::{
    fleet::AddressBook,
    history::{Action, History, OpId, Outcome},
    node,
    plan::Plan,
    revocation::{MANAGEMENT_SECRET, TeamRound},
};

/// Timeout of a connection attempt.
const CONNECT_WITHIN: Duration = Duration::from_millis(500);
/// Time that a client waits beyond a request's own deadline.
const GRACE: Duration = Duration::from_millis(200);

/// Workload of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    /// Reads, writes, compares-and-sets and deletes a few keys, and adds to a set.
    Keys,
    /// Renews the TTL check of an instance, sometimes too late, and reads the instance's status.
    Ttl,
    /// Watches keys.
    Watch,
    /// Writes with a credential that is revoked again and again.
    Team,
}

/// Settings that all clients share.
pub(crate) struct ClientSettings {
    /// Servers that clients can use.
    book: Rc<AddressBook>,
    /// Upper limit of the padding of a stored value, in bytes.
    padding: u64,
    /// Number of shared keys.
    pub(crate) keys: u64,
    /// Longest pause between two operations of one client.
    pub(crate) pause: Duration,
    /// Deadline of a request.
    pub(crate) within: Duration,
    pub(crate) history: History,
    /// Credential of the clients with the workload `Team`.
    pub(crate) team: Rc<TeamRound>,
    /// True once no client may begin another operation.
    resting: Cell<bool>,
}

impl ClientSettings {
    /// Client settings of a plan.
    pub(crate) fn new(plan: &Plan, book: Rc<AddressBook>, history: History) -> Self {
        Self {
            book,
            padding: plan.life.as_ref().map_or(0, |life| life.padding),
            keys: plan.keys,
            pause: plan.pause,
            within: plan.within,
            history,
            team: Rc::default(),
            resting: Cell::new(false),
        }
    }

    /// Returns whether the clients are stopped.
    pub(crate) fn are_stopped(&self) -> bool {
        self.resting.get()
    }

    /// Stops every client after its current operation.
    pub(crate) fn stop_clients(&self) {
        self.resting.set(true);
    }
}

/// A client, which works until the simulation ends.
pub(crate) struct Client {
    pub(crate) number: usize,
    rng: Rng,
    setting: Rc<ClientSettings>,
    /// Server that receives this client's requests.
    node: usize,
    channel: Channel,
    /// Secret of its credential.
    secret: String,
}

impl Client {
    /// Creates a client whose random choices follow from `seed`.
    pub(crate) fn new(number: usize, seed: u64, setting: Rc<ClientSettings>) -> Self {
        let mut rng = Rng::new(seed);
        let node = setting.book.choose(&mut rng);
        Self { number, rng, channel: channel(node), setting, node, secret: MANAGEMENT_SECRET.to_owned() }
    }

    /// Runs a workload.
    pub(crate) async fn run(self, work: Workload) -> turmoil::Result {
        match work {
            Workload::Keys => self.work_on_keys().await,
            Workload::Ttl => self.keep_alive().await,
            Workload::Watch => self.watch().await,
            Workload::Team => self.write_with_team_token().await,
        }
    }

    fn invoke(&self, action: Action) -> OpId {
        self.setting.history.invoke(self.number, self.node, action)
    }

    /// Records the result of an operation. Changes to another server after a failure, and now and then
    /// without one.
    fn finish(&mut self, id: OpId, outcome: Outcome) {
        let failed = matches!(outcome, Outcome::Failed | Outcome::Unknown);
        self.setting.history.finish(id, outcome);
        if failed || self.rng.one_in(50) {
            self.turn_to_another();
        }
    }

    fn turn_to_another(&mut self) {
        self.node = self.setting.book.choose(&mut self.rng);
        // A connection that lost a segment never recovers in this network, so a new one is made even to the
        // same server.
        self.channel = channel(self.node);
    }

    /// Waits a random time, or for ever once the clients are stopped.
    async fn pause(&mut self) {
        let most = u64::try_from(self.setting.pause.as_millis()).expect("a pause is short");
        let pause = Duration::from_millis(1 + self.rng.below(most));
        self.sleep(pause).await;
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
        if self.setting.resting.get() {
            std::future::pending::<()>().await;
        }
    }

    /// Request with the clients' deadline and this client's credential.
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.setting.within);
        let credential = format!("Bearer {}", self.secret);
        let credential = credential.parse().expect("the secrets are ASCII");
        request.metadata_mut().insert("authorization", credential);
        request
    }

    /// Waits for a response until shortly after the request's deadline.
    async fn answer<T>(
        &self,
        answer: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Outcome> {
        match tokio::time::timeout(self.setting.within + GRACE, answer).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(outcome_of(&status)),
            Err(_) => Err(Outcome::Unknown),
        }
    }
}

/// Converts an error status. Only `spine-outcome: not-applied` says that the operation had no effect.
fn outcome_of(status: &Status) -> Outcome {
    let said = status.metadata().get("spine-outcome");
    if said.is_some_and(|said| said == "not-applied") { Outcome::Failed } else { Outcome::Unknown }
}

/// A number below `bound`.
fn below(rng: &mut Rng, bound: usize) -> usize {
    usize::try_from(rng.below(bound as u64)).expect("it is below a usize")
}

/// Channel to a node, which connects on first use.
pub(crate) fn channel(node: usize) -> Channel {
    let uri: Uri = format!("http://{}:{}", node::name(node), node::PORT)
        .parse()
        .expect("names of the simulation make a URI");
    Endpoint::from(uri).connect_timeout(CONNECT_WITHIN).connect_with_connector_lazy(tower::service_fn(
        |uri: Uri| async move {
            let host = uri.host().unwrap_or_default().to_owned();
            let stream = TcpStream::connect((host, uri.port_u16().unwrap_or_default())).await?;
            Ok::<_, io::Error>(TokioIo::new(stream))
        },
    ))
}
