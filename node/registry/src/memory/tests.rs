use futures::FutureExt;
use spine_core::{Command, Dialect, Guard, NodeName, Put, Repeat};
use tokio::time::Instant;

use super::*;
use crate::{Context, Read, Registry, fair::Client, limits, local::Local};

const MIB: u64 = 1 << 20;

/// Takes all that a use can get.
fn fill(budget: &Budget, by: Use) -> Vec<Reservation> {
    std::iter::from_fn(|| budget.try_reserve(by, MIB / 16).ok()).collect()
}

async fn put(local: &Local, key: String) {
    let value = vec![7; 512 << 10].into();
    let put =
        Put { key: key.into(), value, flags: 0, lease: None, guard: Guard::Always, repeat: Repeat::Write };
    local.propose(&Context::new(Dialect::Internal), Command::Put(put)).await.unwrap().result.unwrap();
}

#[test]
fn whichever_use_floods_first_it_gets_much_the_others_get_some_and_all_fit() {
    let limit = MemoryLimit(512 * MIB);
    for first in 0..Use::ALL.len() {
        let budget = Budget::new(limit);
        let order = Use::ALL.into_iter().cycle().skip(first).take(Use::ALL.len());
        let taken: Vec<_> = order.map(|by| fill(&budget, by)).collect();
        let bytes: Vec<_> = taken.iter().map(|all| all.iter().map(Reservation::bytes).sum::<u64>()).collect();
        let pool = limit.pool(0, 0);
        assert!(bytes[0] > pool / 3 && bytes.iter().all(|bytes| *bytes >= pool / 32), "{bytes:?}");
        assert!(bytes.iter().sum::<u64>() <= pool, "{bytes:?}");
        drop(taken);
        assert_eq!(Use::ALL.map(|by| budget.used(by)), [0; Use::ALL.len()]);
    }
}

#[test]
fn requests_that_wait_for_a_change_leave_room_for_others() {
    let budget = Budget::new(MemoryLimit::LEAST);
    let watch =
        || Some((budget.try_reserve(Use::Requests, REQUEST_BYTES).ok()?, budget.try_reserve_waiter().ok()?));
    let watches: Vec<_> = std::iter::from_fn(watch).collect();
    assert!(watches.len() > 5_000 && budget.try_reserve_waiter().is_err());
    budget.try_reserve(Use::Requests, 100 * REQUEST_BYTES).unwrap();
    // The room of the watches is now far less than what they have.
    budget.set_resident(MemoryLimit::LEAST.0);
    for _ in 0..2 {
        let of_agents =
            async { std::iter::from_fn(|| budget.try_reserve_waiter().ok()).collect::<Vec<_>>().len() };
        assert_eq!(with_priority(true, of_agents).now_or_never(), Some(256));
    }
}

#[tokio::test]
async fn agents_that_renew_their_queries_are_not_refused_within_the_margin() {
    let budget = Budget::new(MemoryLimit::LEAST);
    let mut queries: Vec<_> = std::iter::from_fn(|| budget.try_reserve_waiter().ok()).collect();
    with_priority(true, async {
        for query in &mut queries {
            *query = budget.try_reserve_waiter().unwrap();
        }
    })
    .await;
    assert!(queries.len() > 1_000, "too few to fill the margin");
}

#[tokio::test(start_paused = true)]
async fn a_reservation_waits_for_room_for_a_limited_time() {
    let budget = Budget::new(MemoryLimit::LEAST);
    let taken = fill(&budget, Use::Bodies);
    let began = Instant::now();
    let refusal = budget.reserve(&Client::Local, Use::Bodies, MIB).await.unwrap_err().to_string();
    assert!(refusal.contains("bodies for this server's --memory-limit"), "{refusal}");
    assert_eq!(began.elapsed(), limits::MEMORY_WAIT_MAX);
    budget
        .reserve(&Client::Local, Use::Bodies, 256 * MIB)
        .now_or_never()
        .expect("it could never fit")
        .unwrap_err();
    let (reserved, ()) =
        tokio::join!(budget.reserve(&Client::Local, Use::Bodies, MIB), async { drop(taken) });
    assert_eq!((reserved.unwrap().bytes(), began.elapsed()), (MIB, limits::MEMORY_WAIT_MAX));
}

#[tokio::test]
async fn a_reader_is_evicted_for_what_was_overwritten_and_not_for_the_size_of_its_state() {
    let local = Local::new(NodeName::parse("n1").unwrap());
    let (budget, cx) = (local.hub().memory(), Context::new(Dialect::Internal));
    budget.set_limit(MemoryLimit::LEAST);
    let write_all = async || {
        for number in 0..128 {
            put(&local, number.to_string()).await;
        }
        local.propose(&cx, Command::Compact(local.newest_view(&cx).revision())).await.unwrap();
    };
    write_all().await;
    let (reader, checkpoint) = (local.newest_view(&cx).hold(budget), budget.keep(&local.hub().newest()));
    put(&local, "other".into()).await;
    reader.check().unwrap();
    assert!(budget.used(Use::OldStates) < MIB);
    for _ in 0..3 {
        write_all().await;
    }
    reader.check().unwrap_err();
    checkpoint.check().unwrap();
    drop(reader);
    assert!(budget.used(Use::OldStates) >= 64 * MIB);
    drop(checkpoint);
    assert_eq!(budget.used(Use::OldStates), 0);
}

#[test]
fn memory_that_no_estimate_explains_makes_the_pool_smaller() {
    let budget = Budget::new(MemoryLimit(512 * MIB));
    let _watches = budget.count(Use::Watches, 100 * MIB);
    let room = budget.allowance(Use::Watches);
    budget.set_resident(150 * MIB);
    assert_eq!(budget.allowance(Use::Watches), room);
    budget.set_resident(450 * MIB);
    assert!(budget.allowance(Use::Watches) < 100 * MIB);
    budget.set_resident(100 * MIB);
    assert_eq!(budget.allowance(Use::Watches), room);
}

fn client(number: u32) -> Client {
    Client::Address(std::net::Ipv4Addr::from_bits(number).into())
}

fn fill_for(budget: &Budget, client: &Client, by: Use) -> Vec<Reservation> {
    std::iter::from_fn(|| budget.try_reserve_for(client, by, MIB / 16).ok()).collect()
}

#[test]
fn clients_that_fill_a_use_leave_a_margin_to_the_next_one() {
    for by in [Use::Connections, Use::Requests, Use::Bodies, Use::Responses] {
        let budget = Budget::new(MemoryLimit::LEAST);
        let room = fill(&budget, by).len();
        let floods: Vec<_> = (1..=5).map(|number| fill_for(&budget, &client(number), by)).collect();
        let sizes: Vec<_> = floods.iter().map(Vec::len).collect();
        assert_eq!(
            sizes,
            [room, 32, 16, 8, 4],
            "{by:?}: the first gets all, the others halves of the margin"
        );
        drop(floods);
        assert_eq!((budget.used(by), fill_for(&budget, &client(2), by).len()), (0, room));
    }
}

#[tokio::test(start_paused = true)]
async fn clients_that_wait_for_room_get_equal_bytes_and_one_that_leaves_blocks_nobody() {
    let budget = Budget::new(MemoryLimit::LEAST);
    let mut taken = fill(&budget, Use::Bodies);
    let (flooder, other) = (client(1), client(2));
    let ask =
        |client, bytes| Box::pin(tokio::task::unconstrained(budget.reserve(client, Use::Bodies, bytes)));
    // Each of them is larger than the margin.
    let mut flood: Vec<_> = (0..100).map(|_| ask(&flooder, 10 * MIB)).collect();
    let mut modest: Vec<_> = (0..100).map(|_| ask(&other, 5 * MIB)).collect();
    assert!(flood.iter_mut().chain(&mut modest).all(|request| request.now_or_never().is_none()));
    taken.truncate(taken.len() - 40 * 16);
    let granted = |requests: &mut Vec<_>| {
        let mut granted: Vec<Result<Reservation, crate::Error>> = Vec::new();
        requests.retain_mut(|request| FutureExt::now_or_never(request).map(|it| granted.push(it)).is_none());
        granted
    };
    let (large, small) = (granted(&mut flood), granted(&mut modest));
    assert_eq!((large.len(), small.len()), (2, 4));
    taken.truncate(taken.len() - 5 * 16);
    let fifth = granted(&mut modest);
    taken.truncate(taken.len() - 5 * 16);
    assert_eq!((fifth.len(), granted(&mut modest).len()), (1, 0), "it is the flooder's turn");
    drop(flood);
    assert!(!granted(&mut modest).is_empty());
}
