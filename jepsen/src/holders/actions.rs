//! Files in which holders note their actions, and the holder that uses the Rust client.
//!
//! A holder appends a line `FIRST NOW FENCE` for each action: the time of its term's first action, that of this
//! one, and its fencing number or `-`. So a holder that the machine has stalled isn't taken for one that has
//! stepped down. The files don't pass the network, and the times are microseconds of the monotonic clock, which
//! all processes share.
//!
//! A holder releases its lock after [`TURN`] if its [`turns_marker`] exists. It looks after each action.

use std::{
    collections::BTreeMap,
    error::Error,
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};
use spine_client::Client;
use tokio::time::{sleep, timeout};

use super::record::{Side, Term};
use crate::clock::Micros;

/// Time between two actions.
const PAUSE: Duration = Duration::from_millis(100);
/// Time before the next attempt to take the lock.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Length of a term while holders take turns.
const TURN: Duration = Duration::from_secs(1);

/// Returns the machine's monotonic time.
pub(super) fn now() -> Micros {
    let time = Duration::try_from(clock_gettime(ClockId::Monotonic)).expect("the clock isn't negative");
    Micros(0).after(time)
}

/// Returns the file whose existence makes the holder with this file of actions take turns.
pub(super) fn turns_marker(actions: &Path) -> PathBuf {
    actions.with_added_extension("turns")
}

/// Reads the terms of one program. A program that has never acted has no file.
pub(super) fn terms(file: &Path, side: Side) -> Vec<Term> {
    let text = fs::read_to_string(file).unwrap_or_default();
    let action = |line: &str| {
        // The last line may be incomplete.
        let mut numbers = line.strip_suffix('\n')?.split(' ').map(|word| word.parse().ok());
        let (first, last) = (Micros(numbers.next()??), Micros(numbers.next()??));
        Some(Term { side, first, last, fence: numbers.next()? })
    };
    let mut terms = BTreeMap::new();
    for term in text.split_inclusive('\n').filter_map(action) {
        terms.insert(term.first, term);
    }
    terms.into_values().collect()
}

/// Takes a lock with the Rust client again and again, and acts while it holds it.
///
/// # Errors
/// The file can't be written, or the addresses are invalid.
#[expect(clippy::print_stderr, reason = "the log of this process")]
pub fn hold(file: &Path, lock: &str, addresses: &str) -> Result<(), Box<dyn Error>> {
    let turns = turns_marker(file);
    let mut file = File::options().create(true).append(true).open(file)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let client = Client::connect(addresses)?;
        loop {
            match client.lock(lock.to_owned()).acquire().await {
                Ok(guard) => {
                    let first = now();
                    let mut at = first;
                    // An action counts only if the lock outlasts it, so a stalled process can't appear to
                    // act late.
                    loop {
                        if let Ok(lost) = timeout(PAUSE, guard.lost()).await {
                            eprintln!("lost at {}: {lost:?}", now());
                            break;
                        }
                        file.write_all(format!("{} {} {}\n", first.0, at.0, guard.fence()).as_bytes())?;
                        if at.since(first) >= TURN && turns.exists() {
                            break;
                        }
                        at = now();
                    }
                }
                Err(error) => eprintln!("not acquired at {}: {error}", now()),
            }
            sleep(RETRY_PAUSE).await;
        }
    })
}
