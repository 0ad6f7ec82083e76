//! Follows the split of a service, which may give its versions their shares.
//!
//! That takes a watch at a server. So it begins only when the instances differ in their version or their tags.

use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use spine_proto::{split::VersionShares, v1};
use tokio::time::{sleep, timeout};

use crate::{
    Client, Topic,
    error::{Error, Result},
    feed::Feed,
    pool::jittered,
    watch::WatchStream,
};

/// Time for which a new version waits for the first read. After it, the resolver goes on without the split.
const FIRST_READ_MAX: Duration = Duration::from_secs(2);
/// Pause after a failure.
const RETRY: Duration = Duration::from_secs(1);
/// Pause after a refusal, as for a missing right or by an older server.
const REFUSED_RETRY: Duration = Duration::from_secs(30);

/// Shares of a service's versions.
#[derive(Default)]
pub(super) struct Split {
    pub(super) shares: VersionShares,
    /// `None` until they matter.
    news: Option<BoxStream<'static, VersionShares>>,
}

impl Split {
    /// Begins to follow the split, if it could make a difference for the instances in the feed.
    pub(super) async fn follow_if_needed(&mut self, client: &Client, feed: &Feed, service: &str) {
        if self.news.is_some() || are_alike(feed.instances(service).map(AsRef::as_ref)) {
            return;
        }
        let follower = Follower {
            client: client.clone(),
            service: service.to_owned(),
            watch: None,
            pause: Duration::ZERO,
        };
        self.news = Some(stream::unfold(follower, |mut it| async { Some((it.next().await, it)) }).boxed());
        let _ = timeout(FIRST_READ_MAX, self.next()).await;
    }

    /// Waits until the split was read again. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) {
        match &mut self.news {
            Some(news) => self.shares = news.next().await.unwrap_or_default(),
            None => std::future::pending().await,
        }
    }
}

fn are_alike<'a>(endpoints: impl Iterator<Item = &'a v1::Endpoint>) -> bool {
    let services = endpoints.filter_map(|endpoint| endpoint.instance.as_ref()?.service.as_ref());
    let mut labels = services.map(|service| (service.meta.get("version"), &service.tags));
    labels.next().is_none_or(|first| labels.all(|other| other == first))
}

struct Follower {
    client: Client,
    service: String,
    watch: Option<WatchStream>,
    /// Time to wait before the next attempt.
    pause: Duration,
}

impl Follower {
    /// Returns the shares, and then those after each change. During an outage the last ones stay in use.
    async fn next(&mut self) -> VersionShares {
        loop {
            sleep(jittered(std::mem::take(&mut self.pause))).await;
            match self.read().await {
                Ok(shares) => return shares,
                Err(Error::Refused(_)) => {
                    self.pause = REFUSED_RETRY;
                    return VersionShares::default();
                }
                Err(_) => self.pause = RETRY,
            }
        }
    }

    async fn read(&mut self) -> Result<VersionShares> {
        let watch = match self.watch.take() {
            Some(mut watch) => {
                while watch.next().await?.events.is_empty() {}
                watch
            }
            // It begins before the read, so that no change is missed.
            None => self.client.watch.topics([Topic::Split(self.service.clone())]).start().await?,
        };
        let chain = self.client.mesh.discovery_chain(&self.service).await?;
        self.watch = Some(watch);
        Ok(VersionShares::of_chain(&self.service, &chain))
    }
}
