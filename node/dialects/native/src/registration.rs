//! Registrations, and changes of registered instances.

pub mod decode;
pub mod encode;

use std::{collections::BTreeSet, sync::Arc};

use spine_core::{
    Check, CheckId, Command, Feature, FindInstance, Index, InstanceKey, Outcome, PartialRegistration,
    PlanSidecar, Registration, ReplacedBy, Scope, SidecarSource,
    access::{Access, Need, Resource},
    state::ReplacedRows,
};
use spine_proto::v1;
use spine_registry::{
    Error, mesh,
    read::Read,
    registry::Context,
    view::{View, remove_secrets},
};
use tonic::Response;

use self::decode::DecodedRegistration;
use crate::{Api, decode::invalid, warning};

impl Api {
    /// Registers a node, an instance and checks, and then the sidecar of the instance.
    pub(crate) async fn register_rows(
        &self,
        cx: &Context,
        request: v1::RegisterRequest,
    ) -> Result<Response<v1::RegisterResponse>, Error> {
        let whole_monitors = request.checks.iter().filter(|check| check.replaces_secrets);
        let whole_monitors = whole_monitors.filter_map(|check| CheckId::parse(&check.id).ok()).collect();
        let DecodedRegistration { mut main, sidecar } = {
            let ttl = self.settings.default_service_ttl.at(self.registry.rules());
            decode::registration(request, self.name.clone(), ttl)?
        };
        main.registration.service.has_stated_heartbeat &=
            self.registry.rules() >= Feature::InferredHeartbeats.level();
        if let Some(sidecar) = &sidecar {
            self.check_sidecar(cx, &sidecar.registration, &main.registration).await?;
        }
        let register = &main.registration.register;
        let node = register.node.clone();
        let id = register.service.as_ref().map(|service| service.id.clone());
        let service = register.service.as_ref().map(|service| service.name.clone());
        let warning = self.registration_warning(cx, &main.registration);
        let command = self.registration_command(cx, main, &whole_monitors).await?;
        let (index, changed) = self.propose_registration(cx, command).await?;
        let mut response =
            v1::RegisterResponse { index: index.0, node: node.to_string(), changed, sidecar: None };
        if let Some(id) = id {
            let instance = self.located(cx, InstanceKey { node, id });
            response.node = instance.node.to_string();
            if let Some(sidecar) = sidecar {
                // Boxed, so that other registrations needn't have room for its large state.
                Box::pin(self.register_sidecar_of(cx, instance, sidecar, &mut response)).await?;
            }
        }
        let warning = changed.then(|| warning.or_else(|| self.outage_warning(cx, &service?)));
        Ok(warning::response(response, warning.flatten()))
    }

    /// Changes the weights, tags or metadata of an instance.
    pub(crate) async fn update_row(
        &self,
        cx: &Context,
        request: v1::UpdateInstanceRequest,
    ) -> Result<v1::UpdateInstanceResponse, Error> {
        let update = decode::instance_update(request, self.name.clone())?;
        let asked = InstanceKey { node: update.node.clone(), id: update.id.clone() };
        let is_named = update.scope == Scope::Node;
        let (index, changed) = self.propose_registration(cx, Command::InstanceUpdate(update.into())).await?;
        let node = if is_named { asked.node } else { self.located(cx, asked).node };
        Ok(v1::UpdateInstanceResponse { index: index.0, node: node.to_string(), changed })
    }

    /// Command for a registration. The common one is made without a read.
    async fn registration_command(
        &self,
        cx: &Context,
        mut partial: PartialRegistration,
        whole_monitors: &BTreeSet<CheckId>,
    ) -> Result<Command, Error> {
        if partial.registration.checks.values().any(|details| !details.monitor.is_empty()) {
            let stored = self.replaced_by(cx, &partial.registration).await?;
            restore_monitors(&mut partial.registration, &stored, whole_monitors);
        }
        Ok(Command::PartialRegistration(partial.into()))
    }

    /// Reads the rows that a registration replaces.
    async fn replaced_by(&self, cx: &Context, registration: &Registration) -> Result<ReplacedRows, Error> {
        // Bounds the work of the read.
        Command::Registration(registration.clone().into()).check_sent()?;
        Ok(self.ask(cx, &ReplacedBy(registration)).await?.0)
    }

    /// Refuses a sidecar before its instance is written, as far as the reason is known by then.
    async fn check_sidecar(
        &self,
        cx: &Context,
        sidecar: &Registration,
        main: &Registration,
    ) -> Result<(), Error> {
        let Some(own) = &sidecar.register.service else { return Ok(()) };
        let need = Need::named(Access::Write, Resource::Service, own.name.as_str());
        let is_on_host = self.replaced_by(cx, main).await?.is_on_host;
        self.registry.newest_view(cx).require(need)?;
        if is_on_host {
            // The agent would probe the sidecar, at an address that the sender has chosen.
            return invalid(format!(
                "only the agent of the host {} registers a sidecar with its instance there; send the request to it",
                main.register.node
            ));
        }
        Ok(())
    }

    /// Proposes a command that registers something. The flag is true if anything changed.
    async fn propose_registration(&self, cx: &Context, command: Command) -> Result<(Index, bool), Error> {
        match self.propose(cx, command).await? {
            (index, Outcome::Registered { changed }) => Ok((index, changed)),
            (index, Outcome::Renewed(_)) => Ok((index, false)),
            (_, other) => Err(Error::unexpected(&other)),
        }
    }

    /// Key of an instance that was just written. One that was registered through another server before stays
    /// on that one's node.
    fn located(&self, cx: &Context, asked: InstanceKey) -> InstanceKey {
        let query = FindInstance(asked);
        let found = self.registry.newest_view(cx).ask(&query).ok().and_then(|answer| answer.value.ok()?);
        found.unwrap_or(query.0)
    }

    /// Registers the sidecar of an instance that was just registered, and adds it to the response.
    async fn register_sidecar_of(
        &self,
        cx: &Context,
        instance: InstanceKey,
        sidecar: PartialRegistration,
        response: &mut v1::RegisterResponse,
    ) -> Result<(), Error> {
        // The request's number belongs to its first command. This one may be repeated.
        let cx = Context { request: None, ..cx.clone() };
        let source = SidecarSource::Instance(sidecar.registration.into());
        let plan = PlanSidecar { instance, scope: Scope::Node, source };
        let before = self.registry.newest_view(&cx);
        let done = mesh::register_sidecar_keeping(&*self.registry, &cx, &plan, Some(&sidecar.unstated)).await;
        let done = done
            .map_err(|error| error.after_write("the instance was registered, maybe without its sidecar"))?;
        let after = self.registry.newest_view(&cx);
        let rows = |view: &View| view.ask(&ReplacedBy(&done)).ok().map(|answer| answer.value);
        response.changed |= rows(&before) != rows(&after);
        response.index = after.index().0;
        // The stored row also has the values that it has kept.
        let stored = rows(&after).and_then(|rows| rows.instance);
        let planned =
            || done.register.service.as_ref().map(|service| encode::service(service, &done.service));
        response.sidecar = stored.map(|row| encode::service(&row.service, &row.details)).or_else(planned);
        Ok(())
    }
}

/// Restores the definitions of external monitors that the client has read without their secrets. The core
/// can't, because they are JSON.
pub(crate) fn restore_monitors(
    registration: &mut Registration,
    stored: &ReplacedRows,
    whole: &BTreeSet<CheckId>,
) {
    for row in stored.checks.iter().map(|view| &view.check).filter(|row| !whole.contains(&row.definition.id))
    {
        let Some(details) = registration.checks.get_mut(&row.definition.id) else { continue };
        let mut shown = Check::clone(row);
        remove_secrets(&mut shown);
        if !details.monitor.is_empty() && details.monitor == shown.details.monitor {
            details.monitor = Arc::clone(&row.details.monitor);
        }
    }
}
