//! Signals that a command handles itself.

use std::io;

use futures::{FutureExt, future::select_all};
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

/// Handlers of some signals. They stay installed when this is dropped.
pub(crate) struct Signals(Vec<(unix::Signal, Signal)>);

impl Signals {
    pub(crate) fn of(signals: &[Signal]) -> io::Result<Self> {
        let listening =
            signals.iter().map(|signal| Ok((unix::signal(SignalKind::from_raw(signal.as_raw()))?, *signal)));
        listening.collect::<io::Result<_>>().map(Self)
    }

    /// Waits for the next one. Dropping the future loses none.
    pub(crate) async fn next(&mut self) -> Signal {
        let received = self.0.iter_mut().map(|(listening, signal)| {
            let signal = *signal;
            listening.recv().map(move |_| signal).boxed()
        });
        select_all(received).await.0
    }
}
