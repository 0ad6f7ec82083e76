//! Stop of a server, within [`Config::stop_within`](crate::config::Config::stop_within).
//!
//! | step | limit, in a stop of 2 s |
//! |---|---|
//! | hand leadership over, while clients are served as before | 0.6 s |
//! | take no new connections, end blocking queries and watches, answer the other requests | 0.7 s |
//! | hand leadership over, if this server still has it or has it again | until 1.3 s |
//! | answer the requests that other servers have forwarded | 0.2 s |
//! | write a checkpoint | until 1.5 s |
//! | close the log | none; it takes one flush |
//!
//! Leadership moves first, so that the clients of this server find a leader at the next one.

use std::{mem, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use spine_replica::node::StopLimits;
use tokio::time::{Instant, timeout};

use super::{ServeError, Server};

/// Event that follows a stop.
#[derive(Clone, Copy)]
enum AfterStop {
    ProcessContinues,
    ProcessEnds,
}

impl Server {
    /// Stops the server in order: it hands leadership over, takes no new connections, answers the requests in
    /// flight, ends blocking queries and watches, and writes a checkpoint. Only the checkpoint may take
    /// longer than the configured time, because the directory is free when this returns. A stop that is
    /// cancelled goes on in the background.
    ///
    /// # Errors
    /// The log could not be closed in order. Acknowledged writes are durable all the same.
    pub fn stop(self) -> BoxFuture<'static, Result<(), ServeError>> {
        self.end(AfterStop::ProcessContinues).boxed()
    }

    /// Stops the server like [`stop`](Self::stop), for a process that ends next. It waits for no checkpoint
    /// beyond the configured time. A blocking task may still be writing one, which the next start removes.
    ///
    /// # Errors
    /// As there.
    pub fn stop_before_exit(self) -> BoxFuture<'static, Result<(), ServeError>> {
        self.end(AfterStop::ProcessEnds).boxed()
    }

    async fn end(mut self, after: AfterStop) -> Result<(), ServeError> {
        mem::take(&mut self.main_runtime).end(self.stop_in_order(after).boxed()).await
    }

    async fn stop_in_order(self, after: AfterStop) -> Result<(), ServeError> {
        let began = Instant::now();
        self.node.step_down(self.stop_within * 3 / 10).await;
        self.stopping.send_replace(true);
        // Otherwise blocking queries would keep their connections open until they time out.
        self.node.registry().hub().close();
        let drained = async {
            for port in self.ports {
                port.drained().await;
            }
            self.probes.ended().await;
        };
        if timeout(self.drain, drained).await.is_err() {
            tracing::warn!(within = ?self.drain, "not all connections were closed in time");
        }
        let left = (self.stop_within * 3 / 4).saturating_sub(began.elapsed());
        let requests = self.stop_within / 10;
        let checkpoint = match after {
            AfterStop::ProcessContinues => None,
            AfterStop::ProcessEnds if self.temporary.is_some() => Some(Duration::ZERO),
            AfterStop::ProcessEnds => Some(left),
        };
        self.node
            .stop_within(StopLimits { hand_over: left.saturating_sub(requests), requests, checkpoint })
            .await?;
        if let Some(temporary) = self.temporary {
            temporary.close().map_err(ServeError::Temporary)?;
        }
        Ok(())
    }
}
