//! Writes that fill the log, so that a fault of a disk has something to destroy. They are also a check of
//! their own.
//!
//! Each writer stores increasing numbers under its key, each in a value of many bytes. After the fault,
//! the stored number must not be below the last acknowledged one, nor above the last attempted one. A write
//! of unknown outcome may take effect after later ones, so the writer then continues with a new key.

use std::{
    collections::VecDeque,
    fmt::Write as _,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::endpoint::{Endpoint, Endpoints};

/// Prefix of the keys. No workload uses it.
const PREFIX: &str = "ballast/";

/// Writers that work in parallel, so that there is always a write in flight.
const WRITERS: usize = 3;

/// Size of a value, in bytes.
const VALUE_BYTES: usize = 48 * 1024;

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

    /// Reads every key through any server, and records the losses. No writer may be running.
    pub(super) fn check(&mut self, endpoints: &Endpoints) {
        let keys = self.state.keys.lock().clone();
        let keys = keys.into_iter().enumerate();
        let mut nodes: VecDeque<&Endpoint> = endpoints.nodes.iter().collect();
        // A key without an acknowledgement may hold anything that was attempted, or nothing.
        for (key, bounds) in keys.filter(|(_, bounds)| bounds.acknowledged > 0) {
            let Bounds { acknowledged, attempted } = bounds;
            match read(key, &mut nodes) {
                Some(found) if (acknowledged..=attempted).contains(&found) => {}
                Some(found) => self.losses.push(format!(
                    "{PREFIX}{key} holds {found}; {acknowledged} was acknowledged, {attempted} the last attempted"
                )),
                None => {
                    self.losses.push(format!("{PREFIX}{key} can't be read {READ_WITHIN:?} after the fault"));
                    return;
                }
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
            let answer = node.put(&path(key), value(number).as_bytes(), RESPONSE_TIMEOUT);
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

/// Returns a value with a number at its start. The bytes after it can't be compressed.
fn value(number: u64) -> String {
    let mut value = format!("{number} ");
    let mut noise = number;
    while value.len() < VALUE_BYTES {
        noise = noise.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(number | 1);
        let _ = write!(value, "{noise:016x}");
    }
    value
}

/// Reads the number under a key, with a linearizable read from the first server that responds; 0: the key is
/// absent. A server without a response is tried again last.
fn read(key: usize, nodes: &mut VecDeque<&Endpoint>) -> Option<u64> {
    let start = Instant::now();
    let path = format!("{}?raw&consistent", path(key));
    while start.elapsed() < READ_WITHIN {
        match nodes.front()?.get(&path, RESPONSE_TIMEOUT) {
            Ok(answer) if answer.is_success() => {
                return answer.text().split(' ').next().and_then(|number| number.parse().ok());
            }
            Ok(answer) if answer.status == 404 => return Some(0),
            _ => {
                nodes.rotate_left(1);
                thread::sleep(PAUSE);
            }
        }
    }
    None
}

fn path(key: usize) -> String {
    format!("/v1/kv/{PREFIX}{key}")
}
