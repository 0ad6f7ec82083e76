//! Keeps a service's instances up to date where the feed can't: one complete read, then a watch, and a new read
//! when the watch can't continue.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use spine_proto::v1;
use tokio::time::{sleep, timeout};

use super::{
    Shared,
    view::{Effect, InstanceFilter, Resolved, ServiceView},
};
use crate::{
    Client, Topic,
    error::{Error, Result},
    feed::unconfirmed,
    limits::{INSTANCES_MAX, READ_AGAIN_AFTER, TOPICS_MAX},
    pool::{jittered, longer},
};

/// Longest time between two messages of the watch. Without changes, the server sends an empty one.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
/// Time without a message after which the instances may be outdated.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Task that keeps the instances of a service up to date.
pub(super) struct Follower {
    client: Client,
    wanted: InstanceFilter,
}

/// Result of a complete read, and the index after which a watch continues.
pub(super) struct CompleteRead {
    view: ServiceView,
    index: u64,
    /// Age of the link's copy that was read; zero while the link is up. `None` for the cluster's own instances.
    pub(super) link_age: Option<Duration>,
}

impl CompleteRead {
    pub(super) fn resolved(&self, wanted: &InstanceFilter) -> Resolved {
        self.view.targets(wanted)
    }
}

impl Follower {
    pub(super) fn new(client: Client, wanted: InstanceFilter) -> Self {
        Self { client, wanted }
    }

    /// Reads all instances of the service, page by page. Each page shows its own moment. The watch repeats
    /// what changes between the first page and the last.
    pub(super) async fn read(&self) -> Result<CompleteRead> {
        let mut request = v1::ServiceInstancesRequest {
            service: self.wanted.service.clone(),
            datacenter: self.wanted.link.clone(),
            ..v1::ServiceInstancesRequest::default()
        };
        let mut endpoints: Vec<v1::Endpoint> = Vec::new();
        let mut header = None;
        loop {
            let page = self.client.catalog.instances_page(request.clone()).await?;
            header = header.or(page.header);
            endpoints.extend(page.endpoints);
            let next = endpoints.last().and_then(crate::catalog::key);
            if !page.more || next.is_none() || endpoints.len() >= INSTANCES_MAX {
                break;
            }
            request.after = next;
        }
        endpoints.truncate(INSTANCES_MAX);
        let header = header.unwrap_or_default();
        Ok(CompleteRead {
            view: ServiceView::read(&self.wanted.service, endpoints),
            index: header.applied_index,
            link_age: header.link_age_ms.map(Duration::from_millis),
        })
    }

    /// Follows the changes, and reads everything again when that ends. Never returns.
    pub(super) fn run(self, first: Option<CompleteRead>, shared: Arc<Shared>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut reading = first;
            let mut pause = None;
            loop {
                if let Some(reading) = reading.take() {
                    // The watch ends for an unknown node, for discarded history, or because another cluster took
                    // over these addresses. The instances known so far are kept.
                    let followed = self.follow(reading, &shared).await;
                    pause = followed.is_err().then(|| longer(pause));
                    match followed {
                        Ok(()) | Err(Error::Compacted { .. }) => {}
                        Err(error) => shared.report(error),
                    }
                }
                sleep(jittered(pause.unwrap_or(READ_AGAIN_AFTER))).await;
                match self.read().await {
                    Ok(read) => {
                        shared.confirmed();
                        shared.publish(read.resolved(&shared.wanted));
                        reading = Some(read);
                    }
                    Err(error) => {
                        shared.report(error);
                        pause = Some(longer(pause));
                    }
                }
            }
        })
    }

    /// Follows the changes after a complete read, until an event doesn't contain enough to update the view.
    async fn follow(&self, reading: CompleteRead, shared: &Shared) -> Result<()> {
        let CompleteRead { mut view, index, link_age } = reading;
        let down_for = link_age.filter(|age| !age.is_zero());
        down_for.inspect(|age| shared.link_is_down(*age));
        let watch = self.client.watch.topics(self.topics(&view)).after(index);
        let mut stream = watch.progress_every(PROGRESS_EVERY).start().await?;
        loop {
            let Ok(batch) = timeout(SILENCE_MAX, stream.next()).await else {
                shared.report(unconfirmed(SILENCE_MAX));
                continue;
            };
            let batch = batch?;
            if down_for.is_none() {
                shared.confirmed_for(SILENCE_MAX);
            }
            if link_age.is_some() && !batch.events.is_empty() {
                return Ok(());
            }
            let mut changed = false;
            for event in batch.events {
                match view.apply(event) {
                    Effect::None => {}
                    Effect::Changed => changed = true,
                    Effect::Unknown => return Ok(()),
                }
            }
            if changed {
                shared.publish(view.targets(&shared.wanted));
            }
        }
    }

    /// Topics to watch: the service, and the nodes of its instances. With too many nodes for single topics,
    /// all nodes and checks.
    fn topics(&self, view: &ServiceView) -> Vec<Topic> {
        let InstanceFilter { service, link, .. } = &self.wanted;
        if !link.is_empty() {
            return vec![Topic::CopiedService { link: link.clone(), service: service.clone() }, Topic::Links];
        }
        let service = Topic::service(service);
        if view.nodes().len() < TOPICS_MAX {
            let nodes = view.nodes().cloned().map(Topic::Node);
            std::iter::once(service).chain(nodes).collect()
        } else {
            vec![service, Topic::Nodes, Topic::Checks]
        }
    }
}
