//! The service mesh: sidecars, config entries and certificates.

mod chain;
mod typed;

use std::sync::Arc;

use spine_core::{
    ChainOf, Command, ConfigEntriesOfKind, ConfigEntry, ConfigKind, ConfigUpdate, Guard, Index, InstanceId,
    InstanceKey, MeshCa, NodeName, OneConfigEntry, Outcome, PlanSidecar, ServiceName, SidecarChanges,
    SidecarSource, StoredDone, StoredRow, Ttl,
    access::{Access, Need, Resource},
    mesh::CaUpdate,
    stored::{ChainOptions, ConfigChange, ConfigKey},
};
use spine_model::config_entry::{self, Editable, Intentions, Splitter};
use spine_proto::v1::{self, mesh_server::Mesh};
use spine_registry::{
    access::{Demand, precheck},
    compiling,
    mesh::{self, ca},
    read::Read,
    registry::{Consistency, Context, Error},
};
use tonic::{Request, Response, Status, metadata::AsciiMetadataValue};

use super::{
    Api, consistency,
    decode::{self, Decoded, invalid},
    page,
    registration::{
        decode::{short, upstream},
        encode,
    },
};

#[tonic::async_trait]
impl Mesh for Api {
    async fn register_sidecar(
        &self,
        request: Request<v1::RegisterSidecarRequest>,
    ) -> Result<Response<v1::RegisterSidecarResponse>, Status> {
        let (cx, request) = self.open(request);
        let done = mesh::register_sidecar(&*self.registry, &cx, &plan(request, self.name.clone())?).await?;
        let (service, proxy) =
            done.register.service.zip(done.service.proxy).expect("a sidecar is a service and a proxy");
        Ok(Response::new(v1::RegisterSidecarResponse {
            node: done.register.node.to_string(),
            id: service.id.to_string(),
            service: proxy.destination.to_string(),
            address: service.address.to_string(),
            port: service.port.into(),
            metrics_port: proxy.metrics_port.into(),
            upstreams: proxy.upstreams.iter().map(encode::upstream).collect(),
        }))
    }

    async fn put_config_entry(
        &self,
        request: Request<v1::PutConfigEntryRequest>,
    ) -> Result<Response<v1::PutConfigEntryResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let (index, stored, entry) = self.put_json(&cx, request.json, request.expected_index).await?;
        let warning = self.entry_warning(&cx, &entry);
        // Programs rely on this message being `Copy`, so it can't get a list.
        let mut response = crate::warning::response(v1::PutConfigEntryResponse { index, stored }, warning);
        let ignored = config_entry::ignored_fields(&entry);
        if !ignored.is_empty()
            && let Ok(names) = ignored.to_string().parse::<AsciiMetadataValue>()
        {
            response.metadata_mut().insert("x-spine-ignored-fields", names);
        }
        Ok(response)
    }

    async fn get_config_entry(
        &self,
        request: Request<v1::GetConfigEntryRequest>,
    ) -> Result<Response<v1::GetConfigEntryResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let key = ConfigKey::new(kind(&request.kind)?, &request.name);
        let (row, header) = self.ask(&cx, &OneConfigEntry(key)).await?;
        Ok(Response::new(v1::GetConfigEntryResponse {
            header: Some(header),
            entry: row.as_deref().map(entry),
        }))
    }

    async fn list_config_entries(
        &self,
        request: Request<v1::ListConfigEntriesRequest>,
    ) -> Result<Response<v1::ListConfigEntriesResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let after = ConfigKey::new(kind(&request.kind)?, &request.after);
        let response = self.answer(&cx, ConfigEntriesOfKind(after.kind), move |rows, header| {
            let (entries, more) = page::cut(rows_after(&rows, &after).map(entry), page::limit(request.limit));
            Response::new(v1::ListConfigEntriesResponse { header: Some(header), entries, more })
        });
        Ok(response.await?)
    }

    async fn delete_config_entry(
        &self,
        request: Request<v1::DeleteConfigEntryRequest>,
    ) -> Result<Response<v1::DeleteConfigEntryResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let change = ConfigChange::Remove(ConfigKey::new(kind(&request.kind)?, &request.name));
        let (index, deleted) = self.change_config(&cx, change, request.expected_index).await?;
        Ok(Response::new(v1::DeleteConfigEntryResponse { index, deleted }))
    }

    async fn put_intentions(
        &self,
        request: Request<v1::PutIntentionsRequest>,
    ) -> Result<Response<v1::PutTypedEntryResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let wire = request.intentions.unwrap_or_default();
        let name = wire.destination.clone();
        let done = self.put_typed(&cx, name, || typed::decode_intentions(wire), request.expected_index);
        Ok(done.await?)
    }

    async fn get_intentions(
        &self,
        request: Request<v1::GetIntentionsRequest>,
    ) -> Result<Response<v1::GetIntentionsResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let key = ConfigKey::new(Intentions::KIND, &request.destination);
        let (row, header) = self.ask(&cx, &OneConfigEntry(key)).await?;
        let intentions = row.as_deref().map(typed::encode_intentions);
        Ok(Response::new(v1::GetIntentionsResponse { header: Some(header), intentions }))
    }

    async fn list_intentions(
        &self,
        request: Request<v1::ListIntentionsRequest>,
    ) -> Result<Response<v1::ListIntentionsResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let after = ConfigKey::new(Intentions::KIND, &request.after);
        let response = self.answer(&cx, ConfigEntriesOfKind(after.kind), move |rows, header| {
            let rest = rows_after(&rows, &after).map(typed::encode_intentions);
            let (intentions, more) = page::cut(rest, page::limit(request.limit));
            Response::new(v1::ListIntentionsResponse { header: Some(header), intentions, more })
        });
        Ok(response.await?)
    }

    async fn put_split(
        &self,
        request: Request<v1::PutSplitRequest>,
    ) -> Result<Response<v1::PutTypedEntryResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let wire = request.split.unwrap_or_default();
        let name = wire.service.clone();
        let done = self.put_typed(&cx, name, || typed::decode_split(wire), request.expected_index);
        Ok(done.await?)
    }

    async fn get_split(
        &self,
        request: Request<v1::GetSplitRequest>,
    ) -> Result<Response<v1::GetSplitResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let key = ConfigKey::new(Splitter::KIND, &request.service);
        let (row, header) = self.ask(&cx, &OneConfigEntry(key)).await?;
        let split = row.as_deref().map(typed::encode_split);
        Ok(Response::new(v1::GetSplitResponse { header: Some(header), split }))
    }

    async fn get_discovery_chain(
        &self,
        request: Request<v1::GetDiscoveryChainRequest>,
    ) -> Result<Response<v1::GetDiscoveryChainResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let service = ServiceName::parse(&request.service).map_err(Error::from)?.as_str().into();
        let query = ChainOf(ChainOptions {
            service,
            datacenter: self.registry.status().datacenter,
            ..ChainOptions::default()
        });
        let view = self.registry.consistent_view(&cx).await?;
        // The query itself checks the right only after it has compiled the chain.
        view.require_for_lookup(Need::named(Access::Read, Resource::Service, &request.service))?;
        let (api, is_large, client) = (self.clone(), view.is_large(&query), view.client());
        let respond = move || {
            let (found, header) = api.ask_view(&view, &query)?;
            found.chain.map_or_else(invalid, |chain| Ok(chain::encode(&chain, header)))
        };
        Ok(Response::new(if is_large { compiling::run(&client, respond).await? } else { respond() }?))
    }

    async fn get_ca(
        &self,
        request: Request<v1::GetCaRequest>,
    ) -> Result<Response<v1::GetCaResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let (found, header) = self.ask(&cx, &MeshCa).await?;
        let roots = found.roots.iter().map(|view| v1::TrustedRoot {
            id: view.root.id.to_string(),
            certificate_pem: view.root.certificate_pem.to_string(),
            active: view.active,
            not_after_ms: view.root.not_after.0,
            trusted_for_ms: found.trusted_for.get(&view.root.id).map(|time| time.0),
        });
        let problem = ca::check_signing(&found, self.registry.seal_keys()).err();
        Ok(Response::new(v1::GetCaResponse {
            header: Some(header),
            trust_domain: found.trust_domain().to_owned(),
            roots: roots.collect(),
            leaf_ttl_ms: found.leaf_ttl.0,
            signing_problem: problem.map_or_default(|error| error.to_string()),
        }))
    }

    async fn get_leaf(
        &self,
        request: Request<v1::GetLeafRequest>,
    ) -> Result<Response<v1::GetLeafResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = Consistency::Stale;
        let view = self.registry.consistent_view(&cx).await?;
        let leaf = self.leaves.get(&*self.registry, &view, &request.service)?;
        Ok(Response::new(v1::GetLeafResponse {
            chain_pem: leaf.chain_pem.clone(),
            private_key_pem: leaf.key_pem.clone(),
            uri: leaf.uri.clone(),
            not_after_ms: leaf.not_after.0,
            renew_at_ms: leaf.term.renew_at.0,
        }))
    }

    async fn rotate_ca(
        &self,
        request: Request<v1::RotateCaRequest>,
    ) -> Result<Response<v1::RotateCaResponse>, Status> {
        let (cx, _) = self.open(request);
        let (Index(index), id) = ca::rotate(&*self.registry, &cx).await?;
        Ok(Response::new(v1::RotateCaResponse { index, root_id: id.to_string() }))
    }

    async fn retire_ca_roots(
        &self,
        request: Request<v1::RetireCaRootsRequest>,
    ) -> Result<Response<v1::RetireCaRootsResponse>, Status> {
        let (cx, _) = self.open(request);
        let Index(index) = ca::update(&*self.registry, &cx, CaUpdate::RetireOldRoots).await?;
        Ok(Response::new(v1::RetireCaRootsResponse { index }))
    }

    async fn configure_ca(
        &self,
        request: Request<v1::ConfigureCaRequest>,
    ) -> Result<Response<v1::ConfigureCaResponse>, Status> {
        let (cx, request) = self.open(request);
        let update = CaUpdate::SetLeafTtl(Ttl(request.leaf_ttl_ms));
        let Index(index) = ca::update(&*self.registry, &cx, update).await?;
        Ok(Response::new(v1::ConfigureCaResponse { index }))
    }
}

impl Api {
    /// Decodes and stores a config entry. Returns the index of the request, whether the entry was stored, and
    /// the entry.
    async fn put_json(
        &self,
        cx: &Context,
        json: String,
        expected: Option<u64>,
    ) -> Result<(u64, bool, ConfigEntry), Error> {
        let decode = self.settings.config_decoder.unwrap_or(|json| Ok(config_entry::decode(json)?));
        let entry = compiling::config_entry(&*self.registry, cx, json.into(), decode).await??;
        mesh::check_replacement(&*self.registry, cx, &entry).await?;
        let (index, stored) = self.change_config(cx, ConfigChange::Set(entry.clone()), expected).await?;
        Ok((index, stored, entry))
    }

    /// Stores the entry that `decode` makes of a message. It gets the same checks as one in JSON.
    async fn put_typed<T: Editable + 'static>(
        &self,
        cx: &Context,
        name: String,
        decode: impl FnOnce() -> Decoded<T> + Send + 'static,
        expected: Option<u64>,
    ) -> Result<Response<v1::PutTypedEntryResponse>, Error> {
        // A message can hold much JSON, which isn't parsed for strangers.
        precheck(&*self.registry, cx, &Demand::Right(ConfigKey::new(T::KIND, &name).write_need())).await?;
        let client = spine_registry::fair::Client::of(&*self.registry, cx);
        let json = compiling::run(&client, move || decode().map(|content| content.encode(&name))).await??;
        let (index, stored, entry) = self.put_json(cx, json, expected).await?;
        let ignored = config_entry::ignored_fields(&entry);
        let ignored_fields = ignored.fields().iter().map(|field| field.path.shown()).collect();
        let response = v1::PutTypedEntryResponse { index, stored, ignored_fields };
        Ok(crate::warning::response(response, self.entry_warning(cx, &entry)))
    }

    /// Changes a config entry. Returns the index of the request, and whether the change was made.
    async fn change_config(
        &self,
        cx: &Context,
        change: ConfigChange,
        expected: Option<u64>,
    ) -> Result<(u64, bool), Error> {
        let guard = match expected {
            None => Guard::Always,
            Some(0) => Guard::Absent,
            Some(index) => Guard::ModifyIndex(Index(index)),
        };
        let command = Command::ConfigEntry(Box::new(ConfigUpdate { change, guard }));
        let (Index(index), outcome) = self.propose(cx, command).await?;
        match outcome {
            Outcome::Stored(StoredDone::Stored | StoredDone::Removed) => Ok((index, true)),
            Outcome::Stored(StoredDone::Missing | StoredDone::GuardFailed) => Ok((index, false)),
            Outcome::Stored(StoredDone::Needed(reason)) => {
                invalid(format!("other config entries need this one: {reason}"))
            }
            other => Err(Error::unexpected(&other)),
        }
    }
}

fn plan(wire: v1::RegisterSidecarRequest, own: NodeName) -> Decoded<PlanSidecar> {
    let (node, scope) = decode::node_and_scope(&wire.node, own)?;
    let id = InstanceId::parse(&wire.instance_id)?;
    let changes = SidecarChanges {
        port: short("port", wire.port)?,
        metrics_port: short("port", wire.metrics_port)?,
        upstreams: wire.upstreams.into_iter().map(upstream).collect::<Decoded<_>>()?,
    };
    Ok(PlanSidecar { instance: InstanceKey { node, id }, scope, source: SidecarSource::Itself(changes) })
}

pub(super) fn kind(wire: &str) -> Decoded<ConfigKind> {
    let unknown = || invalid("there is no such kind of config entries; an example is service-defaults");
    ConfigKind::parse(wire).map_or_else(unknown, Ok)
}

fn rows_after<'a>(
    rows: &'a [Arc<StoredRow<ConfigEntry>>],
    after: &ConfigKey,
) -> impl Iterator<Item = &'a StoredRow<ConfigEntry>> + use<'a> {
    rows[rows.partition_point(|row| row.content.key() <= *after)..].iter().map(AsRef::as_ref)
}

fn entry(row: &StoredRow<ConfigEntry>) -> v1::ConfigEntry {
    v1::ConfigEntry {
        kind: row.content.kind.as_str().into(),
        name: row.content.name.to_string(),
        json: config_entry::encode(&row.content),
        create_index: row.create_index.0,
        modify_index: row.modify_index.0,
    }
}
