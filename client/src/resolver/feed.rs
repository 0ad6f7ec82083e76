//! Keeps a service's instances up to date with the [feed](crate::feed). A [watch](super::follow) does that
//! for the copy of a link, for a huge instance, and for a stale client without a leader.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use spine_proto::v1;
use tokio::time::{sleep, timeout};

use super::{
    Shared,
    follow::{CompleteRead, Follower},
    split::Split,
    view::{InstanceFilter, Resolved},
};
use crate::{
    Client,
    error::{Error, Result},
    feed::{Feed, FeedEvent, InstanceChange},
    limits::INSTANCES_MAX,
    pool::jittered,
};

/// Longest time after which a resolver with a watch asks for the feed again.
const FEED_RETRY: Duration = Duration::from_mins(1);
/// The same if the feed was only too slow for a stale client's start.
const SLOW_FEED_RETRY: Duration = Duration::from_secs(2);
/// Time for which a stale client waits for the feed. Without a leader that takes seconds, and a read doesn't.
const STALE_START_MAX: Duration = Duration::from_millis(500);
/// Changes above which building the whole list is faster than inserting each.
const SINGLE_CHANGES_MAX: usize = 64;

/// Source of a resolver's instances.
pub(super) enum Source {
    Feed(Box<Feed>, Split),
    Watch {
        /// Without a read, the watch begins with one.
        read: Option<CompleteRead>,
        /// Time after which the feed is first asked for.
        retry: Duration,
    },
    /// The feed has no copies of links.
    Link(CompleteRead),
}

impl Source {
    /// Reads the service for the first time.
    pub(super) async fn start(client: &Client, wanted: &mut InstanceFilter) -> Result<(Self, Resolved)> {
        if !wanted.link.is_empty() {
            let read = Follower::new(client.clone(), wanted.clone()).read().await?;
            if read.link_age.is_some() {
                let resolved = read.resolved(wanted);
                return Ok((Self::Link(read), resolved));
            }
            // It is the name of this data centre.
            wanted.link.clear();
        }
        let starting = client.feed().service(&wanted.service).start();
        let is_stale = client.kv.caller().consistency == v1::Consistency::Stale;
        let started =
            if is_stale { timeout(STALE_START_MAX, starting).await.ok() } else { Some(starting.await) };
        let retry = if started.is_none() { SLOW_FEED_RETRY } else { FEED_RETRY };
        match started {
            Some(Ok(feed)) => Ok(Self::with_feed(client, feed, wanted).await),
            Some(Err(error)) if !needs_watch(&error) && !is_stale => Err(error),
            Some(Err(_)) | None => {
                let read = Follower::new(client.clone(), wanted.clone()).read().await?;
                let resolved = read.resolved(wanted);
                Ok((Self::Watch { read: Some(read), retry }, resolved))
            }
        }
    }

    async fn with_feed(client: &Client, feed: Feed, wanted: &InstanceFilter) -> (Self, Resolved) {
        let mut split = Split::default();
        if wanted.version.is_empty() {
            split.follow_if_needed(client, &feed, &wanted.service).await;
        }
        let resolved = resolve(&feed, &split, wanted);
        (Self::Feed(feed.into(), split), resolved)
    }

    /// Follows the changes. Never returns.
    pub(super) fn run(mut self, client: Client, shared: Arc<Shared>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                self = match self {
                    Self::Feed(feed, split) => {
                        follow(&client, *feed, split, &shared).await;
                        Self::Watch { read: None, retry: FEED_RETRY }
                    }
                    Self::Link(read) => {
                        return Follower::new(client, shared.wanted.clone()).run(Some(read), shared).await;
                    }
                    Self::Watch { read, retry } => {
                        let watch = Follower::new(client.clone(), shared.wanted.clone());
                        let feed = tokio::select! {
                            () = watch.run(read, shared.clone()) => return,
                            feed = await_feed(&client, &shared.wanted.service, retry) => feed,
                        };
                        let (source, resolved) = Self::with_feed(&client, feed, &shared.wanted).await;
                        shared.publish(resolved);
                        source
                    }
                };
            }
        })
    }
}

/// Returns true if the feed can't do what a read and a watch can. A read cuts the checks of a huge instance.
fn needs_watch(error: &Error) -> bool {
    matches!(error, Error::Refused(refusal) if refusal.code == "too_large")
}

async fn await_feed(client: &Client, service: &str, mut retry: Duration) -> Feed {
    loop {
        sleep(jittered(retry)).await;
        retry = FEED_RETRY.min(2 * retry);
        if let Ok(feed) = client.feed().service(service).start().await {
            return feed;
        }
    }
}

/// Follows the feed until it needs a watch.
async fn follow(client: &Client, mut feed: Feed, mut split: Split, shared: &Shared) {
    let mut confirmed = None;
    let mut is_cut = feed.instances(&shared.wanted.service).len() > INSTANCES_MAX;
    loop {
        let event = tokio::select! {
            event = feed.next() => event,
            () = split.next() => {
                shared.publish(resolve(&feed, &split, &shared.wanted));
                continue;
            }
        };
        // This comes first, so that whoever sees the changes of a new server also sees their age.
        if let Some(confirmation) = feed.confirmation().filter(|_| feed.problem().is_none())
            && confirmed.replace(confirmation) != Some(confirmation)
        {
            shared.confirmed_for(confirmation.lasts);
        }
        match event {
            Ok(FeedEvent::Changed(changes)) => {
                let was_cut = is_cut;
                is_cut = feed.instances(&shared.wanted.service).len() > INSTANCES_MAX;
                if shared.wanted.version.is_empty() && changes.iter().any(brings_version) {
                    split.follow_if_needed(client, &feed, &shared.wanted.service).await;
                }
                // With shares, each instance has a part in the weights of the others.
                if was_cut || is_cut || changes.len() > SINGLE_CHANGES_MAX || !split.shares.is_empty() {
                    shared.publish(resolve(&feed, &split, &shared.wanted));
                } else {
                    apply(&changes, shared);
                }
            }
            Ok(FeedEvent::Confirmed) => {}
            Err(error) if needs_watch(&error) => return,
            Ok(FeedEvent::Stale(error)) | Err(error) => shared.report(error),
        }
    }
}

/// True if a change may bring a version that no instance had.
fn brings_version(change: &InstanceChange) -> bool {
    let [before, after] = [&change.before, &change.after].map(|it| it.as_ref().map(|it| &it.instance));
    after.is_some() && before != after
}

fn resolve(feed: &Feed, split: &Split, wanted: &InstanceFilter) -> Resolved {
    let (mut registered, mut healthy) = (0, Vec::new());
    for selected in feed.instances(&wanted.service).take(INSTANCES_MAX).filter_map(|it| select(it, wanted)) {
        registered += 1;
        healthy.extend(selected.healthy.map(|target| (target, selected.tags)));
    }
    let selected = feed.instances(&wanted.service).filter(|it| select(it, wanted).is_some());
    let services = selected.filter_map(|endpoint| endpoint.instance.as_ref()?.service.as_ref());
    let labels = services.flat_map(|service| service.tags.iter().chain(service.meta.get("version")));
    Resolved { targets: split.shares.apply_beside(healthy, labels.map(String::as_str)), registered }
}

/// Publishes the changes that matter for requests. One of a check's output doesn't.
fn apply(changes: &[InstanceChange], shared: &Shared) {
    let (mut added, mut removed, mut targets) = (0, 0, Vec::new());
    for change in changes {
        let [before, after] =
            [&change.before, &change.after].map(|it| it.as_ref().and_then(|it| select(it, &shared.wanted)));
        removed += usize::from(before.is_some());
        added += usize::from(after.is_some());
        let [before, after] = [before, after].map(|selected| selected?.healthy);
        if before != after {
            targets.push(TargetChange { before, after });
        }
    }
    let registered = (shared.state().registered + added).saturating_sub(removed);
    shared.publish_changes(targets, registered);
}

/// Change of an instance that may get requests before it, after it, or both.
pub(super) struct TargetChange {
    pub(super) before: Option<v1::ResolvedTarget>,
    pub(super) after: Option<v1::ResolvedTarget>,
}

/// Instance with the wanted version and tags.
struct Selected<'a> {
    tags: &'a [String],
    /// `None` if its checks permit no requests.
    healthy: Option<v1::ResolvedTarget>,
}

fn select<'a>(endpoint: &'a v1::Endpoint, wanted: &InstanceFilter) -> Option<Selected<'a>> {
    let instance = endpoint.instance.as_ref()?;
    let service = instance.service.as_ref().filter(|service| wanted.matches(service))?;
    let node = endpoint.node.as_ref().and_then(|node| node.definition.as_ref());
    let node_address = node.map_or("", |node| &node.address);
    let healthy = wanted.target(&instance.node, node_address, service, endpoint.status());
    wanted.reaches(&instance.node, node_address, service).then_some(Selected { tags: &service.tags, healthy })
}
