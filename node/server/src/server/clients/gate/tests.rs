use std::iter;

use futures::FutureExt;
use spine_registry::memory::MemoryLimit;

use super::*;

const READ: Priority = Priority::Ordinary;
const RENEWAL: Priority = Priority::Vital;
const HOST_RENEWAL: Priority = Priority::HostCall;

fn address(host: u8) -> Client {
    Client::Address([10, 0, 0, host].into())
}

fn many_files() -> OpenFiles {
    OpenFiles::with_limit(1 << 20)
}

fn port(gate: ConnectionGate, reserves: Reserves) -> PortGate {
    Arc::new(gate).for_port(usize::MAX, reserves)
}

fn with_little_memory() -> PortGate {
    let budget = Some(Budget::new(MemoryLimit::LEAST));
    port(ConnectionGate { budget, ..ConnectionGate::new(None, many_files) }, Reserves::All)
}

fn flood(port: &PortGate, client: &Client) -> Vec<ConnectionPermit> {
    iter::from_fn(|| port.open(client, None).ok()).collect()
}

fn in_reserve(permits: &[ConnectionPermit]) -> usize {
    permits.iter().filter(|permit| permit.state.lock().is_in_reserve()).count()
}

/// Name of the limit that refuses a request, and the fate of its connection.
fn treatment(permit: &ConnectionPermit, priority: Priority) -> (Option<&'static str>, Closing) {
    let Admission { result, closing } = permit.admit(&permit.client, priority);
    (result.err().map(|refusal| refusal.limit()), closing)
}

#[tokio::test(start_paused = true)]
async fn an_address_beyond_its_limit_gets_a_few_connections_for_renewals() {
    let gate = || ConnectionGate::new(Some(2), many_files);
    assert_eq!(flood(&port(gate(), Reserves::Shared), &address(1)).len(), 2);
    let port = port(gate(), Reserves::All);
    let mut open = flood(&port, &address(1));
    assert_eq!((open.len(), in_reserve(&open)), (18, RESERVE_CONNECTIONS_MAX as usize));
    assert_eq!(treatment(&port.open(&address(2), None).unwrap(), READ), (None, Closing::Never));
    let reserve = open.pop().unwrap();
    assert_eq!(
        [READ, RENEWAL, HOST_RENEWAL].map(|priority| treatment(&reserve, priority)),
        [(Some("connections"), Closing::Always), (None, Closing::Always), (None, Closing::OnError)]
    );
    open.clear();
    assert_eq!(treatment(&reserve, READ), (None, Closing::Never));
}

#[tokio::test(start_paused = true)]
async fn a_connection_stays_in_a_reserve_only_while_it_brings_renewals() {
    let port = port(ConnectionGate::new(Some(1), many_files), Reserves::All);
    let ordinary = port.open(&address(1), None).unwrap();
    for (priority, expected) in [(READ, RESERVE_SILENCE_MAX), (HOST_RENEWAL, HEAD_TIME_MAX)] {
        let reserve = port.open(&address(1), None).unwrap();
        treatment(&reserve, priority);
        let began = Instant::now();
        reserve.until_evicted().await;
        assert_eq!(began.elapsed(), expected);
    }
    timeout(9 * HEAD_TIME_MAX, ordinary.until_evicted()).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn without_memory_a_few_more_connections_serve_renewals_and_nothing_else() {
    let port = with_little_memory();
    let mut open = flood(&port, &Client::Local);
    assert_eq!(in_reserve(&open), RENEWAL_CONNECTIONS_MAX);
    let reserve = open.pop().unwrap();
    let Err(Refusal::Shortage(_, refusal)) = reserve.admit(&Client::Local, READ).result else {
        panic!("it has room")
    };
    assert!(refusal.to_string().contains("connections for this server's --memory-limit"), "{refusal}");
    assert_eq!(treatment(&reserve, RENEWAL), (None, Closing::Always));
    assert_eq!(treatment(&open[0], READ), (None, Closing::Never));
    open.clear();
    assert_eq!(treatment(&reserve, READ), (None, Closing::Never));
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_connections_and_requests_leaves_memory_and_reserve_places_to_others() {
    let port = with_little_memory();
    let flooding = flood(&port, &address(1));
    assert_eq!(in_reserve(&flooding), RENEWAL_CONNECTIONS_MAX / 2);
    let _requests: Vec<_> = iter::from_fn(|| flooding[0].admit(&address(1), READ).result.ok()).collect();
    let others = flood(&port, &address(2));
    assert_eq!(in_reserve(&others), RENEWAL_CONNECTIONS_MAX / 4);
    assert_eq!(treatment(&others[0], READ), (None, Closing::Never));
}

#[tokio::test(start_paused = true)]
async fn a_flood_leaves_open_files_to_other_addresses_and_to_everything_else() {
    let port = port(ConnectionGate::new(None, || OpenFiles::with_limit(1_024)), Reserves::All);
    let mut open = Vec::new();
    let counts = [1, 2, 3].map(|host| {
        let before = open.len();
        while let Ok(permit) = port.open(&address(host), Some(Descriptor(open.len() - in_reserve(&open)))) {
            open.push(permit);
        }
        let reserve = in_reserve(&open[before..]);
        (open.len() - before - reserve, reserve)
    });
    assert_eq!(counts, [(620, 24), (10, 12), (5, 6)]);
}

#[tokio::test(start_paused = true)]
async fn a_connection_with_a_kept_file_is_closed_once_its_client_can_get_another() {
    let port = port(ConnectionGate::new(None, many_files), Reserves::All);
    let reserve = port.open(&address(1), Some(Descriptor(many_files().for_clients()))).unwrap();
    assert_eq!(
        [READ, HOST_RENEWAL].map(|priority| treatment(&reserve, priority).0),
        [Some("open_files"), None]
    );
    let began = Instant::now();
    let renew = async {
        tokio::time::sleep(RESERVE_SILENCE_MAX * 9 / 10).await;
        treatment(&reserve, HOST_RENEWAL);
    };
    tokio::join!(biased; renew, reserve.until_evicted());
    assert_eq!(began.elapsed(), 2 * RESERVE_SILENCE_MAX, "a renewal in progress isn't cut");
}

#[tokio::test(start_paused = true)]
async fn a_renewal_displaces_the_oldest_idle_connection_of_its_client_from_a_full_reserve() {
    let port = with_little_memory();
    let mut open = flood(&port, &Client::Local);
    let reserve = open.split_off(open.len() - RENEWAL_CONNECTIONS_MAX);
    assert_eq!(treatment(&reserve[0], RENEWAL).0, None);
    tokio::time::advance(crate::limits::RESERVE_GRACE).await;
    let new = port.open(&Client::Local, None).unwrap();
    assert_eq!(treatment(&new, RENEWAL).0, None);
    let is_evicted = |permit: &ConnectionPermit| permit.until_evicted().now_or_never().is_some();
    assert_eq!([0, 1, 2].map(|at| is_evicted(&reserve[at])), [false, true, false]);
}
