//! Signals that a command handles itself.

use std::io;

use futures::{FutureExt, future::select_all};
use rustix::process::Signal;
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use tokio::signal::unix::{self, SignalKind};

/// Handlers of some signals. They stay installed when this is dropped.
pub(crate) struct Signals(Vec<(unix::Signal, Signal)>);

impl Signals {
    /// Under `nohup`, SIGHUP stays ignored, also for children.
    pub(crate) fn of(signals: &[Signal]) -> io::Result<Self> {
        let wanted = signals.iter().filter(|signal| **signal != Signal::HUP || !ignores_hangups());
        let listening =
            wanted.map(|signal| Ok((unix::signal(SignalKind::from_raw(signal.as_raw()))?, *signal)));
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

/// False on a system without `/proc`.
fn ignores_hangups() -> bool {
    let status = spine_file::read_text("/proc/self/status", SMALL_FILE_BYTES_MAX).unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // The lowest bit of the mask is signal 1.
    ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}
