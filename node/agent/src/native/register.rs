//! `Catalog.Register`: reads the host's rows, lets [`HostRows::plan`] decide, and carries that out.
//!
//! A server takes a registration in several requests, and writes a sidecar after its instance. The agent makes
//! the whole of it take effect, or none:
//!
//! | failure | result |
//! |---|---|
//! | in the [preflight](super::preflight) | nothing was sent |
//! | up to the instance with its sidecar | the agent undoes what was written, and the call fails |
//! | after that | the agent keeps the rest for a round, and the call is deferred |
//!
//! Only a limit can refuse a later part for good. The call then says that a part took effect.

use spine_consul::offer::{HostWrite, ServiceOffer};
use spine_core::InstanceId;
use spine_native::registration::{decode, encode};
use spine_proto::v1;
use tonic::{Code, Status};

use super::{
    Call, Done, Handled,
    moving::{set_move_unfinished, take_over},
    predecessors::{MoveError, Predecessors, SEARCH_TIME},
    registration::{Changes, HostRows, NativeRegistration, Plan},
    status,
};
use crate::{
    catalog::Catalog,
    offers::{Offers, Row},
    programs::{ProgramWrite, WriteForm},
    sync::{self, Removals},
};

impl Call {
    /// `Catalog.Register`.
    pub(crate) async fn register(self, request: v1::RegisterRequest) -> Handled<v1::RegisterResponse> {
        self.refuse_futile_registration(&request)?;
        if !self.may_mean_host(&request.node) {
            return Ok(None);
        }
        let asked = NativeRegistration {
            form: if request.node.is_empty() { WriteForm::Native } else { WriteForm::Amendment },
            never_expires: request.heartbeat_ms == Some(0),
            grant: self.grant(),
            decoded: decode::registration(request, self.host.name.clone(), None)?,
        };
        let is_amendment = asked.form == WriteForm::Amendment;
        // Other instances may name the same check of the node, and must not rely on one that is then undone.
        let register = &asked.decoded.main.registration.register;
        let is_exclusive =
            is_amendment || register.checks.iter().any(|check| check.service.as_ref() != asked.id());
        let _amending = if is_exclusive { Some(self.calls.amending.lock().await) } else { None };
        // Only for checks without an instance does the catalog decide whose they are.
        let concerns = |catalog: &Catalog| self.rows(&self.host.store.get().offers, catalog).concerns(&asked);
        let mut catalog = if asked.id().is_none() && !is_amendment {
            self.deciding_catalog(concerns).await?
        } else {
            self.host.known_catalog()
        };
        if concerns(&catalog) {
            if let Some(response) = self.answer_repeat(&asked, &catalog) {
                return Ok(Some(response.into()));
            }
            catalog = self.newest_catalog().await;
        }
        let stored = self.host.store.get();
        let rows = self.rows(&stored.offers, &catalog);
        match rows.plan(&asked)? {
            Plan::Offer(changes) => self.offer(&asked, changes, rows).await,
            Plan::Sidecar(sidecar) => self.amend_sidecar(sidecar, &catalog).await.map(Some),
            Plan::Stray(cause, reason) => {
                self.host.warnings.warn(cause, asked.id().map(InstanceId::as_str), None, reason.as_deref());
                Ok(self.pass_on(&asked))
            }
            Plan::PassOn => Ok(self.pass_on(&asked)),
        }
    }

    fn rows<'a>(&'a self, offers: &'a Offers, catalog: &'a Catalog) -> HostRows<'a> {
        HostRows { name: &self.host.name, node: &self.host_node, offers, catalog }
    }

    /// Response to a repeated registration that needs no server, and so no fresh rows either.
    fn answer_repeat(&self, asked: &NativeRegistration, catalog: &Catalog) -> Option<v1::RegisterResponse> {
        let stored = self.host.store.get();
        let Ok(Plan::Offer(changes)) = self.rows(&stored.offers, catalog).plan(asked) else { return None };
        let ([write], []) = (&changes.refusable[..], &changes.following[..]) else { return None };
        let service = changes.service().filter(|offer| !self.may_move(asked, offer, catalog))?;
        self.host.answer_repeat(&self.part(asked, write, None)).then(|| {
            let index = self.host.reads.lock().published_index();
            v1::RegisterResponse {
                index,
                node: self.node(),
                changed: false,
                sidecar: sidecar(service, catalog),
            }
        })
    }

    /// Gives the host a registration, and moves its instance from a server's node.
    async fn offer(
        &self,
        asked: &NativeRegistration,
        mut changes: Changes,
        before: HostRows<'_>,
    ) -> Handled<v1::RegisterResponse> {
        self.preflight(&changes, before).await?;
        let changed = changes.all().any(|write| before.offers.is_changed_by(write));
        let search = match changes.service().filter(|offer| self.may_move(asked, offer, before.catalog)) {
            Some(ServiceOffer { service, .. }) => Some(
                Predecessors::find(&self.host, &self.relay, self.token.as_ref(), service, SEARCH_TIME).await,
            ),
            None => None,
        };
        let predecessors = search.as_ref().and_then(|search| search.as_ref().ok());
        if let (Some(found), Some(HostWrite::Service { service, checks, .. })) =
            (predecessors, changes.refusable.last_mut())
        {
            let id = &service.service.id;
            if found.must_stay() && !before.offers.services.contains_key(id) {
                return Ok(self.pass_on(asked));
            }
            checks.extend(found.maintenance(id, before.offers));
        }
        let done = self.write_whole(&changes, before, |write| self.part(asked, write, predecessors)).await?;
        if let (Some(search), Some(id)) = (search, asked.id()) {
            self.finish_move(id, search, done).await;
        }
        let (catalog, index) = self.catalog_after(done).await;
        let sidecar = changes.service().and_then(|offer| sidecar(offer, &catalog));
        Ok(Some(done.response(v1::RegisterResponse { index, node: self.node(), changed, sidecar })))
    }

    /// One change of a registration, with its request.
    fn part(
        &self,
        asked: &NativeRegistration,
        write: &HostWrite,
        found: Option<&Predecessors>,
    ) -> ProgramWrite {
        let put = found.map_or_else(|| write.request(), |found| found.continued_by(write).request());
        let put = if asked.never_expires { put.without_heartbeats() } else { put };
        self.program_write(write.clone(), put, asked.form)
    }

    /// Makes all changes, or none.
    async fn write_whole(
        &self,
        changes: &Changes,
        before: HostRows<'_>,
        part: impl Fn(&HostWrite) -> ProgramWrite,
    ) -> Result<Done, Status> {
        let (mut done, token) = (Done::default(), self.token.as_ref());
        for (made, write) in changes.refusable.iter().enumerate() {
            let outcome = self.send(part(write)).await;
            let has_sidecar =
                matches!(write, HostWrite::Service { service, .. } if service.sidecar.is_some());
            if outcome.is_err() && (made > 0 || has_sidecar) {
                self.undo(&changes.refusable[..made], write, before).await;
            }
            done.is_deferred |= outcome?.is_deferred;
        }
        for write in &changes.following {
            match self.send(part(write)).await {
                Ok(Done { is_deferred, .. }) => done.is_deferred |= is_deferred,
                Err(failure)
                    if matches!(
                        failure.code(),
                        Code::Unavailable | Code::Unknown | Code::DeadlineExceeded
                    ) =>
                {
                    self.host
                        .keep(write, token)
                        .await
                        .map_err(|error| status::of_write(write, error, token))?;
                    done.is_deferred = true;
                }
                Err(refusal) => return Err(status::of_part(&refusal)),
            }
        }
        Ok(done)
    }

    /// Takes back the checks that were made, and what a server has written of the change that failed. The offers
    /// return to their earlier state, and a round makes the catalog follow.
    async fn undo(&self, made: &[HostWrite], failed: &HostWrite, before: HostRows<'_>) {
        let host = &*self.host;
        let lock = host.sync_lock.write().await;
        let after = self.newest_catalog().await;
        let rows: Vec<_> = made.iter().chain([failed]).flat_map(registered_rows).collect();
        let is_added = |row: &&Row| before.catalog.is_complete && !before.catalog.has(row) && after.has(row);
        host.store.change(|stored| {
            for write in made {
                if let HostWrite::Check(check) = write {
                    stored.offers.restore_check(check, before.offers, before.catalog);
                }
            }
            if let HostWrite::Service { service, .. } = failed {
                let id = &service.service.id;
                let [earlier, now] = [before.catalog, &after].map(|catalog| catalog.instances.get(id));
                if earlier != now {
                    stored.offers.send_again(id);
                }
            }
            rows.iter().filter(is_added).for_each(|row| stored.offers.remove_unoffered(row));
        });
        // The same repair may have been sent a moment ago, after the client's previous attempt.
        for row in &rows {
            host.pauses.lock().end(row);
        }
        if host.servers.may_have_leader() {
            // What this round can't send, the next one does.
            let _ = sync::round(host, &lock, Removals::Always).await;
        }
        // These ids have never been the host's.
        let is_new = |row: &&Row| is_added(row) && !before.offers.is_retired(row);
        host.store.change(|stored| rows.iter().filter(is_new).for_each(|row| stored.offers.release(row)));
        // A failure is logged.
        let _ = host.store.flush().await;
    }

    /// True if a server's node may have an earlier registration of the instance.
    fn may_move(&self, asked: &NativeRegistration, offer: &ServiceOffer, catalog: &Catalog) -> bool {
        let id = &offer.service.id;
        let has_moved = catalog.instances.contains_key(id) && self.calls.moved.lock().contains(id);
        asked.form == WriteForm::Native && !has_moved
    }

    /// Removes the predecessors of an instance that was just registered, or leaves that to
    /// [`retry_moves`](super::retry_moves).
    async fn finish_move(&self, id: &InstanceId, search: Result<Predecessors, MoveError>, done: Done) {
        let outcome = match search {
            Ok(_) if done.is_deferred => Err(MoveError::Undecided),
            Ok(found) => take_over(&self.host, &self.relay, self.token.as_ref(), id, found).await,
            Err(error) => Err(error),
        };
        set_move_unfinished(&self.host, id, outcome == Err(MoveError::Undecided));
        // A failure is logged, and the registration holds without it.
        let _ = self.host.store.flush().await;
        if outcome.is_ok() {
            let (stored, mut moved) = (self.host.store.get(), self.calls.moved.lock());
            moved.retain(|id| stored.offers.services.contains_key(id));
            moved.insert(id.clone());
        }
    }

    /// Leaves a registration to a server. If it names no node, its id means that instance from now on, and not one
    /// that the host has removed.
    fn pass_on<T>(&self, asked: &NativeRegistration) -> Option<T> {
        let id = asked.id().filter(|_| asked.form == WriteForm::Native)?;
        // The new row would look like a predecessor.
        set_move_unfinished(&self.host, id, false);
        let row = Row::Service(id.clone());
        if self.host.store.get().offers.is_retired(&row) {
            self.host.store.change(|stored| stored.offers.release(&row));
        }
        None
    }
}

/// Sidecar of a service, as a server has completed it.
fn sidecar(offer: &ServiceOffer, catalog: &Catalog) -> Option<v1::Service> {
    let row = catalog.instances.get(&offer.sidecar.as_ref()?.id)?;
    Some(encode::service(&row.service, &row.details))
}

fn registered_rows(write: &HostWrite) -> Vec<Row> {
    match write {
        HostWrite::Service { service, checks, .. } => {
            let services = [&service.service].into_iter().chain(&service.sidecar);
            let checks = checks.iter().map(|check| Row::Check(check.definition.id.clone()));
            services.map(|service| Row::Service(service.id.clone())).chain(checks).collect()
        }
        HostWrite::Check(check) => vec![Row::Check(check.definition.id.clone())],
        HostWrite::RemoveService(_)
        | HostWrite::RemoveCheck(_)
        | HostWrite::EndMaintenance { .. }
        | HostWrite::Report { .. } => Vec::new(),
    }
}
