//! Life of the program: its start, its checks, changes of its values, and its stop.
//!
//! ```text
//!  new values ──► turn ──► validate ──► reload or restart ──► passes ──► applied
//!                  │          └──────────► refused ◄── back ◄── fails
//!                  └──► blocked
//! ```
//!
//! An instance that fails on its former values takes no turn, and its failure on the new ones blocks nobody. It goes back
//! only if the program has ever passed. If the former values don't start any more, they are tried again and again: the
//! program didn't end by itself, and a successor would start with the bad ones.

use std::{convert::Infallible, pin::pin, process::ExitStatus, time::Duration};

use rustix::process::Signal;
use spine_client::service::Status;
use spine_core::{ChangeStage, Index, ValueChange, health::BEFORE_BODY};
use tokio::{
    net::TcpStream,
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    Log, Run,
    check::Checker,
    files::Files,
    listing::Listing,
    program::{Program, validate},
    turn::{self, Turn},
    values::Values,
};
use crate::{
    claim::is_busy,
    exit::Failure,
    lock::{ENDING_SIGNALS, exit_of, number},
    signals::Signals,
};

/// Interval of the check after a start or a change, and of the looks at the queue by the next instance in it.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Interval of a check that has been failing for a while, unless `--interval` is shorter.
const FAILING_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which the check must fail before the values count as its cause.
const FAILING_FOR: Duration = Duration::from_secs(2);
/// Pause before a failing instance tries the same values again.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(30);
/// Bounds of the default of `--healthy-within`.
const HEALTHY_WITHIN_MIN: Duration = Duration::from_secs(10);
const HEALTHY_WITHIN_MAX: Duration = Duration::from_mins(10);
/// Longest wait for the ports of the upstreams before the program starts.
const UPSTREAMS_WITHIN: Duration = Duration::from_secs(5);

/// Reason for which the supervision ends.
pub(super) enum End {
    /// The user has sent this signal.
    Signal(Signal),
    /// The program has ended.
    Exited(ExitStatus),
    Failed(Failure),
}

pub(super) struct Supervisor<'a, 'b, 'c> {
    run: &'a Run,
    listing: &'a Listing<'a, 'b>,
    files: &'a mut Files,
    program: &'a mut Program<'c>,
    signals: Signals,
    newest: watch::Receiver<Values>,
    log: &'a Log<'b>,
    /// Values that the program runs on, unless it is trying others.
    applied: Values,
    /// Values that it was last given.
    loaded: Values,
    change: Option<ValueChange>,
    /// Values that were last tried while the check failed, and when that ended.
    tried: Option<(Index, Instant)>,
    health: Health,
}

/// Results of the check.
struct Health {
    /// Start of the program.
    started: Instant,
    /// Time from a start to the first pass. `None` if the program has never passed.
    startup: Option<Duration>,
    failing_since: Option<Instant>,
    /// True if callers may have the instance in their lists.
    is_served: bool,
    /// True once a failure was logged, until the check passes.
    has_warned: bool,
    output: String,
}

impl<'a, 'b, 'c> Supervisor<'a, 'b, 'c> {
    pub(super) fn new(
        run: &'a Run,
        listing: &'a Listing<'a, 'b>,
        files: &'a mut Files,
        program: &'a mut Program<'c>,
        signals: Signals,
        newest: watch::Receiver<Values>,
        log: &'a Log<'b>,
    ) -> Self {
        let applied = newest.borrow().clone();
        let health = Health {
            started: Instant::now(),
            startup: None,
            failing_since: None,
            is_served: false,
            has_warned: false,
            output: String::new(),
        };
        Self {
            run,
            listing,
            files,
            program,
            signals,
            newest,
            log,
            loaded: applied.clone(),
            applied,
            change: None,
            tried: None,
            health,
        }
    }

    /// Starts the program, and keeps it on the newest good values.
    pub(super) async fn run(&mut self) -> End {
        let Err(end) = self.supervise().await;
        end
    }

    async fn supervise(&mut self) -> Result<Infallible, End> {
        self.start().await?;
        let (checker, mut newest) = (Checker::new(&self.run.check, self.run.port), self.newest.clone());
        let mut next_check = Instant::now();
        loop {
            if self.is_off_its_values() {
                self.during(sleep(FAILING_FOR)).await?;
            } else if Instant::now() >= next_check {
                self.check(&checker).await?;
                next_check = Instant::now() + self.check_interval();
            }
            // A deleted source keeps its applied value.
            let values = self.applied.with(&newest.borrow_and_update());
            let pause = self.advance(values, &checker).await?;
            if self.is_off_its_values() {
                self.go_back(false, &checker).await?;
            }
            let until = pause.map_or(next_check, |pause| next_check.min(Instant::now() + pause));
            let _ = self.during(timeout_at(until, newest.changed())).await?;
        }
    }

    async fn start(&mut self) -> Result<(), End> {
        let failed = |problem: String| End::Failed(Failure::Other(problem));
        self.program.set_instance(self.listing.instance());
        self.program.set_private_files(self.files.private());
        let (values, staged) = (self.applied.clone(), self.files.stage(&self.applied).map_err(failed)?);
        self.files.place_missing().map_err(failed)?;
        self.during(validate(self.run, &values, staged)).await?.map_err(failed)?;
        self.files.commit().map_err(failed)?;
        // Many programs call their upstreams as they start.
        if let Some(upstream) = self.run.upstreams.first().filter(|_| self.listing.instance().is_some()) {
            let address = format!("127.0.0.1:{}", upstream.bind_port);
            let listens = async {
                while TcpStream::connect(&address).await.is_err() {
                    sleep(LOOK_EVERY / 4).await;
                }
            };
            let _ = self.during(timeout(UPSTREAMS_WITHIN, listens)).await?;
        }
        self.start_program(&values).map_err(End::Failed)
    }

    fn start_program(&mut self, values: &Values) -> Result<(), Failure> {
        self.health.started = Instant::now();
        self.health.failing_since = Some(self.health.started);
        self.program.start(values)
    }

    /// Awaits `work`, while it passes signals on and watches the program.
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, End> {
        let (mut work, mut node) = (pin!(work), self.listing.node.subscribe());
        loop {
            tokio::select! {
                biased;
                status = self.program.exit() => return Err(status.map_or_else(|error| End::Failed(error.into()), End::Exited)),
                signal = self.signals.next() => {
                    if ENDING_SIGNALS.contains(&signal) {
                        return Err(End::Signal(signal));
                    }
                    self.program.signal(signal);
                }
                _ = node.changed() => self.program.set_instance(self.listing.instance()),
                done = &mut work => return Ok(done),
            }
        }
    }

    /// Runs the check once, and reports its result.
    async fn check(&mut self, checker: &Checker<'_>) -> Result<(), End> {
        let Some(host) = self.listing.checked_host() else { return Ok(()) };
        let (status, output) = self.during(checker.run(&host)).await?;
        let health = &mut self.health;
        let is_served = status != Status::Critical;
        // The body of a response may have a secret, or differ each time.
        let output = self.loaded.redact(output.as_bytes());
        let output = output.lines().next().unwrap_or_default();
        let output = output.split_once(BEFORE_BODY).map_or(output, |(summary, _)| summary);
        self.listing.set_status(status, output);
        if is_served {
            health.startup.get_or_insert(health.started.elapsed());
            if !health.is_served {
                self.log.note("the check passes");
            }
            (health.failing_since, health.has_warned) = (None, false);
        } else if (health.failing_since.get_or_insert_with(Instant::now).elapsed() >= FAILING_FOR
            || health.is_served)
            && (!health.has_warned || health.output != output)
        {
            self.log.warn(format_args!("the check fails: {output}"));
            health.has_warned = true;
        }
        (health.is_served, health.output) = (is_served, output.to_owned());
        Ok(())
    }

    fn check_interval(&self) -> Duration {
        let interval = self.run.check.interval.max(LOOK_EVERY);
        match self.health.failing_since {
            Some(since) if since.elapsed() < HEALTHY_WITHIN_MIN => LOOK_EVERY,
            Some(_) => interval.min(FAILING_INTERVAL),
            None => interval,
        }
    }

    /// Takes the next step towards the newest values. Returns the time after which there may be another one.
    async fn advance(&mut self, newest: Values, checker: &Checker<'_>) -> Result<Option<Duration>, End> {
        let index = newest.index();
        if newest.has_content_of(&self.applied) {
            self.applied = newest;
            self.show(None);
            return Ok(None);
        }
        let is_refused = self.refusal().is_some_and(|refusal| refusal.index == index);
        let may_try = match self.health.failing_since {
            Some(since) => {
                let is_recent =
                    |(tried, at): (Index, Instant)| tried == index && at.elapsed() < TRY_AGAIN_AFTER;
                since.elapsed() >= FAILING_FOR && !self.tried.is_some_and(is_recent)
            }
            None => !is_refused,
        };
        if !may_try {
            // It must not hold up the instances behind it.
            self.show(self.refusal());
            return Ok(None);
        }
        if self.health.failing_since.is_none() {
            self.show(Some(ValueChange { stage: ChangeStage::Waiting, index }));
        }
        // A failing instance reads the list too: during an outage, that may be why it fails.
        let listing = self.listing;
        let Ok(peers) = self.during(listing.peers()).await? else { return Ok(Some(FAILING_INTERVAL)) };
        let turn = turn::decide(&peers, |peer| listing.is_own(peer), index);
        match turn {
            _ if self.health.failing_since.is_some() => self.try_values(newest, checker).await?,
            Turn::Go => self.try_values(newest, checker).await?,
            Turn::Unlisted => {
                self.listing.warn_if_hidden(&peers);
                return Ok(Some(LOOK_EVERY));
            }
            // Each further round takes at least that long.
            Turn::Wait(rounds) => {
                return Ok(Some(LOOK_EVERY + self.run.healthy_for.saturating_mul(rounds - 1)));
            }
            Turn::Blocked => {
                self.log.warn(format_args!(
                    "not trying the values of index {}, which another instance has refused",
                    index.0
                ));
                self.show(Some(ValueChange { stage: ChangeStage::Blocked, index }));
            }
        }
        Ok(Some(Duration::ZERO))
    }

    fn show(&mut self, change: Option<ValueChange>) {
        self.change = change;
        self.listing.set_values(&self.applied, change);
    }

    /// True if the program doesn't run on the applied values, after a change has failed.
    fn is_off_its_values(&self) -> bool {
        self.program.is_absent() || !self.loaded.has_content_of(&self.applied)
    }

    fn refusal(&self) -> Option<ValueChange> {
        self.change.filter(|change| change.stage.shows_refusal())
    }

    /// Applies new values, and goes back if the program fails on them.
    async fn try_values(&mut self, newest: Values, checker: &Checker<'_>) -> Result<(), End> {
        let (index, was_healthy) = (newest.index(), self.health.failing_since.is_none());
        let (at, mut shown) = (|stage| Some(ValueChange { stage, index }), self.refusal());
        // A bad key must not keep a new password from an instance that needs it.
        let with_secrets = self.applied.with(&newest.secrets());
        let is_needed = !was_healthy
            && !with_secrets.has_content_of(&self.applied)
            && !with_secrets.has_content_of(&newest);
        self.show(if was_healthy { at(ChangeStage::Applying) } else { shown });
        if self.apply(newest, &format!("the values of index {}", index.0), checker).await? {
            shown = None;
        } else if is_needed
            && self.apply(with_secrets, "the new secrets with the former keys", checker).await?
        {
            shown = at(ChangeStage::Refused);
        } else {
            if was_healthy {
                shown = at(ChangeStage::Refused);
                self.show(at(ChangeStage::Reverting));
            }
            if self.is_off_its_values() {
                let is_first_try = self.tried.is_none_or(|(tried, _)| tried != index);
                self.go_back(is_first_try, checker).await?;
            }
        }
        self.show(shown);
        self.tried = (!was_healthy).then(|| (index, Instant::now()));
        Ok(())
    }

    /// Validates values, which the log calls `name`, and gives them to the program. Returns true if it passes on them.
    async fn apply(&mut self, values: Values, name: &str, checker: &Checker<'_>) -> Result<bool, End> {
        self.log.note(format_args!("applying {name}"));
        let mut verdict = match self.files.stage(&values) {
            Ok(files) => match self.during(validate(self.run, &values, files)).await {
                // It was still on values that had failed.
                Err(End::Exited(status)) if self.is_off_its_values() => {
                    self.end_program(Signal::TERM).await?;
                    Err(format!("the program has ended with {status}"))
                }
                validated => validated?,
            },
            Err(problem) => Err(problem),
        };
        if verdict.is_ok() {
            verdict = self.load(&values, true, checker).await?;
        }
        self.files.discard();
        match &verdict {
            Ok(()) => {
                self.log.note(format_args!("applied {name}"));
                self.applied = values;
            }
            Err(problem) => self.log.warn(format_args!("refusing {name}: {problem}")),
        }
        Ok(verdict.is_ok())
    }

    /// Returns the program to the applied values. It may be absent afterwards.
    async fn go_back(&mut self, may_restart: bool, checker: &Checker<'_>) -> Result<(), End> {
        let former = self.applied.clone();
        self.log.note(format_args!("going back to the values of index {}", former.index().0));
        // A program that the new values have wedged may not reload.
        for may_reload in [true, false] {
            let is_restart = !may_reload || self.reload_signal(&former).is_none();
            let verdict = match self.files.stage(&former) {
                Ok(_) => self.load(&former, may_reload, checker).await?,
                Err(problem) => Err(problem),
            };
            let Err(problem) = verdict else { break };
            self.log.warn(format_args!("the former values fail too: {problem}"));
            if is_restart || !may_restart {
                break;
            }
        }
        Ok(())
    }

    /// Gives the program the staged values. The inner error says how it has failed on them.
    async fn load(
        &mut self,
        values: &Values,
        may_reload: bool,
        checker: &Checker<'_>,
    ) -> Result<Result<(), String>, End> {
        let can_go_back = self.health.startup.is_some();
        let problem = match self.switch_to(values, may_reload, checker).await {
            Ok(true) => return Ok(Ok(())),
            Ok(false) => return Ok(Err(format!("the check doesn't pass: {}", self.health.output))),
            Err(End::Exited(status)) if can_go_back => format!("the program has ended with {status}"),
            Err(End::Failed(failure)) if can_go_back => failure.line().unwrap_or_default(),
            Err(end) => return Err(end),
        };
        if !self.program.is_running() {
            self.drain(&problem).await?;
            self.health.failing_since.get_or_insert_with(Instant::now);
            self.end_program(Signal::TERM).await?;
        }
        Ok(Err(problem))
    }

    /// Signal by which the program can take these values. One that has never passed may not handle it yet.
    fn reload_signal(&mut self, values: &Values) -> Option<Signal> {
        let has_same_variables = !values.differ(&self.loaded, &self.run.variables);
        self.run
            .reload
            .filter(|_| has_same_variables && self.program.is_running() && self.health.startup.is_some())
    }

    /// Reloads or restarts the program with the staged values. Returns false if its check doesn't pass then.
    async fn switch_to(
        &mut self,
        values: &Values,
        may_reload: bool,
        checker: &Checker<'_>,
    ) -> Result<bool, End> {
        let reload = self.reload_signal(values).filter(|_| may_reload);
        if reload.is_none() {
            self.drain("the program is restarting").await?;
            self.end_program(Signal::TERM).await?;
        }
        self.files.commit().map_err(|problem| End::Failed(Failure::Other(problem)))?;
        self.loaded = values.clone();
        match reload {
            Some(signal) => self.program.signal(signal),
            None => self.start_program(values).map_err(End::Failed)?,
        }
        let Some(startup) = self.health.startup else { return Ok(true) };
        let within =
            self.run.healthy_within.unwrap_or((startup * 3).clamp(HEALTHY_WITHIN_MIN, HEALTHY_WITHIN_MAX));
        let (began, mut passing_since) = (Instant::now(), None);
        loop {
            self.during(sleep(LOOK_EVERY)).await?;
            self.check(checker).await?;
            if self.health.failing_since.is_some() {
                passing_since = None;
                if began.elapsed() >= within {
                    return Ok(false);
                }
            } else if passing_since.get_or_insert_with(Instant::now).elapsed() >= self.run.healthy_for {
                return Ok(true);
            }
        }
    }

    /// Takes the instance out of the lookups, and gives callers time to notice.
    async fn drain(&mut self, why: &str) -> Result<(), End> {
        self.listing.set_status(Status::Critical, why);
        if self.health.is_served && self.program.is_running() {
            self.during(sleep(self.run.drain_time)).await?;
        }
        self.health.is_served = false;
        Ok(())
    }

    /// Sends the signal, and waits until all processes of the program have ended.
    async fn end_program(&mut self, signal: Signal) -> Result<Option<ExitStatus>, End> {
        let until = Instant::now() + self.run.grace;
        if self.program.is_running() {
            self.program.signal(self.run.stop_signal.unwrap_or(signal));
            match self.during(tokio::time::sleep_until(until)).await {
                Ok(()) => self.log.warn(format_args!(
                    "killing the program, which hasn't ended within {:?}",
                    self.run.grace
                )),
                Err(End::Exited(_)) => {}
                Err(end) => return Err(end),
            }
        }
        let left = until.saturating_duration_since(Instant::now());
        self.program.end(left).await.map_err(|error| End::Failed(error.into()))
    }

    /// Takes the instance out of the traffic and ends the program. Returns the result of the command.
    pub(super) async fn stop(&mut self, end: End) -> Result<(), Failure> {
        let mut signal = if let End::Signal(signal) = end { signal } else { Signal::TERM };
        let why = if let End::Exited(status) = end {
            format!("the program has ended with {status}")
        } else {
            "the program is stopping".into()
        };
        // A further signal skips the drain, and then is passed on.
        let _ = self.drain(&why).await;
        let status = loop {
            match self.end_program(signal).await {
                Ok(status) => break status,
                Err(End::Signal(further)) => signal = further,
                Err(End::Exited(status)) => break Some(status),
                Err(End::Failed(failure)) => return Err(failure),
            }
        };
        match (end, status) {
            (End::Failed(failure), _) => Err(failure),
            (End::Signal(_), Some(status)) => exit_of(status),
            (End::Signal(signal), None) => Err(Failure::Command(128 + number(signal))),
            (End::Exited(status), _) => {
                self.log.note(why);
                if status.success() && self.run.socket().is_some_and(is_busy) {
                    let problem =
                        "a daemon still has its port, and isn't listed; run the program in the foreground";
                    return Err(Failure::Other(problem.into()));
                }
                exit_of(status)
            }
        }
    }
}
