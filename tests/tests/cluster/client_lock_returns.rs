//! `spine-client` gives up its place in a lock's queue, even if responses are late, and even if it takes the
//! same lock again meanwhile.

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use spine_client::{Client, Lease, Op};
use spine_core::{Applied, Command, NodeName, Renewal, Renewed, State, TxnOp};
use spine_fixtures::wait::until_true;
use spine_native::{Settings, services};
use spine_registry::{
    AdminCommand, AdminOutcome, Context, Error, NodeStatus, Registry, access::AccessControl, hub::Hub,
    local::Local,
};
use tokio::{net::TcpListener, sync::watch, task::JoinHandle, time::timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;

/// Time limit for events that happen at once on an idle machine.
const SOON: Duration = Duration::from_secs(30);

/// Registry in memory that can delay requests that give something back, such as a lock or a lease.
struct DelayingRegistry {
    local: Local,
    hold: watch::Sender<bool>,
}

impl DelayingRegistry {
    fn hold(&self, hold: bool) {
        self.hold.send_replace(hold);
    }

    /// Waits until `count` requests are delayed.
    async fn held(&self, count: usize) {
        until_true("it is on its way", SOON, async || self.hold.receiver_count() == count).await;
    }
}

fn gives_back(command: &Command) -> bool {
    match command {
        Command::Delete(_) | Command::LeaseRevoke(_) => true,
        Command::Txn(txn) => txn.then.iter().any(|op| matches!(op, TxnOp::Delete(_))),
        _ => false,
    }
}

#[async_trait::async_trait]
impl Registry for DelayingRegistry {
    async fn propose(&self, cx: &Context, command: Command) -> Result<Applied, Error> {
        if gives_back(&command) {
            let mut held = self.hold.subscribe();
            held.wait_for(|held| !held).await.expect("the registry is there");
        }
        self.local.propose(cx, command).await
    }

    async fn renew(&self, cx: &Context, renewal: Renewal) -> Result<Renewed, Error> {
        self.local.renew(cx, renewal).await
    }

    async fn view(&self, cx: &Context) -> Result<Arc<State>, Error> {
        self.local.view(cx).await
    }

    fn hub(&self) -> &Hub {
        self.local.hub()
    }

    fn access(&self) -> &Arc<AccessControl> {
        self.local.access()
    }

    fn status(&self) -> NodeStatus {
        self.local.status()
    }

    fn ready(&self) -> watch::Receiver<bool> {
        self.local.ready()
    }

    async fn admin(&self, cx: &Context, command: AdminCommand) -> Result<AdminOutcome, Error> {
        self.local.admin(cx, command).await
    }
}

async fn served() -> (Arc<DelayingRegistry>, Client) {
    let registry = Arc::new(DelayingRegistry {
        local: Local::new(NodeName::parse("n1").unwrap()),
        hold: watch::Sender::new(false),
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let routes = services(registry.clone(), Settings::default());
    tokio::spawn(async move {
        let server = Server::builder().add_routes(routes);
        let incoming = TcpListenerStream::new(listener);
        server.serve_with_incoming(incoming).await.unwrap();
    });
    (registry, Client::connect(&address.to_string()).unwrap())
}

/// Waits until the index of the registry no longer changes.
async fn settled(registry: &DelayingRegistry) {
    let mut seen = registry.hub().newest().index();
    let mut quiet = 0;
    while quiet < 100 {
        tokio::task::yield_now().await;
        let now = registry.hub().newest().index();
        quiet = if now == seen { quiet + 1 } else { 0 };
        seen = now;
    }
}

/// Fencing number of the lock's holder.
async fn fence(client: &Client) -> Option<u64> {
    let told = client.lock("job").holder().await.unwrap();
    told.holder.map(|place| place.fencing_number)
}

/// Takes the lock again while the release of the last place is delayed, and checks that the client keeps it.
async fn takes_it_again(registry: &DelayingRegistry, client: &Client, lease: &Lease, old: u64) {
    let lock = client.lock("job").lease(lease);
    let again: JoinHandle<_> = tokio::spawn(async move { lock.acquire().await.unwrap() });
    settled(registry).await;
    registry.hold(false);
    let guard = timeout(SOON, again).await.unwrap().unwrap();
    settled(registry).await;
    assert_eq!(fence(client).await, Some(guard.fence()));
    assert!(guard.fence() > old, "it is another place");
    guard.release().await.unwrap();
    assert_eq!(fence(client).await, None);
}

#[tokio::test]
async fn a_guard_that_was_dropped_takes_nothing_from_the_next_one() {
    let (registry, client) = served().await;
    let lease = client.lease.grant(Duration::from_secs(10)).await.unwrap();
    let guard = client.lock("job").lease(&lease).acquire().await.unwrap();
    let old = guard.fence();
    registry.hold(true);
    drop(guard);
    registry.held(1).await;
    takes_it_again(&registry, &client, &lease, old).await;
}

#[tokio::test]
async fn a_release_that_is_broken_off_goes_on() {
    let (registry, client) = served().await;
    let shared = client.lease.grant(Duration::from_secs(10)).await.unwrap();
    // With a lease of the caller, and with one of the lock's own.
    for lease in [Some(&shared), None] {
        let lock = client.lock("job");
        let lock = lease.map_or(lock.clone(), |lease| lock.lease(lease));
        let guard = lock.acquire().await.unwrap();
        registry.hold(true);
        let releasing = tokio::spawn(guard.release());
        registry.held(1).await;
        // The server notices the aborted call, and drops its delayed request. The client sends another one.
        releasing.abort();
        releasing.await.unwrap_err();
        let given_up = registry.local.hub().newest().index();
        settled(&registry).await;
        assert_eq!(registry.local.hub().newest().index(), given_up);
        registry.hold(false);
        until_true("the lock is given back", SOON, async || fence(&client).await.is_none()).await;
    }
}

#[tokio::test]
async fn a_revocation_that_is_broken_off_goes_on() {
    let (registry, client) = served().await;
    let lease = client.lease.grant(Duration::from_secs(10)).await.unwrap();
    registry.hold(true);
    let revoking = tokio::spawn(lease.revoke());
    registry.held(1).await;
    revoking.abort();
    revoking.await.unwrap_err();
    // The request of the aborted call is dropped, and the client sends another one.
    settled(&registry).await;
    registry.hold(false);
    until_true("the lease ends", SOON, async || registry.hub().newest().leases().iter().count() == 0).await;
}

#[tokio::test]
async fn who_waited_in_vain_or_broke_off_takes_nothing_from_the_next_call() {
    let (registry, client) = served().await;
    let lease = client.lease.grant(Duration::from_secs(10)).await.unwrap();
    for breaks_off in [false, true] {
        let holder = client.lock("job").acquire().await.unwrap();
        let old = holder.fence();
        registry.hold(true);
        let lock = client.lock("job").lease(&lease);
        let lock = if breaks_off { lock } else { lock.wait(Duration::ZERO) };
        let first = tokio::spawn(async move { lock.acquire().await.map(drop) });
        let waiting = async || client.lock("job").holder().await.unwrap().waiting;
        until_true("it has a place", SOON, async || waiting().await == 1).await;
        if breaks_off {
            first.abort();
        }
        registry.held(1).await;
        assert!(breaks_off || !first.is_finished(), "it has given up while its place exists");
        let next = client.lock("job").lease(&lease);
        let next = tokio::spawn(async move { next.acquire().await.unwrap() });
        let released = tokio::spawn(holder.release());
        settled(&registry).await;
        registry.hold(false);
        let guard = timeout(SOON, next).await.unwrap().unwrap();
        timeout(SOON, released).await.unwrap().unwrap().unwrap();
        settled(&registry).await;
        assert_eq!(fence(&client).await, Some(guard.fence()));
        assert!(guard.fence() > old);
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn an_unanswered_release_of_a_late_place_takes_nothing_from_the_next_call() {
    let (registry, client) = served().await;
    let lease = client.lease.grant(Duration::from_mins(10)).await.unwrap();
    let deadline = Duration::from_secs(1);
    // After this cancelled call, the client searches for the place that its request may create.
    assert!(client.within(deadline).lock("job").lease(&lease).acquire().now_or_never().is_none());
    client.lock("job").lease(&lease).acquire().await.unwrap().release().await.unwrap();

    registry.hold(true);
    let late = Op::put_on(format!("job/{}", lease.id()), "", lease.id());
    client.kv.txn().then(late).commit().await.unwrap();
    let old = fence(&client).await.unwrap();
    registry.held(1).await;
    let mut again = tokio::spawn(client.lock("job").lease(&lease).acquire());
    assert!(timeout(deadline * 2, &mut again).await.is_err(), "it holds a place whose release may arrive");
    registry.hold(false);
    assert!(timeout(SOON, again).await.unwrap().unwrap().unwrap().fence() > old);
}
