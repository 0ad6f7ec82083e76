//! Progress bars for commands that take a while.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::Streams;

/// Template of the bar: the current step, the amount of data, and the remaining time.
const TEMPLATE: &str =
    "{prefix} [{wide_bar}] {binary_bytes} of {msg}{binary_total_bytes} ({percent} %, {eta} left)";

/// A progress bar. It disappears when it is dropped, so that it doesn't disturb later output.
pub(super) struct ByteProgress(ProgressBar);

impl ByteProgress {
    /// Creates a bar that is full at `bytes`. It is drawn after the first call of [`set`](Self::set), and
    /// only on a terminal.
    pub(super) fn new(streams: &Streams<'_>, bytes: u64) -> Self {
        Self(styled(streams, Some(bytes), TEMPLATE))
    }

    /// Marks the total as an estimate.
    pub(super) fn estimated(self) -> Self {
        Self(self.0.with_message("about "))
    }

    /// Shows that `bytes` of the step `what` are done. A new step restarts the estimate of the remaining
    /// time.
    pub(super) fn set(&self, what: &'static str, bytes: u64) {
        if self.0.prefix() != what {
            self.0.set_prefix(what);
            self.0.reset_eta();
        }
        if self.0.length().is_some_and(|length| length < bytes) {
            self.0.set_length(bytes);
        }
        self.0.set_position(bytes);
    }
}

/// Bar for a known number of steps. Like the others, it is drawn only on a terminal, until it is dropped.
pub(super) fn steps(streams: &Streams<'_>, what: &'static str, count: usize) -> ProgressBar {
    styled(streams, Some(count as u64), "{prefix} [{wide_bar}] {human_pos} of {human_len} ({eta} left)")
        .with_prefix(what)
}

/// Line that shows for how long some work of unknown size has run.
pub(super) fn spinner(streams: &Streams<'_>, what: &'static str) -> ProgressBar {
    let spinner = styled(streams, None, "{spinner} {prefix} ({elapsed})").with_prefix(what);
    spinner.enable_steady_tick(Duration::from_millis(100));
    spinner
}

/// Line that counts steps of an unknown number. It is drawn only when it advances.
pub(super) fn counter(streams: &Streams<'_>, what: &'static str) -> ProgressBar {
    styled(streams, None, "{spinner} {prefix}: {human_pos} ({elapsed})").with_prefix(what)
}

/// Shows a [`spinner`] while some work runs.
pub(super) fn during<F: Future>(
    streams: &Streams<'_>,
    what: &'static str,
    work: F,
) -> impl Future<Output = F::Output> + use<F> {
    let spinner = spinner(streams, what);
    async move {
        let output = work.await;
        spinner.finish_and_clear();
        output
    }
}

fn styled(streams: &Streams<'_>, length: Option<u64>, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("its braces close");
    ProgressBar::with_draw_target(length, (streams.progress)())
        .with_style(style)
        .with_finish(ProgressFinish::AndClear)
}
