//! Writes that fill the log, so that a fault of a disk has something to destroy. They are also a check of
//! their own.
//!
//! Each writer stores increasing numbers under its key. After the fault, the stored number must not be below
//! the last acknowledged one, nor above the last attempted one. A write of unknown outcome may take effect
//! after later ones, so the writer then continues with a new key.
//!
//! Before each number it sends a large value for one of a few keys, on the condition that the key is absent.
//! All of these are logged, but the state and its history grow only by the first ones. So a run can be long.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde::Deserialize;
use spine_testbed::wait;

use crate::endpoint::{Endpoint, Endpoints};

/// Prefixes of the keys with numbers, and of those with large values. No workload uses them.
const PREFIX: &str = "ballast/number/";
const LARGE_PREFIX: &str = "ballast/large/";

/// Writers that work in parallel, so that there is always a write in flight.
const WRITERS: usize = 3;

/// Size of a large value, in bytes.
const VALUE_BYTES: usize = 128 * 1024;

/// Keys with large values. With 8 MiB, a checkpoint or a snapshot takes long enough for a fault to hit it.
const LARGE_KEYS: u64 = 64;

/// Time limit for the response to a request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for the cluster to respond to a read after a fault.
const READ_WITHIN: Duration = Duration::from_secs(20);

/// Pause after a failed attempt.
const PAUSE: Duration = Duration::from_millis(100);

/// Writes of the whole run, and their losses.
#[derive(Debug, Default)]
pub(super) struct Ballast {
    state: Arc<SharedState>,
    losses: Vec<String>,
    /// Number of keys at the last check. Each writer adds one.
    checked: usize,
}

/// State that all writers share.
#[derive(Debug, Default)]
struct SharedState {
    keys: Mutex<Vec<Bounds>>,
    in_flight: AtomicUsize,
}

/// Bounds of the number under a key; 0: the key may be absent.
#[derive(Clone, Copy, Debug, Default)]
struct Bounds {
    acknowledged: u64,
    attempted: u64,
}

/// Running writers. Dropping it stops them.
#[derive(Debug)]
pub(super) struct RunningWriters {
    stopped: Arc<AtomicBool>,
    state: Arc<SharedState>,
    threads: Vec<JoinHandle<()>>,
}

impl Ballast {
    /// Starts writers. They work until the returned handle is dropped.
    pub(super) fn write_to(&self, endpoints: &Endpoints) -> RunningWriters {
        let stopped = Arc::new(AtomicBool::new(false));
        let threads = (0..WRITERS).map(|writer| {
            let (state, stopped, nodes) =
                (Arc::clone(&self.state), Arc::clone(&stopped), endpoints.nodes.clone());
            thread::spawn(move || {
                for node in nodes.iter().cycle().skip(writer) {
                    if stopped.load(SeqCst) {
                        break;
                    }
                    state.write(node, &stopped);
                }
            })
        });
        RunningWriters { threads: threads.collect(), state: Arc::clone(&self.state), stopped }
    }

    /// Records the losses, if writers ran since the last call. None may be running.
    pub(super) fn check(&mut self, endpoints: &Endpoints) {
        let keys = self.state.keys.lock().clone();
        if std::mem::replace(&mut self.checked, keys.len()) == keys.len() {
            return;
        }
        let Some(numbers) = wait::until(READ_WITHIN, || endpoints.nodes.iter().find_map(read)) else {
            return self.losses.push(format!("{PREFIX} can't be read {READ_WITHIN:?} after the fault"));
        };
        for (key, Bounds { acknowledged, attempted }) in keys.into_iter().enumerate() {
            let found = numbers.get(&format!("{PREFIX}{key}")).copied().unwrap_or_default();
            if !(acknowledged..=attempted).contains(&found) {
                self.losses.push(format!(
                    "{PREFIX}{key} holds {found}; {acknowledged} was acknowledged, {attempted} the last attempted"
                ));
            }
        }
    }

    /// Returns the losses since the last call.
    pub(super) fn losses(&mut self) -> Vec<String> {
        std::mem::take(&mut self.losses)
    }
}

impl RunningWriters {
    /// Stops the writers after their current write.
    pub(super) fn end(&self) {
        self.stopped.store(true, SeqCst);
    }

    /// Returns whether a write was sent and has no response yet. Waits a moment for one.
    pub(super) fn in_flight(&self) -> bool {
        let start = Instant::now();
        while start.elapsed() < PAUSE {
            if self.state.in_flight.load(SeqCst) > 0 {
                return true;
            }
        }
        false
    }
}

impl Drop for RunningWriters {
    fn drop(&mut self) {
        self.end();
        for thread in self.threads.drain(..) {
            // If it panicked, its message is already on standard error.
            let _ = thread.join();
        }
    }
}

impl SharedState {
    /// Writes to a new key through this server, until it is told to stop or an outcome is unknown.
    fn write(&self, node: &Endpoint, stopped: &AtomicBool) {
        let key = {
            let mut keys = self.keys.lock();
            keys.push(Bounds::default());
            keys.len() - 1
        };
        for number in 1.. {
            if stopped.load(SeqCst) {
                return;
            }
            self.keys.lock()[key].attempted = number;
            self.in_flight.fetch_add(1, SeqCst);
            let large = format!("/v1/kv/{LARGE_PREFIX}{}?cas=0", number % LARGE_KEYS);
            let answer = node.put(&large, LARGE_VALUE.as_bytes(), RESPONSE_TIMEOUT).and_then(|_| {
                node.put(&format!("/v1/kv/{PREFIX}{key}?flags={number}"), &[], RESPONSE_TIMEOUT)
            });
            self.in_flight.fetch_sub(1, SeqCst);
            match answer {
                Ok(answer) if answer.is_success() && answer.text().trim() == "true" => {
                    self.keys.lock()[key].acknowledged = number;
                }
                _ => return thread::sleep(PAUSE),
            }
        }
    }
}

/// Digits that compression can only halve.
static LARGE_VALUE: LazyLock<String> = LazyLock::new(|| {
    let (mut value, mut noise) = (String::new(), 1_u64);
    while value.len() < VALUE_BYTES {
        noise = noise.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        let _ = write!(value, "{noise:016x}");
    }
    value
});

/// Key with a number, as Consul's API lists it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    key: String,
    flags: u64,
}

/// Reads all numbers by their keys, with a linearizable read.
fn read(node: &Endpoint) -> Option<BTreeMap<String, u64>> {
    let answer = node.get(&format!("/v1/kv/{PREFIX}?recurse&consistent"), RESPONSE_TIMEOUT).ok()?;
    let rows: Vec<Row> =
        if answer.status == 404 { Vec::new() } else { serde_json::from_slice(&answer.body).ok()? };
    Some(rows.into_iter().map(|row| (row.key, row.flags)).collect())
}
