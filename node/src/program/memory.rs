//! The allocator, and the return of free memory to the system.
//!
//! mimalloc keeps free pages for a while, so that a busy process reuses them without a system call. It has
//! no thread of its own: it returns them during later allocations, which an idle process doesn't make.

use std::{
    ffi::{c_int, c_long},
    hint::black_box,
    thread,
    time::Duration,
};

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Interval at which free pages are returned.
const RETURN_EVERY: Duration = Duration::from_secs(5);

/// Number of `mi_option_purge_delay` in mimalloc.h.
const PURGE_DELAY_OPTION: c_int = 15;
/// Milliseconds for which free pages are kept. With the default of a second, a checkpoint under large writes
/// peaks 70 MiB higher.
const PURGE_DELAY_MS: c_long = 10;

#[expect(unsafe_code, reason = "the crate `mimalloc` has no safe form of these functions")]
// SAFETY: these are the signatures in mimalloc.h, and they take no pointer. Any thread may collect, or ask for a
// size. An option is a plain number, which is set once at the start of the program.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
    safe fn mi_good_size(size: usize) -> usize;
    safe fn mi_option_set_default(option: c_int, value: c_long);
}

/// True if the build lacks the flag for mimalloc in `.cargo/config.toml`, which `cargo install --git` doesn't read.
pub(super) fn packs_large_blocks() -> bool {
    // A packed block grows to its size class. Any other grows to whole pages of 4, 16 or 64 KiB, which never make 160.
    mi_good_size(129 << 10) == 160 << 10
}

/// Starts the thread that returns free pages. A large amount takes too long for a thread of a runtime.
#[expect(clippy::disallowed_methods, reason = "the thread belongs to the process, and to no node")]
pub(super) fn return_when_idle() {
    // `MIMALLOC_PURGE_DELAY` still overrides it.
    mi_option_set_default(PURGE_DELAY_OPTION, PURGE_DELAY_MS);
    let run = || {
        // mimalloc ignores a thread that has never allocated.
        drop(black_box(Box::new(0_u8)));
        loop {
            thread::sleep(RETURN_EVERY);
            // Without force, pages that were freed just now stay for reuse.
            mi_collect(false);
        }
    };
    if let Err(error) = thread::Builder::new().name("spine-memory".into()).spawn(run) {
        tracing::warn!(%error, "free memory won't be returned to the system while this process is idle");
    }
}
