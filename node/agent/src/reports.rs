//! Newest status of each check on this host, and its way to the catalog.
//!
//! A status is reported whenever the catalog has another one. So it returns after a restore, and after a time
//! without servers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use spine_consul::{
    host::{ProbeReport, path},
    offer::Put,
};
use spine_core::{
    Check, CheckId, CheckKind, Index, Status, Ttl, catalog::HostRowId, health::expired_output,
    limits::HOST_TIMED_TTL_MIN,
};
use spine_replica::probe::OUTPUT_REPORT_INTERVAL;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

use super::{
    catalog::Catalog,
    host::{ANSWER_TIME, Host, RETRY_DELAY, Waiting},
    servers::{Answer, Lane, NoAnswer, ServerRequest, Verdict},
};

/// Reports that are sent at the same time.
const CONCURRENT_REPORTS: usize = 4;
/// Longest time between two looks at results that the catalog has.
const IDLE_TIME: Duration = Duration::from_mins(1);
/// Shortest one, because each reads all results.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// Result of a probe or a script, or a program's report.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct CheckResult {
    pub(super) status: Status,
    pub(super) output: Arc<str>,
    at: Instant,
    /// Probe that found it. `None` for a TTL check.
    probe: Option<CheckKind>,
}

impl CheckResult {
    /// Report to a TTL check.
    pub(super) fn new(status: Status, output: Arc<str>, at: Instant) -> Self {
        Self { status, output, at, probe: None }
    }

    pub(super) fn of_probe(self, probe: CheckKind) -> Self {
        Self { probe: Some(probe), ..self }
    }

    /// True if this says something about a check of this kind now.
    pub(super) fn holds_for(&self, kind: &CheckKind, now: Instant) -> bool {
        match kind {
            CheckKind::Ttl(ttl) => {
                self.probe.is_none() && (self.status == Status::Critical || now < self.at + ttl.duration())
            }
            probe => self.probe.as_ref() == Some(probe),
        }
    }
}

/// Newest result of each check.
#[derive(Default)]
pub(super) struct CheckResults {
    entries: Mutex<BTreeMap<CheckId, Entry>>,
    news: Notify,
}

struct Entry {
    result: CheckResult,
    /// False for a heartbeat that no server has got.
    is_sent: bool,
    /// Time until which the same status isn't sent again. The catalog that shows it is still on its way.
    quiet_until: Instant,
    /// Time from which a changed output alone is worth a report.
    output_at: Instant,
    /// Output that a server has last accepted, and the version of the row before that. A changed output alone
    /// makes no new version for minutes, so the known row lacks it.
    reported: Option<(Index, Arc<str>)>,
    age: Age,
    attempts: Attempts,
}

/// Reports of a program to a TTL check, whatever their outcome. A program that waits for a server hasn't missed one.
#[derive(Clone, Copy, Default)]
struct Attempts {
    open: usize,
    last_ended: Option<Instant>,
}

/// Report of a program that waits for its response.
pub(super) struct OpenReport<'a> {
    results: &'a CheckResults,
    check: CheckId,
}

impl Drop for OpenReport<'_> {
    fn drop(&mut self) {
        if let Some(Entry { attempts, .. }) = self.results.entries.lock().get_mut(&self.check) {
            *attempts = Attempts { open: attempts.open.saturating_sub(1), last_ended: Some(Instant::now()) };
        }
    }
}

/// What is known about the time of a report to a TTL check.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Age {
    /// The agent has seen the report.
    Known,
    /// It comes from the catalog, and may be about to expire. Only a row that is registered anew gets it.
    Unknown,
    /// Its time has passed. A row that passes again, as after a restore, is made critical, but only once: its
    /// program may report to a server now.
    Expired,
}

impl CheckResults {
    pub(super) fn set(&self, id: CheckId, result: CheckResult, is_sent: bool) {
        let now = Instant::now();
        let mut entries = self.entries.lock();
        let before = entries.get(&id);
        let is_news = before.is_none_or(|before| before.result.status != result.status) || !is_sent;
        let quiet_until = match before {
            _ if is_sent && result.probe.is_none() => now + RETRY_DELAY,
            Some(before) if !is_news => before.quiet_until,
            Some(_) | None => now,
        };
        let output_at = before.map_or(now + OUTPUT_REPORT_INTERVAL, |before| before.output_at);
        let reported = before.and_then(|before| before.reported.clone());
        let has_new_output = before.is_some_and(|before| before.result.output != result.output);
        let attempts = before.map_or_default(|before| before.attempts);
        entries.insert(
            id,
            Entry { result, is_sent, quiet_until, output_at, reported, age: Age::Known, attempts },
        );
        if is_news || has_new_output {
            self.news.notify_one();
        }
    }

    /// Keeps a TTL check from being called missed until the result is dropped.
    pub(super) fn begin_report(&self, check: CheckId) -> OpenReport<'_> {
        if let Some(entry) = self.entries.lock().get_mut(&check) {
            entry.attempts.open += 1;
        }
        OpenReport { results: self, check }
    }

    /// Sets the time at which the last report to a TTL check is sent. `None` if the servers have it.
    pub(super) fn send_at(&self, id: &CheckId, at: Option<Instant>) {
        if let Some(entry) = self.entries.lock().get_mut(id) {
            (entry.is_sent, entry.quiet_until) = (at.is_none(), at.unwrap_or_else(Instant::now));
            self.news.notify_one();
        }
    }

    /// Takes over the heartbeats that an earlier run of the agent has sent, so that they outlast a restore.
    fn adopt(&self, catalog: &Catalog) {
        let now = Instant::now();
        for (id, row) in &catalog.checks {
            let is_ttl = matches!(row.definition.kind, CheckKind::Ttl(_)) && !row.details.host_lease;
            if is_ttl && row.status != Status::Critical {
                let result = CheckResult::new(row.status, row.output.clone(), now);
                let entry = Entry {
                    result,
                    is_sent: true,
                    quiet_until: now,
                    output_at: now,
                    reported: None,
                    age: Age::Unknown,
                    attempts: Attempts::default(),
                };
                self.entries.lock().entry(id.clone()).or_insert(entry);
            }
        }
    }

    pub(super) fn get(&self, id: &CheckId) -> Option<CheckResult> {
        self.entries.lock().get(id).map(|entry| entry.result.clone())
    }

    pub(super) fn retain(&self, is_kept: impl Fn(&CheckId) -> bool) {
        self.entries.lock().retain(|id, _| is_kept(id));
    }

    /// Results that the catalog lacks, with their rows.
    fn due(&self, catalog: &Catalog, now: Instant) -> Vec<(Arc<Check>, CheckResult)> {
        let mut entries = self.entries.lock();
        let clock = ReportClock::of(catalog, now);
        entries.retain(|id, entry| catalog.checks.get(id).is_none_or(|row| entry.update(row, clock)));
        let due = entries.iter().filter_map(|(id, entry)| {
            let row = catalog.checks.get(id)?;
            entry.is_due(row, now).then(|| (row.clone(), entry.result.clone()))
        });
        due.collect()
    }

    /// Time at which a result may become due, unless the results or the catalog change before.
    fn next_look(&self, catalog: &Catalog, now: Instant) -> Instant {
        let entries = self.entries.lock();
        let clock = ReportClock::of(catalog, now);
        let times = entries.iter().filter_map(|(id, entry)| entry.next_look(catalog.checks.get(id)?, clock));
        times.fold(now + IDLE_TIME, Instant::min).max(now + LOOK_PAUSE)
    }

    /// Delays the next attempt to send the result of a probe. A heartbeat can't wait, and another status doesn't.
    fn pause(&self, id: &CheckId, sent: &CheckResult, time: Duration) {
        let mut entries = self.entries.lock();
        if let Some(entry) =
            entries.get_mut(id).filter(|it| it.result.status == sent.status && sent.probe.is_some())
        {
            entry.quiet_until = Instant::now() + time;
        }
    }

    fn record_attempt(&self, row: &Check, sent: &CheckResult, is_accepted: bool) {
        let id = &row.definition.id;
        let now = Instant::now();
        let mut entries = self.entries.lock();
        let Some(entry) = entries.get_mut(id).filter(|entry| entry.result.status == sent.status) else {
            return;
        };
        entry.quiet_until = now + RETRY_DELAY;
        if is_accepted && entry.age == Age::Expired && row.status != sent.status {
            entries.remove(id);
        } else if is_accepted {
            entry.is_sent |= entry.result == *sent;
            entry.output_at = now + OUTPUT_REPORT_INTERVAL;
            entry.reported = Some((row.modify_index, sent.output.clone()));
        }
    }
}

/// Present time, and the side that notices a missed report to a short TTL check.
#[derive(Clone, Copy)]
struct ReportClock {
    now: Instant,
    is_left_to_agent: bool,
}

impl ReportClock {
    fn of(catalog: &Catalog, now: Instant) -> Self {
        Self { now, is_left_to_agent: catalog.leaves_misses_to_agent() }
    }
}

impl Entry {
    /// Lets a report to a TTL check age. Returns false if it says nothing any more.
    fn update(&mut self, row: &Check, clock: ReportClock) -> bool {
        let CheckKind::Ttl(ttl) = row.definition.kind else { return true };
        let is_old = clock.now >= self.old_at(ttl, clock);
        match self.age {
            Age::Known if is_old => {
                // A failure that the program has reported is still sent, because a hold may serve its instance.
                if self.result.status != Status::Critical {
                    let output = expired_output(&self.result.output);
                    self.result = CheckResult::new(Status::Critical, output.into(), clock.now);
                    self.is_sent = true;
                }
                self.age = Age::Expired;
                true
            }
            Age::Unknown => {
                !is_old && (row.status == self.result.status || row.modify_index == row.create_index)
            }
            Age::Known | Age::Expired => true,
        }
    }

    fn is_due(&self, row: &Check, now: Instant) -> bool {
        self.due_at(row, now).is_some_and(|at| now >= at)
    }

    /// Time from which the result is to be sent. `None` if the row has it, or it says nothing about the row.
    fn due_at(&self, row: &Check, now: Instant) -> Option<Instant> {
        let CheckResult { status, output, probe, .. } = &self.result;
        let stored = match &self.reported {
            Some((version, reported)) if *version == row.modify_index => reported,
            Some(_) | None => &row.output,
        };
        let has_new_output = probe.is_some() && stored != output;
        if !self.result.holds_for(&row.definition.kind, now) {
            None
        } else if row.status != *status || !self.is_sent || has_new_output && stored.is_empty() {
            Some(self.quiet_until)
        } else {
            has_new_output.then(|| self.quiet_until.max(self.output_at))
        }
    }

    fn next_look(&self, row: &Check, clock: ReportClock) -> Option<Instant> {
        let old_at = match row.definition.kind {
            CheckKind::Ttl(ttl) if self.age != Age::Expired => Some(self.old_at(ttl, clock)),
            _ => None,
        };
        // A result that is due already has just failed to be sent.
        let due_at = self.due_at(row, clock.now).map(|at| at.max(clock.now + RETRY_DELAY));
        due_at.into_iter().chain(old_at).min()
    }

    /// Time after which a report to a TTL check says nothing.
    fn old_at(&self, ttl: Ttl, clock: ReportClock) -> Instant {
        // The servers' time began with their response, and they end it first.
        let after_servers = self.result.at + ttl.duration() + ANSWER_TIME;
        if !clock.is_left_to_agent || ttl >= HOST_TIMED_TTL_MIN || self.age != Age::Known {
            return after_servers;
        }
        let heard = if self.attempts.open > 0 { Some(clock.now) } else { self.attempts.last_ended };
        let heard = heard.map_or(self.result.at, |heard| heard.max(self.result.at));
        after_servers.min(heard + ttl.duration())
    }
}

/// Reports results while the host is registered, until it is dropped.
pub(super) async fn run(host: Arc<Host>) {
    let mut catalog = host.catalog.subscribe();
    let (mut waiting, mut failures) = (Waiting::default(), 0);
    if let Ok(Some(first)) = catalog.wait_for(Option::is_some).await.map(|first| first.clone()) {
        host.results.adopt(&first);
    }
    loop {
        let can_report = can_report(&host);
        let due =
            if can_report { host.results.due(&host.known_catalog(), Instant::now()) } else { Vec::new() };
        let (held, due): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|(row, result)| awaits_renewal(&host, row, result));
        if !held.is_empty() {
            // The renewal goes in their place, so it must not wait for this host's turn to reconnect.
            host.servers.await_turn(Lane::Agent).await;
        }
        let sent =
            stream::iter(due).map(async |(row, result)| (send(&host, &row, &result).await, row, result));
        let mut sent = sent.buffer_unordered(CONCURRENT_REPORTS);
        while let Some((answer, row, result)) = sent.next().await {
            let is_accepted = answer.as_ref().is_ok_and(|answer| answer.status.is_success());
            host.results.record_attempt(&row, &result, is_accepted);
            match answer {
                Ok(answer) if answer.status == http::StatusCode::FORBIDDEN => {
                    waiting.because("can't report the status of a check", answer.text());
                }
                // The check has another definition now, or it is gone. The next catalog will say so.
                Ok(answer) if !answer.verdict().is_transient() => failures = 0,
                Ok(answer)
                    if matches!(answer.verdict(), Verdict::Busy | Verdict::Full)
                        || host.servers.are_busy() =>
                {
                    failures += 1;
                    let delay = host.servers.ask(|uplink, _| uplink.retry_delay(failures));
                    host.results.pause(&row.definition.id, &result, delay);
                    break;
                }
                Ok(_) | Err(_) => break,
            }
        }
        drop(sent);
        let (known, now) = (host.known_catalog(), Instant::now());
        // Nothing wakes this task when a server returns, or when the offers change.
        let next = if can_report && known.is_complete {
            host.results.next_look(&known, now)
        } else {
            now + RETRY_DELAY
        };
        drop(known);
        tokio::select! {
            _ = catalog.changed() => {}
            () = host.results.news.notified() => {}
            () = sleep_until(next) => {}
        }
    }
}

/// False while a report would fail, or take a turn that the host's lease needs.
pub(super) fn can_report(host: &Host) -> bool {
    host.presence.borrow().is_registered()
        && !host.servers.are_lost()
        && !host.repeats.timing.lock().holds_reports(Instant::now())
}

/// True for an unchanged status that the next renewal carries to overloaded servers.
fn awaits_renewal(host: &Host, row: &Check, result: &CheckResult) -> bool {
    row.status == result.status
        && host.servers.may_be_overloaded()
        && host.repeats.timing.lock().awaits_renewal(&HostRowId::Check(row.definition.id.clone()))
}

pub(super) async fn send(host: &Host, row: &Check, result: &CheckResult) -> Result<Answer, NoAnswer> {
    let id = &row.definition.id;
    let lane = if host.servers.are_busy() { Lane::Background } else { Lane::Agent };
    if result.probe.is_some() {
        let report = ProbeReport {
            check: id.to_string(),
            since: row.definition_index.0,
            status: result.status.as_str().to_owned(),
            output: result.output.to_string(),
        };
        return host.call(ServerRequest { lane, ..ServerRequest::put_json(path::REPORT, &report) }).await;
    }
    host.call(ServerRequest { lane, ..Put::report(id, result.status, &result.output).into() }).await
}

#[cfg(test)]
mod tests {
    use spine_consul::offer::CheckOffer;
    use tokio::time::advance;

    use super::*;
    use crate::checks::row_of;

    fn catalog(check: &str, status: Status) -> Catalog {
        let offer = CheckOffer::decode(check.as_bytes()).unwrap();
        let row = Check {
            status,
            output: "old".into(),
            ..row_of(&spine_core::NodeName::parse("h").unwrap(), &offer)
        };
        Catalog { checks: [(row.definition.id.clone(), row.into())].into(), ..Catalog::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_is_sent_once_and_again_after_a_restore_but_never_after_its_time() {
        let check = r#"{"Name": "c", "TTL": "10s"}"#;
        let (id, results) = (CheckId::parse("c").unwrap(), CheckResults::default());
        let due = |status| results.due(&catalog(check, status), Instant::now()).len();
        let heartbeat = CheckResult::new(Status::Passing, "ok".into(), Instant::now());
        results.set(id.clone(), heartbeat.clone(), false);
        assert_eq!(due(Status::Passing), 1);
        let row = catalog(check, Status::Passing).checks[&id].clone();
        results.record_attempt(&row, &heartbeat, true);
        assert_eq!(due(Status::Critical), 0, "the catalog may be outdated");
        advance(RETRY_DELAY).await;
        assert_eq!([due(Status::Passing), due(Status::Critical)], [0, 1]);
        advance(Duration::from_secs(9)).await;
        assert_eq!([due(Status::Passing), due(Status::Critical)], [0, 0]);
        advance(ANSWER_TIME + RETRY_DELAY).await;
        let revived = results.due(&catalog(check, Status::Passing), Instant::now());
        assert_eq!((revived[0].1.status, due(Status::Critical)), (Status::Critical, 0));
        results.record_attempt(&row, &revived[0].1, true);
        advance(RETRY_DELAY).await;
        assert_eq!(due(Status::Passing), 0, "another way of reporting isn't fought");
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_ttl_is_missed_on_time_but_not_while_its_program_waits_for_a_server() {
        let mut known = catalog(r#"{"Name": "c", "TTL": "3s"}"#, Status::Passing);
        let (id, results) = (CheckId::parse("c").unwrap(), CheckResults::default());
        let mut lease = Check::clone(&known.checks[&id]);
        lease.details.agent_reports_misses = true;
        known.checks.insert(CheckId::parse("lease").unwrap(), lease.into());
        let due = || results.due(&known, Instant::now());
        results.set(id.clone(), CheckResult::new(Status::Passing, "ok".into(), Instant::now()), true);
        advance(Duration::from_secs(1)).await;
        let waiting = results.begin_report(id.clone());
        advance(Duration::from_secs(4)).await;
        assert_eq!(due().len(), 0);
        drop(waiting);
        assert_eq!(results.next_look(&known, Instant::now()) - Instant::now(), Duration::from_secs(3));
        advance(Duration::from_millis(2_999)).await;
        assert_eq!(due().len(), 0);
        advance(Duration::from_millis(1)).await;
        assert_eq!(&*due()[0].1.output, "TTL expired (last output before timeout follows): ok");
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_that_no_server_has_got_is_sent_once_even_after_its_time() {
        let [expired, restored] = [Status::Critical, Status::Passing]
            .map(|status| catalog(r#"{"Name": "c", "TTL": "10s"}"#, status));
        let (id, results) = (CheckId::parse("c").unwrap(), CheckResults::default());
        let failure = CheckResult::new(Status::Critical, "broken".into(), Instant::now());
        results.set(id.clone(), failure.clone(), false);
        advance(Duration::from_mins(1)).await;
        assert_eq!(results.due(&expired, Instant::now()).len(), 1);
        results.record_attempt(&expired.checks[&id], &failure, true);
        advance(RETRY_DELAY).await;
        assert_eq!(results.due(&expired, Instant::now()).len(), 0);
        assert_eq!(results.due(&restored, Instant::now()).len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_result_that_the_catalog_has_needs_no_look_until_it_is_old() {
        let check = r#"{"Name": "c", "TTL": "10s"}"#;
        let (id, results, now) = (CheckId::parse("c").unwrap(), CheckResults::default(), Instant::now());
        let pause = |status| results.next_look(&catalog(check, status), now) - now;
        assert_eq!(pause(Status::Passing), IDLE_TIME);
        results.set(id.clone(), CheckResult::new(Status::Passing, "ok".into(), now), true);
        assert_eq!(pause(Status::Passing), Duration::from_secs(10) + ANSWER_TIME);
        assert_eq!(pause(Status::Critical), RETRY_DELAY);
        results.send_at(&id, Some(now + 3 * RETRY_DELAY));
        assert_eq!(pause(Status::Passing), 3 * RETRY_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_from_before_a_restart_goes_to_a_new_row_but_revives_no_expired_one() {
        let check = r#"{"Name": "c", "TTL": "10s"}"#;
        let results = CheckResults::default();
        results.adopt(&catalog(check, Status::Passing));
        let new = catalog(check, Status::Critical);
        let mut expired = new.clone();
        for row in expired.checks.values_mut() {
            Arc::make_mut(row).modify_index = Index(9);
        }
        let due = [&new, &expired, &new].map(|catalog| results.due(catalog, Instant::now()).len());
        assert_eq!(due, [1, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn each_output_is_sent_once_although_the_known_row_keeps_an_older_one() {
        for (in_row, outputs, expected) in
            [("", ["a", "a", "a"], [1, 0, 0]), ("a", ["b", "b", "a"], [1, 0, 1])]
        {
            let mut known =
                catalog(r#"{"Name": "c", "TCP": "localhost:80", "Interval": "1s"}"#, Status::Passing);
            let row = Arc::make_mut(known.checks.values_mut().next().unwrap());
            row.output = in_row.into();
            let (row, results) = (row.clone(), CheckResults::default());
            for (output, expected) in outputs.into_iter().zip(expected) {
                let result = CheckResult::new(Status::Passing, output.into(), Instant::now());
                let result = result.of_probe(row.definition.kind.clone());
                results.set(row.definition.id.clone(), result.clone(), true);
                // A first output doesn't wait.
                if !in_row.is_empty() {
                    advance(OUTPUT_REPORT_INTERVAL).await;
                }
                assert_eq!(results.due(&known, Instant::now()).len(), expected, "{in_row:?}, then {output}");
                results.record_attempt(&row, &result, true);
                advance(2 * RETRY_DELAY).await;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_reports_only_to_its_own_definition_and_a_new_output_seldom() {
        let check = r#"{"Name": "c", "TCP": "localhost:80", "Interval": "1s"}"#;
        let (id, results) = (CheckId::parse("c").unwrap(), CheckResults::default());
        let due = |check: &str, status| results.due(&catalog(check, status), Instant::now()).len();
        let probe = CheckOffer::decode(check.as_bytes()).unwrap().definition.kind;
        results.set(
            id,
            CheckResult::new(Status::Passing, "new".into(), Instant::now()).of_probe(probe),
            true,
        );
        assert_eq!([due(check, Status::Critical), due(check, Status::Passing)], [1, 0]);
        assert_eq!(due(&check.replace("80", "81"), Status::Critical), 0);
        advance(OUTPUT_REPORT_INTERVAL).await;
        assert_eq!(due(check, Status::Passing), 1);
    }
}
