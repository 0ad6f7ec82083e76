//! An instance that stays registered while its program runs.
//!
//! ```no_run
//! # use spine_client::{Client, Registration};
//! # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
//! let service = client.serve(Registration::new("photo", "10.0.0.7", 8080)).await?;
//! tokio::signal::ctrl_c().await?;
//! service.stop().await?;
//! # Ok(())
//! # }
//! ```
//!
//! The guard adds two TTL checks to the instance. `alive` passes while the runtime that called
//! [`Client::serve`] runs, and the cluster removes the instance once that check has been critical for a while.
//! `status` has the program's own [`Status`], and never causes a removal. Their ids are unique to the guard.
//!
//! | event | result |
//! |---|---|
//! | a server fails, or the leader changes | reports go to another server, and the instance stays on its node |
//! | the runtime is stuck, or the program dies | the instance turns critical after [`ttl`](Serve::ttl), and is removed after [`remove_after`](Serve::remove_after) |
//! | the instance is missing after that, or after a restore | it is registered again at the next report |
//! | an operator deregisters it | the same, because the program still runs. A maintenance takes it out of the traffic, but ends with a deregistration, also that of [`stop`](ServiceGuard::stop) |
//! | very many instances die at once | the cluster holds them for a while: it removes none, and may serve them as passing |
//! | an operator begins a maintenance, or updates weights, tags or metadata | reports don't touch them |
//! | another process registers the same id | the guard leaves that instance alone ([`State::Replaced`]) |
//!
//! The credential needs only the right to write the service. If it may not read the instance's node, the guard
//! can't tell a successor from an earlier process that a restore has brought back, and waits until that one
//! is removed. Nor can it find a copy that a lost response has left on another node: it logs a warning, and the copy
//! expires. A registration that names its node leaves no copy.

mod instance;
mod keeper;
mod run;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use futures::future::BoxFuture;
use spine_proto::v1;
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    task::JoinHandle,
    time::sleep,
};

use self::{
    instance::Instance,
    keeper::{Keeper, Signals},
};
use crate::{
    Client, Registration,
    error::{Error, Result},
    limits::DURATION_MAX,
    runtime::{self, OwnedTask},
};

/// Shortest time to live. With less, an election would turn the instance critical.
const TTL_MIN: Duration = Duration::from_secs(1);
/// Time until the first report. It doubles up to the interval. Early reports mend the effect of a predecessor's
/// registration or deregistration that was still on its way.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// Bytes of a check's output that the cluster keeps.
const OUTPUT_BYTES_MAX: usize = 4 << 10;

impl Client {
    /// Registers an instance, and returns a guard that keeps it registered and reports its health. See
    /// [`service`](crate::service).
    ///
    /// The default id consists of service, address and port. Without an address or a port it also gets a random
    /// part, so that replicas don't replace each other. Checks of the registration stay as they are; the program
    /// reports those with a TTL itself.
    ///
    /// # Errors
    /// [`Error::Config`] outside of a tokio runtime, for a time to live below a second, for an address with a
    /// scheme, a port or a path, and for a registration with
    /// [`keep_other_checks`](Registration::keep_other_checks); and those of every write. If the call fails or is
    /// cancelled, an instance that it may have registered is removed in the background, with the retries of
    /// [`ServiceGuard::stop`].
    /// Unless the registration
    /// names its node, that needs the right to read nodes; without it the instance expires, and a warning is logged.
    pub fn serve(&self, registration: Registration) -> Serve {
        let timing = Timing {
            ttl: Duration::from_secs(15),
            remove_after: Duration::from_mins(1),
            drain: Duration::from_secs(2),
        };
        Serve { client: self.clone(), registration, timing, health: OwnHealth::default() }
    }
}

/// Settings of an instance that is not registered yet. Await it to get the [`ServiceGuard`].
#[derive(Clone, Debug)]
#[must_use = "nothing is registered until this is awaited"]
pub struct Serve {
    client: Client,
    registration: Registration,
    timing: Timing,
    health: OwnHealth,
}

impl Serve {
    /// Sets the time without a report after which the instance is critical. The guard reports three times in
    /// it. Default: 15 s; minimum: 1 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.timing.ttl = ttl.min(DURATION_MAX);
        self
    }

    /// Sets the further time without a report after which the cluster removes the instance. Zero means never.
    /// Default: 1 min.
    pub fn remove_after(mut self, time: Duration) -> Self {
        self.timing.remove_after = time.min(DURATION_MAX);
        self
    }

    /// Sets the time for which a stopping instance stays registered without new traffic. Default: 2 s.
    pub fn drain(mut self, time: Duration) -> Self {
        self.timing.drain = time.min(DURATION_MAX);
        self
    }

    /// Sets the first status, for a program that isn't ready yet. Default: passing.
    pub fn status(mut self, status: Status, output: impl Into<String>) -> Self {
        self.health = OwnHealth::new(status, &output.into());
        self
    }

    async fn start(self) -> Result<ServiceGuard> {
        let Self { client, registration, timing, health } = self;
        let program = Handle::try_current().map_err(|_| {
            Error::Config(
                "a service needs a tokio runtime whose health it reports: call serve within one".into(),
            )
        })?;
        if timing.ttl < TTL_MIN {
            return Err(Error::Config(format!("the time to live of a service must be at least {TTL_MIN:?}")));
        }
        let instance = Instance::new(client, registration, timing)?;
        let id = instance.id().to_owned();
        let signals = watch::Sender::new(Signals {
            pulse: Instant::now(),
            health,
            meta: OwnMeta::new(),
            is_stopping: false,
        });
        let (state, states) = watch::channel(State::Stopped);
        let (report, registered) = oneshot::channel();
        let keeper = Keeper::new(instance, timing, signals.subscribe(), state);
        // The guard exists before the wait, so that a cancelled call ends like a dropped guard.
        let guard = ServiceGuard {
            id,
            keeper: runtime::background()?.spawn(keeper.run(report)),
            _pulses: OwnedTask(program.spawn(pulse(signals.clone(), timing.interval()))),
            signals,
            states,
        };
        registered.await.unwrap_or_else(|_| Err(keeper_failed()))?;
        Ok(guard)
    }
}

impl IntoFuture for Serve {
    type Output = Result<ServiceGuard>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.start())
    }
}

/// Registered instance of this program. Dropping it, on any thread, drains and deregisters the instance in the
/// background. A program that is about to exit calls [`stop`](Self::stop), which waits for that.
#[derive(Debug)]
#[must_use = "the instance is deregistered when the guard is dropped"]
pub struct ServiceGuard {
    id: String,
    signals: watch::Sender<Signals>,
    states: watch::Receiver<State>,
    keeper: JoinHandle<Result<()>>,
    _pulses: OwnedTask,
}

impl ServiceGuard {
    /// Id of the instance.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Sets the program's own status, with a text for people, which is cut at 4 KiB. A change is reported at
    /// once, in the background.
    pub fn set_status(&self, status: Status, output: impl Into<String>) {
        let health = OwnHealth::new(status, &output.into());
        self.signals
            .send_if_modified(|signals| std::mem::replace(&mut signals.health, health) != signals.health);
    }

    /// Sets pairs of the instance's metadata, and removes those without a value, in one write in the background. The
    /// guard keeps them so, also if it registers the instance again.
    pub fn set_meta<'a>(&self, pairs: impl IntoIterator<Item = (&'a str, Option<String>)>) {
        self.signals.send_if_modified(|signals| {
            let before = signals.meta.clone();
            signals.meta.extend(pairs.into_iter().map(|(key, value)| (key.to_owned(), value)));
            signals.meta != before
        });
    }

    /// Result of the latest report.
    pub fn state(&self) -> State {
        self.states.borrow().clone()
    }

    /// Subscribes to [`state`](Self::state). A receiver sees the latest value, not each one.
    pub fn changes(&self) -> watch::Receiver<State> {
        self.states.clone()
    }

    /// Turns the instance critical, waits for the [drain time](Serve::drain), and deregisters it. Keep serving
    /// until this returns, and then let the running requests finish. If the call is cancelled, the rest happens
    /// in the background. An instance that another process has registered meanwhile stays.
    ///
    /// # Errors
    /// Those of every write. While the process lives, the removal is then retried in the background until the
    /// instance would have expired, or for an hour if it never does.
    pub async fn stop(mut self) -> Result<()> {
        self.begin_stop();
        (&mut self.keeper).await.unwrap_or_else(|_| Err(keeper_failed()))
    }

    fn begin_stop(&self) {
        self.signals.send_modify(|signals| signals.is_stopping = true);
    }
}

impl Drop for ServiceGuard {
    fn drop(&mut self) {
        self.begin_stop();
    }
}

/// Health of a program, in its own judgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Status {
    /// It works.
    #[default]
    Passing,
    /// It works with problems. Only callers that accept warnings send it requests.
    Warning,
    /// It must get no requests.
    Critical,
}

impl From<Status> for v1::Status {
    fn from(status: Status) -> Self {
        match status {
            Status::Passing => Self::Passing,
            Status::Warning => Self::Warning,
            Status::Critical => Self::Critical,
        }
    }
}

/// State of a [`ServiceGuard`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// The instance is registered, and the latest report has arrived.
    Registered {
        /// Node of the instance.
        node: String,
    },
    /// The latest report or registration has failed. The guard keeps trying.
    Failing(Error),
    /// The program's runtime hasn't run the guard's task for the time to live, so nothing is reported.
    Stalled,
    /// Another process has registered the same id. The guard registers again when that instance is gone, or has
    /// been critical for [`remove_after`](Serve::remove_after).
    Replaced,
    /// The guard was stopped or dropped, and takes the instance out of the traffic.
    Draining,
    /// The guard has ended.
    Stopped,
}

#[derive(Clone, Copy, Debug)]
struct Timing {
    ttl: Duration,
    remove_after: Duration,
    drain: Duration,
}

impl Timing {
    /// Time between two reports.
    fn interval(self) -> Duration {
        self.ttl / 3
    }
}

/// Metadata that the program has set or removed since its registration.
type OwnMeta = BTreeMap<String, Option<String>>;

/// Status and output that the program has set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct OwnHealth {
    status: Status,
    output: String,
}

impl OwnHealth {
    /// Cuts the output as the cluster would, because a request that is too large is never delivered.
    fn new(status: Status, output: &str) -> Self {
        Self { status, output: output[..output.floor_char_boundary(OUTPUT_BYTES_MAX)].to_owned() }
    }
}

/// Shows that the runtime of this task runs. Each pulse causes one report.
async fn pulse(signals: watch::Sender<Signals>, interval: Duration) {
    let mut pause = FIRST_PAUSE;
    loop {
        sleep(pause.min(interval)).await;
        pause = pause.saturating_mul(2);
        signals.send_modify(|signals| signals.pulse = Instant::now());
    }
}

fn keeper_failed() -> Error {
    Error::Unknown("the task that keeps the instance registered has panicked".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_output_is_cut_between_characters() {
        assert_eq!(OwnHealth::new(Status::Critical, &"€".repeat(1 << 20)).output.len(), 4095);
    }
}
