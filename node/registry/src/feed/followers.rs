//! Followers by what they follow, and their inboxes, in which the publisher marks what has changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use spine_core::ServiceName;
use tokio::sync::Notify;

use super::{Selector, publisher::Progress};

/// Marks above which an inbox notes only that something below a prefix has changed. Services come and go, so a
/// follower that doesn't read would collect names without end.
const PREFIX_MARKS: usize = 1_024;

/// All followers of a server.
#[derive(Debug, Default)]
pub(super) struct Followers {
    next_id: u64,
    inboxes: BTreeMap<u64, Arc<Inbox>>,
    by_service: BTreeMap<ServiceName, Group>,
    by_prefix: BTreeMap<ServiceName, Group>,
    by_token: BTreeMap<Arc<str>, Group>,
    /// Selectors whose lists the publisher may not have yet.
    pub(super) wanted: BTreeSet<Selector>,
}

/// Inboxes by the ids of follower and subscription.
type Group = BTreeMap<(u64, u64), Arc<Inbox>>;

/// Inbox of one follower.
#[derive(Debug)]
pub(super) struct Inbox {
    id: u64,
    pub(super) marks: Mutex<Marks>,
    pub(super) wake: Notify,
}

/// Changes that a follower hasn't looked at.
#[derive(Debug, Default)]
pub(super) struct Marks {
    /// Progress before the first change of a list.
    pub(super) since: Option<Progress>,
    /// Subscriptions with their changed lists. `None` stands for all lists.
    pub(super) lists: BTreeSet<(u64, Option<ServiceName>)>,
    /// True if rights may have changed.
    pub(super) rights: bool,
}

impl Followers {
    pub(super) fn join(&mut self) -> Arc<Inbox> {
        self.next_id += 1;
        let inbox = Arc::new(Inbox { id: self.next_id, marks: Mutex::default(), wake: Notify::new() });
        self.inboxes.insert(inbox.id, inbox.clone());
        inbox
    }

    pub(super) fn leave(&mut self, inbox: &Inbox) {
        self.inboxes.remove(&inbox.id);
    }

    pub(super) fn add(&mut self, inbox: &Arc<Inbox>, subscription: u64, selector: &Selector) {
        let (groups, name) = match selector {
            Selector::Service(name) => (&mut self.by_service, name),
            Selector::Prefix(prefix) => (&mut self.by_prefix, prefix),
        };
        // The lists of a group are kept current for as long as it exists.
        if !groups.contains_key(name) {
            self.wanted.insert(selector.clone());
        }
        groups.entry(name.clone()).or_default().insert((inbox.id, subscription), inbox.clone());
    }

    pub(super) fn remove(&mut self, inbox: &Inbox, subscription: u64, selector: &Selector) {
        let member = (inbox.id, subscription);
        match selector {
            Selector::Service(name) => {
                if remove_member(&mut self.by_service, name, member) {
                    self.wanted.remove(selector);
                }
            }
            // Its group stays for a while, so that subscribing again and again doesn't search all services each time.
            Selector::Prefix(prefix) => {
                if let Some(group) = self.by_prefix.get_mut(prefix) {
                    group.remove(&member);
                }
            }
        }
    }

    pub(super) fn forget_unfollowed_prefixes(&mut self) {
        self.by_prefix.retain(|_, group| !group.is_empty());
    }

    /// Changes the token whose changes wake a subscription.
    pub(super) fn set_token(
        &mut self,
        inbox: &Arc<Inbox>,
        subscription: u64,
        old: Option<&Arc<str>>,
        new: Option<&Arc<str>>,
    ) {
        if let Some(old) = old {
            remove_member(&mut self.by_token, old, (inbox.id, subscription));
        }
        if let Some(new) = new {
            self.by_token.entry(new.clone()).or_default().insert((inbox.id, subscription), inbox.clone());
        }
    }

    pub(super) fn follows_by_name(&self, service: &ServiceName) -> bool {
        self.by_service.contains_key(service)
    }

    pub(super) fn follows_by_prefix(&self, service: &ServiceName) -> bool {
        self.prefix_groups(service).next().is_some()
    }

    pub(super) fn prefixes(&self) -> impl Iterator<Item = Selector> {
        self.by_prefix.keys().cloned().map(Selector::Prefix)
    }

    fn prefix_groups(&self, service: &ServiceName) -> impl Iterator<Item = &Group> {
        let name = service.as_str();
        let ends = (0..=name.len()).take_while(|_| !self.by_prefix.is_empty());
        ends.filter_map(|end| self.by_prefix.get(name.get(..end)?))
    }

    pub(super) fn inboxes(&self) -> impl Iterator<Item = &Arc<Inbox>> {
        self.inboxes.values()
    }

    /// Marks a changed list for its followers, and adds them to `woken`.
    pub(super) fn mark_list(&self, service: &ServiceName, since: Progress, woken: &mut Vec<Arc<Inbox>>) {
        let by_name = self.by_service.get(service).map(|group| (group, usize::MAX));
        let by_prefix = self.prefix_groups(service).map(|group| (group, PREFIX_MARKS));
        for (group, marks_max) in by_name.into_iter().chain(by_prefix) {
            for ((_, subscription), inbox) in group {
                let mut marks = inbox.marks.lock();
                let service = (marks.lists.len() < marks_max).then(|| service.clone());
                marks.lists.insert((*subscription, service));
                if marks.since.is_none() {
                    marks.since = Some(since);
                    woken.push(inbox.clone());
                }
            }
        }
    }

    /// Does the same for a changed token, or with `None` for everybody's rights.
    pub(super) fn mark_rights(&self, token: Option<&str>, woken: &mut Vec<Arc<Inbox>>) {
        let mut mark = |inbox: &Arc<Inbox>| {
            if !std::mem::replace(&mut inbox.marks.lock().rights, true) {
                woken.push(inbox.clone());
            }
        };
        match token {
            Some(token) => self.by_token.get(token).into_iter().flat_map(Group::values).for_each(&mut mark),
            None => self.inboxes().for_each(&mut mark),
        }
    }
}

/// Removes a member of a group. Returns true if the group is gone.
fn remove_member<K: Ord>(groups: &mut BTreeMap<K, Group>, key: &K, member: (u64, u64)) -> bool {
    let is_empty = groups.get_mut(key).is_some_and(|group| {
        group.remove(&member);
        group.is_empty()
    });
    is_empty && groups.remove(key).is_some()
}
