//! Feeds, and resolvers with and without one: at servers that hang, lack a leader, or find a list too large for the feed.

use std::{net::SocketAddr, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use spine_client::{
    Client, Error, Registration, Resolver,
    feed::{Feed, FeedEvent},
    proto::{NodeDefinition, RegisterRequest, Status},
};
use spine_fixtures::wait::until_true;
use spine_testbed::relay::Relay;
use spine_tests::{
    local_api::{LocalApi, local},
    spine_process::free_address,
};
use tokio::time::timeout;

use super::relayed::{SOON, Site};

const HOUR: Duration = Duration::from_hours(1);

fn client(addresses: &[SocketAddr]) -> Client {
    let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    Client::builder(&addresses.join(",")).deadline(SOON).build().unwrap()
}

fn instance(service: &str, port: u16) -> Registration {
    Registration::new(service, "10.0.0.7", port).id(&format!("{service}-{port}"))
}

/// Ids of all instances in the copy.
fn ids(feed: &Feed) -> String {
    let endpoints = feed.services().flat_map(|service| feed.instances(service));
    let ids = endpoints.map(|it| it.instance.as_ref().unwrap().service.as_ref().unwrap().id.as_str());
    ids.collect::<Vec<_>>().join(" ")
}

async fn next(feed: &mut Feed, is_wanted: impl Fn(&FeedEvent) -> bool) -> FeedEvent {
    let waiting = async {
        loop {
            let event = feed.next().await.unwrap();
            if is_wanted(&event) {
                return event;
            }
        }
    };
    timeout(SOON, waiting).await.unwrap()
}

/// Number of instances in the next change, and the copy after it.
async fn next_change(feed: &mut Feed) -> (usize, String) {
    let FeedEvent::Changed(changes) = next(feed, |event| matches!(event, FeedEvent::Changed(_))).await else {
        unreachable!()
    };
    (changes.len(), ids(feed))
}

#[tokio::test]
async fn a_copy_is_complete_at_its_start_and_after_an_outage_changes_only_by_what_differs() {
    let registry = local("").await;
    let (api, other) = (LocalApi::serve(registry.clone()), LocalApi::serve(registry.clone()));
    let (at, writer) = (api.address(), client(&[other.address()]).catalog);
    for service in ["photo", "photos", "shop-cart", "Shop-Till", "shop"] {
        writer.register(instance(service, 80)).await.unwrap();
    }
    let wanted = client(&[at]).feed().service("Photo").service("absent").service("shop-cart").prefix("shop-");
    let mut feed = wanted.start().await.unwrap();
    assert_eq!(ids(&feed), "photo-80 shop-cart-80 Shop-Till-80");
    assert_eq!((feed.problem(), feed.instances("PHOTO").len()), (None, 1));
    writer.register(instance("shop-new", 80)).await.unwrap();
    assert_eq!(next_change(&mut feed).await, (1, "photo-80 shop-cart-80 shop-new-80 Shop-Till-80".into()));

    drop(api);
    writer.deregister(None, "shop-cart-80").await.unwrap();
    writer.register(instance("absent", 80)).await.unwrap();
    next(&mut feed, |event| matches!(event, FeedEvent::Stale(Error::Unreachable(_)))).await;
    assert!(feed.problem().is_some() && feed.age().unwrap() >= Duration::from_secs(5));
    let _api = LocalApi::serve_at(registry, at);
    assert_eq!(next_change(&mut feed).await, (2, "absent-80 photo-80 shop-new-80 Shop-Till-80".into()));
    next(&mut feed, |event| *event == FeedEvent::Confirmed).await;
}

#[tokio::test]
async fn a_feed_needs_valid_names() {
    let site = Site::start().await;
    assert!(matches!(site.direct.feed().start().await, Err(Error::Config(_))));
    assert!(matches!(site.direct.feed().service("").start().await, Err(Error::Refused(_))));
}

#[tokio::test]
async fn a_hung_server_is_left() {
    let registry = local("").await;
    let api = LocalApi::serve(registry.clone());
    // The other server starts later, so that the feed begins at the relay.
    let (relay, later) = (Relay::start(api.address()).unwrap(), free_address());
    let mut feed = client(&[relay.address(), later]).feed().prefix("p").start().await.unwrap();
    let _other = LocalApi::serve_at(registry, later);
    relay.hold(true);
    client(&[later]).catalog.register(instance("photo", 80)).await.unwrap();
    assert_eq!(next_change(&mut feed).await, (1, "photo-80".into()));
}

#[tokio::test]
async fn only_a_stale_client_takes_lists_from_a_server_without_a_leader() {
    let registries = [local("").await, local("").await];
    let apis = registries.clone().map(|registry| LocalApi::serve(registry));
    let addresses = apis.each_ref().map(LocalApi::address);
    for (address, port) in addresses.into_iter().zip([80, 81]) {
        client(&[address]).catalog.register(instance("photo", port)).await.unwrap();
    }
    let photo = |client: Client| client.feed().service("photo").start();
    let mut feed = photo(client(&addresses)).await.unwrap();
    // A client begins at a random server.
    let (used, own, other) =
        if ids(&feed) == "photo-80" { (0, "photo-80", "photo-81") } else { (1, "photo-81", "photo-80") };

    registries[used].set_leaderless(true);
    assert_eq!(next_change(&mut feed).await, (2, other.into()));
    assert_eq!(ids(&photo(client(&addresses)).await.unwrap()), other);
    let alone = client(&[addresses[used]]);
    assert_eq!(photo(alone.within(Duration::from_secs(4))).await.unwrap_err(), Error::NoLeader);
    let stale = photo(alone.stale()).await.unwrap();
    assert_eq!((ids(&stale), stale.problem()), (own.into(), Some(Error::NoLeader)));
}

async fn until_ports(resolver: &Resolver, ports: &[u32]) {
    let has_them = async || resolver.targets().iter().map(|target| target.port).eq(ports.iter().copied());
    until_true(&format!("the targets are {ports:?}"), SOON, has_them).await;
}

#[tokio::test]
async fn a_resolver_goes_on_with_a_watch_when_the_feed_refuses_its_list() {
    let registry = local("").await;
    let with_feed = LocalApi::serve(registry.clone());
    // The server that refuses starts later, so that the resolver begins with the feed.
    let later = free_address();
    let resolver = client(&[with_feed.address(), later]).resolver("photo").start().await.unwrap();
    let without_feed = LocalApi::serve_without_feed(registry, later);
    drop(with_feed);
    let writer = client(&[without_feed.address()]).catalog;
    writer.register(instance("photo", 80)).await.unwrap();
    until_ports(&resolver, &[80]).await;
    writer.register(instance("photo", 81)).await.unwrap();
    until_ports(&resolver, &[80, 81]).await;
}

/// Makes one change of an instance, its node or its check.
async fn change(client: &Client, rng: &mut StdRng) {
    let (node, id) = (format!("h{}", rng.random_range(0..3)), format!("i{}", rng.random_range(0..3)));
    if rng.random_bool(0.2) {
        // It may not exist.
        let _ = client.catalog.deregister(Some(&node), &id).await;
        return;
    }
    let mut one_of = |choices: [&'static str; 4]| choices[rng.random_range(0..4)];
    let registration =
        Registration::new(one_of(["photo", "photo", "photo", "other"]), one_of(["", "", "a", "b"]), 80)
            .version(one_of(["1", "1", "1", "2"]))
            .tag(one_of(["blue", "blue", "blue", "green"]));
    let address = one_of(["10.0.0.1", "10.0.0.1", "10.0.0.1", "10.0.0.2"]).to_owned();
    let registration = registration.id(&id).node(&node).weights(rng.random_range(1..3), 1).ttl_check(HOUR);
    let mut request = RegisterRequest::from(registration);
    request.node_definition = Some(NodeDefinition { address, ..NodeDefinition::default() });
    client.catalog.register(request).await.unwrap();
    let status =
        [Status::Passing, Status::Passing, Status::Warning, Status::Critical][rng.random_range(0..4)];
    let report = spine_client::proto::UpdateCheckRequest {
        node,
        check: format!("service:{id}"),
        status: status.into(),
        ..Default::default()
    };
    client.health.report_with(report).await.unwrap();
}

#[tokio::test]
async fn changed_lists_equal_new_ones_and_resolvers_agree_with_and_without_the_feed() {
    let registry = local("").await;
    let with_feed = LocalApi::serve(registry.clone());
    let without_feed = LocalApi::serve_without_feed(registry, free_address());
    let (with_feed, without_feed) = (client(&[with_feed.address()]), client(&[without_feed.address()]));
    let resolver =
        |client: &Client| client.resolver("photo").version("1").tag("blue").include_warning().start();
    let running = [resolver(&with_feed).await.unwrap(), resolver(&without_feed).await.unwrap()];
    let mut feed = with_feed.feed().service("photo").start().await.unwrap();
    let mut rng = StdRng::seed_from_u64(1);
    let mut targets_seen = 0;
    for round in 0..20 {
        for _ in 0..rng.random_range(1..6) {
            change(&with_feed, &mut rng).await;
        }
        let read = resolver(&without_feed).await.unwrap();
        targets_seen += read.targets().len();
        let agrees = |it: &Resolver| it.targets() == read.targets() && it.registered() == read.registered();
        for (resolver, source) in running.iter().zip(["feed", "watch"]) {
            let what = format!("in round {round} the {source} gives {:?}", read.targets());
            until_true(&what, SOON, async || agrees(resolver)).await;
        }
        let listed = with_feed.catalog.instances("photo").await.unwrap();
        let following = async {
            while !feed.instances("photo").map(|it| &**it).eq(&listed) {
                feed.next().await.unwrap();
            }
        };
        timeout(SOON, following).await.unwrap();
    }
    assert!(targets_seen >= 5, "{targets_seen}");
}
