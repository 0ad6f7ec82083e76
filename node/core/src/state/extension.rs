//! Extensions of deadlines after an outage, and of the hosts' leases during an overload.
//!
//! Cluster time stands still while no write is possible, so each holder of a lease, a TTL check or a
//! heartbeat keeps the time that it had left. That may be too little to reconnect. So the leader renews on
//! behalf of those that have less than [`RECONNECT_TIME`] left. An extension is an ordinary renewal with a
//! special author, which servers of every release can apply.
//!
//! *Invariant: until its holder renews it, an outage extends a deadline only if nothing has yet, and an overload only
//! within [`limits::HOST_EXTENSIONS_FOR`] after the first extension.* So no series of them keeps a dead holder alive.
//! Every server records the extensions, so that the next leader knows them. Below level 9 they are in no snapshot, so
//! a leader that has loaded one since may begin again.

use super::{State, renew::report_hash};
use crate::{
    access::{Authorization, RequestAuthor},
    codec,
    command::{Dialect, Renewal, RenewalRequest},
    deadline::DeadlineKey,
    health::HOST_CONTACT,
    limits,
    outcome::Renewed,
    replay,
    time::{Time, Ttl},
};

/// Time that a holder needs at most to find a server again and to renew.
const RECONNECT_TIME: Ttl = Ttl::seconds(10);

/// Principal of extensions. It is in the log, so it never changes.
const PRINCIPAL: &str = "outage";

/// Progress of the search for deadlines to extend. The default is its beginning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtensionCursor {
    /// Last position in the queue of deadlines that was examined.
    after: Option<(Time, DeadlineKey)>,
}

/// Extensions for one entry.
#[derive(Clone, Debug, PartialEq)]
pub struct ExtensionBatch {
    /// Renewals to propose. A batch that isn't the last one may have none.
    pub renewals: Vec<RenewalRequest>,
    /// Start of the next batch. `None` if this is the last one.
    pub next: Option<ExtensionCursor>,
}

impl State {
    /// Returns the next extensions after an outage that ended at `now`. They take at most `bytes_max`, unless
    /// there is only one. No pulse may be applied between two batches, because it reorders the deadlines.
    pub fn extensions(&self, now: Time, from: &ExtensionCursor, bytes_max: u64) -> ExtensionBatch {
        self.extensions_before(now.after(RECONNECT_TIME), from, bytes_max, |key| {
            // An empty window gives each of a host's rows its full TTL.
            self.deadlines.extended_since(key).is_none().then(|| self.extension(key, Ttl(0)))?
        })
    }

    /// Returns the next extensions for hosts whose leases, windows or doubts end before `soon`.
    pub fn host_extensions(&self, soon: Time, from: &ExtensionCursor, bytes_max: u64) -> ExtensionBatch {
        self.extensions_before(soon, from, bytes_max, |key| {
            let is_of_host = matches!(key, DeadlineKey::HostTiming(_))
                || matches!(key, DeadlineKey::CheckTtl(check)
                    if self.is_host_lease(check) || check.id.as_str() == HOST_CONTACT);
            let since = self.deadlines.extended_since(key);
            let has_patience = since.is_none_or(|since| soon < since.after(limits::HOST_EXTENSIONS_FOR));
            (is_of_host && has_patience).then(|| self.extension(key, limits::HOST_TIMING_WINDOW_MAX))?
        })
    }

    /// Extensions of the deadlines that are before `soon` and have a `renewal`.
    fn extensions_before(
        &self,
        soon: Time,
        from: &ExtensionCursor,
        bytes_max: u64,
        renewal: impl Fn(&DeadlineKey) -> Option<Renewal>,
    ) -> ExtensionBatch {
        let is_near = |key: &&DeadlineKey| self.deadlines.get(key).is_some_and(|at| at < soon);
        let positions = self.deadlines.queued_after(from.after.as_ref()).take_while(|(at, _)| *at < soon);
        let (mut renewals, mut bytes) = (Vec::new(), 0);
        let mut last: Option<&(Time, DeadlineKey)> = None;
        for (examined, position) in positions.enumerate() {
            let request = Some(&position.1).filter(is_near).and_then(&renewal).map(as_extension);
            bytes += request.as_ref().map_or(0, |it| codec::encoded_len(&(&it.authorization, &it.renewal)));
            if examined == limits::ENTRY_RENEWALS_MAX || (bytes > bytes_max && !renewals.is_empty()) {
                return ExtensionBatch { renewals, next: Some(ExtensionCursor { after: last.cloned() }) };
            }
            renewals.extend(request);
            last = Some(position);
        }
        ExtensionBatch { renewals, next: None }
    }

    /// Renewal that extends a deadline, if that has a holder. A host that times its rows gets this `window`.
    fn extension(&self, key: &DeadlineKey, window: Ttl) -> Option<Renewal> {
        Some(match key {
            DeadlineKey::Lease(id) => self.leases.holds(*id).then_some(Renewal::Lease(*id))?,
            DeadlineKey::CheckTtl(check) => {
                let row = self.health.check(check)?;
                Renewal::Check { check: check.clone(), content: report_hash(row.status, &row.output) }
            }
            DeadlineKey::Heartbeat(instance) => {
                let content = self.catalog.instance(instance)?.content;
                Renewal::Instance { instance: instance.clone(), content }
            }
            DeadlineKey::HostTiming(node) => Renewal::HostTiming {
                lease: self.host_lease(node)?.key(),
                content: None,
                window,
                stamp: self.deadlines.get(key)?,
            },
            DeadlineKey::Critical(_)
            | DeadlineKey::Implicit(_)
            | DeadlineKey::Session(_)
            | DeadlineKey::LockDelay(_)
            | DeadlineKey::Orphans(_)
            | DeadlineKey::Output(_)
            | DeadlineKey::Hold
            | DeadlineKey::CaRoot(_)
            | DeadlineKey::Link(_)
            | DeadlineKey::UserToken(_) => return None,
        })
    }

    /// Applies a renewal that the leader has made, and records that.
    pub(super) fn apply_extension(&mut self, renewal: &Renewal) -> Renewed {
        let key = match renewal {
            Renewal::Lease(id) | Renewal::DoubledLease(id) => DeadlineKey::Lease(*id),
            Renewal::Instance { instance, .. } => DeadlineKey::Heartbeat(instance.clone()),
            Renewal::Check { check, .. } | Renewal::HostCheck { check, .. } => {
                DeadlineKey::CheckTtl(check.clone())
            }
            Renewal::HostTiming { lease, .. } => DeadlineKey::HostTiming(lease.node.clone()),
        };
        let before = self.deadlines.get(&key);
        // The holder's own renewal may have come first, and a doubled one must not be shortened. Older
        // releases apply the extension in any case, but they have no doubled renewals.
        if self.had(replay::DOUBLED_RENEWALS)
            && before.is_some_and(|at| at >= self.time.after(RECONNECT_TIME))
        {
            return Renewed::Until(before.map(|at| at.since(self.time)));
        }
        let is_stored = self.had(replay::EXTENSIONS_STORED);
        // A stored row must not depend on what only some servers remember.
        let since = if is_stored {
            self.deadlines.stored_extension(&key)
        } else {
            self.deadlines.extended_since(&key)
        };
        let renewed = self.apply_renewal(renewal);
        let after = self.deadlines.get(&key);
        // The renewal has dropped the record, even if it has left the deadline as it was.
        if after > before || (after.is_some() && since.is_some()) {
            self.deadlines.record_extension(key, since.unwrap_or(self.time), is_stored);
        }
        renewed
    }
}

fn as_extension(renewal: Renewal) -> RenewalRequest {
    let author = RequestAuthor { principal: PRINCIPAL.into(), ..RequestAuthor::new(Dialect::Internal, None) };
    RenewalRequest { authorization: Authorization::from(author), renewal }
}

/// True for the author of extensions. No client is `is_cluster`.
pub(super) fn is_extension(author: &RequestAuthor) -> bool {
    author.is_cluster && &*author.principal == PRINCIPAL
}
