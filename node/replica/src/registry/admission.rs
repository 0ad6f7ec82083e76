//! Admission of writes. Every write passes [`Admission::admit`] on the leader before it gets into an entry,
//! whether a client of this server sent it or another server forwarded it.
//!
//! | checked | where |
//! |---|---|
//! | content, size, feature level in force | on the leader; before that also on the server that received the request, so that an invalid one costs no call and needs no leader |
//! | author and rights, and the owner of a request session | only on the leader |
//! | that most servers have memory for a state that grows | only on the leader |
//! | that clients leave room for the rest of a restore | only on the leader, by [`RestoreRoom`] |
//! | that a client names no server's request session | on the server that received the request, which alone knows who chose the number |
//! | pause near the quota | on the server that received the request. The leader answers all requests of a call together, so a pause there would also delay those that never wait |
//!
//! Invariant: a refusal for memory is in no entry, so servers of any size apply the same log.

use std::{collections::VecDeque, fmt::Debug, sync::Arc, time::Duration};

use spine_core::{
    Command, Rejection, RenewalRequest, Request, RequestId, State,
    access::Authorization,
    codec,
    work::{EntryWork, Work},
};
use spine_registry::{Error, access::Write};

use super::{
    ask::{Pending, put_back},
    requester::Requester,
};
use crate::{leader::Quota, limits};

/// Memory by which a large entry makes the state grow.
const ENTRY_GROWTH_BYTES: u64 = 4 << 20;
/// Size up to which a request may be that for a session, a lock or a maintenance.
const LOCK_REQUEST_BYTES: u64 = 512;
/// Memory that each leader has for such requests, also if the one before it has used up the room for upkeep.
const LOCK_ROOM_BYTES: u64 = 1 << 20;
/// Time after its last step for which a restore counts as running.
const RESTORE_RUNS_FOR: Duration = Duration::from_secs(10);
/// Size up to which a write counts as small during a restore, like most registrations, sessions and locks.
const SMALL_WRITE_BYTES: u64 = 4 << 10;
/// Estimate of the memory that a write adds beyond its encoded size.
const WRITE_OVERHEAD_BYTES: u64 = 512;

/// Decides who the author of a write is, and whether the write is allowed.
pub(super) trait Authorizer: Debug + Send + Sync {
    /// Authorizes a write of `requester` in `state`. The task that makes all entries calls this, so it must
    /// not block.
    ///
    /// # Errors
    /// Refusal for the client. Nothing is written then.
    fn authorize(
        &self,
        requester: &Requester,
        write: Write<'_>,
        id: Option<RequestId>,
        state: &State,
    ) -> Result<Authorization, Rejection>;
}

/// Request into which the leader writes the author and the rights.
pub(super) trait Authorized {
    fn write(&self) -> Write<'_>;
    fn id(&self) -> Option<RequestId>;
    fn authorization(&self) -> &Authorization;
    fn set_authorization(&mut self, authorization: Authorization);
}

impl Authorized for Box<Request> {
    fn write(&self) -> Write<'_> {
        Write::Command(&self.command)
    }

    fn id(&self) -> Option<RequestId> {
        self.id
    }

    fn authorization(&self) -> &Authorization {
        &self.authorization
    }

    fn set_authorization(&mut self, authorization: Authorization) {
        self.authorization = authorization;
    }
}

impl Authorized for RenewalRequest {
    fn write(&self) -> Write<'_> {
        Write::Renewal(&self.renewal)
    }

    fn id(&self) -> Option<RequestId> {
        None
    }

    fn authorization(&self) -> &Authorization {
        &self.authorization
    }

    fn set_authorization(&mut self, authorization: Authorization) {
        self.authorization = authorization;
    }
}

/// Validates and authorizes the writes of all clients while this node leads.
#[derive(Clone, Debug)]
pub(super) struct Admission {
    pub(super) authorizer: Arc<dyn Authorizer>,
    /// Largest size of a request in bytes.
    pub(super) request_bytes_max: u64,
    /// Memory that the live part of the state may take. `None`: any.
    pub(super) state_capacity: Option<u64>,
    /// Memory of that part when it was last [measured](Self::measure).
    pub(super) live_bytes: u64,
    /// Least live memory that this leader has seen under that capacity.
    pub(super) least_live_bytes: u64,
    pub(super) catalog_growth: CatalogGrowth,
}

/// Memory that the catalog has gained since this leader has found the state full. Registrations have a reserve of their
/// own, so that keys with leases can't use it up, and registrations can't use up that of the locks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CatalogGrowth {
    /// Least memory of the catalog in that time. `None` while the state isn't full.
    least: Option<u64>,
    bytes: u64,
}

/// State that has no room for more data.
struct Fullness {
    refusal: Rejection,
    /// Memory that is left for [leases, locks and the like](State::is_upkeep).
    upkeep_room: u64,
    /// True if the reserve of [registrations](Command::is_registration) isn't used up.
    admits_registrations: bool,
}

impl Fullness {
    /// True if there is room for such a request of this size. Long ones get only the first half of the room, so
    /// that data with a lease keeps out no lock.
    fn admits_upkeep(&self, bytes: u64) -> bool {
        self.upkeep_room > if bytes <= LOCK_REQUEST_BYTES { 0 } else { limits::UPKEEP_BYTES_MAX / 2 }
    }
}

impl Admission {
    /// Checks requests that get into the next entry. Answers the clients of those that are refused, and
    /// returns the others with their authors and rights. Those beyond the work of one entry return to
    /// `waiting`. A request that returns to the queue is checked again.
    pub(super) fn admit<Q: Authorized, A>(
        &self,
        batch: Vec<Pending<Q, A>>,
        state: &State,
        waiting: &mut VecDeque<Pending<Q, A>>,
    ) -> Vec<Pending<Q, A>> {
        let mut admitted = Vec::with_capacity(batch.len());
        let mut entry_work = EntryWork::default();
        let full = self.fullness();
        let mut batch = batch.into_iter();
        while let Some(mut pending) = batch.next() {
            match self.check(&pending, state, full.as_ref()) {
                Ok((authorization, work)) if entry_work.admit(work) => {
                    pending.content.set_authorization(authorization);
                    pending.client.envelope.work = work;
                    admitted.push(pending);
                }
                Ok(_) => {
                    let rest: Vec<_> = std::iter::once(pending).chain(batch).collect();
                    for pending in &rest {
                        pending.client.not_proposed();
                    }
                    put_back(waiting, rest);
                    break;
                }
                Err(rejection) => pending.client.refuse(Error::Refused(rejection)),
            }
        }
        admitted
    }

    /// Sets the capacity for a state.
    pub(super) fn set_capacity(&mut self, capacity: Option<u64>, state: &State) {
        let is_same = std::mem::replace(&mut self.state_capacity, capacity) == capacity;
        self.measure(state);
        let live = self.live_bytes;
        self.least_live_bytes = if is_same { self.least_live_bytes.min(live) } else { live };
    }

    /// Measures the state that admits the next commands. That visits each table, so it is done once for an entry.
    pub(super) fn measure(&mut self, state: &State) {
        self.live_bytes = state.memory().live;
        let is_full = self.state_capacity.is_some_and(|limit| self.live_bytes >= limit);
        let catalog = is_full.then(|| state.catalog_memory());
        let least = catalog.map(|now| self.catalog_growth.least.map_or(now, |least| least.min(now)));
        self.catalog_growth =
            CatalogGrowth { least, bytes: catalog.zip(least).map_or(0, |(now, least)| now - least) };
    }

    /// `None` while the state has room to grow.
    fn fullness(&self) -> Option<Fullness> {
        let (limit, used) = (self.state_capacity?, self.live_bytes);
        if used < limit {
            return None;
        }
        // A state may be far too large when its servers are upgraded. Its locks must go on all the same. One that
        // has only used up this room doesn't get all of it again with each election.
        let is_far_too_large = self.least_live_bytes > limit + 2 * limits::UPKEEP_BYTES_MAX;
        let full_at = if is_far_too_large { self.least_live_bytes } else { limit };
        let ceiling = (full_at + limits::UPKEEP_BYTES_MAX).max(self.least_live_bytes + LOCK_ROOM_BYTES);
        let grown = self.catalog_growth.bytes.min(limits::CATALOG_GROWTH_BYTES_MAX);
        Some(Fullness {
            refusal: Rejection::MemoryFull { used, limit },
            upkeep_room: (ceiling + grown).saturating_sub(used),
            // An election resets `grown`, so the total is bounded too.
            admits_registrations: grown < limits::CATALOG_GROWTH_BYTES_MAX
                && used < full_at + limits::UPKEEP_BYTES_MAX + limits::CATALOG_GROWTH_BYTES_MAX,
        })
    }

    /// Number of entries that may be in flight. The state that admits an entry doesn't have those before it,
    /// so the last room is filled with few at a time.
    pub(super) fn entries_in_flight_max(&self) -> usize {
        let room = self.state_capacity.map_or(u64::MAX, |limit| limit.saturating_sub(self.live_bytes));
        usize::try_from(room / ENTRY_GROWTH_BYTES)
            .unwrap_or(usize::MAX)
            .clamp(2, limits::ENTRIES_IN_FLIGHT_MAX)
    }

    fn check<Q: Authorized, A>(
        &self,
        Pending { content, client }: &Pending<Q, A>,
        state: &State,
        full: Option<&Fullness>,
    ) -> Result<(Authorization, Work), Rejection> {
        check_size(client.envelope.content_bytes, self.request_bytes_max)?;
        let write = content.write();
        if let Write::Command(command) = write {
            state.check_proposal(command)?;
        }
        let authorization =
            self.authorizer.authorize(&client.envelope.requester, write, content.id(), state)?;
        if let (Some(full), Write::Command(command)) = (full, write)
            && grows(command, state)
            && !(full.admits_upkeep(client.envelope.content_bytes) && state.is_upkeep(command))
            && !(full.admits_registrations && command.is_registration())
            && !content.id().is_some_and(|id| state.has_applied(&id))
        {
            return Err(full.refusal.clone());
        }
        let work = match write {
            Write::Command(command) => state.check_work(command)?,
            // The number of renewals in an entry bounds their work.
            Write::Renewal(_) => Work(0),
        };
        Ok((authorization, work))
    }
}

/// Keeps room for the rest of a running restore. Its steps are exempt from the capacity, so they would come on
/// top of whatever clients add meanwhile.
///
/// Clients may write an eighth of the capacity during a restore. Large writes get only the first half of that,
/// so that an import doesn't keep out registrations, and sessions and locks get the room for upkeep on top. The
/// writes are counted, because the size of the state doesn't tell their growth from that of the restore.
#[derive(Debug, Default)]
pub(super) struct RestoreRoom {
    /// Time until which a restore counts as running.
    runs_until: Duration,
    /// Estimate of the memory that clients have added since it began.
    written: u64,
}

impl RestoreRoom {
    /// Counts the commands of the next entry. Refuses those that don't fit, and returns the others.
    pub(super) fn admit<A>(
        &mut self,
        batch: Vec<Pending<Box<Request>, A>>,
        state: &State,
        capacity: Option<u64>,
        now: Duration,
    ) -> Vec<Pending<Box<Request>, A>> {
        let Some(capacity) = capacity else { return batch };
        let mut admitted = Vec::with_capacity(batch.len());
        for pending in batch {
            match self.count(&pending.content, pending.client.envelope.content_bytes, state, capacity, now) {
                Ok(()) => admitted.push(pending),
                Err(error) => pending.client.refuse(error),
            }
        }
        admitted
    }

    fn count(
        &mut self,
        request: &Request,
        bytes: u64,
        state: &State,
        capacity: u64,
        now: Duration,
    ) -> Result<(), Error> {
        let is_running = now < self.runs_until;
        if matches!(request.command, Command::RestoreStep(_)) {
            let written = if is_running { self.written } else { 0 };
            *self = Self { runs_until: now + RESTORE_RUNS_FOR, written };
        } else if is_running
            && grows(&request.command, state)
            && !request.id.is_some_and(|id| state.has_applied(&id))
        {
            // The restore has just ended all leases, and their holders come back.
            let limit = if bytes <= LOCK_REQUEST_BYTES && state.is_upkeep(&request.command) {
                capacity / 8 + limits::UPKEEP_BYTES_MAX
            } else {
                capacity / if bytes <= SMALL_WRITE_BYTES { 8 } else { 16 }
            };
            if self.written >= limit {
                let what = "bytes that clients write while a snapshot is restored";
                return Err(Error::Overloaded { what: what.into(), limit });
            }
            self.written += bytes + WRITE_OVERHEAD_BYTES;
        }
        Ok(())
    }
}

/// Takes back the last of the admitted requests if the entry would become too large with their
/// authorizations. At least one request stays: the authorization of one is bounded.
pub(super) fn take_excess<Q: Authorized, A>(
    admitted: &mut Vec<Pending<Q, A>>,
    entry_bytes_max: u64,
) -> Vec<Pending<Q, A>> {
    let mut bytes = 0;
    let mut fits = |Pending { content, client }: &Pending<Q, A>| {
        bytes += client.envelope.content_bytes + codec::encoded_len(content.authorization());
        bytes <= entry_bytes_max
    };
    let fitting = admitted.iter().take_while(|pending| fits(pending)).count();
    let excess = admitted.split_off(fitting.max(1).min(admitted.len()));
    for pending in &excess {
        pending.client.not_proposed();
    }
    excess
}

/// Checks that a request fits into an entry.
pub(super) fn check_size(bytes: u64, limit: u64) -> Result<(), Rejection> {
    if bytes <= limit {
        return Ok(());
    }
    Err(Rejection::TooLarge { what: "request".into(), size: bytes, limit })
}

/// Time that a command has to wait because it makes the state grow, and that is near its quota.
pub(super) fn growth_pause(command: &Command, state: &State) -> Duration {
    if grows(command, state) { Quota(state.quota()).pause(state.bytes()) } else { Duration::ZERO }
}

/// True for a command that a full state refuses.
fn grows(command: &Command, state: &State) -> bool {
    command.grows() && !state.is_exempt_from_quota(command)
}

#[cfg(test)]
mod tests {
    use spine_core::{
        Applied, Entry, Guard, Index, KeyRange, KeysRestore, LeaseId, Put, Renewal, Renewed, Repeat, Time,
        WallTime,
    };
    use spine_core::{
        GovernanceChange, GovernanceUpdate,
        access::{AccessSettings, Mode},
    };
    use spine_registry::registry::Credential;
    use tokio::time::{Duration, Instant};

    use super::*;
    use crate::registry::{PendingAnswer, ask::Envelope};

    const BYTES_MAX: u64 = 1_000;

    /// Names the author after the credential, and refuses requests without one.
    #[derive(Debug)]
    struct Named;

    impl Authorizer for Named {
        fn authorize(
            &self,
            requester: &Requester,
            _: Write<'_>,
            _: Option<RequestId>,
            _: &State,
        ) -> Result<Authorization, Rejection> {
            let Some(Credential::Secret(name)) = &requester.credential else {
                return Err(Rejection::Invalid("no credential".into()));
            };
            let mut authorization = Authorization::from(requester.author());
            authorization.author.principal = name.clone();
            Ok(authorization)
        }
    }

    fn admission() -> Admission {
        Admission {
            authorizer: Arc::new(Named),
            request_bytes_max: BYTES_MAX,
            state_capacity: None,
            live_bytes: 0,
            least_live_bytes: 0,
            catalog_growth: CatalogGrowth::default(),
        }
    }

    fn pending<Q, A>(
        content: Q,
        credential: Option<&str>,
        content_bytes: u64,
        forwarded: bool,
    ) -> (Pending<Q, A>, PendingAnswer<A>) {
        let deadline = Instant::now() + Duration::from_secs(10);
        let envelope = Envelope {
            requester: Requester {
                credential: credential.map(|name| Credential::Secret(name.into())),
                ..Requester::default()
            },
            content_bytes,
            work: Work(0),
            deadline,
            received_at: Index(0),
            forwarded,
        };
        let (pending, waiting) = Pending::new(content, envelope);
        (pending, PendingAnswer { waiting, deadline })
    }

    fn command(command: Command) -> Box<Request> {
        Box::new(Request::internal(command))
    }

    #[tokio::test]
    async fn requests_of_own_clients_and_forwarded_ones_are_checked_alike() {
        let mut settings = AccessSettings::default();
        (settings.mode, settings.public_discovery) = (Mode::All, true);
        let too_low =
            Command::Governance(GovernanceUpdate::always(GovernanceChange::SetSettings(settings)).into());
        let invalid = Command::QuotaSet(0);
        for forwarded in [false, true] {
            let cases = [
                (Command::OpenSession, Some("ann"), BYTES_MAX, None),
                (Command::OpenSession, None, BYTES_MAX, Some("no credential")),
                (Command::OpenSession, Some("ann"), BYTES_MAX + 1, Some("request is 1001 bytes long")),
                (invalid.clone(), Some("ann"), 10, Some("a quota of 0 bytes")),
                (too_low.clone(), Some("ann"), 10, Some("rules")),
            ];
            let (mut batch, mut answers) = (Vec::new(), Vec::new());
            for (content, credential, bytes, refusal) in cases {
                let (pending, answer) = pending::<_, Applied>(command(content), credential, bytes, forwarded);
                batch.push(pending);
                answers.push((answer, refusal));
            }
            let admitted = admission().admit(batch, &State::new(), &mut VecDeque::new());
            assert_eq!(admitted.len(), 1);
            assert_eq!(&*admitted[0].content.authorization.author.principal, "ann");
            for (answer, refusal) in answers {
                let Some(refusal) = refusal else { continue };
                match answer.answer(None).await {
                    Err(Error::Refused(rejection)) => {
                        assert!(rejection.to_string().contains(refusal), "{rejection}");
                    }
                    other => panic!("{other:?} instead of {refusal}"),
                }
            }
        }
    }

    /// Lets a new leader see a state that grows by each of these MiB of values in turn. Returns after each whether
    /// it admits short and long upkeep.
    fn upkeep_admitted<const N: usize>(growth_mib: [u64; N]) -> [(bool, bool); N] {
        let (mut state, mut admission) = (State::new(), admission());
        growth_mib.map(|mib| {
            for _ in 0..4 * mib {
                let (key, value) = (state.index().0.to_string().into(), vec![0; 256 << 10].into());
                let put =
                    Put { key, value, flags: 0, lease: None, guard: Guard::Always, repeat: Repeat::Write };
                let requests = vec![Request::internal(Command::Put(put))];
                state.apply(&Entry { time: Time(0), wall: WallTime(0), requests });
            }
            admission.set_capacity(Some(1 << 20), &state);
            let full = admission.fullness().expect("it is above its capacity");
            (full.admits_upkeep(100), full.admits_upkeep(4_000))
        })
    }

    #[test]
    fn a_full_state_has_a_bounded_room_for_upkeep_even_if_it_was_too_large_at_first() {
        assert_eq!(upkeep_admitted([2, 8, 8]), [(true, true), (true, false), (false, false)]);
        assert_eq!(upkeep_admitted([20, 1]), [(true, false), (false, false)]);
        assert_eq!(upkeep_admitted([32, 8, 8]), [(true, true), (true, false), (false, false)]);
    }

    #[test]
    fn registrations_have_a_bounded_room_that_keys_do_not_take() {
        let admits = |keys_over: u64, catalog_growth: u64| {
            let admission = Admission {
                state_capacity: Some(64 << 20),
                live_bytes: (64 << 20) + keys_over + catalog_growth,
                least_live_bytes: 1 << 20,
                catalog_growth: CatalogGrowth { least: Some(0), bytes: catalog_growth },
                ..admission()
            };
            let full = admission.fullness().expect("it is above its capacity");
            (full.admits_registrations, full.admits_upkeep(100))
        };
        assert_eq!(admits(limits::UPKEEP_BYTES_MAX, 0), (true, false));
        assert_eq!(admits(limits::UPKEEP_BYTES_MAX - 1_000, limits::CATALOG_GROWTH_BYTES_MAX), (false, true));
    }

    #[tokio::test]
    async fn an_entry_has_room_for_the_authorizations() {
        let admitted = |count: usize| {
            let requests = (0..count).map(|_| {
                let (mut pending, _) = pending::<_, Applied>(command(Command::Pulse), None, 100, false);
                let mut authorization = Authorization::default();
                authorization.author.principal = "x".repeat(200).into();
                pending.content.set_authorization(authorization);
                pending
            });
            requests.collect::<Vec<_>>()
        };
        for (count, bytes_max, kept) in [(5, 2_000, 5), (5, 1_000, 3), (5, 10, 1), (0, 10, 0)] {
            let mut batch = admitted(count);
            let excess = take_excess(&mut batch, bytes_max);
            assert_eq!((batch.len(), excess.len()), (kept, count - kept), "{bytes_max}");
        }
    }

    #[tokio::test]
    async fn requests_beyond_the_work_of_an_entry_wait_in_their_order() {
        // Each of these counts as a quarter of an entry.
        let request =
            |rules| pending::<_, Applied>(command(Command::RulesRaise(rules)), Some("ann"), 10, false).0;
        let mut waiting = VecDeque::from([request(7)]);
        let admitted = admission().admit((1..=6).map(request).collect(), &State::new(), &mut waiting);
        assert_eq!(admitted.len(), 4);
        let left: Vec<_> = waiting.into_iter().map(|pending| pending.content.command).collect();
        assert_eq!(left, [5, 6, 7].map(Command::RulesRaise));
    }

    #[test]
    fn clients_add_an_eighth_of_the_capacity_during_a_restore() {
        const MIB: u64 = 1 << 20;
        let (key, value) = ("k".into(), "v".into());
        let put = Put { key, value, flags: 0, lease: None, guard: Guard::Always, repeat: Repeat::Skip };
        let put = command(Command::Put(put));
        let keys = KeysRestore { range: KeyRange::all(), keys: Vec::new() };
        let step = command(Command::KeysRestore(keys).into_restore_step());
        let (state, mut room) = (State::new(), RestoreRoom::default());
        // Number of 100 equal requests that are admitted.
        let mut admitted = |request: &Request, bytes, now| {
            (0..100).filter(|_| room.count(request, bytes, &state, 4 * MIB, now).is_ok()).count()
        };
        let (large, small) = (MIB / 16 - WRITE_OVERHEAD_BYTES, SMALL_WRITE_BYTES - WRITE_OVERHEAD_BYTES);
        assert_eq!(admitted(&put, large, Duration::ZERO), 100);
        for began in [Duration::ZERO, 3 * RESTORE_RUNS_FOR] {
            assert_eq!(admitted(&step, MIB, began), 100);
            assert_eq!(admitted(&put, large, began), 4);
            assert_eq!(admitted(&put, small, began), 64);
            assert_eq!(admitted(&command(Command::LeaseRevoke(LeaseId(7))), small, began), 100);
            assert_eq!(admitted(&step, MIB, began + RESTORE_RUNS_FOR / 2), 100);
            assert_eq!(admitted(&put, small, began + RESTORE_RUNS_FOR), 0);
            assert_eq!(admitted(&put, large, began + 2 * RESTORE_RUNS_FOR), 100);
        }
    }

    #[test]
    fn locks_have_a_bounded_room_of_their_own_during_a_restore() {
        let (key, value, lease) = ("k".into(), "v".into(), Some(LeaseId(7)));
        let put = Put { key, value, flags: 0, lease, guard: Guard::Always, repeat: Repeat::Skip };
        let lock = command(Command::Put(put));
        let state = State::new();
        let mut room = RestoreRoom { runs_until: RESTORE_RUNS_FOR, written: 1 << 20 };
        let mut admits = || room.count(&lock, LOCK_REQUEST_BYTES, &state, 8 << 20, Duration::ZERO).is_ok();
        let admitted: u64 = (0..20_000).map(|_| u64::from(admits())).sum();
        assert_eq!(admitted, limits::UPKEEP_BYTES_MAX / (LOCK_REQUEST_BYTES + WRITE_OVERHEAD_BYTES));
    }

    #[tokio::test]
    async fn renewals_need_rights_as_well() {
        let renewal = || RenewalRequest {
            authorization: Authorization::default(),
            renewal: Renewal::Lease(LeaseId(7)),
        };
        let (allowed, _answer) = pending::<_, (Index, Renewed)>(renewal(), Some("ann"), 10, false);
        let (refused, answer) = pending::<_, (Index, Renewed)>(renewal(), None, 10, true);
        let admitted = admission().admit(vec![refused, allowed], &State::new(), &mut VecDeque::new());
        assert_eq!(admitted.len(), 1);
        assert_eq!(&*admitted[0].content.authorization.author.principal, "ann");
        assert!(matches!(answer.answer(None).await, Err(Error::Refused(_))));
    }
}
