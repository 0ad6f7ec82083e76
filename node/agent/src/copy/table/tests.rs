use proptest::prelude::*;
use spine_consul::offer::ServiceOffer;
use spine_core::{Index, Instance, Node, NodeDefinition, NodeDetails, NodeName, ServiceDetails, ServiceName};
use spine_native::feed::encode_stored;

use super::*;
use crate::limits::{
    AGENT_COPIES_BYTES_MAX, AGENT_COPIES_MAX, AGENT_COPY_DELAY_MAX, AGENT_COPY_IDLE_MAX, AGENT_COPY_LAG_MAX,
    AGENT_LAST_LISTS_BYTES_MAX,
};

const INTERVAL: Duration = Duration::from_millis(1_500);

/// Table with a stream, and both clocks. The tests play the server.
struct Rig {
    table: Table,
    start: Instant,
    now: Instant,
    /// Time for which the machine was suspended.
    suspended: Duration,
}

fn key(service: &str) -> CopyKey {
    CopyKey::new(&ServiceName::parse(service).unwrap(), None)
}

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn row(id: &str) -> Vec<u8> {
    let (offer, _) = ServiceOffer::decode(format!(r#"{{"Name": "web", "ID": "{id}"}}"#).as_bytes()).unwrap();
    let (name, create_index, modify_index) = (NodeName::parse("n1").unwrap(), Index(1), Index(1));
    let (definition, details) = (NodeDefinition::default(), NodeDetails::default());
    let node = Arc::new(Node { name: name.clone(), definition, details, create_index, modify_index });
    let (service, details) = (offer.service, ServiceDetails::default());
    let instance =
        Arc::new(Instance { node: name, service, details, content: 0, create_index, modify_index });
    encode_stored(&Endpoint { node, instance, checks: Vec::new(), held: false })
}

fn update(subscription: u64, index: u64, stored: Vec<Vec<u8>>) -> v1::ListUpdate {
    let stored = stored.into_iter().map(Into::into).collect();
    v1::ListUpdate { subscription, index, stored, complete: true, digest: index, ..Default::default() }
}

fn beat(sync: u64, since_sync_ms: u64) -> v1::FeedBeat {
    let interval_ms = INTERVAL.as_millis().try_into().unwrap();
    v1::FeedBeat { sync, since_sync_ms, interval_ms, index: 100, has_leader: true, ..Default::default() }
}

impl Rig {
    fn new() -> Self {
        let now = Instant::now();
        let mut rig = Self { table: Table::default(), start: now, now, suspended: Duration::ZERO };
        rig.attach("cluster");
        rig
    }

    /// With a current list of `web` at index 7. Returns its subscription and its sync, too.
    fn with_web() -> (Self, u64, u64) {
        let mut rig = Self::new();
        rig.find("web", true);
        let (subscriptions, sync) = rig.requests();
        rig.table.update(&update(subscriptions[0].id, 7, vec![row("a")]), rig.now);
        rig.table.beat(&beat(sync, 0), rig.now);
        assert_eq!(rig.index(), Some(7));
        (rig, subscriptions[0].id, sync)
    }

    fn attach(&mut self, cluster: &str) {
        self.table.attach(&FeedWaker::default(), "dc1".into(), cluster, self.now);
    }

    fn find(&mut self, service: &str, is_watch: bool) -> Availability {
        let wall = WallTime((self.now - self.start + self.suspended).as_millis().try_into().unwrap());
        self.table.find(
            &key(service),
            Lookup { seen: 0, written: self.table.written(), is_watch, has_waited: false },
            self.now,
            wall,
        )
    }

    fn snapshot(&mut self) -> Option<Snapshot> {
        match self.find("web", false) {
            Availability::Ready(snapshot) => Some(snapshot),
            Availability::Quiet { .. } | Availability::Expected { .. } | Availability::Missing => None,
        }
    }

    fn index(&mut self) -> Option<u64> {
        self.snapshot().map(|snapshot| snapshot.index)
    }

    /// New subscriptions, and the number of the sync or 0.
    fn requests(&mut self) -> (Vec<v1::Subscription>, u64) {
        let requests = self.table.take_requests(self.now);
        let sync = requests.last().map_or(0, |request| request.sync);
        (requests.into_iter().flat_map(|request| request.subscribe).collect(), sync)
    }

    /// Answers the sync that must be due.
    fn sync(&mut self) {
        self.now += ms(1);
        let (_, sync) = self.requests();
        assert_ne!(sync, 0);
        self.table.beat(&beat(sync, 0), self.now);
    }

    fn lists(&self) -> usize {
        self.table.status(self.now).lists
    }
}

proptest! {
    /// Each beat is made after a pause of the server, has an old confirmation, and waits in a buffer. The agent
    /// looks at some time after its arrival.
    #[test]
    fn no_delay_makes_an_old_list_look_current(
        interval in prop::sample::select(vec![1_500_u32, 5_000, 60_000]),
        beats in prop::collection::vec((0..6_000_u64, 0..3_000_u32, 0..9_000_u64, 0..9_000_u64), 1..20),
    ) {
        let (mut rig, _, sync) = Rig::with_web();
        let bound = (ms(interval.into()) + AGENT_COPY_DELAY_MAX).min(AGENT_COPY_LAG_MAX);
        let mut made = 0;
        for (pause, lag_ms, buffered, looked_after) in beats {
            made += pause;
            rig.now = rig.now.max(rig.start + ms(made + buffered));
            rig.table.beat(&v1::FeedBeat { interval_ms: interval, lag_ms, ..beat(sync, made) }, rig.now);
            rig.now += ms(looked_after);
            let lag = rig.now - (rig.start + ms(made.saturating_sub(lag_ms.into())));
            if rig.index().is_some() {
                prop_assert!(lag <= bound, "{lag:?}");
            } else {
                prop_assert!(lag + ms(200) > bound, "a current list isn't used: {lag:?}");
            }
        }
    }

    #[test]
    fn a_list_shows_only_complete_updates_in_the_servers_order(
        pieces in prop::collection::vec(
            (prop::bool::weighted(0.1), prop::collection::vec(0..8_u8, 0..3), prop::collection::vec(0..8_u8, 0..4), any::<bool>()),
            1..12,
        ),
    ) {
        let (mut rig, id, _) = Rig::with_web();
        let mut collected = std::collections::BTreeSet::from(["a".to_owned()]);
        let mut shown = collected.clone();
        for (reset, removed, added, complete) in pieces {
            collected.retain(|id| !reset && !removed.iter().any(|gone| gone.to_string() == *id));
            collected.extend(added.iter().map(u8::to_string));
            let removed = removed.iter().map(|id| v1::InstanceRef { node: "n1".into(), id: id.to_string() }).collect();
            let stored = added.iter().map(|id| row(&id.to_string())).collect();
            rig.table.update(&v1::ListUpdate { reset, removed, complete, ..update(id, 8, stored) }, rig.now);
            if complete {
                shown.clone_from(&collected);
            }
            let endpoints = rig.snapshot().unwrap().endpoints;
            prop_assert!(endpoints.iter().map(|row| row.instance.service.id.as_str()).eq(&shown));
        }
        rig.table.update(&v1::ListUpdate { reset: true, ..update(id, 9, Vec::new()) }, rig.now);
        prop_assert_eq!(rig.table.status(rig.now).bytes, 0);
    }
}

#[test]
fn a_beat_without_a_leader_and_a_suspended_machine_end_the_use_of_the_copy() {
    let (mut rig, _, sync) = Rig::with_web();
    rig.table.beat(&v1::FeedBeat { has_leader: false, ..beat(sync, 0) }, rig.now);
    assert_eq!(rig.index(), None);
    rig.table.beat(&beat(sync, 0), rig.now);
    assert_eq!(rig.index(), Some(7));

    rig.suspended = Duration::from_mins(1);
    assert_eq!(rig.index(), None);
    rig.table.beat(&beat(sync, 1_500), rig.now);
    assert_eq!(rig.index(), None, "this beat has waited for a minute");
    rig.sync();
    assert_eq!(rig.index(), Some(7));
}

#[test]
fn a_lookup_after_a_write_waits_for_a_beat_that_covers_it() {
    let (mut rig, _, sync) = Rig::with_web();
    rig.now += ms(500);
    rig.table.record_write(rig.now);
    assert_eq!(rig.requests().1, 0, "a write alone costs no sync");
    rig.now += ms(500);
    rig.table.beat(&v1::FeedBeat { lag_ms: 600, ..beat(sync, 1_000) }, rig.now);
    assert_eq!(rig.index(), None, "the leader's confirmation is older than the write");
    rig.sync();
    assert_eq!(rig.index(), Some(7));
}

#[test]
fn the_index_is_never_below_one_that_a_server_has_given() {
    let (mut rig, id, _) = Rig::with_web();
    rig.table.record_forwarded(&key("WEB"), 9, rig.now);
    assert_eq!(rig.index(), None);
    rig.table.update(&update(id, 9, Vec::new()), rig.now);
    assert_eq!(rig.index(), Some(9));

    rig.table.record_forwarded(&key("web"), 12, rig.now);
    assert_eq!(rig.index(), None);
    rig.sync();
    assert_eq!(rig.index(), Some(12), "the list is known to be the one of that index");
    assert_eq!(rig.table.shown(&key("web")), 12);
}

#[test]
fn an_index_from_before_the_subscription_counts_too() {
    let mut rig = Rig::new();
    rig.table.record_forwarded(&key("web"), 12, rig.now);
    assert_eq!(rig.index(), None);
    rig.now += ms(1);
    let (subscriptions, sync) = rig.requests();
    rig.table.update(&update(subscriptions[0].id, 7, Vec::new()), rig.now);
    rig.table.beat(&beat(sync, 0), rig.now);
    assert_eq!(rig.index(), Some(12));
}

#[test]
fn a_watch_takes_the_place_of_an_unused_list() {
    let mut rig = Rig::new();
    for number in 0..AGENT_COPIES_MAX {
        rig.find(&format!("s{number}"), true);
    }
    assert!(matches!(rig.find("web", true), Availability::Missing));
    rig.now += WATCHED_WITHIN + ms(1);
    assert!(matches!(rig.find("web", true), Availability::Expected { .. }));
    assert_eq!(rig.lists(), AGENT_COPIES_MAX);
}

#[test]
fn another_server_resumes_the_list_and_another_cluster_replaces_it() {
    let (mut rig, id, _) = Rig::with_web();
    rig.table.update(&v1::ListUpdate { complete: false, ..update(id, 0, vec![row("b")]) }, rig.now);
    rig.attach("cluster");
    assert_eq!(rig.index(), None);
    let (subscriptions, sync) = rig.requests();
    assert_eq!(subscriptions[0].resume.as_ref().unwrap().lists[0].digest, 7);
    rig.table.update(&update(id, 7, Vec::new()), rig.now);
    rig.table.beat(&beat(sync, 0), rig.now);
    assert_eq!(rig.snapshot().unwrap().endpoints.len(), 1, "the piece of the lost stream is forgotten");

    rig.attach("other");
    assert_eq!(rig.requests().0[0].resume, None);
    assert_eq!(rig.table.shown(&key("web")), 0);
}

#[test]
fn the_second_lookup_subscribes_and_idle_time_unsubscribes() {
    let mut rig = Rig::new();
    rig.find("web", false);
    assert_eq!(rig.requests(), (Vec::new(), 0));
    rig.find("web", false);
    let (subscriptions, sync) = rig.requests();
    rig.find("asked-once", false);
    for (passed, lists) in [(AGENT_COPY_IDLE_MAX.saturating_sub(ms(1)), 1), (ms(1), 0)] {
        rig.now += passed;
        rig.table.beat(&beat(sync, 0), rig.now);
        assert_eq!((rig.lists(), rig.table.candidates.keys().len()), (lists, lists));
    }
    assert_eq!(rig.table.take_requests(rig.now)[0].drop, [subscriptions[0].id]);
}

#[test]
fn a_list_ends_with_its_credential_and_a_refused_one_is_not_asked_for_at_once() {
    let (mut rig, id, _) = Rig::with_web();
    rig.table.update(&v1::ListUpdate { credential_expires_ms: 10, ..update(id, 8, Vec::new()) }, rig.now);
    assert_eq!(rig.index(), Some(8));
    rig.now += ms(10);
    assert_eq!(rig.index(), None);

    rig.table.end(id, rig.now);
    for (passed, lists) in [(Duration::ZERO, 0), (REFUSED_PAUSE, 1)] {
        rig.now += passed;
        rig.find("web", true);
        assert_eq!(rig.lists(), lists);
    }
}

#[test]
fn lists_beyond_the_limits_and_unreadable_ones_are_left_to_the_servers() {
    let (mut rig, id, _) = Rig::with_web();
    for number in 0..=AGENT_COPIES_MAX {
        rig.find(&format!("s{number}"), true);
    }
    assert_eq!(rig.lists(), AGENT_COPIES_MAX);

    let (subscriptions, _) = rig.requests();
    rig.table.update(&update(subscriptions[0].id, 8, vec![vec![9]]), rig.now);
    assert_eq!(rig.lists(), AGENT_COPIES_MAX - 1);

    let piece = v1::ListUpdate { complete: false, ..update(id, 0, vec![row("b"); 1_024]) };
    for _ in 0..AGENT_COPIES_BYTES_MAX >> 20 {
        rig.table.update(&piece, rig.now);
        assert!(rig.table.status(rig.now).bytes <= AGENT_COPIES_BYTES_MAX);
    }
    assert_eq!(rig.index(), None);
    assert_eq!((rig.lists(), rig.table.status(rig.now).bytes), (AGENT_COPIES_MAX - 2, 0));
}

#[test]
fn in_a_large_fleet_late_beats_keep_no_change_from_a_query_that_has_waited_for_it() {
    let age = |is_large_fleet, has_waited, meanwhile: fn(&mut Table, Instant)| {
        let (mut rig, subscription, _) = Rig::with_web();
        rig.table.is_large_fleet = is_large_fleet;
        rig.now += 2 * AGENT_COPY_LAG_MAX;
        meanwhile(&mut rig.table, rig.now);
        rig.table.update(&update(subscription, 8, vec![row("b")]), rig.now);
        let lookup = Lookup { seen: 7, written: rig.table.written(), is_watch: true, has_waited };
        match rig.table.find(&key("web"), lookup, rig.now, WallTime(0)) {
            Availability::Ready(list) => Some((list.age.as_secs(), list.promise.last_contact.as_secs())),
            Availability::Quiet { .. } | Availability::Expected { .. } | Availability::Missing => None,
        }
    };
    assert_eq!(age(true, true, |_, _| {}), Some((14, 14)));
    assert_eq!(age(false, true, |_, _| {}), None);
    assert_eq!(age(true, false, |_, _| {}), None);
    assert_eq!(age(true, true, Table::record_write), None);
    assert_eq!(age(true, true, Table::record_deferred), None);
}

#[test]
fn a_watch_waits_for_the_feed_of_overloaded_servers_but_not_for_that_of_lost_ones() {
    let (mut rig, ..) = Rig::with_web();
    let returns_by = |rig: &mut Rig| {
        let watch = Lookup { seen: 7, written: None, is_watch: true, has_waited: true };
        let wall = WallTime((rig.now - rig.start).as_millis().try_into().unwrap());
        match rig.table.find(&key("web"), watch, rig.now, wall) {
            Availability::Expected { returns_by, .. } => returns_by,
            Availability::Ready(_) | Availability::Quiet { .. } | Availability::Missing => None,
        }
    };
    rig.table.is_large_fleet = true;
    for _ in 0..4 {
        rig.now += ms(12_000);
        rig.table.await_return(rig.now);
        assert_eq!(returns_by(&mut rig), Some(rig.now + LARGE_FLEET_RETURN_TIME));
        assert_eq!(rig.index(), None);
    }
    rig.table.give_up(rig.now);
    assert_eq!(returns_by(&mut rig), None);
}

#[test]
fn a_busy_server_of_a_large_fleet_gets_few_syncs() {
    let (mut rig, _, mut sync) = Rig::with_web();
    rig.table.is_large_fleet = true;
    let mut syncs = 0;
    for _ in 0..60 {
        rig.now += ms(1_000);
        rig.table.beat(&beat(sync, 0), rig.now);
        if let (_, next @ 1..) = rig.requests() {
            (sync, syncs) = (next, syncs + 1);
        }
    }
    assert_eq!(syncs, 3);
}

#[test]
fn a_list_stays_for_an_outage_until_newer_ones_need_its_room() {
    let (mut rig, ..) = Rig::with_web();
    let id = |service| ListId::of(&key(service));
    let list = LastList { bytes: AGENT_LAST_LISTS_BYTES_MAX / 2, ..rig.table.last(&id("web")).unwrap() };
    assert_eq!((list.facts.index, list.endpoints.len()), (7, 1));
    for service in ["a", "b", "c"] {
        rig.table.keep_last(id(service), list.clone());
    }
    assert_eq!(["a", "b", "c"].map(|service| rig.table.last(&id(service)).is_some()), [false, true, true]);
    let saved: Vec<_> = rig.table.lists_to_save().into_iter().map(|(id, _)| id).collect();
    assert_eq!(saved, [id("c"), id("web")]);
}
