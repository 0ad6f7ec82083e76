//! State machine of one stream: brings a client from what it has to a [`Snapshot`], in an order in which no
//! request fails.
//!
//! ```text
//!  clusters, endpoints, secrets ──ACK──► listeners, routes ──ACK, 1 s──► removal of old clusters
//! ```
//!
//! Both protocols use this machine; [`wire`] converts their messages. The rules, and the behaviour of Envoy
//! behind each:
//! - Endpoints and secrets don't wait for clusters. Envoy acknowledges a cluster only when it has them.
//! - A changed cluster gets its endpoints again. Envoy waits for them, and doesn't ask.
//! - A listener or routes wait for their own clusters. Envoy answers 503 on a route to an unknown cluster.
//! - The last endpoint of a cluster is removed after the routes that avoid the cluster are sent.
//! - A listener whose port is busy is sent again each second. Envoy tries to bind it only once.
//! - Each type has one response in flight at most. Changes in the meantime are sent together.
//! - With state of the world, Envoy keeps the version of a type when it drops the resources, and repeats it
//!   when it needs them again. So the versions of endpoints, secrets and routes count only together with
//!   those of clusters and listeners. A changed list of these has a provisional version, and is sent with its
//!   real one once the client has all that it refers to.

mod subscription;
#[cfg(test)]
mod tests;
pub(crate) mod wire;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

use self::subscription::Subscription;
use crate::{
    limits,
    resource::{
        ByType, Name, Resource,
        ResourceType::{self, Cluster, Endpoints, Listener, Routes, Secret},
        Resources, Snapshot, Version,
    },
};

/// Time for which old clusters stay after the last route to them is gone, for requests that have been routed
/// already.
const REMOVAL_DELAY: Duration = Duration::from_secs(1);

/// Pause before listeners are sent again of which one had a busy port.
const BIND_RETRY: Duration = Duration::from_secs(1);
/// Words in Envoy's rejection of such a listener. A rejection has nothing but text.
const CANNOT_BIND: &str = "cannot bind";

/// State of one stream. Times are durations since its start.
pub(crate) struct Stream {
    protocol: Protocol,
    client: ClientKind,
    target: Snapshot,
    /// Resources of earlier snapshots that the client may still use.
    retired: ByType<Resources>,
    subscriptions: ByType<Subscription>,
    /// Time since when the client has the listeners and routes of the target, and no others.
    routed_since: Option<Duration>,
    /// Types whose last complete list had a provisional version.
    provisional: BTreeSet<ResourceType>,
    /// True once it is known that the client didn't come with the clusters and listeners that it should have.
    has_new_lists: bool,
    /// Time at which rejected listeners are sent again.
    bind_retry_at: Option<Duration>,
    last_nonce: u64,
}

/// Variant of xDS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Delta,
    StateOfTheWorld,
}

/// Implementation of xDS in a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ClientKind {
    /// Subscribes to all clusters, and needs them before the routes.
    Envoy,
    /// Subscribes to the clusters that its routes name, and waits for them by itself.
    Grpc,
}

/// Request in either protocol.
pub(crate) struct Request {
    pub kind: ResourceType,
    pub names: RequestedNames,
    /// Nonce of the response that the request acknowledges or rejects.
    pub nonce: Option<u64>,
    /// Reason for a rejection.
    pub error: Option<String>,
}

/// Subscription in a request. Versions are those from an earlier stream, and count only in the first request
/// of a type.
pub(crate) enum RequestedNames {
    Changed { added: Vec<String>, removed: Vec<String>, versions: BTreeMap<String, String> },
    All { names: Vec<String>, version: Version },
}

/// Response in either protocol.
pub(crate) struct Response {
    pub kind: ResourceType,
    pub nonce: u64,
    pub resources: Vec<Arc<Resource>>,
    pub removed: Vec<Name>,
    /// Version of all resources of the type that the client has afterwards.
    pub version: Version,
}

/// Acknowledgement or rejection of a response.
pub(crate) struct Reply {
    pub kind: ResourceType,
    /// Time since the response.
    pub took: Duration,
    /// Reason for a rejection.
    pub error: Option<String>,
}

/// Bound that a client has exceeded. It ends the stream.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StreamError {
    #[error(
        "a stream may have {} resources of a type, with names of {} bytes at most",
        limits::SUBSCRIPTIONS_MAX,
        limits::XDS_NAME_BYTES_MAX
    )]
    Subscriptions,
    #[error("the client has not answered for {:?}", limits::XDS_SILENCE_MAX)]
    Silent,
    #[error("the client holds on to more than {} removed resources", limits::RETIRED_RESOURCES_MAX)]
    Retired,
}

impl Stream {
    pub(crate) fn new(protocol: Protocol, client: ClientKind) -> Self {
        Self {
            protocol,
            client,
            target: Snapshot::default(),
            retired: ByType::default(),
            subscriptions: ByType::default(),
            routed_since: None,
            provisional: BTreeSet::new(),
            has_new_lists: false,
            bind_retry_at: None,
            last_nonce: 0,
        }
    }

    /// Sets the configuration that the client should have.
    pub(crate) fn set_target(&mut self, target: Snapshot) -> Result<(), StreamError> {
        let mut before = mem::replace(&mut self.target, target);
        // Nothing refers to a listener, so it is removed at once.
        for kind in ResourceType::ALL.into_iter().filter(|kind| *kind != Listener) {
            let retired = &mut self.retired[kind];
            retired.append(&mut before.resources[kind]);
            retired.retain(|name, _| !self.target.resources[kind].contains_key(name));
            if retired.len() > limits::RETIRED_RESOURCES_MAX {
                return Err(StreamError::Retired);
            }
        }
        Ok(())
    }

    /// Takes a request. Returns the reply in it, if it has one to the response in flight.
    pub(crate) fn receive(&mut self, request: Request, now: Duration) -> Result<Option<Reply>, StreamError> {
        let Request { kind, names, nonce, error } = request;
        // Envoy doesn't ask for clusters while one of them waits for endpoints. It then needs them, whatever
        // it has.
        let is_warming = kind == Endpoints && !self.subscriptions[Cluster].is_open();
        // A gRPC client may repeat the version of resources that it has dropped.
        let trusts_versions = self.client == ClientKind::Envoy && !is_warming;
        let is_complete = self.is_complete(kind);
        let subscription = &mut self.subscriptions[kind];
        let sent = match (nonce, &error) {
            (None, _) => None,
            (Some(nonce), None) => subscription.acknowledge(nonce),
            (Some(nonce), Some(_)) => subscription.reject(nonce, is_complete),
        };
        let is_first = !subscription.is_open();
        match names {
            RequestedNames::Changed { added, removed, versions } => {
                subscription.change(kind, &added, &removed);
                if is_first {
                    // The names count in any case, so that nothing is removed while it is in use.
                    let parse = |text: &str| {
                        if trusts_versions { Version::parse(text) } else { Version::default() }
                    };
                    subscription.resume(
                        versions.iter().map(|(name, version)| (name.as_str().into(), parse(version))),
                    );
                }
            }
            RequestedNames::All { names, version } => {
                subscription.replace(kind, &names);
                if is_first && trusts_versions {
                    self.resume(kind, version);
                }
            }
        }
        self.subscriptions[kind].check_bounds()?;
        if kind == Listener && error.as_ref().is_some_and(|text| text.contains(CANNOT_BIND)) {
            self.bind_retry_at.get_or_insert(now + BIND_RETRY);
        }
        Ok(sent.map(|sent| Reply { kind, took: now.saturating_sub(sent), error }))
    }

    /// Returns the next response. To be called until it returns `None`: after each request, after each new
    /// target, and at the [deadline](Self::deadline).
    pub(crate) fn next(&mut self, now: Duration) -> Result<Option<Response>, StreamError> {
        if self.reply_deadline().is_some_and(|deadline| deadline <= now) {
            return Err(StreamError::Silent);
        }
        if self.bind_retry_at.take_if(|at| *at <= now).is_some() {
            self.subscriptions[Listener].retry_rejected();
        }
        self.fall_back();
        self.routed_since = self.is_routed().then(|| self.routed_since.unwrap_or(now));
        let may_remove = self.routed_since.is_some_and(|since| since + REMOVAL_DELAY <= now);
        self.drop_retired(may_remove);
        self.confirm_lists();
        let Some(mut response) = ResourceType::ALL.into_iter().find_map(|kind| self.due(kind, may_remove))
        else {
            return Ok(None);
        };
        if response.kind == Cluster && self.client == ClientKind::Envoy {
            for cluster in &response.resources {
                if self.subscriptions[Cluster].lacks(cluster) && self.serves(Endpoints, &cluster.name) {
                    self.subscriptions[Endpoints].repeat(&cluster.name);
                }
            }
        }
        let is_changed = |resource: &Arc<Resource>| self.subscriptions[response.kind].lacks(resource);
        if self.client == ClientKind::Envoy
            && self.is_complete(response.kind)
            && response.resources.iter().any(is_changed)
        {
            self.provisional.insert(response.kind);
            self.has_new_lists = true;
        }
        self.last_nonce = response.nonce;
        response.version = self.subscriptions[response.kind].record(&response, now);
        if self.provisional.contains(&response.kind) {
            response.version = response.version.provisional();
        }
        Ok(Some(response))
    }

    /// Time at which [`next`](Self::next) may have a result without a request or a new target.
    pub(crate) fn deadline(&self, now: Duration) -> Option<Duration> {
        let removal = self.routed_since.map(|since| since + REMOVAL_DELAY);
        removal
            .filter(|removal| *removal > now)
            .into_iter()
            .chain(self.reply_deadline())
            .chain(self.bind_retry_at)
            .min()
    }

    /// True if the client has acknowledged all resources of a type in the target.
    pub(crate) fn is_acknowledged(&self, kind: ResourceType) -> bool {
        self.subscriptions[kind].has_acknowledged(&self.target.resources[kind])
    }

    /// Listeners that the client subscribes to by name.
    pub(crate) fn listeners(&self) -> &BTreeSet<Name> {
        self.subscriptions[Listener].names()
    }

    /// Takes the version in the first request for a type, with state of the world.
    fn resume(&mut self, kind: ResourceType, version: Version) {
        if version == Version::default() || self.has_new_lists && !kind.has_wildcard() {
            return;
        }
        let is_current = self.subscriptions[kind].resume_set(version, &self.target.resources[kind]);
        if !is_current && kind.has_wildcard() {
            self.has_new_lists = true;
            for kind in [Endpoints, Secret, Routes] {
                self.subscriptions[kind].answer_again();
            }
        }
    }

    /// Replaces rejected routes of the target by their fallbacks.
    fn fall_back(&mut self) {
        for routes in self.target.resources[Routes].values_mut() {
            if let Some(fallback) = &routes.fallback
                && self.subscriptions[Routes].has_rejected(routes)
            {
                *routes = fallback.clone();
            }
        }
    }

    /// Has the lists with provisional versions sent again, once the client has everything.
    fn confirm_lists(&mut self) {
        if !self.provisional.is_empty()
            && ResourceType::ALL.into_iter().all(|kind| self.is_acknowledged(kind))
        {
            for kind in mem::take(&mut self.provisional) {
                self.subscriptions[kind].require_response();
            }
        }
    }

    fn reply_deadline(&self) -> Option<Duration> {
        let sent =
            ResourceType::ALL.into_iter().filter_map(|kind| self.subscriptions[kind].in_flight_since());
        Some(sent.min()? + limits::XDS_SILENCE_MAX)
    }

    /// True if a response must have all resources of the type, because the client deletes the others.
    fn is_complete(&self, kind: ResourceType) -> bool {
        self.protocol == Protocol::StateOfTheWorld && kind.has_wildcard()
    }

    fn serves(&self, kind: ResourceType, name: &str) -> bool {
        self.target.resources[kind].contains_key(name) || self.retired[kind].contains_key(name)
    }

    /// True if the client sends no new request to a retired cluster. A listener that drains still subscribes
    /// to its routes.
    fn is_routed(&self) -> bool {
        [Listener, Routes].into_iter().all(|kind| {
            let mut held = self.subscriptions[kind].held();
            self.is_acknowledged(kind) && held.all(|name| self.target.resources[kind].contains_key(name))
        })
    }

    fn drop_retired(&mut self, may_remove: bool) {
        for kind in ResourceType::ALL {
            let subscription = &mut self.subscriptions[kind];
            self.retired[kind].retain(|name, _| {
                // A rejected cluster would get each complete response rejected.
                let may_be_used = !may_remove && !subscription.has_only_rejected(name);
                let is_kept = may_be_used || subscription.names().contains(name);
                if !is_kept {
                    subscription.cancel_repeat(name);
                }
                is_kept
            });
        }
    }

    /// Response that is due for a type, without its version.
    fn due(&self, kind: ResourceType, may_remove: bool) -> Option<Response> {
        let subscription = &self.subscriptions[kind];
        if !subscription.is_open() || subscription.in_flight_since().is_some() {
            return None;
        }
        let served = self.target.resources[kind].values().chain(self.retired[kind].values());
        let wanted = served.filter(|resource| subscription.wants(&resource.name));
        let lacking = wanted.clone().filter(|resource| subscription.lacks(resource));
        let (mut resources, waiting): (Vec<_>, Vec<_>) =
            lacking.cloned().partition(|resource| self.is_ready(resource));
        let is_complete = self.is_complete(kind);
        if !waiting.is_empty() && (is_complete || resources.is_empty()) {
            return None;
        }
        let removes = may_remove || kind == Listener || is_complete;
        let removed = subscription.held().filter(|_| removes).chain(subscription.unanswered());
        let removed: Vec<_> = removed.filter(|name| !self.serves(kind, name)).cloned().collect();
        if resources.is_empty() && removed.is_empty() && !subscription.needs_response() {
            return None;
        }
        if is_complete {
            resources = wanted.cloned().collect();
        } else if let Some(suspect) =
            resources.iter().find(|resource| subscription.is_sent_alone(&resource.name))
        {
            resources = vec![suspect.clone()];
        }
        Some(Response { kind, nonce: self.last_nonce + 1, resources, removed, version: Version::default() })
    }

    /// True if the client has everything that must come before a resource.
    fn is_ready(&self, resource: &Resource) -> bool {
        let endpoints = &self.subscriptions[Endpoints];
        if resource.is_empty && endpoints.was_sent(&resource.name) {
            return self.due(Routes, false).is_none();
        }
        let is_usable = |cluster: &Name| {
            let newest = self.target.resources[Endpoints].get(cluster);
            let has_endpoints = newest.is_none_or(|newest| {
                endpoints.was_sent(cluster) && (newest.is_empty || !endpoints.lacks(newest))
            });
            has_endpoints && self.subscriptions[Cluster].has_any_version(cluster)
        };
        self.client == ClientKind::Grpc || resource.clusters.iter().all(is_usable)
    }
}
