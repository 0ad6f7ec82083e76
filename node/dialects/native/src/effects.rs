//! Preview of the effects of changes.

use spine_core::{
    Command, ConfigUpdate, FindInstance, GovernanceChange, GovernanceUpdate, GrantRevocation, Guard,
    InstanceId, InstanceKey, Rejection, Scope, Target,
    access::{Access, Need, Resource},
    identity::IdentityChange,
    stored::{ConfigChange, ConfigKey},
};
use spine_model::config_entry;
use spine_proto::v1::{self, planned_change::Request as Planned, set_maintenance_request};
use spine_registry::{
    Context, Error, Read, View,
    access::{Demand, precheck},
    compiling, effects,
    limits::PREVIEWED_CHANGES_MAX,
    maintenance::Maintenance,
    objects::{GovernanceKind, ObjectKind},
    workers::Effort,
};
use tonic::{Request, Response, Status};

use super::{Api, decode, mesh, objects};

#[tonic::async_trait]
impl v1::effects_server::Effects for Api {
    async fn preview_changes(
        &self,
        request: Request<v1::PreviewChangesRequest>,
    ) -> Result<Response<v1::PreviewChangesResponse>, Status> {
        let (cx, v1::PreviewChangesRequest { changes }) = self.open(request);
        let view = self.registry.newest_view(&cx);
        // A preview costs as much as the writes, so strangers get none.
        let reads_rights = view.allows_protected(&Need::unnamed(Access::Read, Resource::Governance));
        if !reads_rights {
            precheck(&*self.registry, &cx, &Demand::AnyWrite).await?;
        }
        if changes.len() > PREVIEWED_CHANGES_MAX {
            return Err(Error::from(Rejection::TooMany {
                what: "changes in a preview".into(),
                limit: PREVIEWED_CHANGES_MAX as u64,
            })
            .into());
        }
        let mut commands = Vec::new();
        for planned in changes.into_iter().filter_map(|change| change.request) {
            // The write itself says why it is refused.
            commands.extend(self.command(&cx, &view, planned, reads_rights).await);
        }
        let (client, datacenter) = (view.client(), self.registry.status().datacenter);
        let compare = move || effects::of(&view, &datacenter, commands);
        let effects = self.workers().try_make(&client, Effort::Costly, compare).await??;
        Ok(Response::new(v1::PreviewChangesResponse { effects }))
    }
}

impl Api {
    /// Command of a request. `None` if that is invalid, or can't take anything away.
    async fn command(
        &self,
        cx: &Context,
        view: &View,
        planned: Planned,
        reads_rights: bool,
    ) -> Option<Command> {
        let config = |change| Command::ConfigEntry(ConfigUpdate { change, guard: Guard::Always }.into());
        let governance = |change| Command::Governance(GovernanceUpdate::always(change).into());
        match planned {
            Planned::SetMaintenance(request) => {
                let (mut node, scope) = decode::node_and_scope(&request.node, self.name.clone()).ok()?;
                let instance = match request.target.filter(|_| request.enable)? {
                    set_maintenance_request::Target::Instance(id) => Some(InstanceId::parse(&id).ok()?),
                    set_maintenance_request::Target::WholeNode(_) => None,
                };
                if let Some(id) = instance.clone().filter(|_| scope == Scope::Servers) {
                    node = view.ask(&FindInstance(InstanceKey { node, id })).ok()?.value.ok()??.node;
                }
                Maintenance { node, instance }.beginning(None, "").ok()
            }
            Planned::Deregister(request) => {
                let mut removal = decode::deregister(request, self.name.clone()).ok()?;
                if let (Target::Instance(id), Scope::Servers) = (&removal.target, removal.scope) {
                    let key = InstanceKey { node: removal.node, id: id.clone() };
                    (removal.node, removal.scope) =
                        (view.ask(&FindInstance(key)).ok()?.value.ok()??.node, Scope::Node);
                }
                Some(Command::Deregister(removal))
            }
            Planned::PutConfigEntry(request) => {
                let decoding =
                    compiling::run(&view.client(), move || config_entry::decode(request.json.as_bytes()))
                        .await;
                Some(config(ConfigChange::Set(decoding.ok()?.ok()?)))
            }
            Planned::DeleteConfigEntry(request) => Some(config(ConfigChange::Remove(ConfigKey::new(
                mesh::kind(&request.kind).ok()?,
                &request.name,
            )))),
            _ if !reads_rights => None,
            Planned::PutObject(request) => {
                let kind = objects::kind(request.kind).ok()?;
                let ObjectKind::Governance(
                    GovernanceKind::Policy
                    | GovernanceKind::Role
                    | GovernanceKind::Token
                    | GovernanceKind::Team,
                ) = kind
                else {
                    return None;
                };
                let definition = objects::read_definition(kind, &request.json).ok()?;
                self.objects(cx.clone()).planned_put(definition).await.ok()?
            }
            Planned::DeleteObject(request) => {
                let ObjectKind::Governance(kind) = objects::kind(request.kind).ok()? else { return None };
                self.objects(cx.clone()).planned_delete(kind, &request.name).await.ok()?
            }
            Planned::RevokeAuthority(request) => {
                Some(governance(GovernanceChange::RevokeAuthority(request.name.into())))
            }
            Planned::RevokeGrants(request) => {
                Some(governance(GovernanceChange::RevokeGrants(GrantRevocation {
                    ids: request.ids,
                    expires: None,
                })))
            }
            Planned::SetExport(v1::SetExportRequest { cluster, services }) => {
                let services = services.into_iter().map(Into::into).collect();
                Some(Command::Identity(IdentityChange::Export { name: cluster.into(), services }.into()))
            }
        }
    }
}
