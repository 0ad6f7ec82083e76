//! Timeout for the requests and connections to servers.

use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

/// Timeout that doesn't blame a server for a stall of this process. The response may then be in the socket,
/// where another task has yet to read it. So the wait goes on for as long as the timer was late, but at most
/// for `time` again.
pub(super) async fn fair_timeout<T>(time: Duration, mut wait: impl Future<Output = T> + Unpin) -> Option<T> {
    let due = Instant::now() + time;
    if let Ok(outcome) = timeout_at(due, &mut wait).await {
        return Some(outcome);
    }
    timeout(due.elapsed().min(time), wait).await.ok()
}

#[cfg(test)]
mod tests {
    use std::{future::pending, pin::pin};

    use futures::poll;
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_of_the_agent_is_no_timeout() {
        let (time, began) = (Duration::from_secs(1), Instant::now());
        assert_eq!(fair_timeout(time, pending::<()>()).await, None);
        assert!(began.elapsed() < time + time / 100);

        let read_after_stall = pin!(sleep(10 * time + time / 2));
        let mut wait = pin!(fair_timeout(time, read_after_stall));
        assert!(poll!(&mut wait).is_pending());
        advance(10 * time).await;
        assert_eq!(wait.await, Some(()));
    }
}
