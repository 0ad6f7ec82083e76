//! Traces of writes: the context that goes with a request, and the times that a node reports for it.
//!
//! A node makes no spans. It reports each traced write, and the times of each batch that it applies. The
//! receiver joins both by their indexes, so entries of the log carry nothing for traces.

use std::{cell::Cell, fmt, ops::Range};

use spine_core::{Command, Index};
use tokio::time::Instant;

tokio::task_local! {
    /// Span of the request that this task answers, and the number of writes that it has made.
    static REQUEST: (SpanContext, Cell<u64>);
}

/// Identity of a span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanContext {
    /// Id of its trace.
    pub trace: u128,
    /// Id within the trace.
    pub span: u64,
}

impl SpanContext {
    /// Parses W3C's header `traceparent`. The flag is true if its sender records the trace.
    pub fn parse(header: &str) -> Option<(Self, bool)> {
        let mut parts = header.split('-').skip(1);
        let mut part =
            |digits| u128::from_str_radix(parts.next().filter(|part| part.len() == digits)?, 16).ok();
        let trace = part(32)?;
        let span = u64::try_from(part(16)?).ok()?;
        let flags = part(2)?;
        (trace != 0 && span != 0).then_some((Self { trace, span }, flags & 1 == 1))
    }

    /// Answers a request within this span. Its writes are traced.
    pub fn scope<F: Future>(self, answer: F) -> impl Future<Output = F::Output> {
        REQUEST.scope((self, Cell::new(0)), answer)
    }

    /// Span of the present request, and a new one for its next write. `None` if the request isn't traced.
    pub(crate) fn of_next_write() -> Option<(Self, Self)> {
        let next = |(request, writes): &(Self, Cell<u64>)| {
            writes.update(|count| count + 1);
            (*request, Self { span: request.span.wrapping_add(writes.get()), ..*request })
        };
        REQUEST.try_with(next).ok()
    }
}

/// Formats the context as `traceparent`.
impl fmt::Display for SpanContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-01", self.trace, self.span)
    }
}

/// Traced write that a node has answered.
#[derive(Clone, Debug)]
pub struct TracedWrite {
    /// Span of the client's request, or of the write on the follower that has forwarded it.
    pub parent: SpanContext,
    /// Id of its own span, if other servers may refer to it.
    pub span: Option<u64>,
    /// Name of its command.
    pub command: &'static str,
    /// True if this node has proposed it, false if it has forwarded it.
    pub is_leader: bool,
    /// Time from its arrival to its answer.
    pub during: Range<Instant>,
    /// Index at which it was applied. `None` if it wasn't, or that is unknown.
    pub index: Option<Index>,
}

impl TracedWrite {
    pub(crate) fn begin(parent: SpanContext, span: Option<u64>, command: &Command) -> Self {
        let now = Instant::now();
        Self { parent, span, command: command.name(), is_leader: false, during: now..now, index: None }
    }
}

/// Times of requests that were applied and published together.
#[derive(Clone, Debug)]
pub struct AppliedBatch {
    /// Indexes of the requests.
    pub indexes: Range<Index>,
    /// Time in which they were applied.
    pub applying: Range<Instant>,
    /// Time at which all watchers were woken.
    pub woken: Instant,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_header_is_read() {
        let context = SpanContext { trace: 10, span: 11 };
        let header = context.to_string();
        assert_eq!(SpanContext::parse(&header), Some((context, true)));
        assert_eq!(SpanContext::parse(&header.replace("-01", "-00")), Some((context, false)));
        for wrong in ["", "00-a-b-01", &header.replace('a', "0"), &header.replace('b', "x")] {
            assert_eq!(SpanContext::parse(wrong), None, "{wrong}");
        }
    }
}
