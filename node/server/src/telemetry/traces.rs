//! Traces of requests, sent to an OpenTelemetry collector once a second.
//!
//! ```text
//!  PUT /v1/kv                     on the follower
//!  └─ forward
//!     ├─ propose                  on the leader
//!     │  └─ log, apply, watch
//!     └─ apply, watch             on the follower
//! ```
//!
//! Requests never wait for the collector. Spans that it doesn't take are dropped.

mod otlp;

use std::{collections::VecDeque, fmt, mem, ops::Range, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Request, State},
    middleware::{self, Next},
    response::Response,
};
use parking_lot::Mutex;
use spine_core::Index;
use spine_replica::{
    trace::{AppliedBatch, SpanContext, TracedWrite},
    world::rng::Rng,
};
use tokio::time::{Instant, sleep};

pub(crate) use self::otlp::Collector;
use super::count::outcome;

const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Newest batches whose times are kept: those of some seconds under full load.
const BATCHES_KEPT: usize = 16_384;
/// Spans and writes that wait for the next export. The leader also has those of all followers.
const WAITING_MAX: usize = 10 * crate::limits::TRACES_PER_SECOND_MAX;

/// Collects the spans of one server.
pub(crate) struct Tracer {
    rng: Arc<dyn Rng>,
    waiting: Mutex<WaitingSpans>,
    batches: Mutex<VecDeque<AppliedBatch>>,
}

impl fmt::Debug for Tracer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tracer").finish_non_exhaustive()
    }
}

/// Everything since the last export.
#[derive(Default)]
struct WaitingSpans {
    /// Numbers of traced requests: those that begin a trace, and those that continue a client's.
    traced: [usize; 2],
    requests: Vec<FinishedSpan>,
    writes: Vec<TracedWrite>,
}

struct FinishedSpan {
    name: String,
    context: SpanContext,
    parent: Option<u64>,
    during: Range<Instant>,
    is_request: bool,
    has_failed: bool,
    attributes: Vec<(&'static str, String)>,
}

impl Tracer {
    pub(crate) fn new(rng: Arc<dyn Rng>) -> Self {
        Self { rng, waiting: Mutex::default(), batches: Mutex::default() }
    }

    /// Traces the requests of a router.
    pub(crate) fn around(self: Arc<Self>, router: Router) -> Router {
        router.layer(middleware::from_fn_with_state(self, trace_request))
    }

    pub(super) fn add_write(&self, write: TracedWrite) {
        push_bounded(&mut self.waiting.lock().writes, write);
    }

    pub(super) fn add_batch(&self, batch: AppliedBatch) {
        let mut batches = self.batches.lock();
        if batches.len() == BATCHES_KEPT {
            batches.pop_front();
        }
        // A batch without watchers can overtake one that has some.
        let order = |batch: &AppliedBatch| (batch.indexes.start, batch.indexes.end);
        let before = batches.iter().rposition(|known| order(known) <= order(&batch));
        batches.insert(before.map_or(0, |at| at + 1), batch);
    }

    /// Sends the spans to a collector, until it is dropped.
    pub(crate) async fn export(self: Arc<Self>, collector: Collector) {
        let mut has_failed = false;
        loop {
            sleep(EXPORT_INTERVAL).await;
            let WaitingSpans { requests: mut spans, writes, .. } = mem::take(&mut *self.waiting.lock());
            let newest = self.batches.lock().back().map(|batch| batch.indexes.end);
            for write in writes {
                // A write is answered before its watchers are woken, and before a follower has applied it.
                if write.index.is_some() && write.index >= newest {
                    self.add_write(write);
                } else {
                    spans.extend(self.spans_of(write));
                }
            }
            if !spans.is_empty() {
                let sent = collector.send(&spans).await;
                if let (Err(error), false) = (&sent, has_failed) {
                    tracing::warn!(%error, "traces are dropped until the collector at --otlp-endpoint takes them");
                }
                has_failed = sent.is_err();
            }
        }
    }

    /// Span for a request with this `traceparent`, and its parent. `None` if the request isn't to be traced.
    fn begin(&self, header: Option<&str>) -> Option<(SpanContext, Option<u64>)> {
        let parent = match header.and_then(SpanContext::parse) {
            Some((_, false)) => return None,
            parent => parent.map(|(parent, _)| parent),
        };
        let traced = &mut self.waiting.lock().traced[usize::from(parent.is_some())];
        *traced += 1;
        (*traced <= crate::limits::TRACES_PER_SECOND_MAX).then(|| {
            let trace = parent.map_or_else(|| self.rng.wide_bits(), |parent| parent.trace);
            (SpanContext { trace, span: self.rng.bits() }, parent.map(|parent| parent.span))
        })
    }

    /// Span of a write, and those of its steps on this server.
    fn spans_of(&self, write: TracedWrite) -> Vec<FinishedSpan> {
        let span = |name: &str, parent: SpanContext, during| FinishedSpan {
            name: name.to_owned(),
            context: SpanContext { span: self.rng.bits(), ..parent },
            parent: Some(parent.span),
            during,
            is_request: false,
            has_failed: false,
            attributes: Vec::new(),
        };
        let began = write.during.start;
        let mut whole = span(if write.is_leader { "propose" } else { "forward" }, write.parent, write.during);
        whole.context.span = write.span.unwrap_or(whole.context.span);
        whole.has_failed = write.index.is_none();
        whole.attributes.push(("spine.command", write.command.to_owned()));
        whole.attributes.extend(write.index.map(|index| ("spine.index", index.to_string())));
        let parent = whole.context;
        let mut spans = vec![whole];
        // A repeated request has the index of its first application, which is earlier.
        if let Some(batch) =
            write.index.and_then(|index| self.batch_with(index)).filter(|batch| batch.applying.start >= began)
        {
            spans.extend(write.is_leader.then(|| span("log", parent, began..batch.applying.start)));
            spans.push(span("watch", parent, batch.applying.end..batch.woken));
            spans.push(span("apply", parent, batch.applying));
        }
        spans
    }

    fn batch_with(&self, index: Index) -> Option<AppliedBatch> {
        let batches = self.batches.lock();
        let batch = batches.get(batches.partition_point(|batch| batch.indexes.end <= index))?;
        batch.indexes.contains(&index).then(|| batch.clone())
    }
}

async fn trace_request(State(tracer): State<Arc<Tracer>>, request: Request, next: Next) -> Response {
    let header = request.headers().get("traceparent").and_then(|header| header.to_str().ok());
    let path = request.uri().path();
    let is_api = path.starts_with("/v1/") || path.starts_with("/spine.v1.");
    let Some((context, parent)) = is_api.then(|| tracer.begin(header)).flatten() else {
        return next.run(request).await;
    };
    // Further parts of the path are names, keys and ids.
    let route = path.split('/').take(3).collect::<Vec<_>>().join("/");
    let name = format!("{:.8} {route:.80}", request.method().as_str());
    let began = Instant::now();
    let response = context.scope(next.run(request)).await;
    let outcome = outcome(response.status(), response.headers());
    let span = FinishedSpan {
        name,
        context,
        parent,
        during: began..Instant::now(),
        is_request: true,
        has_failed: matches!(outcome, "error" | "unknown"),
        attributes: vec![("spine.outcome", outcome.to_owned())],
    };
    push_bounded(&mut tracer.waiting.lock().requests, span);
    response
}

fn push_bounded<T>(waiting: &mut Vec<T>, item: T) {
    if waiting.len() < WAITING_MAX {
        waiting.push(item);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_found_in_whatever_order_they_are_reported() {
        let (tracer, now) = (Tracer::new(spine_replica::World::real().rng), Instant::now());
        for (start, end) in [(3, 4), (1, 3), (4, 5), (3, 3)] {
            let indexes = Index(start)..Index(end);
            tracer.add_batch(AppliedBatch { indexes, applying: now..now, woken: now });
        }
        let first_of_batch = |index| tracer.batch_with(Index(index)).map(|batch| batch.indexes.start.0);
        assert_eq!([1, 2, 3, 4, 5].map(first_of_batch), [Some(1), Some(1), Some(3), Some(4), None]);
    }

    #[test]
    fn requests_without_a_trace_leave_room_for_those_with_one() {
        let tracer = Tracer::new(spine_replica::World::real().rng);
        let recorded = SpanContext { trace: 1, span: 2 }.to_string();
        assert_eq!(tracer.begin(Some(&recorded.replace("-01", "-00"))), None);
        for header in [None, Some(&*recorded)] {
            let begun = (0..1_000).filter_map(|_| tracer.begin(header));
            assert_eq!(begun.count(), crate::limits::TRACES_PER_SECOND_MAX);
        }
    }
}
