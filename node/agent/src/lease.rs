//! The host's node in the catalog: its id on disk, its registration, and the lease that the agent renews.

use std::{io, path::Path, sync::Arc, time::Duration};

use http::{Method, StatusCode};
use spine_consul::host::{HostRegistration, LeaseRenewal, TimingResponse, path};
use spine_core::Ttl;
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_model::duration::GoDuration;
use spine_replica::world::rng::Rng;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::{
    address::{family_addresses, is_unusable},
    boot::Boot,
    disk,
    host::{Host, REFUSED_DELAY, RETRY_DELAY, Waiting},
    servers::{Answer, NoAnswer, ServerRequest, Verdict},
    sync::{self, Interruption},
    uplink::{Event, RenewalOutcome, Uplink},
};

/// File with the id of the node.
const ID_FILE: &str = "node-id";
/// Addition to the refusal of a token that isn't the identity's.
pub(super) const OTHER_TOKEN: &str = " (a token that the agent is given, as with --token, SPINE_TOKEN or --token-file, \
                           takes the place of the invitation's; start the agent without it)";
/// Failed attempts to send pending changes, after which a host returns without them. Only those count for which
/// a server had a leader.
const SYNC_ATTEMPTS_MAX: u32 = 3;
/// Time for the last renewal of an agent that stops. Its host's programs wait for the restart.
const STOP_TIME: Duration = Duration::from_millis(500);

/// True if an agent has run in this directory before.
pub(super) fn has_node_id(directory: &Path) -> bool {
    directory.join(ID_FILE).exists()
}

/// Reads the id of this host's node, or makes one on the first start.
pub(super) fn node_id(directory: &Path, rng: &dyn Rng) -> io::Result<String> {
    let path = directory.join(ID_FILE);
    match spine_file::read_text(&path, SMALL_FILE_BYTES_MAX) {
        Ok(id) if !id.trim().is_empty() => return Ok(id.trim().to_owned()),
        // A start of release 0.4.0 that was cut off may have left an empty file.
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let id = uuid::Builder::from_random_bytes(rng.wide_bits().to_be_bytes()).into_uuid();
    disk::replace_now(&path, format!("{id}\n").as_bytes())?;
    Ok(id.to_string())
}

/// State of the host in the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// No server has registered the node yet, or it was removed.
    Unknown,
    /// The node is registered, and its lease runs.
    Registered,
    /// The cluster refuses the node, or the agent's credential.
    Refused { status: StatusCode, reason: String },
    /// The node is removed on purpose, and the agent ends.
    Left,
}

impl Presence {
    pub(super) fn is_registered(&self) -> bool {
        *self == Self::Registered
    }
}

/// Registers the host and renews its lease, until it is dropped or the host leaves.
pub(super) async fn run(host: Arc<Host>, duration: Duration, boot: Boot) {
    let mut lease =
        Lease { host: &host, duration, boot, is_described: false, address: None, failed_syncs: 0 };
    let mut tokens = host.tokens.subscribe();
    let mut waiting = Waiting::default();
    let servers = &host.servers;
    loop {
        servers.await_turn(servers.ask(Uplink::renewal_lane)).await;
        let began = Instant::now();
        servers.handle(Event::RenewalBegan);
        let synced = lease.send_pending_changes().await;
        // A removal of the node waits for this, so no registration follows it.
        let sending = host.leaving.lock().await;
        if *host.presence.borrow() == Presence::Left {
            return;
        }
        let outcome = match synced {
            Ok(()) => lease.renew().await,
            Err(reason) => Renewal::Failed(reason),
        };
        drop(sending);
        let is_done = outcome == Renewal::Done;
        servers.handle(Event::RenewalEnded(match outcome {
            Renewal::Done => RenewalOutcome::Renewed,
            Renewal::Missing | Renewal::Refused(..) | Renewal::Full(_) => RenewalOutcome::Refused,
            Renewal::Busy(_) => RenewalOutcome::Busy,
            Renewal::Failed(_) => RenewalOutcome::Failed,
        }));
        let is_blocked = servers.ask(Uplink::is_renewal_blocked);
        host.repeats.timing.lock().set_blocked(is_blocked);
        let pause = match outcome {
            Renewal::Done => {
                lease.boot.record().await;
                lease.failed_syncs = 0;
                if lease.report(Presence::Registered) | waiting.end() {
                    tracing::info!(node = %host.name, "this host is registered");
                }
                duration / 3
            }
            Renewal::Missing => {
                lease.report(Presence::Unknown);
                Duration::from_millis(100)
            }
            Renewal::Refused(status, mut reason) => {
                if status == StatusCode::FORBIDDEN && host.tokens.overrides_identity() {
                    reason.push_str(OTHER_TOKEN);
                }
                waiting.because("the cluster refuses this host; the agent goes on asking", reason.clone());
                lease.report(Presence::Refused { status, reason });
                REFUSED_DELAY.min(duration / 3)
            }
            Renewal::Full(reason) => {
                waiting.because("the agent waits, because the cluster has no room for this host", reason);
                REFUSED_DELAY.min(duration / 3)
            }
            Renewal::Failed(reason) | Renewal::Busy(reason) => {
                // The pool has logged the reason of each server. Here they would differ at each attempt.
                let reason = if host.servers.are_lost() { "no server answers".to_owned() } else { reason };
                waiting.because("the agent waits, because it can't renew the lease of this host", reason);
                servers.ask(Uplink::renewal_interval)
            }
        };
        tokio::select! {
            () = sleep_until(began + pause), if !is_done => {}
            () = lease.until_due(began, pause), if is_done => {}
            _ = tokens.changed() => {}
            () = host.node_is_lost.notified() => {
                lease.is_described = false;
                lease.report(Presence::Unknown);
                // Reads may miss the node again after each registration, which must not become a busy loop.
                sleep_until(began + RETRY_DELAY).await;
            }
        }
    }
}

struct Lease<'a> {
    host: &'a Host,
    duration: Duration,
    boot: Boot,
    /// True if the catalog has the node as this run of the agent describes it.
    is_described: bool,
    /// Address with which this run has last registered the node.
    address: Option<Arc<str>>,
    /// Failures of [`Self::send_pending_changes`] since the last renewal.
    failed_syncs: u32,
}

impl Lease<'_> {
    /// Lets pending changes go first, if the lease may have ended by the time that a renewal arrives. An error
    /// postpones the renewal.
    async fn send_pending_changes(&mut self) -> Result<(), String> {
        if !self.host.servers.ask(Uplink::may_renew_late)
            || self.failed_syncs >= SYNC_ATTEMPTS_MAX
            || !self.host.store.get().offers.has_pending()
        {
            return Ok(());
        }
        match sync::before_return(self.host).await {
            // The renewal finds the reason for a refusal.
            Ok(()) | Err(Interruption::Refused(_)) => Ok(()),
            Err(Interruption::Failed(reason)) => {
                self.failed_syncs += u32::from(self.host.servers.may_have_leader());
                Err(reason)
            }
        }
    }

    /// Waits until the renewal after a successful one is due.
    async fn until_due(&self, last: Instant, interval: Duration) {
        let Host { repeats, servers, .. } = self.host;
        let _ = timeout_at(last + interval, repeats.need_renewal(last)).await;
        while servers.are_busy() {
            let latest = repeats.timing.lock().latest_renewal(last, Instant::now());
            let due = latest.into_iter().fold(last + servers.ask(Uplink::renewal_interval), Instant::min);
            if due <= Instant::now() {
                return;
            }
            sleep_until(due.min(Instant::now() + RETRY_DELAY)).await;
        }
    }

    async fn register(&mut self) -> Renewal {
        if self.host.needs_new_address() {
            // While no server answers, the route to them may lead through another network.
            if let Err(error) = self.call(ServerRequest::own(Method::GET, path::SERVERS, "")).await {
                return Renewal::Failed(error.to_string());
            }
            self.host.choose_new_address().await;
        }
        let (node, lost_addresses) = (self.host.node(), self.host.addresses.lost());
        let previous_address = self.address.clone().filter(|previous| *previous != node.address);
        let registration = HostRegistration {
            id: node.id.clone(),
            address: node.address.clone(),
            wan_address: node.tagged_addresses.get("wan").cloned().unwrap_or_default(),
            family_addresses: family_addresses(&node).filter(|it| !lost_addresses.contains(it)).collect(),
            previous_address: previous_address.clone().unwrap_or_default(),
            lost_addresses,
            node_meta: node.meta.clone(),
            lease: GoDuration::from(Ttl::from(self.duration)),
            rebooted: self.boot.is_news(),
            reports_misses: true,
            problems: self.host.problems(),
        };
        let answer = self.call(ServerRequest::put_json(path::REGISTER, &registration)).await;
        // A server that is busy or full refuses a registration, but no renewal. That would keep a dead address listed.
        if previous_address.is_none()
            && answer.as_ref().is_ok_and(|answer| matches!(answer.verdict(), Verdict::Full | Verdict::Busy))
        {
            return match self.renew_only().await {
                Renewal::Missing => renewal_outcome(&answer),
                outcome => outcome,
            };
        }
        let outcome = match (renewal_outcome(&answer), answer) {
            (Renewal::Missing, Ok(answer)) => Renewal::Refused(answer.status, answer.text()),
            (outcome, _) => outcome,
        };
        if outcome == Renewal::Done {
            (self.is_described, self.address) = (true, Some(registration.address));
        }
        outcome
    }

    async fn renew(&mut self) -> Renewal {
        if !self.is_described {
            return self.register().await;
        }
        let outcome = self.renew_only().await;
        self.is_described = outcome != Renewal::Missing;
        outcome
    }

    async fn renew_only(&self) -> Renewal {
        let timing = &self.host.repeats.timing;
        let changes_marks = timing.lock().changes_marks(Instant::now());
        let is_urgent = self.host.servers.ask(|uplink, now| uplink.needs_plain_renewal(now, changes_marks));
        let pending = (!is_urgent).then(|| timing.lock().begin_renewal(self.duration, self.host.moment()));
        let request = pending.as_ref().map(|pending| pending.request.clone());
        let renewal = LeaseRenewal {
            problems: self.host.problems(),
            timing: request,
            reports_misses: true,
            stopping: false,
        };
        let answer = self.call(ServerRequest::put_json(path::LEASE, &renewal)).await;
        let outcome = renewal_outcome(&answer);
        match (&outcome, answer, pending) {
            (Renewal::Done, Ok(answer), Some(pending)) => {
                let response = serde_json::from_slice::<TimingResponse>(&answer.body).ok();
                self.host.end_renewal(&pending, response.as_ref());
            }
            (Renewal::Done, _, None) => timing.lock().end_plain_renewal(),
            _ => {}
        }
        outcome
    }

    async fn call(&self, request: ServerRequest) -> Result<Answer, NoAnswer> {
        let within = self.host.servers.ask(Uplink::renewal_time);
        let lane = self.host.servers.ask(Uplink::renewal_lane);
        self.host.call(ServerRequest { within, lane, ..request }).await
    }

    /// Returns true if the presence has changed.
    fn report(&self, presence: Presence) -> bool {
        if !presence.is_registered() {
            self.host.repeats.reset();
        }
        self.host.presence.send_if_modified(|before| {
            let is_changed = *before != presence && *before != Presence::Left;
            if is_changed {
                *before = presence;
            }
            is_changed
        })
    }
}

impl Host {
    /// Renews the lease a last time. A restart then has all of it, and the servers don't call the next renewal overdue.
    pub(super) async fn announce_stop(&self) {
        // The node of a host that isn't registered may be another one's.
        if self.presence.borrow().is_registered() && self.servers.may_have_leader() {
            let renewal = LeaseRenewal { stopping: true, ..LeaseRenewal::default() };
            // After a failure the lease runs on from the renewal before.
            let _ = timeout(STOP_TIME, self.call(ServerRequest::put_json(path::LEASE, &renewal))).await;
        }
    }

    /// Text for `/readyz` while the cluster refuses this host. A refused identity explains a refused token, so
    /// it comes first.
    pub(super) fn refusal_text(&self) -> Option<String> {
        if let Some(reason) = &*self.renewal.refusal.lock() {
            return Some(format!("the cluster refuses the identity of this host: {reason}\n"));
        }
        match &*self.presence.borrow() {
            Presence::Refused { reason, .. } => Some(format!("the cluster refuses this host: {reason}\n")),
            Presence::Unknown | Presence::Registered | Presence::Left => None,
        }
    }

    /// Problems for `spine doctor`. Everybody who may read the node sees them, so they name no service.
    fn problems(&self) -> Vec<String> {
        let (definitions, node) = (self.definitions.borrow().clone(), self.node());
        let refused = self.pauses.lock().refusals().count();
        let problems = [
            (refused > 0, format!("the cluster refuses {refused} of its registrations or removals")),
            (self.store.is_failing(), "it can't write its store".to_owned()),
            (is_unusable(&node.address), "no client can use its --advertise-addr".to_owned()),
            (self.addresses.is_lost(&node.address), "its machine has lost its --advertise-addr".to_owned()),
            (definitions.has_errors(), "a definition file is wrong".to_owned()),
        ];
        problems.into_iter().filter(|(is_there, _)| *is_there).map(|(_, text)| text).collect()
    }
}

/// Result of a renewal.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Renewal {
    Done,
    /// The cluster doesn't know the node.
    Missing,
    /// The cluster refuses the node, or the agent's credential.
    Refused(StatusCode, String),
    /// No server has answered, or there is no leader. The renewal is sent again.
    Failed(String),
    /// A server has too much to do. The renewal is sent again.
    Busy(String),
    /// The cluster's quota or memory is used up. That lasts, so the renewal is sent again seldom.
    Full(String),
}

fn renewal_outcome(answer: &Result<Answer, NoAnswer>) -> Renewal {
    let answer = match answer {
        Ok(answer) => answer,
        Err(error) => return Renewal::Failed(error.to_string()),
    };
    match answer.verdict() {
        Verdict::Accepted if answer.is_web_page() => Renewal::Refused(StatusCode::BAD_GATEWAY, answer.text()),
        Verdict::Accepted => Renewal::Done,
        Verdict::NotFound => Renewal::Missing,
        Verdict::Busy => Renewal::Busy(answer.text()),
        Verdict::Full => Renewal::Full(answer.text()),
        Verdict::NoLeader | Verdict::NoCopy | Verdict::Unavailable => Renewal::Failed(answer.text()),
        Verdict::CredentialEnded | Verdict::Forbidden | Verdict::Unsupported | Verdict::Invalid => {
            Renewal::Refused(answer.status, answer.text())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use spine_replica::World;

    use super::*;

    #[test]
    fn the_id_of_a_node_survives_a_restart() {
        let place = tempfile::tempdir().unwrap();
        let (directory, rng) = (place.path().to_owned(), World::real().rng);
        let id = node_id(&directory, &*rng).unwrap();
        assert!(uuid::Uuid::parse_str(&id).is_ok());
        assert_eq!(node_id(&directory, &*rng).unwrap(), id);
        fs::write(directory.join(ID_FILE), "").unwrap();
        assert_ne!(node_id(&directory, &*rng).unwrap(), id);
    }

    #[test]
    fn only_a_refusal_needs_an_operator() {
        let answer = |status: u16| {
            Ok(Answer {
                status: StatusCode::from_u16(status).unwrap(),
                headers: http::HeaderMap::new(),
                body: "".into(),
            })
        };
        let refused = |status| Renewal::Refused(StatusCode::from_u16(status).unwrap(), String::new());
        let cases = [
            (200, Renewal::Done),
            (404, Renewal::Missing),
            (400, refused(400)),
            (403, refused(403)),
            (501, refused(501)),
            (429, Renewal::Busy(String::new())),
            (500, Renewal::Failed(String::new())),
        ];
        for (status, expected) in cases {
            assert_eq!(renewal_outcome(&answer(status)), expected, "{status}");
        }
        let web_page = answer(200).map(|answer| Answer { body: "<html>".into(), ..answer });
        assert!(matches!(renewal_outcome(&web_page), Renewal::Refused(..)));
        assert!(matches!(renewal_outcome(&Err(NoAnswer::Unreachable("".into()))), Renewal::Failed(_)));
    }
}
