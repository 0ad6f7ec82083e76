//! Reads, blocking queries and watches, implemented once for all APIs on top of [`Registry`].
//!
//! All of them answer from a [`View`]. The functions below choose its state, and wait for a newer one.

use std::{borrow::Cow, sync::Arc, time::Duration};

use async_trait::async_trait;
use spine_core::{
    Answer, Dialect, EventsFrom, Index, Interest, Query, Topic,
    access::{Access, Need},
};
pub use spine_core::{Compacted, EventBatch as Batch};
use tokio::time::Instant;

use crate::{
    access::AccessControl,
    hub::{Hub, Subscription},
    limits,
    registry::{Consistency, Context, Error, Registry},
    view::View,
};

/// Condition and timeout of a blocking query: it waits for an index greater than the client's.
#[derive(Clone, Copy, Debug)]
pub struct Blocking {
    /// Index that the client has.
    pub floor: Index,
    /// Time at which the query returns the current result.
    pub until: Instant,
}

/// Function that reads from a view. It is a trait object, so that the code that waits is compiled once for
/// all queries.
pub type ViewFn<'a, T> = dyn Fn(&View) -> Result<T, Error> + Send + Sync + 'a;

/// Reads that are available for each registry.
#[async_trait]
pub trait Read {
    /// Runs `query` on a state that satisfies the consistency. With `blocking`, waits until the index of the
    /// result is greater than the client's, or until the timeout.
    ///
    /// If the client's index is greater than that of this server, the read waits for it. The client may also
    /// have its index from before the cluster's data were replaced. A linearizable read then returns the
    /// current result with its lower index.
    ///
    /// A result without changes is confirmed at the time of the response: after the timeout, a linearizable
    /// read asks the leader again. If the server is cut off from the cluster, a waiting linearizable read
    /// fails with [`Error::NoLeader`]. A stale read continues to wait.
    async fn read<Q: Query>(
        &self,
        cx: &Context,
        query: &Q,
        blocking: Option<Blocking>,
    ) -> Result<Answer<Q::Value>, Error>;

    /// Returns a view that satisfies `cx.consistency`.
    async fn consistent_view(&self, cx: &Context) -> Result<View, Error>;

    /// Returns a view of the newest state that this server has applied, which may lag behind. Never waits.
    fn newest_view(&self, cx: &Context) -> View;

    /// Returns the view from which [`Read::read`] answers, for requests that read more from it than one
    /// answer. `head` gives the index of the result, and the topics that it depends on.
    async fn view_after(
        &self,
        cx: &Context,
        blocking: Option<Blocking>,
        head: &ViewFn<'_, Answer<()>>,
    ) -> Result<View, Error>;

    /// Returns the first view that has what the caller waits for, beginning with `seen`. `awaits` gives the
    /// topics of which a change may bring it, and `None` once it is there. Returns `None` after the timeout.
    ///
    /// # Errors
    /// [`Error::NoLeader`] if the server is cut off from the cluster, unless `seen` belongs to a stale read.
    async fn view_when(
        &self,
        seen: View,
        until: Instant,
        awaits: &ViewFn<'_, Option<Interest>>,
    ) -> Result<Option<View>, Error>;

    /// Feature level in force on this server.
    fn rules(&self) -> u32;

    /// Creates a cursor over the events for `interest` after `from`, as the sender of a request may read
    /// them.
    fn events(&self, cx: &Context, interest: Interest, from: Index) -> Cursor<'_>;

    /// Creates a cursor over the events for `interest` after `from`, for the program that contains the
    /// registry.
    fn watch(&self, interest: Interest, from: Index) -> Cursor<'_>;

    /// Creates a subscription to keys for the sender of a request.
    ///
    /// # Errors
    /// As for [`Hub::enroll`].
    fn subscribe(&self, cx: &Context) -> Result<Subscription<'_>, Error>;

    /// Waits until this server is cut off from its cluster and no longer ready. It then receives no changes,
    /// so waiting for one is pointless.
    async fn cut_off(&self);

    /// Waits until this server begins to stop, for responses that would never end otherwise.
    async fn stopping(&self);
}

#[async_trait]
impl<R: Registry + ?Sized> Read for R {
    async fn read<Q: Query>(
        &self,
        cx: &Context,
        query: &Q,
        blocking: Option<Blocking>,
    ) -> Result<Answer<Q::Value>, Error> {
        let view = self.view_after(cx, blocking, &|view| view.head(query)).await?;
        view.ask(query)
    }

    async fn consistent_view(&self, cx: &Context) -> Result<View, Error> {
        Ok(View::new(self.view(cx).await?, cx, self.access()))
    }

    fn newest_view(&self, cx: &Context) -> View {
        View::new(self.hub().newest(), cx, self.access())
    }

    async fn view_after(
        &self,
        cx: &Context,
        blocking: Option<Blocking>,
        head: &ViewFn<'_, Answer<()>>,
    ) -> Result<View, Error> {
        let view = self.consistent_view(cx).await?;
        let Some(Blocking { floor, until }) = blocking else {
            return Ok(view);
        };
        if floor > view.index() && cx.consistency == Consistency::Linearizable {
            // The leader's index is lower than the client's, so the cluster's data were replaced. Clients
            // start again when they see this.
            return Ok(view);
        }
        let awaits = |view: &View| {
            let head = head(view)?;
            Ok((head.index <= floor).then_some(head.interest))
        };
        match self.view_when(view.before_wait(floor), until, &awaits).await? {
            Some(view) => Ok(view),
            None => self.consistent_view(&cx.with_default_deadline()).await,
        }
    }

    async fn view_when(
        &self,
        seen: View,
        until: Instant,
        awaits: &ViewFn<'_, Option<Interest>>,
    ) -> Result<Option<View>, Error> {
        let cx = seen.context().clone();
        let mut view = seen;
        let mut awaited = awaits(&view)?;
        // Kept between the waits, so that a request that has waited isn't refused at a wake-up.
        let _memory = awaited.as_ref().map(|_| self.hub().memory().try_reserve_waiter()).transpose()?;
        while let Some(interest) = awaited {
            if Instant::now() >= until {
                return Ok(None);
            }
            let mut ticket = self.hub().enroll(&interest)?;
            // This view includes everything that was published before the ticket was created; later
            // publications mark the ticket.
            let fresh = self.newest_view(&cx);
            if fresh.index() > view.index() {
                let again = awaits(&fresh)?;
                if again.as_ref() != Some(&interest) {
                    view = fresh;
                    awaited = again;
                    continue;
                }
            }
            // A waiting request keeps no state, because that would keep all data in memory that is
            // overwritten in the meantime.
            drop((view, fresh));
            tokio::select! {
                biased;
                () = self.cut_off(), if cx.consistency == Consistency::Linearizable => {
                    return Err(Error::NoLeader);
                }
                woken = ticket.touched() => { woken?; }
                () = tokio::time::sleep_until(until) => return Ok(None),
            }
            view = self.newest_view(&cx);
            awaited = awaits(&view)?;
        }
        Ok(Some(view))
    }

    fn rules(&self) -> u32 {
        self.hub().newest().rules()
    }

    fn events(&self, cx: &Context, interest: Interest, from: Index) -> Cursor<'_> {
        Cursor {
            hub: self.hub(),
            access: self.access(),
            cx: cx.clone(),
            rest: EventsFrom { from: from.next(), interest, limit: limits::WATCH_BATCH_EVENTS },
            needs: Vec::new(),
        }
    }

    fn watch(&self, interest: Interest, from: Index) -> Cursor<'_> {
        self.events(&Context::new(Dialect::Internal), interest, from)
    }

    fn subscribe(&self, cx: &Context) -> Result<Subscription<'_>, Error> {
        Subscription::new(self.hub(), self.access(), cx)
    }

    async fn cut_off(&self) {
        if self.ready().wait_for(|ready| !ready).await.is_err() {
            // The server is shutting down, and the hub reports this to the waiters.
            std::future::pending::<()>().await;
        }
    }

    async fn stopping(&self) {
        while let Ok(mut ticket) = self.hub().enroll(&[]) {
            if ticket.touched().await.is_err() {
                return;
            }
        }
    }
}

/// Reason for which a cursor ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CursorError {
    /// Events that the cursor had not returned yet were discarded.
    #[error(transparent)]
    Compacted(#[from] Compacted),
    /// The registry can't continue.
    #[error(transparent)]
    Registry(#[from] Error),
}

/// Position in the change log, with an interest. Between two batches it stores only an index, not a state.
/// While it waits, each publication that doesn't concern the interest advances it.
pub struct Cursor<'a> {
    hub: &'a Hub,
    access: &'a Arc<AccessControl>,
    cx: Context,
    /// Query for the events that the cursor has not returned yet.
    rest: EventsFrom,
    /// Rights without which the cursor fails.
    needs: Vec<Need>,
}

impl Cursor<'_> {
    /// Makes the cursor fail, instead of leaving out changes, if a [`Topic::Keys`] has keys that the sender
    /// may not read.
    #[must_use]
    pub fn requiring_all_keys(mut self) -> Self {
        let needs = self.rest.interest.iter().filter_map(|topic| match topic {
            Topic::Keys(range) => Some(Need::keys(Access::Read, range)),
            _ => None,
        });
        self.needs = needs.collect();
        self
    }

    /// Waits for the next events. With `idle`, returns an empty batch after this time without events;
    /// everything up to its index was read.
    ///
    /// # Errors
    /// [`CursorError::Compacted`] if events that it had not returned were discarded.
    pub async fn next(&mut self, idle: Option<Duration>) -> Result<Batch, CursorError> {
        let quiet = idle.map(|idle| Instant::now() + idle);
        loop {
            let mut ticket = self.hub.enroll(&self.interest())?;
            let view = View::new(self.hub.newest(), &self.cx, self.access);
            // The same view decides on the rights and on the events, so no change is left out.
            self.needs.iter().try_for_each(|need| view.require_for_lookup(need.clone()))?;
            let batch = view.ask(&self.rest)?.value?;
            if !batch.events.is_empty() {
                self.rest.from = batch.through.next();
                return Ok(batch);
            }
            if batch.through < view.index() {
                // All events up to there are left out, and others follow.
                self.rest.from = batch.through.next();
                continue;
            }
            drop(view);
            let first = tokio::select! {
                biased;
                first = ticket.touched() => first?,
                () = sleep_until(quiet) => match ticket.quiet_through() {
                    // No change concerned the interest, so the cursor skips them.
                    Some(through) => {
                        self.rest.from = self.rest.from.max(through.next());
                        return Ok(Batch { events: Vec::new(), through });
                    }
                    None => ticket.touched().await?,
                }
            };
            // No change before `first` concerned the interest, so the cursor skips them.
            self.rest.from = self.rest.from.max(first);
        }
    }
}

impl Cursor<'_> {
    /// Topics of which a change concerns the cursor. If rights restrict it, a change of them may end it.
    fn interest(&self) -> Cow<'_, Interest> {
        let view = View::new(self.hub.newest(), &self.cx, self.access);
        let Some(rights) = view.rights_topic(&self.rest) else {
            return Cow::Borrowed(&self.rest.interest);
        };
        Cow::Owned(self.rest.interest.iter().cloned().chain([rights]).collect())
    }
}

async fn sleep_until(until: Option<Instant>) {
    match until {
        Some(until) => tokio::time::sleep_until(until).await,
        None => std::future::pending().await,
    }
}
