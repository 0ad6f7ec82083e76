//! Services that a feed follows, and the request for them. Pure.

use std::collections::BTreeSet;

use spine_proto::v1::{self, subscription::Services};

use super::{lists::Lists, progress::SYNC};
use crate::limits::FEED_REQUEST_BYTES_MAX;

/// Bytes that a name takes in a request beside its text, at most.
const KNOWN_LIST_BYTES: usize = 16;
/// The same for a subscription, without the cluster's id.
const SUBSCRIPTION_BYTES: usize = 32;

/// Names and prefixes in lower case. None covers another, so each list belongs to one subscription.
#[derive(Clone, Debug, Default)]
pub(super) struct Subscriptions {
    services: BTreeSet<String>,
    prefixes: BTreeSet<String>,
}

impl Subscriptions {
    pub(super) fn add_service(&mut self, name: &str) {
        let name = name.to_ascii_lowercase();
        if !self.has_prefix_of(&name) {
            self.services.insert(name);
        }
    }

    pub(super) fn add_prefix(&mut self, prefix: &str) {
        let prefix = prefix.to_ascii_lowercase();
        if !self.has_prefix_of(&prefix) {
            self.services.retain(|name| !name.starts_with(&prefix));
            self.prefixes.retain(|longer| !longer.starts_with(&prefix));
            self.prefixes.insert(prefix);
        }
    }

    fn has_prefix_of(&self, name: &str) -> bool {
        self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    pub(super) fn len(&self) -> usize {
        self.services.len() + self.prefixes.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Request of a stream that continues this copy. It names as many lists as fit; the server sends the others again.
    pub(super) fn request(&self, lists: &Lists) -> v1::FollowRequest {
        let names = self.services.iter().chain(&self.prefixes);
        let resumed_bytes = SUBSCRIPTION_BYTES + lists.cluster_id.len();
        let mut room = FEED_REQUEST_BYTES_MAX.saturating_sub(names.map(String::len).sum());
        // Names that leave no room for their positions are read anew.
        let resumes = !lists.cluster_id.is_empty() && room >= self.len() * resumed_bytes;
        room = room.saturating_sub(self.len() * resumed_bytes);
        let mut resume = |name: &str, is_prefix: bool| {
            let known = lists.digests_from(name);
            let known =
                known.take_while(
                    |(service, _)| if is_prefix { service.starts_with(name) } else { *service == name },
                );
            let fitting = known.map_while(|(service, digest)| {
                room = room.checked_sub(service.len() + KNOWN_LIST_BYTES)?;
                Some(v1::KnownList { service: service.to_owned(), digest })
            });
            resumes.then(|| v1::Resume {
                cluster_id: lists.cluster_id.clone(),
                index: lists.index,
                lists: fitting.collect(),
            })
        };
        let services = self.services.iter().map(|name| (name, false));
        let all = services.chain(self.prefixes.iter().map(|prefix| (prefix, true)));
        let subscribe = all.zip(1..).map(|((name, is_prefix), id)| v1::Subscription {
            id,
            services: Some(if is_prefix { Services::Prefix } else { Services::Service }(name.clone())),
            resume: resume(name, is_prefix),
            ..v1::Subscription::default()
        });
        v1::FollowRequest { subscribe: subscribe.collect(), drop: Vec::new(), sync: SYNC }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::feed::lists::{Incoming, tests::piece};

    fn lists(services: impl IntoIterator<Item = String>) -> Lists {
        let (mut lists, mut incoming) = (Lists::default(), Incoming::default());
        incoming.cluster_id = "c1".into();
        for service in services {
            incoming.collect(piece(&service, true, &[(1, 80)], &[], true)).unwrap();
        }
        lists.replace(&mut incoming).unwrap();
        lists
    }

    #[test]
    fn each_list_is_resumed_by_one_subscription() {
        let mut wanted = Subscriptions::default();
        wanted.add_service("Shop-Cart");
        wanted.add_prefix("shop-c");
        wanted.add_prefix("SHOP-");
        wanted.add_prefix("shop-x");
        wanted.add_service("shop-till");
        wanted.add_service("Web");
        let request = wanted.request(&lists(["shop-cart", "shop-till", "web", "web2"].map(String::from)));
        let resumed = request.subscribe.into_iter().map(|subscription| {
            let lists = subscription.resume.unwrap().lists.into_iter().map(|list| list.service);
            (subscription.services.unwrap(), lists.collect::<Vec<_>>().join(" "))
        });
        let expected = [
            (Services::Service("web".into()), "web".to_owned()),
            (Services::Prefix("shop-".into()), "shop-cart shop-till".to_owned()),
        ];
        assert!(resumed.eq(expected));
    }

    #[test]
    fn a_request_names_only_the_lists_that_fit() {
        let mut wanted = Subscriptions::default();
        wanted.add_prefix("");
        let request = wanted.request(&lists((0..1_000).map(|number| format!("{number:0>500}"))));
        assert!((FEED_REQUEST_BYTES_MAX * 9 / 10..=FEED_REQUEST_BYTES_MAX).contains(&request.encoded_len()));
    }
}
