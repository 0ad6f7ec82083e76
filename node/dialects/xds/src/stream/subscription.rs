//! Resources of one type that a client wants, and those that it has.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{Response, StreamError};
use crate::{
    limits,
    resource::{Name, Resource, ResourceType, Resources, Version},
};

/// Name that stands for all resources of a type.
const WILDCARD: &str = "*";

/// State of a stream for one type of resource.
#[derive(Default)]
pub(super) struct Subscription {
    scope: Scope,
    names: BTreeSet<Name>,
    held: BTreeMap<Name, Delivery>,
    /// Names that the client has subscribed to and got no response for.
    unanswered: BTreeSet<Name>,
    /// Resources that are sent again, although the client has them.
    repeated: BTreeSet<Name>,
    /// True if a response is due even without resources.
    needs_response: bool,
    in_flight: Option<InFlight>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Scope {
    /// The client has sent no request for the type.
    #[default]
    Closed,
    Named,
    /// All resources, because the client has named none so far.
    Implicit,
    /// All resources, because the client has named [`WILDCARD`].
    Wildcard,
}

/// Resource that was sent.
#[derive(Default)]
struct Delivery {
    sent: Version,
    acknowledged: Option<Version>,
    /// True if it was rejected together with others. A rejection doesn't say which one is wrong, so each is
    /// sent again alone.
    is_suspect: bool,
    /// Last version that was rejected alone.
    rejected: Option<Version>,
}

/// Response that the client hasn't answered.
struct InFlight {
    nonce: u64,
    names: Vec<Name>,
    since: Duration,
}

impl Subscription {
    /// Changes the subscription by a request of the delta protocol. Each added name is answered, also one
    /// that was sent before: the client may have dropped it.
    pub(super) fn change(&mut self, kind: ResourceType, added: &[String], removed: &[String]) {
        self.open(kind, added);
        for name in removed {
            if name == WILDCARD {
                self.scope = Scope::Named;
            }
            self.names.remove(name.as_str());
        }
        for name in added {
            if name == WILDCARD && kind.has_wildcard() {
                self.scope = Scope::Wildcard;
            } else {
                let name = Name::from(name.as_str());
                self.unanswered.insert(name.clone());
                self.names.insert(name);
            }
        }
        if !removed.is_empty() {
            self.forget_unwanted();
        }
    }

    /// Replaces the subscription by a request of the state-of-the-world protocol.
    pub(super) fn replace(&mut self, kind: ResourceType, names: &[String]) {
        self.open(kind, names);
        let mut names: BTreeSet<Name> = names.iter().map(|name| name.as_str().into()).collect();
        if kind.has_wildcard() && names.remove(WILDCARD) {
            self.scope = Scope::Wildcard;
        } else if self.scope != Scope::Implicit || !names.is_empty() {
            self.scope = Scope::Named;
        }
        self.unanswered.extend(names.difference(&self.names).cloned());
        // With other names the set has another version, which the client needs for its next stream.
        self.needs_response |= names != self.names;
        self.names = names;
        self.forget_unwanted();
        if self.scope == Scope::Named && self.names.is_empty() {
            // Envoy doesn't answer responses for a type of which it wants nothing.
            self.needs_response = false;
            self.in_flight = None;
        }
    }

    fn open(&mut self, kind: ResourceType, names: &[String]) {
        if self.scope == Scope::Closed {
            let is_implicit = names.is_empty() && kind.has_wildcard();
            self.scope = if is_implicit { Scope::Implicit } else { Scope::Named };
            // Envoy doesn't start before it has lists of clusters and listeners, even if they are empty.
            self.needs_response = kind.has_wildcard();
        }
    }

    fn forget_unwanted(&mut self) {
        self.unanswered.retain(|name| self.names.contains(name));
        if self.scope == Scope::Named {
            self.held.retain(|name, _| self.names.contains(name));
        }
    }

    /// Records resources that the client has from an earlier stream.
    pub(super) fn resume(&mut self, versions: impl Iterator<Item = (Name, Version)>) {
        for (name, version) in versions {
            self.unanswered.remove(&name);
            self.held
                .insert(name, Delivery { sent: version, acknowledged: Some(version), ..Delivery::default() });
            self.needs_response = false;
        }
        self.forget_unwanted();
    }

    /// Records that the client has all that it wants of `resources`, if that set has this version. Returns
    /// true then.
    pub(super) fn resume_set(&mut self, version: Version, resources: &Resources) -> bool {
        let wanted: Vec<_> = resources.values().filter(|resource| self.wants(&resource.name)).collect();
        // Only one resource of a type has a better version: the leaf.
        let choices: [fn(&Resource) -> Version; 2] =
            [|resource| resource.version, |resource| resource.better_version.unwrap_or(resource.version)];
        let found = choices.into_iter().find(|version_of| {
            Version::of_set(wanted.iter().map(|resource| version_of(resource))) == version
        });
        if let Some(version_of) = found {
            self.resume(wanted.iter().map(|resource| (resource.name.clone(), version_of(resource))));
        }
        found.is_some()
    }

    pub(super) fn check_bounds(&self) -> Result<(), StreamError> {
        let is_long = |name: &Name| name.len() > limits::XDS_NAME_BYTES_MAX;
        let is_large = self.names.len().max(self.held.len()) > limits::SUBSCRIPTIONS_MAX;
        if is_large || self.names.iter().chain(self.held()).any(is_long) {
            return Err(StreamError::Subscriptions);
        }
        Ok(())
    }

    /// Records a response, and returns the version of all that the client has with it.
    pub(super) fn record(&mut self, response: &Response, now: Duration) -> Version {
        for name in &response.removed {
            self.held.remove(name);
            self.unanswered.remove(name);
        }
        for resource in &response.resources {
            let delivery = self.held.entry(resource.name.clone()).or_default();
            delivery.sent = resource.version;
            delivery.is_suspect = false;
            self.unanswered.remove(&resource.name);
            self.repeated.remove(&resource.name);
        }
        self.needs_response = false;
        self.in_flight = Some(InFlight {
            nonce: response.nonce,
            names: response.resources.iter().map(|resource| resource.name.clone()).collect(),
            since: now,
        });
        Version::of_set(self.held.values().map(|delivery| delivery.sent))
    }

    /// Records an acknowledgement. Returns the time of the response, or `None` if it isn't the one in flight.
    pub(super) fn acknowledge(&mut self, nonce: u64) -> Option<Duration> {
        let response = self.in_flight.take_if(|response| response.nonce == nonce)?;
        for name in &response.names {
            if let Some(delivery) = self.held.get_mut(name) {
                delivery.acknowledged = Some(delivery.sent);
            }
        }
        Some(response.since)
    }

    /// Records a rejection in the same way. A resource that was rejected alone isn't sent again until it
    /// changes, and neither are those of a complete response.
    pub(super) fn reject(&mut self, nonce: u64, is_complete: bool) -> Option<Duration> {
        let response = self.in_flight.take_if(|response| response.nonce == nonce)?;
        for name in &response.names {
            if let Some(delivery) = self.held.get_mut(name) {
                delivery.is_suspect = response.names.len() > 1 && !is_complete;
                if response.names.len() == 1 {
                    delivery.rejected = Some(delivery.sent);
                }
            }
        }
        Some(response.since)
    }

    /// Has the resources sent again that aren't acknowledged.
    pub(super) fn retry_rejected(&mut self) {
        for delivery in self.held.values_mut() {
            delivery.is_suspect |= delivery.acknowledged != Some(delivery.sent);
        }
    }

    /// Has a resource sent once more.
    pub(super) fn repeat(&mut self, name: &Name) {
        self.repeated.insert(name.clone());
    }

    /// Has all named resources sent, whatever the client claimed to have.
    pub(super) fn answer_again(&mut self) {
        self.held.clear();
        self.unanswered.clone_from(&self.names);
    }

    pub(super) fn require_response(&mut self) {
        self.needs_response = true;
    }

    pub(super) fn cancel_repeat(&mut self, name: &str) {
        self.repeated.remove(name);
    }

    pub(super) fn is_open(&self) -> bool {
        self.scope != Scope::Closed
    }

    pub(super) fn needs_response(&self) -> bool {
        self.needs_response
    }

    pub(super) fn in_flight_since(&self) -> Option<Duration> {
        self.in_flight.as_ref().map(|response| response.since)
    }

    pub(super) fn names(&self) -> &BTreeSet<Name> {
        &self.names
    }

    /// Names of the resources that the client was sent.
    pub(super) fn held(&self) -> impl Iterator<Item = &Name> {
        self.held.keys()
    }

    /// Names for which the client waits, and has nothing.
    pub(super) fn unanswered(&self) -> impl Iterator<Item = &Name> {
        self.unanswered.iter().filter(|name| !self.held.contains_key(*name))
    }

    pub(super) fn wants(&self, name: &str) -> bool {
        matches!(self.scope, Scope::Implicit | Scope::Wildcard) || self.names.contains(name)
    }

    /// True if some version of a resource was sent, and the client doesn't wait for it.
    pub(super) fn was_sent(&self, name: &str) -> bool {
        self.held.contains_key(name) && !self.repeated.contains(name) && !self.unanswered.contains(name)
    }

    /// True if a resource has to be sent.
    pub(super) fn lacks(&self, resource: &Resource) -> bool {
        let is_current = |delivery: &Delivery| resource.is_met_by(delivery.sent) && !delivery.is_suspect;
        !(self.was_sent(&resource.name) && self.held.get(&resource.name).is_some_and(is_current))
    }

    pub(super) fn is_sent_alone(&self, name: &str) -> bool {
        self.held.get(name).is_some_and(|delivery| delivery.is_suspect)
    }

    pub(super) fn has_any_version(&self, name: &str) -> bool {
        self.held.get(name).is_some_and(|delivery| delivery.acknowledged.is_some())
    }

    /// True if the client has rejected this very resource.
    pub(super) fn has_rejected(&self, resource: &Resource) -> bool {
        self.held.get(&resource.name).is_some_and(|delivery| delivery.rejected == Some(resource.version))
    }

    /// True if the client has rejected each version of a resource that it was sent.
    pub(super) fn has_only_rejected(&self, name: &str) -> bool {
        self.in_flight.is_none() && self.held.contains_key(name) && !self.has_any_version(name)
    }

    /// True if the client has acknowledged all of these resources, and nothing is in flight.
    pub(super) fn has_acknowledged(&self, resources: &Resources) -> bool {
        self.in_flight.is_none()
            && resources.values().all(|resource| {
                let delivery = self.held.get(&resource.name);
                delivery.is_some_and(|it| resource.is_met_by(it.sent) && it.acknowledged == Some(it.sent))
            })
    }
}
