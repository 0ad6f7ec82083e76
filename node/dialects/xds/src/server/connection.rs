//! One open stream: waits for requests, for changes of the registry and for deadlines, and passes them to the
//! state machine.

use std::{sync::Arc, time::Duration};

use spine_core::{Index, Interest};
use spine_registry::{Context, Read, View};
use tokio::time::{Instant, sleep_until};
use tonic::{Status, Streaming};

use super::proxies::ProxyRow;
use crate::{
    limits,
    read::{ClientReader, ReadError, Source},
    resource::ResourceType,
    stream::{Protocol, Reply, Response, Stream, StreamError, wire::WireRequest},
};

pub(super) struct Connection<R> {
    source: Arc<Source>,
    cx: Context,
    requests: Streaming<R>,
    reader: ClientReader,
    stream: Stream,
    row: ProxyRow,
    opened: Instant,
    /// Newest index for which the stream's target is known to be right, and the topics that may change it.
    index: Index,
    interest: Interest,
    /// Time at which the client needs a new certificate.
    renewal: Option<Instant>,
    recheck: Instant,
}

/// Reason for which a wait ended.
enum Event<R> {
    Request(R),
    Closed,
    Changed,
    Recheck,
    Deadline,
    /// The list of proxies needs a newer index.
    Listed,
}

impl<R: WireRequest> Connection<R> {
    pub(super) fn new(
        source: Arc<Source>,
        cx: Context,
        row: ProxyRow,
        reader: ClientReader,
        requests: Streaming<R>,
    ) -> Self {
        let opened = Instant::now();
        Self {
            stream: Stream::new(R::PROTOCOL, reader.client_kind()),
            index: Index(0),
            interest: Interest::new(),
            renewal: None,
            recheck: opened + limits::XDS_RECHECK_INTERVAL,
            source,
            cx,
            requests,
            reader,
            row,
            opened,
        }
    }

    /// Waits for the next response. `None` if the client has closed the stream.
    pub(super) async fn next(&mut self) -> Result<Option<Response>, Status> {
        loop {
            let now = self.opened.elapsed();
            let response = self.stream.next(now)?;
            self.report(response.as_ref());
            if response.is_some() {
                return Ok(response);
            }
            match self.wait(self.stream.deadline(now)).await? {
                Event::Request(request) => self.receive(request)?,
                Event::Closed => return Ok(None),
                Event::Changed => self.read(&self.view())?,
                Event::Recheck => self.check_again()?,
                Event::Deadline | Event::Listed => {}
            }
        }
    }

    async fn wait(&mut self, deadline: Option<Duration>) -> Result<Event<R>, Status> {
        let mut ticket = self.source.registry.hub().enroll(&self.interest)?;
        // The ticket only sees what is published from now on. The time comes first, so that no stream is too
        // busy for it.
        if self.recheck <= Instant::now() {
            return Ok(Event::Recheck);
        }
        let is_changed = !self.view().is_quiet(&self.interest, self.index);
        let deadline = deadline.map_or(self.recheck, |deadline| self.recheck.min(self.opened + deadline));
        let event = tokio::select! {
            () = std::future::ready(()), if is_changed => Event::Changed,
            touched = ticket.touched() => touched.map(|_| Event::Changed)?,
            request = self.requests.message() => request?.map_or(Event::Closed, Event::Request),
            () = sleep_until(self.renewal.unwrap_or(deadline)), if self.renewal.is_some() => Event::Changed,
            () = sleep_until(deadline) => Event::Deadline,
            () = self.row.outdated.notified() => Event::Listed,
        };
        if !is_changed && let Some(index) = ticket.quiet_through() {
            self.index = index;
        }
        Ok(event)
    }

    fn view(&self) -> View {
        self.source.registry.newest_view(&self.cx)
    }

    /// Gives the stream the client's configuration in a view.
    pub(super) fn read(&mut self, view: &View) -> Result<(), Status> {
        let configuration = self.reader.read(&self.source, view)?;
        self.index = view.index();
        self.interest = configuration.interest;
        self.renewal = configuration.valid_for.map(|time| Instant::now() + time);
        self.row.update(|status| {
            if status.id.is_empty() {
                status.id = self.reader.identity().id().into();
                status.kind = self.reader.identity().kind().into();
                status.address = self.cx.peer.as_deref().unwrap_or_default().into();
                status.delta = R::PROTOCOL == Protocol::Delta;
            }
            status.warnings = configuration.snapshot.warnings.iter().map(ToString::to_string).collect();
        });
        Ok(self.stream.set_target(configuration.snapshot)?)
    }

    /// Checks what changes without an event: the expiry of the credential, and the contact with the cluster.
    fn check_again(&mut self) -> Result<(), Status> {
        if !*self.source.registry.ready().borrow() {
            // Another server may know more. If none does, the client loses nothing: each accepts its next
            // stream.
            return Err(Status::unavailable("this server has no contact with a leader; try another one"));
        }
        self.recheck = Instant::now() + limits::XDS_RECHECK_INTERVAL;
        self.reader.invalidate();
        self.read(&self.view())
    }

    pub(super) fn receive(&mut self, request: R) -> Result<(), Status> {
        let Some(request) = request.into_request() else {
            return Ok(());
        };
        match self.stream.receive(request, self.opened.elapsed())? {
            None => {}
            Some(Reply { kind, took, error: None }) => self.source.observer.acknowledged(kind, took),
            Some(Reply { kind, error: Some(error), .. }) => self.rejected(kind, &error),
        }
        if self.reader.set_listeners(self.stream.listeners())? {
            self.read(&self.view())?;
        }
        Ok(())
    }

    fn rejected(&self, kind: ResourceType, error: &str) {
        self.source.observer.rejected(kind);
        let mut is_first = false;
        self.row.update(|status| {
            is_first = status.last_rejection.is_empty();
            status.last_rejection = format!("{}: {error}", kind.as_str());
        });
        if is_first {
            tracing::warn!(
                proxy = self.reader.identity().id(),
                "a proxy has rejected its {}: {error}",
                kind.as_str()
            );
        }
    }

    /// Updates the metrics and the client's status.
    fn report(&self, response: Option<&Response>) {
        if let Some(Response { kind, resources, .. }) = response {
            let bytes = resources.iter().map(|resource| resource.body.len()).sum();
            self.source.observer.sent(*kind, resources.len(), bytes);
        }
        let pending = ResourceType::ALL.into_iter().filter(|kind| !self.stream.is_acknowledged(*kind));
        let pending: Vec<_> = pending.map(|kind| kind.as_str().to_owned()).collect();
        self.row.update(|status| {
            status.resources_sent += response.map_or(0, |response| response.resources.len() as u64);
            if pending.is_empty() {
                status.acknowledged_index = self.index.0;
            }
            status.pending = pending;
        });
    }
}

impl From<StreamError> for Status {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::Subscriptions | StreamError::Retired => Self::resource_exhausted(error.to_string()),
            StreamError::Silent => Self::deadline_exceeded(error.to_string()),
        }
    }
}

impl From<ReadError> for Status {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Registry(error) => error.into(),
            ReadError::NoSidecar(_) => Self::not_found(error.to_string()),
            ReadError::TooManyServices => Self::resource_exhausted(error.to_string()),
        }
    }
}
