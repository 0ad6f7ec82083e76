//! The feed. The clock is paused, so a message that "comes at once" comes before any timer.

mod client;
mod cluster;
mod generated;

use std::{convert::Infallible, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use prost::Message;
use spine_core::{
    Command, Deregister, GovernanceChange, InstanceId, NodeName, Scope, Status, Target, Ttl, WallTime,
    access::{
        Access::{Read, Write},
        Mode,
        Resource::{Node, Service},
    },
};
use spine_proto::v1::{self, catalog_client::CatalogClient, follow_response::Kind};
use spine_registry::{
    Registry, limits,
    memory::{MemoryLimit, Use},
};
use tokio::time::{Instant, sleep};
use tower::ServiceExt;

use self::{
    client::{Client, subscription},
    cluster::{Cluster, DNS_TOKEN, enlarged, instance, report},
};

const MOMENT: Duration = Duration::from_millis(20);

/// Cluster with instances of `web`, each on a node of its own, and a client that follows them at the first server.
async fn followed(instances: usize) -> (Cluster, Client) {
    let cluster = Cluster::new();
    cluster.register_all((0..instances).map(|number| instance(&format!("n{number}"), "i", "web")));
    let mut client = Client::open(&cluster.servers[0]).await;
    client.subscribe(vec![subscription(1, "web", "")]);
    client.sync().await;
    (cluster, client)
}

/// Whether any of the updates begins anew, and the number of their instances.
fn summary(updates: &[v1::ListUpdate]) -> (bool, usize) {
    assert!(updates.last().unwrap().complete);
    (updates.iter().any(|update| update.reset), updates.iter().map(|update| update.stored.len()).sum())
}

async fn next_beat(client: &mut Client) -> v1::FeedBeat {
    while !matches!(client.next().await, Kind::Beat(_)) {}
    client.beat.clone()
}

#[tokio::test(start_paused = true)]
async fn the_cost_of_a_change_does_not_follow_the_length_of_the_list() {
    let mut sites = [followed(100).await, followed(5_000).await];
    let (mut times, mut bytes) = ([Duration::MAX; 2], [0; 2]);
    for status in [Status::Warning, Status::Passing].into_iter().cycle().take(40) {
        for (at, (cluster, client)) in sites.iter_mut().enumerate() {
            cluster.apply(report("n7", "i", status, ""));
            // The client would copy its list.
            client.copies.values_mut().for_each(|(rows, _)| rows.clear());
            let began = std::time::Instant::now();
            let Some(Kind::Update(update)) = client.news(MOMENT).await else { panic!("no update") };
            // The least time is the one that other processes haven't prolonged.
            times[at] = times[at].min(began.elapsed());
            bytes[at] = update.encoded_len();
            assert_eq!(summary(&[update]), (false, 1));
        }
    }
    eprintln!("one change at 100 and at 5,000 instances: {times:?}, {bytes:?} bytes");
    assert!(times[1] <= 3 * times[0] && bytes[1] <= 2 * bytes[0], "{times:?} {bytes:?}");
    assert_eq!(sites.map(|(_, client)| client.beat.interval_ms), [1_500, 5_000]);
}

#[tokio::test(start_paused = true)]
async fn a_list_comes_in_pieces_as_a_read_returns_it() {
    let cluster = Cluster::new();
    for number in 0..20 {
        cluster.register(enlarged(instance(&format!("n{number}"), "i", "Web"))).await;
    }
    let mut client = Client::open(&cluster.servers[0]).await;
    client.subscribe(vec![v1::Subscription { stored: false, ..subscription(1, "WEB", "") }]);
    let mut pieces = Vec::new();
    while let Some(Kind::Update(piece)) = client.news(MOMENT).await {
        assert!((piece.encoded_len() as u64) < limits::FEED_PIECE_BYTES + 16_000);
        pieces.push(piece);
    }
    let flags: Vec<_> = pieces.iter().map(|piece| (&*piece.service, piece.reset, piece.complete)).collect();
    assert_eq!(flags, [("web", true, false), ("web", false, false), ("web", false, true)]);
    let request = v1::ServiceInstancesRequest { service: "web".into(), ..Default::default() };
    let read = CatalogClient::new(cluster.servers[0].routes())
        .service_instances(request)
        .await
        .unwrap()
        .into_inner();
    assert_eq!(pieces[2].index, read.header.unwrap().index);
    assert_eq!(pieces.into_iter().flat_map(|piece| piece.endpoints).collect::<Vec<_>>(), read.endpoints);
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_skips_states_and_an_output_alone_comes_later() {
    let (cluster, mut client) = followed(3).await;
    for (changes, expected) in [(5, (false, 1)), (501, (true, 3))] {
        for status in [Status::Critical, Status::Warning].into_iter().cycle().take(changes) {
            cluster.apply(report("n1", "i", status, ""));
            sleep(MOMENT).await;
        }
        assert_eq!(summary(&client.sync().await), expected);
    }
    cluster.apply(report("n1", "i", Status::Critical, "load"));
    assert_eq!(client.sync().await, []);
    cluster.advance(spine_core::limits::OUTPUT_TOLD_AFTER);
    client.sync().await;
    assert_ne!(&*client.rows(1, "web")[&("n1".into(), "i".into())].checks[0].output, "");
    client.send(v1::FollowRequest { drop: vec![1], ..Default::default() });
    client.sync().await;
    cluster.apply(report("n1", "i", Status::Passing, ""));
    assert_eq!(client.sync().await, []);
}

#[tokio::test(start_paused = true)]
async fn a_resumed_list_is_sent_only_as_far_as_it_differs() {
    let (cluster, client) = followed(10).await;
    let web = || vec![subscription(1, "web", "")];
    let mut other = Client::open(&cluster.servers[1]).await;
    other.subscribe(web());
    other.sync().await;
    let mut client = client.resume(&cluster.servers[1], web()).await;
    assert_eq!(summary(&client.sync().await), (false, 0));
    for node in ["n1", "n2"] {
        cluster.apply(report(node, "i", Status::Warning, ""));
        other.sync().await;
    }
    let mut client = client.resume(&cluster.servers[1], web()).await;
    assert_eq!(summary(&client.sync().await), (false, 2));
    // Nobody has followed the list at the first server meanwhile.
    cluster.apply(report("n3", "i", Status::Warning, ""));
    let mut client = client.resume(&cluster.servers[0], web()).await;
    assert_eq!(summary(&client.sync().await), (true, 10));
    cluster.restore(&cluster.state());
    let mut client = client.resume(&cluster.servers[1], web()).await;
    assert_eq!(summary(&client.sync().await), (true, 10));
    client.beat.index = u64::MAX;
    let mut client = client.resume(&cluster.servers[1], web()).await;
    assert_eq!(summary(&client.sync().await), (true, 10));
}

#[tokio::test(start_paused = true)]
async fn a_server_that_lags_takes_no_copy_back_in_time() {
    let (cluster, mut client) = followed(2).await;
    cluster.set_lagging(1, true);
    cluster.apply(report("n1", "i", Status::Critical, ""));
    client.sync().await;
    let mut client = client.resume(&cluster.servers[1], vec![subscription(1, "web", "")]).await;
    assert_eq!(client.news(Duration::from_secs(20)).await, None);
    assert!(!client.beat.has_leader);
    // A client without a copy gets what the server has.
    client.subscribe(vec![subscription(2, "web", "")]);
    assert!(
        matches!(client.news(Duration::from_secs(5)).await, Some(Kind::Update(it)) if it.subscription == 2)
    );
    cluster.set_lagging(1, false);
    let updates = client.sync().await;
    assert!(updates.iter().all(|update| !update.reset));
    assert_eq!(client.rows(1, "web"), client.rows(2, "web"));
}

#[tokio::test(start_paused = true)]
async fn a_server_that_is_not_ready_sends_what_it_has_at_once() {
    let (cluster, mut client) = followed(2).await;
    cluster.set_lagging(0, true);
    sleep(Duration::from_secs(1)).await;
    cluster.servers[0].local.set_leaderless(true);
    client.subscribe(vec![subscription(2, "web", "")]);
    assert!(matches!(client.news(MOMENT).await, Some(Kind::Update(update)) if update.stored.len() == 2));
    assert!(!client.beat.has_leader && !client.beat.is_ready);
}

#[tokio::test(start_paused = true)]
async fn a_beat_names_a_leader_only_while_one_vouches_for_all_that_was_sent() {
    let (cluster, mut client) = followed(2).await;
    for _ in 0..3 {
        let began = Instant::now();
        let beat = next_beat(&mut client).await;
        assert!((1_440..=1_502).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
        assert!(beat.has_leader && beat.lag_ms <= 510, "{beat:?}");
    }
    let (index, cut_off) = (client.beat.index, Instant::now());
    cluster.set_lagging(0, true);
    cluster.apply(report("n1", "i", Status::Critical, ""));
    client.send(v1::FollowRequest { sync: 9, ..Default::default() });
    while cut_off.elapsed() < 4 * limits::FEED_LAG_MAX {
        let beat = next_beat(&mut client).await;
        assert_eq!((beat.index, beat.sync, beat.is_ready), (index, 1, true));
        let is_vouched =
            cut_off.elapsed() <= Duration::from_millis(beat.lag_ms.into()).min(limits::FEED_LAG_MAX);
        assert!(is_vouched || !beat.has_leader, "{beat:?} after {:?}", cut_off.elapsed());
    }
    cluster.set_lagging(0, false);
    while next_beat(&mut client).await.sync != 9 {}
    assert!(client.beat.has_leader && client.beat.index > index);
    assert_eq!(u128::from(client.beat.since_sync_ms), cut_off.elapsed().as_millis());

    // The server is current, but this stream isn't.
    let index = client.beat.index;
    cluster.apply(report("n1", "i", Status::Passing, ""));
    sleep(2 * limits::FEED_LAG_MAX).await;
    assert!(matches!(client.next().await, Kind::Beat(beat) if !beat.has_leader && beat.index == index));
    assert!(matches!(client.next().await, Kind::Update(_)));
    assert!(matches!(client.next().await, Kind::Beat(beat) if beat.has_leader && beat.index > index));

    cluster.servers[0].hub().close();
    assert_eq!(client.failure().await.metadata().get("spine-code").unwrap(), "shutting_down");
}

#[tokio::test(start_paused = true)]
async fn changed_rights_take_effect_at_once_and_an_expiry_by_the_next_beat() {
    let cluster = Cluster::new();
    for (node, service) in [("a1", "web"), ("b1", "web"), ("a2", "vault")] {
        cluster.register(instance(node, "i", service)).await;
    }
    cluster.set_mode(Mode::All, false);
    for (token, expires) in [("t1", None), ("t2", Some(WallTime(1_000)))] {
        cluster.set_policy(token, &[(Read, Node, ""), (Read, Service, "web")]);
        cluster.set_token(token, expires);
    }
    let mut client = Client::open(&cluster.servers[0]).await;
    client.subscribe(vec![
        subscription(1, "*", "t1"),
        subscription(2, "web", "t2"),
        subscription(3, "web", "t3"),
    ]);
    client.sync().await;
    let lists: Vec<_> = client.copies.keys().map(|(id, service)| (*id, &**service)).collect();
    assert_eq!(lists, [(1, "web"), (2, "web")], "the name of a hidden service isn't sent");
    assert_eq!(client.copies[&(2, "web".into())].1.credential_expires_ms, 1_000);
    assert_eq!(client.ended.keys().collect::<Vec<_>>(), [&3]);

    for (nodes, expected) in [("", (false, 0)), ("a", (true, 1))] {
        cluster.set_policy("t1", &[(Read, Node, nodes), (Read, Service, "w")]);
        let Some(Kind::Update(update)) = client.news(MOMENT).await else { panic!("no update") };
        assert_eq!((update.restricted, summary(&[update])), (nodes == "a", expected));
    }
    cluster.govern(GovernanceChange::RemoveToken("t1".into()));
    assert!(matches!(client.news(MOMENT).await, Some(Kind::Ended(end)) if end.subscription == 1));
    cluster.advance(Ttl::seconds(1));
    next_beat(&mut client).await;
    assert!(client.ended.contains_key(&2));
}

#[tokio::test(start_paused = true)]
async fn a_host_learns_no_more_than_dns_shows() {
    let cluster = Cluster::new();
    for (node, address, tag) in [("n1", "", "Main"), ("private", "192.0.2.9", "Main"), ("n3", "", "private")]
    {
        let mut request = instance(node, "private", "web");
        request.node_definition.as_mut().unwrap().meta = [("private".into(), "private".into())].into();
        let service = request.service.as_mut().unwrap();
        service.meta = [("private".into(), "private".into())].into();
        (service.address, service.tags) = (address.into(), vec![tag.into(), "private".into()]);
        service.weights = Some(v1::Weights { passing: 7, warning: 2 });
        cluster.register(request).await;
    }
    cluster.set_mode(Mode::All, false);
    cluster.set_policy(DNS_TOKEN, &[(Read, Node, ""), (Read, Service, "")]);
    cluster.set_policy("agent", &[(Write, Node, "h1")]);
    cluster.set_token(DNS_TOKEN, None);
    cluster.set_token("agent", None);
    let dns = |id, name, host: &str| v1::Subscription {
        dns: Some(v1::DnsScope { host: host.into(), tag: "mAIN".into() }),
        ..subscription(id, name, "agent")
    };
    let mut client = Client::open(&cluster.servers[0]).await;
    client.subscribe(vec![dns(1, "web", "h1"), dns(2, "web", "h2"), dns(3, "*", "h1")]);
    let updates = client.sync().await;
    assert_eq!(client.ended.keys().collect::<Vec<_>>(), [&2, &3]);
    assert!(!String::from_utf8_lossy(&updates[0].encode_to_vec()).contains("private"));
    let records = |client: &Client| {
        let rows = client.rows(1, "web").values();
        let mut records: Vec<_> = rows.map(|row| format!("{} {}", row.address(), row.weight())).collect();
        records.sort();
        records
    };
    assert_eq!((updates[0].index, records(&client)), (0, vec!["192.0.2.1 7".into(), "192.0.2.9 7".into()]));
    cluster.apply(report("n3", "private", Status::Critical, ""));
    assert_eq!(client.sync().await, []);
    cluster.apply(report("n1", "private", Status::Warning, ""));
    cluster.apply(report("private", "private", Status::Critical, ""));
    client.sync().await;
    assert_eq!(records(&client), ["192.0.2.1 2"]);
    cluster.set_policy(DNS_TOKEN, &[]);
    client.sync().await;
    assert!(records(&client).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_prefix_follows_services_that_come_and_go_behind_a_stalled_reader() {
    let cluster = Cluster::new();
    let mut client = Client::open(&cluster.servers[0]).await;
    client.subscribe(vec![subscription(1, "s*", "")]);
    assert_eq!(client.news(MOMENT).await, Some(Kind::Synced(1)));
    cluster.register(instance("n0", "i", "s0")).await;
    client.sync().await;
    // More services than an inbox names.
    cluster
        .register_all((1..1_100).map(|number| instance(&format!("n{number}"), "i", &format!("s{number}"))));
    sleep(MOMENT).await;
    let (node, target) = (NodeName::parse("n0").unwrap(), Target::Instance(InstanceId::parse("i").unwrap()));
    cluster.apply(Command::Deregister(Deregister { node, target, scope: Scope::Node }));
    sleep(Duration::from_secs(40)).await;
    client.sync().await;
    assert!(client.rows(1, "s0").is_empty());
    assert_eq!(client.copies.values().map(|(rows, _)| rows.len()).sum::<usize>(), 1_099);
}

#[tokio::test(start_paused = true)]
async fn subscriptions_beyond_the_limits_and_the_memory_end_alone() {
    let (cluster, mut client) = followed(1).await;
    let many = |ids: std::ops::Range<usize>, name| ids.map(|id| subscription(id as u64, name, "")).collect();
    let (prefixes, all) = (limits::FEED_PREFIXES_MAX, limits::FEED_SUBSCRIPTIONS_MAX);
    client.subscribe(many(2..prefixes + 3, "x*"));
    client.subscribe(many(prefixes + 3..all + 3, "x"));
    client.sync().await;
    let too_many = [prefixes + 2, all + 2].map(|id| (id as u64, "too_many".to_owned()));
    assert_eq!(client.ended, too_many.into());

    let memory = cluster.servers[0].memory().clone();
    assert!(memory.used(Use::Watches) > 4 << 20);
    client.send(v1::FollowRequest { drop: (2..all as u64 + 2).collect(), ..Default::default() });
    client.sync().await;
    memory.set_limit(MemoryLimit::LEAST);
    let full = memory.count(Use::Watches, MemoryLimit::LEAST.0);
    let refused: Vec<_> = (10_000..12_000).map(|id| subscription(id, "x", &"t".repeat(8_000))).collect();
    for some in refused.chunks(20) {
        client.subscribe(some.to_vec());
    }
    client.sync().await;
    assert_eq!(client.ended[&11_999], "overloaded");
    cluster.apply(report("n0", "i", Status::Warning, ""));
    assert_eq!(summary(&client.sync().await), (false, 1));
    drop((client, full));
    sleep(MOMENT).await;
    assert_eq!((memory.used(Use::Watches), cluster.servers[0].hub().waiting()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_fits_into_no_message_ends_only_the_subscription_that_needs_all_of_it() {
    let (cluster, mut client) = followed(1).await;
    client.subscribe(vec![v1::Subscription { stored: false, ..subscription(2, "web", "") }]);
    for number in 0..=spine_native::limits::FEED_INSTANCE_BYTES_MAX / 100_000 {
        let check =
            v1::CheckDefinition { id: number.to_string(), notes: "x".repeat(100_000), ..Default::default() };
        cluster
            .register(v1::RegisterRequest { node: "n0".into(), checks: vec![check], ..Default::default() })
            .await;
    }
    client.sync().await;
    assert_eq!(client.ended, [(1, "too_large".to_owned())].into());
}

#[tokio::test(start_paused = true)]
async fn bad_requests_get_their_errors() {
    let (cluster, mut client) = followed(1).await;
    let resume =
        v1::Resume { lists: vec![v1::KnownList { service: "db".into(), digest: 0 }], ..Default::default() };
    client.subscribe(vec![
        v1::Subscription { id: 2, ..Default::default() },
        subscription(3, "", ""),
        subscription(4, "\n*", ""),
        v1::Subscription { resume: Some(resume), ..subscription(5, "web", "") },
    ]);
    client.sync().await;
    assert_eq!(
        client.ended.values().collect::<Vec<_>>(),
        ["invalid", "invalid_name", "invalid_name", "invalid"]
    );
    client.subscribe(vec![subscription(1, "db", "")]);
    assert_eq!(client.failure().await.message(), "a subscription has the id 1 already");

    let too_long = u32::try_from(spine_native::limits::FEED_REQUEST_BYTES_MAX + 1).unwrap().to_be_bytes();
    let drop = vec![1; limits::FEED_SUBSCRIPTIONS_MAX + 1];
    let too_many = v1::FollowRequest { drop, ..Default::default() }.encode_to_vec();
    let length = u32::try_from(too_many.len()).unwrap().to_be_bytes();
    for (bytes, is_closed, code) in [
        ([&[0][..], &too_long].concat(), false, "too_large"),
        ([&[0][..], &length, &too_many].concat(), false, "too_many"),
        (vec![1, 0, 0, 0, 0], false, "invalid"),
        (vec![0, 0, 0, 0, 1, 0xff], false, "invalid"),
        (vec![0, 0, 0, 0, 3, 10, 1, 0xff], false, "invalid"),
        (vec![0, 0, 0, 0, 1], true, "invalid"),
        (vec![0, 0, 0, 0, 1], false, "message_too_slow"),
    ] {
        let open = stream::pending().take(usize::from(!is_closed));
        let body = Body::from_stream(stream::iter([Ok::<_, Infallible>(Bytes::from(bytes))]).chain(open));
        let request = http::Request::post("/spine.v1.Feed/Follow").body(body).unwrap();
        let response = cluster.servers[0].routes().oneshot(request).await.unwrap();
        let ended = response.into_body().collect().await.unwrap();
        assert_eq!(ended.trailers().unwrap()["spine-code"], code);
    }
}
