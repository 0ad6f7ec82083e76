//! Limit on the CPU of some processes together. It works by signals, so it needs no privilege.

use std::{
    sync::mpsc::{RecvTimeoutError, Sender, channel},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{BenchResult, server::Usage};

/// Interval between two decisions. The kernel counts in the same steps.
const TICK: Duration = Duration::from_millis(10);
/// Time for which unused CPU is saved, which is the default period of a cgroup's quota.
const SAVED_FOR: Duration = Duration::from_millis(100);

/// Suspends the processes while they have used more than their share. Dropping it lets them run.
pub(super) struct Throttle {
    end: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Throttle {
    pub(super) fn start(ids: Vec<u32>, cores: f64) -> BenchResult<Self> {
        let (end, ended) = channel();
        let limit = move || {
            let used =
                || ids.iter().filter_map(|id| Usage::of(*id).ok()).map(|it| it.cpu_seconds).sum::<f64>();
            let signal = |signal| {
                for id in ids.iter().filter_map(|id| Pid::from_raw(id.cast_signed())) {
                    // The readings of the run notice a process that has ended.
                    let _ = kill_process(id, signal);
                }
            };
            let (mut allowed, mut last, mut is_suspended) = (used(), Instant::now(), false);
            while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                let (used, now) = (used(), Instant::now());
                allowed = (allowed + cores * (now - last).as_secs_f64())
                    .min(used + cores * SAVED_FOR.as_secs_f64());
                last = now;
                if is_suspended != (used > allowed) {
                    is_suspended = !is_suspended;
                    signal(if is_suspended { Signal::STOP } else { Signal::CONT });
                }
            }
            signal(Signal::CONT);
        };
        Ok(Self { end, thread: Some(thread::Builder::new().spawn(limit)?) })
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        // Both fail only after a panic of the thread, which is printed.
        let _ = self.end.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
