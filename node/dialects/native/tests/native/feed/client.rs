//! Client of the feed that keeps copies as the protocol says, and reads only when it is told to.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::channel::mpsc;
use spine_core::Endpoint;
use spine_native::feed::decode_stored;
use spine_proto::v1::{self, feed_client::FeedClient, follow_response::Kind, subscription::Services};
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::cluster::Server;

/// Instances by node and id.
pub(super) type Rows = BTreeMap<(String, String), Endpoint>;

pub(super) struct Client {
    requests: mpsc::UnboundedSender<v1::FollowRequest>,
    responses: Streaming<v1::FollowResponse>,
    /// Complete lists by subscription and service, each with its last update.
    pub(super) copies: BTreeMap<(u64, String), (Rows, v1::ListUpdate)>,
    drafts: BTreeMap<(u64, String), Rows>,
    /// Codes of the subscriptions that have ended.
    pub(super) ended: BTreeMap<u64, String>,
    pub(super) beat: v1::FeedBeat,
    syncs: u64,
}

/// Subscription with `stored`. A name that ends with `*` is a prefix.
pub(super) fn subscription(id: u64, name: &str, secret: &str) -> v1::Subscription {
    let services = match name.strip_suffix('*') {
        Some(prefix) => Services::Prefix(prefix.into()),
        None => Services::Service(name.into()),
    };
    v1::Subscription {
        id,
        services: Some(services),
        credential: Some(secret.into()),
        stored: true,
        ..Default::default()
    }
}

pub(super) fn key_of(row: &Endpoint) -> (String, String) {
    (row.node.name.to_string(), row.instance.service.id.to_string())
}

impl Client {
    pub(super) async fn open(server: &Arc<Server>) -> Self {
        let (requests, sent) = mpsc::unbounded();
        let responses = FeedClient::new(server.routes()).follow(sent).await.unwrap().into_inner();
        let (copies, drafts, ended) = Default::default();
        let mut client =
            Self { requests, responses, copies, drafts, ended, beat: v1::FeedBeat::default(), syncs: 0 };
        assert!(matches!(client.next().await, Kind::Beat(beat) if beat.datacenter == "dc1"));
        client
    }

    /// Continues at a server, with the copies of these subscriptions.
    pub(super) async fn resume(self, server: &Arc<Server>, subscriptions: Vec<v1::Subscription>) -> Self {
        let mut next = Self::open(server).await;
        let resumed = subscriptions.into_iter().map(|subscription| {
            let own = || {
                self.copies.iter().filter(|((id, _), _)| *id == subscription.id).map(|(_, (_, last))| last)
            };
            let lists =
                own().map(|last| v1::KnownList { service: last.service.clone(), digest: last.digest });
            let index = own().map(|last| last.index).chain([self.beat.index]).max().unwrap();
            let resume =
                v1::Resume { cluster_id: self.beat.cluster_id.clone(), index, lists: lists.collect() };
            v1::Subscription { resume: Some(resume), ..subscription }
        });
        next.subscribe(resumed.collect());
        next.copies = self.copies;
        next
    }

    pub(super) fn send(&self, request: v1::FollowRequest) {
        self.requests.unbounded_send(request).unwrap();
    }

    pub(super) fn subscribe(&self, subscribe: Vec<v1::Subscription>) {
        self.send(v1::FollowRequest { subscribe, ..Default::default() });
    }

    /// Reads until everything so far has arrived. Returns the updates.
    pub(super) async fn sync(&mut self) -> Vec<v1::ListUpdate> {
        self.syncs += 1;
        self.send(v1::FollowRequest { sync: self.syncs, ..Default::default() });
        let mut updates = Vec::new();
        let reading = async {
            while self.beat.sync != self.syncs {
                if let Kind::Update(update) = self.next().await {
                    updates.push(update);
                }
            }
        };
        timeout(Duration::from_secs(30), reading).await.expect("the sync ends");
        assert!(self.drafts.is_empty(), "lists are incomplete after a sync");
        updates
    }

    /// Next message that isn't a beat. `None` if there is none for this long.
    pub(super) async fn news(&mut self, within: Duration) -> Option<Kind> {
        let reading = async {
            loop {
                match self.next().await {
                    Kind::Beat(_) => {}
                    news => return news,
                }
            }
        };
        timeout(within, reading).await.ok()
    }

    /// Status with which the stream ends.
    pub(super) async fn failure(&mut self) -> Status {
        let reading = async {
            loop {
                if let Err(status) = self.responses.message().await {
                    return status;
                }
            }
        };
        timeout(Duration::from_mins(1), reading).await.expect("the stream ends")
    }

    pub(super) async fn next(&mut self) -> Kind {
        let kind = self.responses.message().await.unwrap().unwrap().kind.unwrap();
        match &kind {
            Kind::Update(update) => self.apply(update),
            Kind::Synced(_) => {}
            Kind::Ended(end) => {
                self.copies.retain(|(id, _), _| *id != end.subscription);
                self.drafts.retain(|(id, _), _| *id != end.subscription);
                self.ended.insert(end.subscription, end.code.clone());
            }
            Kind::Beat(beat) => self.beat = beat.clone(),
        }
        kind
    }

    fn apply(&mut self, update: &v1::ListUpdate) {
        let list = (update.subscription, update.service.clone());
        let mut rows = match self.drafts.remove(&list) {
            _ if update.reset => Rows::new(),
            Some(draft) => draft,
            None => self.copies.get(&list).expect("a list begins with `reset`").0.clone(),
        };
        for gone in &update.removed {
            let row = rows.remove(&(gone.node.clone(), gone.id.clone()));
            assert!(row.is_some(), "{gone:?} was never sent, and may be hidden from this client");
        }
        rows.extend(
            update.stored.iter().map(|bytes| decode_stored(bytes).unwrap()).map(|row| (key_of(&row), row)),
        );
        if update.complete {
            self.copies.insert(list, (rows, update.clone()));
        } else {
            self.drafts.insert(list, rows);
        }
    }

    pub(super) fn rows(&self, id: u64, service: &str) -> &Rows {
        &self.copies[&(id, service.to_owned())].0
    }
}
