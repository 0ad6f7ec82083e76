//! Repeated registrations that need no server, and so no fresh rows either.

use spine_consul::offer::HostWrite;
use spine_native::registration::{decode::DecodedRegistration, encode};
use spine_proto::v1;

use super::{Call, registration::Plan};
use crate::{catalog::Catalog, programs::WriteForm};

impl Call {
    /// Response to a registration, if the agent may answer it as a repeat.
    pub(super) fn answer_repeated_registration(
        &self,
        decoded: &DecodedRegistration,
        form: WriteForm,
        never_expires: bool,
        catalog: &Catalog,
    ) -> Option<v1::RegisterResponse> {
        let stored = self.host.store.get();
        let Ok(Plan::Offer(writes)) = self.rows(&stored.offers, catalog).plan(decoded, form) else {
            return None;
        };
        let [write @ HostWrite::Service { service, .. }] = &writes[..] else { return None };
        if form == WriteForm::Native && !self.has_moved(&service.service.id, catalog) {
            return None;
        }
        let put = if never_expires { write.request().without_heartbeats() } else { write.request() };
        if !self.host.answer_repeat(&self.program_write(write.clone(), put.into(), form)) {
            return None;
        }
        let sidecar = service.sidecar.as_ref().and_then(|sidecar| catalog.instances.get(&sidecar.id));
        let sidecar = sidecar.map(|row| encode::service(&row.service, &row.details));
        let index = self.host.reads.lock().published_index();
        Some(v1::RegisterResponse { index, node: self.node(), changed: false, sidecar })
    }
}
