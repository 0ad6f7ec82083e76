//! Index of the last change of each topic. The index of a query's answer is the newest index of the query's
//! topics.

use crate::{
    event::Topic,
    id::Index,
    table::{Table, Tombstones},
    tree::Stamped,
};

impl Stamped for Index {
    fn index(&self) -> Index {
        *self
    }
}

/// Index of the last change of each topic, except for topics of keys: their indexes are in the key rows. The
/// topic of a removed service or node moves to `gone`, which keeps a bounded number. The floor of `gone`
/// replaces the indexes that it dropped.
#[derive(Clone, Debug, Default)]
pub struct Touched {
    pub(crate) live: Table<Topic, Index>,
    pub(crate) gone: Tombstones<Topic>,
}

impl Touched {
    /// Records a change of `topic` at `index`.
    pub fn touch(&mut self, topic: Topic, index: Index) {
        // Their indexes follow from other rows. Storing them would change the digest of states at every
        // feature level.
        if matches!(
            topic,
            Topic::ConfigEntry(_) | Topic::ConfigKind(_) | Topic::Callers(_) | Topic::Secret(_)
        ) {
            return;
        }
        self.gone.remove(&topic);
        self.live.put(topic, index);
    }

    /// Merges topics whose names differ only in case. From feature level 3 on, names are compared without
    /// regard to case.
    pub(crate) fn fold(&mut self) {
        let spelled = |topic: &Topic| topic.folded() != *topic;
        let live: Vec<_> = self.live.iter().map(|(topic, index)| (topic.clone(), *index)).collect();
        for (topic, index) in live.into_iter().filter(|(topic, _)| spelled(topic)) {
            self.live.remove(&topic);
            let folded = topic.folded();
            let index = index.max(self.newest(&folded));
            self.touch(folded, index);
        }
        let gone: Vec<_> = self.gone.by_key.iter().map(|(topic, index)| (topic.clone(), *index)).collect();
        for (topic, index) in gone.into_iter().filter(|(topic, _)| spelled(topic)) {
            self.gone.remove(&topic);
            let folded = topic.folded();
            let index = index.max(self.newest(&folded));
            if self.live.contains(&folded) {
                self.live.put(folded, index);
            } else {
                self.gone.insert(folded, index);
            }
        }
    }

    /// Moves `topic` to the removed topics, because its service or node was removed.
    pub fn remove(&mut self, topic: &Topic) {
        if let Some(index) = self.live.remove(topic) {
            self.gone.insert(topic.clone(), index);
        }
    }

    /// Index of the last change of `topic`.
    pub fn newest(&self, topic: &Topic) -> Index {
        let live = self.live.get(topic).copied();
        live.or_else(|| self.gone.by_key.get(topic).copied()).unwrap_or(self.gone.floor)
    }
}
