//! Transparent huge pages, which would take a server past its memory limit.
//!
//! mimalloc turns them off before `main`, by a flag of the process that children inherit. A user's program must get the
//! flag as it was.

use std::sync::atomic::{AtomicBool, Ordering};

static WERE_ALLOWED: AtomicBool = AtomicBool::new(false);

#[cfg(target_os = "linux")]
#[used]
#[expect(
    unsafe_code,
    reason = "only a constructor runs before that of mimalloc, whose priority is above 100"
)]
// SAFETY: the section holds pointers to functions like this one, which makes one system call and allocates nothing.
#[unsafe(link_section = ".init_array.00099")]
static READ_FLAG: extern "C" fn() = {
    extern "C" fn read_flag() {
        WERE_ALLOWED
            .store(rustix::thread::transparent_huge_pages_are_disabled() == Ok(false), Ordering::Relaxed);
    }
    read_flag
};

/// Gives the flag its value from the start of the process. Called before another program may be started.
pub(crate) fn restore() {
    if WERE_ALLOWED.load(Ordering::Relaxed) {
        // The call is as old as the one that has read the flag.
        #[cfg(target_os = "linux")]
        let _ = rustix::thread::disable_transparent_huge_pages(false);
    }
}
