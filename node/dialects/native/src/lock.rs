//! Locks and elections. Both are queues of places, see [`spine_registry::queue`].

use std::{pin::Pin, time::Duration};

use bytes::Bytes;
use futures::{Stream, stream};
use spine_core::{
    Answer, Command, Compare, Guard, HolderOfQueue, Interest, KeyRange, LeaseId, Operand, Outcome, Put,
    QueueFront, QueuePlace, QueuePosition, Relation, Repeat, Revision, Txn, TxnOp,
};
use spine_proto::v1::{self, election_server::Election, lock_server::Lock};
use spine_registry::{
    memory::with_priority,
    queue::{PlaceAttempt, PlaceFailure, PlaceSelector, Queue},
    read::Read,
    registry::{Consistency, Context, Error},
    view::View,
};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{Api, consistency, decode, encode, unless_cut_off};
use crate::limits;

#[tonic::async_trait]
impl Lock for Api {
    async fn acquire(
        &self,
        request: Request<v1::LockAcquireRequest>,
    ) -> Result<Response<v1::LockAcquireResponse>, Status> {
        let (cx, request) = self.open(request);
        let wanted = PlaceRequest {
            queue: Queue::new(&request.name)?,
            lease: decode::lease(&request.lease)?,
            value: None,
            wait: Duration::from_millis(request.wait_ms),
            keep: request.keep_place,
        };
        let position = wanted.execute(self, &cx).await?;
        Ok(Response::new(v1::LockAcquireResponse {
            acquired: position.as_ref().is_some_and(QueuePosition::is_first),
            place: position.as_ref().map(|position| encode::place(&position.place)),
            ahead: count(position.map_or(0, |position| position.ahead)),
        }))
    }

    async fn release(
        &self,
        request: Request<v1::LockReleaseRequest>,
    ) -> Result<Response<v1::LockReleaseResponse>, Status> {
        let (cx, request) = self.open(request);
        let lease = decode::lease(&request.lease)?;
        let (index, found) = Queue::new(&request.name)?
            .leave(&self.registry, &cx, lease, PlaceSelector::fenced(request.fence))
            .await?;
        Ok(Response::new(v1::LockReleaseResponse { index, found }))
    }

    async fn holder(
        &self,
        request: Request<v1::LockHolderRequest>,
    ) -> Result<Response<v1::LockHolderResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let queue = Queue::new(&request.name)?;
        let (front, header) = self.front(&cx, &queue).await?;
        Ok(Response::new(v1::LockHolderResponse {
            header: Some(header),
            holder: front.first.as_ref().map(encode::place),
            waiting: count(front.waiting),
        }))
    }
}

#[tonic::async_trait]
impl Election for Api {
    async fn campaign(
        &self,
        request: Request<v1::CampaignRequest>,
    ) -> Result<Response<v1::CampaignResponse>, Status> {
        let (cx, request) = self.open(request);
        let wanted = PlaceRequest {
            queue: Queue::new(&request.name)?,
            lease: decode::lease(&request.lease)?,
            value: Some(request.value),
            wait: Duration::from_millis(request.wait_ms),
            keep: request.keep_place,
        };
        let position = wanted.execute(self, &cx).await?;
        Ok(Response::new(v1::CampaignResponse {
            elected: position.as_ref().is_some_and(QueuePosition::is_first),
            place: position.as_ref().map(|position| encode::place(&position.place)),
            ahead: count(position.map_or(0, |position| position.ahead)),
        }))
    }

    async fn proclaim(
        &self,
        request: Request<v1::ProclaimRequest>,
    ) -> Result<Response<v1::ProclaimResponse>, Status> {
        let (cx, request) = self.open(request);
        let queue = Queue::new(&request.name)?;
        let lease = decode::lease(&request.lease)?;
        let key = queue.key(lease);
        let (front, header) = self.front(&cx, &queue).await?;
        let leads = |place: QueuePlace| place.key == key && place.row.create_revision.0 == request.fence;
        if !front.first.is_some_and(leads) {
            return Ok(Response::new(v1::ProclaimResponse { index: header.applied_index, leads: false }));
        }
        // A place that is the first stays the first as long as it exists, so its existence is the only
        // condition.
        let txn = Txn {
            when: vec![Compare {
                range: KeyRange::one(key.clone()),
                relation: Relation::Equal,
                operand: Operand::CreateRevision(Revision(request.fence)),
            }],
            then: vec![TxnOp::Put(Put {
                key,
                value: request.value,
                flags: 0,
                lease: Some(lease),
                guard: Guard::Always,
                repeat: Repeat::Skip,
            })],
            otherwise: Vec::new(),
        };
        match self.propose(&cx, Command::Txn(txn)).await? {
            (index, Outcome::Txn { held, .. }) => {
                Ok(Response::new(v1::ProclaimResponse { index: index.0, leads: held }))
            }
            (_, other) => Err(Error::unexpected(&other).into()),
        }
    }

    async fn leader(
        &self,
        request: Request<v1::LeaderRequest>,
    ) -> Result<Response<v1::LeaderResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let queue = Queue::new(&request.name)?;
        let (front, header) = self.front(&cx, &queue).await?;
        Ok(Response::new(v1::LeaderResponse {
            header: Some(header),
            leader: front.first.as_ref().map(encode::place),
        }))
    }

    type ObserveStream = Pin<Box<dyn Stream<Item = Result<v1::LeaderResponse, Status>> + Send>>;

    async fn observe(
        &self,
        request: Request<v1::ObserveRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let (cx, request) = self.open(request);
        let observer = Observer::begin(self, cx, &request.name).await?;
        Ok(super::unbuffered::response(self.registry.memory(), stream::unfold(Some(observer), next_message)))
    }

    async fn resign(
        &self,
        request: Request<v1::ResignRequest>,
    ) -> Result<Response<v1::ResignResponse>, Status> {
        let (cx, request) = self.open(request);
        let lease = decode::lease(&request.lease)?;
        let (index, found) = Queue::new(&request.name)?
            .leave(&self.registry, &cx, lease, PlaceSelector::fenced(request.fence))
            .await?;
        Ok(Response::new(v1::ResignResponse { index, found }))
    }
}

impl Api {
    /// Reads the holder of a lock, and the number of waiting places.
    async fn front(&self, cx: &Context, queue: &Queue) -> Result<(QueueFront, v1::ReadHeader), Error> {
        let (front, header) = self.ask(cx, &HolderOfQueue(queue.places())).await?;
        Ok((front?, header))
    }
}

/// Request for a place in a queue.
struct PlaceRequest {
    queue: Queue,
    lease: LeaseId,
    value: Option<Bytes>,
    wait: Duration,
    keep: bool,
}

impl PlaceRequest {
    /// Takes the place and waits until it is the first. `None` if another call released the place.
    async fn execute(self, api: &Api, cx: &Context) -> Result<Option<QueuePosition>, PlaceFailure> {
        let until = Instant::now() + self.wait.min(limits::LOCK_WAIT_MAX);
        let entry = (&self.queue, self.lease);
        let mut attempt = PlaceAttempt::begin(&api.registry, cx, entry, self.value, self.keep).await?;
        if let Some(rejection) = attempt.data_key_ahead() {
            attempt.give_up().await?;
            return Err(Error::from(rejection).into());
        }
        let waited = match attempt.wait(until).await {
            Ok(waited) => waited,
            Err(error) => return Err(attempt.fail(error).await),
        };
        match &waited {
            Some(position) if position.is_first() || self.keep => attempt.stay(),
            Some(_) => attempt.give_up().await?,
            None => attempt.stay(),
        }
        Ok(waited)
    }
}

fn count(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// State of an observer's stream between two messages.
struct Observer {
    api: Api,
    cx: Context,
    queue: Queue,
    /// Last leader that was sent; `None` before the first message.
    last_sent: Option<ObservedLeader>,
}

/// Leader as an observer sees it: the revision that identifies its place, and its value. `None` if there is
/// no leader. A leader that campaigns again creates a new version of the same place.
#[derive(PartialEq, Eq)]
struct ObservedLeader(Option<(Revision, Bytes)>);

impl ObservedLeader {
    fn of(front: &QueueFront) -> Self {
        let first = front.first.as_ref();
        Self(first.map(|place| (place.row.create_revision, place.row.value.clone())))
    }
}

async fn next_message(
    observer: Option<Observer>,
) -> Option<(Result<v1::LeaderResponse, Status>, Option<Observer>)> {
    let mut observer = observer?;
    let registry = observer.api.registry.clone();
    let next = async { observer.next().await.map_err(Status::from) };
    match unless_cut_off(&*registry, next).await {
        Ok(message) => Some((Ok(message), Some(observer))),
        Err(status) => Some((Err(status), None)),
    }
}

impl Observer {
    async fn begin(api: &Api, cx: Context, name: &[u8]) -> Result<Self, Error> {
        let queue = Queue::new(name)?;
        // Refused now, if at all: the waits of a running stream have priority.
        api.registry.memory().try_reserve_waiter()?;
        // The first message must include everything that was decided before the request.
        api.registry.consistent_view(&cx.with_default_deadline()).await?;
        Ok(Self {
            api: api.clone(),
            cx: Context { consistency: Consistency::Stale, ..cx },
            queue,
            last_sent: None,
        })
    }

    /// Waits for the next message. Dropping the future loses nothing.
    async fn next(&mut self) -> Result<v1::LeaderResponse, Error> {
        let quiet = Instant::now() + limits::OBSERVE_PROGRESS;
        let query = HolderOfQueue(self.queue.places());
        let is_known = |view: &View| -> Result<Option<Interest>, Error> {
            let Answer { value, interest, .. } = view.ask(&query)?;
            let leader = ObservedLeader::of(&value?);
            Ok((self.last_sent == Some(leader)).then_some(interest))
        };
        let registry = &self.api.registry;
        let newest = registry.newest_view(&self.cx);
        let changed = with_priority(true, registry.view_when(newest, quiet, &is_known)).await?;
        let view = changed.unwrap_or_else(|| registry.newest_view(&self.cx));
        let (front, header) = self.api.ask_view(&view, &query)?;
        let front = front?;
        self.last_sent = Some(ObservedLeader::of(&front));
        Ok(v1::LeaderResponse { header: Some(header), leader: front.first.as_ref().map(encode::place) })
    }
}
