//! The allocator, and the return of free memory to the system.
//!
//! mimalloc keeps free pages for a while, so that a busy process reuses them without a system call. It has
//! no thread of its own: it returns them during later allocations, which an idle process doesn't make.

use std::{ffi::c_long, hint::black_box, thread, time::Duration};

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Interval at which free pages are returned.
const RETURN_EVERY: Duration = Duration::from_secs(5);

/// Milliseconds for which free pages are kept. With the default of a second, a checkpoint under large writes
/// peaks 70 MiB higher.
const PURGE_DELAY_MS: c_long = 10;

/// Starts the thread that returns free pages. A large amount takes too long for a thread of a runtime.
#[expect(clippy::disallowed_methods, reason = "the thread belongs to the process, and to no node")]
pub(super) fn return_when_idle() {
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, PURGE_DELAY_MS);
    let run = || {
        // mimalloc ignores a thread that has never allocated.
        drop(black_box(Box::new(0_u8)));
        loop {
            thread::sleep(RETURN_EVERY);
            // Without force, pages that were freed just now stay for reuse.
            mimalloc::collect(false);
        }
    };
    if let Err(error) = thread::Builder::new().name("spine-memory".into()).spawn(run) {
        tracing::warn!(%error, "free memory won't be returned to the system while this process is idle");
    }
}
