//! Costs of each kind of request, as counts that don't depend on the machine's speed. The test fails if one differs by
//! 5 % from that in `golden.txt`. `UPDATE_GOLDENFILES=1` rewrites the file; give the reason for a rise in the commit.
//!
//! Three whole servers and one client run in a simulation, on one thread. The client sends one request in each *slot*
//! of simulated time. A count is that of all servers in the cheapest slot, less that of the cheapest slot without a
//! request. So work at intervals, such as heartbeats, doesn't show.
//!
//! - [`cluster`]: the simulated servers. [`meter`]: their counts.
//! - [`requests`]: the kinds of requests. [`connection`]: the client that sends them.
//! - [`golden`]: the table, and its comparison with the file.

mod cluster;
mod connection;
mod golden;
mod meter;
mod requests;

use std::{rc::Rc, time::Duration};

use tokio::time::{Instant, sleep, sleep_until};

use self::{
    cluster::{Cluster, Role, Security},
    connection::Connection,
    golden::Row,
    meter::Counts,
};

/// Time for one request. Most slots have no heartbeat.
const SLOT: Duration = Duration::from_millis(25);
/// Slots of each kind of request that don't count, because they begin with an empty state or an empty cache.
const WARM_UP_SLOTS: usize = 3;
const COUNTED_SLOTS: usize = 9;
/// Time in which new servers finish their first writes.
const SETTLING: Duration = Duration::from_secs(2);

#[test]
fn each_request_costs_what_the_golden_file_says() {
    let is_repeatable = cfg!(tokio_unstable);
    assert!(is_repeatable, "the simulation repeats only with `--cfg tokio_unstable`; add that to RUSTFLAGS");
    let rows = [Security::Open, Security::Secure].map(|security| Cluster::simulate(security, measure));
    golden::compare_or_update(&rows.concat());
}

/// Measures each kind of request at the leader and at a follower.
async fn measure(cluster: Rc<Cluster>) -> Vec<Row> {
    sleep(SETTLING).await;
    let idle = cheapest_slot(&cluster, async |_| {}).await;
    let mut rows = Vec::new();
    for kind in requests::KINDS {
        for role in [Role::Leader, Role::Follower] {
            let mut connection = Connection::open(&cluster, role, kind.api).await;
            let busy =
                cheapest_slot(&cluster, async |number| (kind.send)(&mut connection, number).await).await;
            let name =
                format!("{} {}, {}, {}", kind.api.name(), kind.name, cluster.security.name(), role.name());
            rows.push(Row { name, counts: busy.less(idle) });
        }
    }
    rows
}

/// Runs `work` once in each slot, with a number that differs from all earlier ones.
async fn cheapest_slot(cluster: &Cluster, mut work: impl AsyncFnMut(u64)) -> Counts {
    let mut slots = Vec::new();
    for _ in 0..WARM_UP_SLOTS + COUNTED_SLOTS {
        let (before, end) = (cluster.counts(), Instant::now() + SLOT);
        work(spine_tests::world::now().as_millis().try_into().unwrap()).await;
        sleep_until(end).await;
        slots.push(cluster.counts().less(before));
    }
    slots.into_iter().skip(WARM_UP_SLOTS).reduce(Counts::least).unwrap()
}
