//! Decides whether a read may be the cause of its server's loss. Nothing here blocks.
//!
//! A server can die of a long list. Two such deaths end a cluster of three, so no number of repetitions is safe,
//! and the agent can't see why a server was lost. It judges by the size that the response may have:
//!
//! | read | last response to it | goes to another server |
//! |---|---|---|
//! | any | long | no |
//! | of a table | short, within 15 minutes | yes |
//! | of a table | older, or none | only a blocking query that had been waiting |
//! | of one key, service or node | not long | yes |

use std::time::Duration;

use spine_consul::ResponseSize;
use tokio::time::Instant;

use super::{
    cache::Cache,
    host::ANSWER_TIME,
    read::{Question, Read},
    servers::{Lane, ServerRequest},
};
use crate::limits;

/// Time for which a short list is taken to stay short. It covers the interval of a program that polls.
const SHORT_FOR: Duration = Duration::from_mins(15);
/// Further time for a long read, which waits for its turn at a busy server. No other server would get it, and the
/// uplink ends it if its server hangs.
const LONG_READ_DELAY_MAX: Duration = Duration::from_secs(24);
/// Bytes that an entry takes beside its texts.
const ENTRY_BYTES: usize = 256;

/// Size of the last response to each question for which it matters.
pub(super) struct Sizes(Cache<Question, Size>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Size {
    /// It had arrived whole at this time.
    Short(Instant),
    /// It exceeded [`limits::AGENT_KEPT_BYTES_MAX`].
    Long,
}

impl Sizes {
    pub(super) fn new() -> Self {
        Self(Cache::new(limits::AGENT_SIZES_BYTES_MAX))
    }

    pub(super) fn record(&mut self, question: &Question, size: Size) {
        if size == Size::Long || lists_table(question) {
            self.0.insert(question.clone(), size, ENTRY_BYTES + 2 * question.content.len());
        } else {
            self.0.remove(question);
        }
    }

    /// Sets the lane of a read's request, and the time for which it is suspect.
    pub(super) fn judge(&mut self, read: &Read, request: ServerRequest, now: Instant) -> ServerRequest {
        let may_be_long = match self.0.get(&read.question).copied() {
            Some(Size::Long) => true,
            Some(Size::Short(at)) if now <= at + SHORT_FOR => false,
            _ if !lists_table(&read.question) => false,
            // After this time it was waiting, so its client has read the list as it was then. It stays on the
            // multiplexed connection, because it would occupy one of its own for minutes.
            _ if read.wait.is_some_and(|wait| !wait.is_zero()) => {
                return ServerRequest { suspect_for: ANSWER_TIME, ..request };
            }
            _ => true,
        };
        if may_be_long {
            let within = request.within + LONG_READ_DELAY_MAX;
            ServerRequest { lane: Lane::LongReads, suspect_for: Duration::MAX, within, ..request }
        } else {
            ServerRequest { suspect_for: Duration::ZERO, ..request }
        }
    }
}

fn lists_table(question: &Question) -> bool {
    match question.route().class.size {
        ResponseSize::Item => false,
        ResponseSize::Table => true,
        ResponseSize::Keys => question.lists_keys(),
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    fn read(target: &str) -> Read {
        Read::of(&target.parse().unwrap(), &HeaderMap::new())
    }

    fn suspect_for(sizes: &mut Sizes, read: &Read, now: Instant) -> Duration {
        sizes.judge(read, read.request(HeaderMap::new()), now).suspect_for
    }

    #[test]
    fn a_read_is_suspect_if_its_response_may_be_long() {
        let before = Instant::now();
        let now = before + 2 * SHORT_FOR;
        let (never, always) = (Duration::ZERO, Duration::MAX);
        for (target, last, expected) in [
            ("/v1/kv/a", None, never),
            ("/v1/health/service/web", None, never),
            ("/v1/health/service/web?index=7", Some(Size::Long), always),
            ("/v1/kv/?recurse", None, always),
            ("/hex/v1/kv/?keys", None, always),
            ("/v1/health/state/any", None, always),
            ("/v1/kv/?recurse", Some(Size::Short(now)), never),
            ("/v1/kv/?recurse", Some(Size::Short(before + SHORT_FOR)), never),
            ("/v1/kv/?recurse", Some(Size::Short(before)), always),
            ("/v1/kv/?recurse&index=7", None, ANSWER_TIME),
            ("/v1/kv/?recurse&index=7", Some(Size::Short(now)), never),
            ("/v1/kv/?recurse&index=7", Some(Size::Long), always),
        ] {
            let (mut sizes, read) = (Sizes::new(), read(target));
            if let Some(last) = last {
                sizes.record(&read.question, Size::Long);
                sizes.record(&read.question, last);
            }
            assert_eq!(suspect_for(&mut sizes, &read, now), expected, "{target} {last:?}");
            let lane = sizes.judge(&read, read.request(HeaderMap::new()), now).lane;
            assert_eq!(matches!(lane, Lane::LongReads), expected == always, "{target} {last:?}");
        }
    }

    #[test]
    fn a_list_is_suspect_again_once_its_size_is_forgotten() {
        let (mut sizes, now) = (Sizes::new(), Instant::now());
        let list = |number: usize| read(&format!("/v1/kv/{number}?recurse"));
        let last = limits::AGENT_SIZES_BYTES_MAX / ENTRY_BYTES;
        for number in 0..=last {
            sizes.record(&list(number).question, Size::Short(now));
        }
        let found = [0, last].map(|number| suspect_for(&mut sizes, &list(number), now));
        assert_eq!(found, [Duration::MAX, Duration::ZERO]);
    }
}
