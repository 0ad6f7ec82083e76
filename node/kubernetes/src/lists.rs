//! Copies of Kubernetes' Services, `EndpointSlices` and Nodes, and the loops that keep them up to date.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    Error, Result,
    api::{Api, Change},
    objects::{EndpointSlice, Node, Object, ObjectKey, Service},
};

/// Interval between whole lists. After a restore of Kubernetes a watch may wait for a version that never comes.
const RELIST_INTERVAL: Duration = Duration::from_mins(5);
/// Pause after a failure, and least time between the starts of two watches.
const PAUSE: Duration = Duration::from_secs(2);
/// Longest pause that an overloaded API server gets.
const PAUSE_MAX: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, Default)]
pub(crate) struct Lists {
    pub(crate) services: List<Service>,
    pub(crate) slices: List<EndpointSlice>,
    pub(crate) nodes: List<Node>,
}

#[derive(Clone, Debug)]
pub(crate) struct List<T> {
    pub(crate) objects: BTreeMap<ObjectKey, T>,
    /// `None` before the first result.
    contact: Option<Result<()>>,
    /// True once it has been complete and followed.
    is_known: bool,
}

impl<T> Default for List<T> {
    fn default() -> Self {
        Self { objects: BTreeMap::new(), contact: None, is_known: false }
    }
}

impl<T: Object> List<T> {
    pub(crate) fn complete(objects: Vec<T>) -> Self {
        let objects = objects.into_iter().map(|object| (object.metadata().key(), object)).collect();
        Self { objects, contact: Some(Ok(())), is_known: true }
    }

    /// Returns true if a field that the sync reads has changed.
    fn apply(&mut self, change: Change<T>) -> bool {
        match change {
            Change::Put(object) => {
                let key = object.metadata().key();
                let differs = self.objects.get(&key) != Some(&object);
                self.objects.insert(key, object);
                differs
            }
            Change::Deleted(object) => self.objects.remove(&object.metadata().key()).is_some(),
        }
    }
}

impl Lists {
    /// Reads them once.
    pub(crate) async fn read(api: &Api) -> Result<Self> {
        let (services, slices, nodes) = tokio::try_join!(api.list(), api.list(), api.list())?;
        Ok(Self {
            services: List::complete(services.objects),
            slices: List::complete(slices.objects),
            nodes: List::complete(nodes.objects),
        })
    }

    /// Keeps them up to date. `uid` is that of the cluster that they must come from.
    pub(crate) async fn follow(api: &Api, uid: &str, lists: &watch::Sender<Self>) -> Infallible {
        tokio::join!(
            Follower { api, uid, lists, list_in: |lists| &mut lists.services }.run(),
            Follower { api, uid, lists, list_in: |lists| &mut lists.slices }.run(),
            Follower { api, uid, lists, list_in: |lists| &mut lists.nodes }.run(),
        )
        .0
    }

    /// True if all are complete and followed, false before their first results. Otherwise the error of one. Nodes seldom
    /// change, so the last ones serve: their failure must not keep dead pods listed.
    pub(crate) fn are_current(&self) -> Result<bool> {
        let nodes = if self.nodes.is_known { &Some(Ok(())) } else { &self.nodes.contact };
        let contacts = [&self.services.contact, &self.slices.contact, nodes];
        contacts.into_iter().flatten().try_for_each(Clone::clone)?;
        Ok(contacts.into_iter().all(Option::is_some))
    }

    /// Reason for which the nodes aren't followed now.
    pub(crate) fn nodes_error(&self) -> Option<&Error> {
        self.nodes.contact.as_ref()?.as_ref().err()
    }
}

/// Keeps the list of one kind up to date.
struct Follower<'a, T> {
    api: &'a Api,
    uid: &'a str,
    lists: &'a watch::Sender<Lists>,
    list_in: fn(&mut Lists) -> &mut List<T>,
}

/// Position from which a watch begins or resumes, without a new list.
struct Position<T> {
    version: String,
    listed: Instant,
    /// Objects of a list that doesn't count yet. A credential may list and not watch.
    unused: Option<Vec<T>>,
}

impl<T: Object> Follower<'_, T> {
    async fn run(self) -> Infallible {
        let mut has_expired = false;
        let mut position = None;
        let mut pause = PAUSE;
        loop {
            let result = self.follow(&mut position).await;
            // One expiry is routine. If each watch expires, the list isn't followed.
            let is_routine = result == Err(Error::Expired) && !has_expired;
            has_expired = result == Err(Error::Expired);
            // A list is what costs an API server most. After other failures, it may have been restored.
            if !matches!(result, Err(Error::Overloaded(..))) {
                position = None;
            }
            pause = pause_after(&result, pause);
            if let Some(error) = result.err().filter(|_| !is_routine) {
                self.lists.send_modify(|lists| (self.list_in)(lists).contact = Some(Err(error)));
                sleep(pause).await;
            }
        }
    }

    /// Watches from a position, or from a new list, until the next list is due.
    async fn follow(&self, position: &mut Option<Position<T>>) -> Result<()> {
        let position = match position {
            Some(position) => position,
            None => position.insert(self.list().await?),
        };
        loop {
            let earliest_next = Instant::now() + PAUSE;
            let mut watch = self.api.watch::<T>(position.version.clone()).await?;
            self.lists.send_if_modified(|lists| {
                let list = (self.list_in)(lists);
                let is_news = position.unused.is_some() || list.contact != Some(Ok(()));
                match position.unused.take() {
                    Some(objects) => *list = List::complete(objects),
                    None => list.contact = Some(Ok(())),
                }
                is_news
            });
            while let Some(changes) = watch.next().await? {
                position.version.clone_from(&watch.version);
                self.lists.send_if_modified(|lists| {
                    let list = (self.list_in)(lists);
                    changes.into_iter().fold(false, |differs, change| list.apply(change) | differs)
                });
            }
            sleep_until(earliest_next).await;
            if position.listed.elapsed() >= RELIST_INTERVAL {
                return Ok(());
            }
        }
    }

    async fn list(&self) -> Result<Position<T>> {
        let listing = self.api.list::<T>().await?;
        if self.api.cluster_uid().await? != self.uid {
            return Err(Error::Config(
                "the API server belongs to another Kubernetes cluster than this sync's node; choose another --name, or run \
                 `spine sync remove` if the former one is gone".into(),
            ));
        }
        Ok(Position { version: listing.version, listed: Instant::now(), unused: Some(listing.objects) })
    }
}

/// Pause before the next attempt. An overloaded API server gets the time that it asks for, or else twice the last one.
fn pause_after(result: &Result<()>, last: Duration) -> Duration {
    match result {
        Err(Error::Overloaded(_, asked)) => asked.unwrap_or(2 * last).clamp(PAUSE, PAUSE_MAX),
        Ok(()) | Err(_) => PAUSE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overloaded_api_server_gets_longer_pauses_up_to_a_limit() {
        let overloaded =
            |seconds: Option<u64>| Err(Error::Overloaded("429".into(), seconds.map(Duration::from_secs)));
        let results = [
            overloaded(None),
            overloaded(None),
            overloaded(Some(40)),
            overloaded(None),
            overloaded(Some(0)),
            Ok(()),
        ];
        let mut pause = PAUSE;
        let seconds = results.map(|result| {
            pause = pause_after(&result, pause);
            pause.as_secs()
        });
        assert_eq!(seconds, [4, 8, 40, 60, 2, 2]);
    }
}
