//! Copies of keys that follow their changes.
//!
//! | call | result |
//! |---|---|
//! | [`Kv::follow`] | [`Updates`]: the keys of a range, and then their changes |
//! | [`Kv::follow_key`], [`Kv::follow_key_with`] | [`Followed`]: the newest good value of a key |
//! | [`Kv::follow_prefix`], [`Kv::follow_prefix_with`] | [`Followed`]: the same for all keys below a prefix |
//!
//! All of them run on the client's background thread, so they work from any runtime or thread. They continue
//! at another server when theirs fails, and read everything again after a compaction or a restore. Keys that
//! the credential may not read are an error, and never count as absent.
//!
//! They begin with the current state, also with [`Client::stale`](crate::Client::stale). Such a client falls
//! back to the state of any server if there is no leader within half of its deadline, and reports that this
//! state may be outdated.

#[cfg(feature = "json")]
mod decode;
mod followed;
mod source;
mod value;

use std::{
    collections::BTreeMap,
    fmt,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::Stream;
#[cfg(feature = "json")]
use serde::de::DeserializeOwned;
use spine_proto::v1;
use tokio::sync::mpsc;

pub use self::followed::{Followed, Problem};
use self::source::UpdateSource;
use crate::{
    error::{Error, Result},
    kv::{KeyRange, Kv, Listing},
    runtime::{OwnedTask, background},
};

impl Kv {
    /// Lists a range and then follows its changes, without a gap. The first update is the list.
    ///
    /// ```no_run
    /// # async fn example(client: spine_client::Client) -> Result<(), spine_client::Error> {
    /// use spine_client::{KeyRange, follow::Update};
    ///
    /// let mut updates = client.kv.follow(KeyRange::prefix("app/")).await?;
    /// loop {
    ///     match updates.next().await? {
    ///         Update::Listed(list) => println!("there are {} keys", list.kvs.len()),
    ///         Update::Changed { changes, .. } => println!("{} have changed", changes.len()),
    ///         Update::Interrupted(why) => println!("they may be outdated: {why}"),
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of every read.
    pub async fn follow(&self, range: KeyRange) -> Result<Updates> {
        let (sender, mut receiver) = mpsc::channel(1);
        let task = OwnedTask(background()?.spawn(forward(self.clone(), range, sender)));
        let first = receiver.recv().await.unwrap_or_else(|| Err(task_ended()))?;
        Ok(Updates { first: Some(first), receiver, _task: task })
    }

    /// Follows a key as a typed value.
    ///
    /// The value is JSON. A string, and an enum's variant without data, may also be plain text, whose final
    /// line break is dropped. A byte order mark is ignored.
    ///
    /// | the key | at the start | later |
    /// |---|---|---|
    /// | is missing, and `T` is an `Option` | `None` | `None` |
    /// | is missing otherwise | [`Problem::Missing`] | the last good value stays |
    /// | is invalid | [`Problem::Invalid`] | the last good value stays |
    ///
    /// ```no_run
    /// # async fn example(client: spine_client::Client) -> Result<(), spine_client::Error> {
    /// let mut limit = client.kv.follow_key::<u32>("app/limit").await?;
    /// println!("the limit is {}", limit.get());
    /// println!("now it is {}", limit.changed().await);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The reason for which there is no first value. `?` converts it into an [`Error`].
    #[cfg(feature = "json")]
    pub async fn follow_key<T>(&self, key: impl AsRef<[u8]>) -> Result<Followed<T>, Problem>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let key = Bytes::copy_from_slice(key.as_ref());
        Followed::start(self, KeyRange::Key(key.clone()), move |keys| decode::key(&key, keys.get(&key))).await
    }

    /// Follows the keys below a prefix as one typed value: a struct or a map with a field for each key. The
    /// changes of a transaction appear together.
    ///
    /// The prefix names a folder, so `app` means `app/`. Further slashes lead into nested structs or maps.
    /// Each value is read as by [`Kv::follow_key`]. Keys that end with a slash and have no value are ignored.
    /// Missing and unknown keys are treated as serde treats such fields. An `Option` is `None` while there
    /// are no keys.
    ///
    /// ```no_run
    /// # async fn example(client: spine_client::Client) -> Result<(), spine_client::Error> {
    /// #[derive(serde::Deserialize)]
    /// struct Database {
    ///     host: String,      // app/db/host
    ///     port: Option<u16>, // app/db/port
    /// }
    ///
    /// let database = client.kv.follow_prefix::<Database>("app/db/").await?;
    /// println!("connect to {}", database.get().host);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The reason for which there is no first value. `?` converts it into an [`Error`].
    #[cfg(feature = "json")]
    pub async fn follow_prefix<T>(&self, prefix: impl AsRef<[u8]>) -> Result<Followed<T>, Problem>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let prefix = folder(prefix.as_ref());
        Followed::start(self, KeyRange::Prefix(prefix.clone()), move |keys| decode::folder(&prefix, keys))
            .await
    }

    /// Follows a key with a parser of your own, which gets the stored bytes, or `None` for a missing key. It
    /// runs on a thread that may block. If it fails or panics, the last good value stays.
    ///
    /// # Errors
    /// The reason for which there is no first value. `?` converts it into an [`Error`].
    pub async fn follow_key_with<T: Send + Sync + 'static, E: fmt::Display>(
        &self,
        key: impl AsRef<[u8]>,
        mut parse: impl FnMut(Option<&[u8]>) -> Result<T, E> + Send + 'static,
    ) -> Result<Followed<T>, Problem> {
        let key = Bytes::copy_from_slice(key.as_ref());
        Followed::start(self, KeyRange::Key(key.clone()), move |keys| match keys.get(&key) {
            Some(value) => parse(Some(value)).map_err(|error| Problem::invalid(&key, error)),
            None => parse(None).map_err(|_| Problem::Missing { key: key.clone() }),
        })
        .await
    }

    /// Follows the keys below a prefix with a parser of your own, which gets their values by their names
    /// without the prefix. The prefix names a folder, so `app` means `app/`. See [`Kv::follow_key_with`].
    ///
    /// # Errors
    /// The reason for which there is no first value. `?` converts it into an [`Error`].
    pub async fn follow_prefix_with<T: Send + Sync + 'static, E: fmt::Display>(
        &self,
        prefix: impl AsRef<[u8]>,
        mut parse: impl FnMut(BTreeMap<Bytes, Bytes>) -> Result<T, E> + Send + 'static,
    ) -> Result<Followed<T>, Problem> {
        let prefix = folder(prefix.as_ref());
        Followed::start(self, KeyRange::Prefix(prefix.clone()), move |keys| {
            let below = keys.iter().map(|(key, value)| (key.slice(prefix.len()..), value.clone()));
            parse(below.collect()).map_err(|error| Problem::invalid(&prefix, error))
        })
        .await
    }
}

/// News about a range of keys. A copy that applies each update always shows a state that the cluster had.
#[derive(Clone, Debug, PartialEq)]
pub enum Update {
    /// All keys of the range. They replace the copy: keys that aren't listed are gone. A further list follows
    /// whenever changes were missed, as after a compaction or a restore. Its index may then be lower.
    Listed(Listing),
    /// All changes of one request, such as a transaction.
    Changed {
        /// Changes, in order. Empty if the update only ends an interruption.
        changes: Vec<v1::KeyChange>,
        /// Index of the state after them.
        index: u64,
    },
    /// The copy may be outdated until the next update, because a read has failed or no server has confirmed it
    /// for 5 s. The client keeps trying.
    Interrupted(Error),
}

/// The keys of a range, and then their changes; see [`Kv::follow`]. It is also a [`Stream`] without an end.
pub struct Updates {
    first: Option<Update>,
    receiver: mpsc::Receiver<Result<Update>>,
    _task: OwnedTask,
}

impl Updates {
    /// Waits for the next update. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`Error::Refused`], for example if the credential may no longer read the whole range. Further calls
    /// try again after a pause, and continue with a list.
    pub async fn next(&mut self) -> Result<Update> {
        futures::StreamExt::next(self).await.unwrap_or_else(|| Err(task_ended()))
    }
}

impl Stream for Updates {
    type Item = Result<Update>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(Ok(first))),
            None => self.receiver.poll_recv(context),
        }
    }
}

impl fmt::Debug for Updates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Updates").finish_non_exhaustive()
    }
}

/// Passes the updates of a range to their reader, at its pace. The task is aborted when the reader is dropped.
async fn forward(kv: Kv, range: KeyRange, reader: mpsc::Sender<Result<Update>>) {
    let send = async |update| drop(reader.send(update).await);
    let mut source = match UpdateSource::start(&kv, range).await {
        Ok((source, listing)) => {
            send(Ok(Update::Listed(listing))).await;
            source
        }
        Err(error) => return send(Err(error)).await,
    };
    let mut is_interrupted = false;
    loop {
        match source.next().await {
            Ok(mut updates) => {
                if std::mem::take(&mut is_interrupted) && updates.is_empty() {
                    updates.push(Update::Changed { changes: Vec::new(), index: source.index() });
                }
                for update in updates {
                    send(Ok(update)).await;
                }
            }
            Err(error) if !source::is_interruption(&error) => send(Err(error)).await,
            Err(_) if is_interrupted => {}
            Err(error) => {
                is_interrupted = true;
                send(Ok(Update::Interrupted(error))).await;
            }
        }
    }
}

/// Prefix that ends with a slash, so that `app` doesn't select `apple`. The empty one selects all keys.
fn folder(prefix: &[u8]) -> Bytes {
    let slash: &[u8] = if prefix.is_empty() || prefix.ends_with(b"/") { b"" } else { b"/" };
    [prefix, slash].concat().into()
}

fn task_ended() -> Error {
    Error::BrokenOff("the task that follows the keys has ended".into())
}
