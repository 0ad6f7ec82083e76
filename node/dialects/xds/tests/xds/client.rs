//! Fake client that subscribes and acknowledges as Envoy or gRPC do.
//!
//! As Envoy, it can't use a new or changed cluster before its endpoints arrive, and says nothing about
//! clusters until then. It panics if it ever has a route to a cluster that it can't use.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use spine_xds::{
    Identity,
    ResourceType::{self, Cluster, Endpoints, Listener, Routes, Secret},
};

use crate::{
    json::texts,
    server::TestServer,
    transport::{Request, Resource, Response, Transport},
};

pub(crate) struct FakeClient {
    pub settings: ClientSettings,
    /// Responses and errors, one on each line.
    pub log: Vec<String>,
    transport: Transport,
    types: BTreeMap<ResourceType, TypeState>,
    /// Clusters that wait for endpoints.
    warming: BTreeSet<String>,
    /// Those of them that waited when the stream broke. The next server may not know them, and then Envoy
    /// gives up.
    orphans: BTreeSet<String>,
    /// True from a reconnect with state of the world until the client has caught up. The new server doesn't
    /// know the old clusters, so its first list removes them.
    may_lack_clusters: bool,
}

#[derive(Clone)]
pub(crate) struct ClientSettings {
    pub identity: Identity,
    pub is_delta: bool,
    pub token: String,
    /// Listeners of a gRPC client.
    pub targets: BTreeSet<String>,
    /// Text for which the client rejects a response.
    pub rejected_text: Option<String>,
}

#[derive(Default)]
struct TypeState {
    resources: BTreeMap<String, Resource>,
    version: String,
    /// Names in the last request on this stream.
    requested: Option<BTreeSet<String>>,
    /// Nonce of a response that isn't answered yet, and the reason for rejecting it.
    reply: Option<(String, Option<String>)>,
}

impl ClientSettings {
    pub(crate) fn new(identity: Identity, is_delta: bool) -> Self {
        Self { identity, is_delta, token: String::new(), targets: BTreeSet::new(), rejected_text: None }
    }
}

impl FakeClient {
    pub(crate) fn connect(server: &TestServer, settings: ClientSettings) -> Self {
        Self {
            transport: Transport::open(server, settings.is_delta, &settings.token),
            settings,
            log: Vec::new(),
            types: ResourceType::ALL.map(|kind| (kind, TypeState::default())).into(),
            warming: BTreeSet::new(),
            orphans: BTreeSet::new(),
            may_lack_clusters: false,
        }
    }

    /// Opens another stream. Responses that were under way are lost.
    pub(crate) fn reconnect(&mut self, server: &TestServer) {
        self.transport = Transport::open(server, self.settings.is_delta, &self.settings.token);
        self.orphans.clone_from(&self.warming);
        self.may_lack_clusters = !self.settings.is_delta;
        for state in self.types.values_mut() {
            (state.requested, state.reply) = (None, None);
        }
    }

    /// Sends what is due and takes one response. Returns false if there is none.
    pub(crate) fn step(&mut self, server: &TestServer) -> bool {
        for kind in ResourceType::ALL {
            self.request(kind);
        }
        match self.transport.receive(server) {
            Ok(Some(response)) => self.apply(response),
            Ok(None) => return false,
            Err(status) => self.log.push(format!("{:?}: {}", status.code(), status.message())),
        }
        true
    }

    /// Takes responses until the server has no more.
    pub(crate) fn catch_up(&mut self, server: &TestServer) {
        while self.step(server) {}
        self.warming.retain(|name| !self.orphans.remove(name));
        while self.step(server) {}
        assert_eq!(self.warming, BTreeSet::new(), "clusters got no endpoints: {:#?}", self.log);
        self.may_lack_clusters = false;
    }

    pub(crate) fn resources(&self, kind: ResourceType) -> BTreeMap<&str, &Value> {
        self.types[&kind].resources.iter().map(|(name, it)| (name.as_str(), &it.content)).collect()
    }

    fn is_envoy(&self) -> bool {
        !matches!(self.settings.identity, Identity::Proxyless(_))
    }

    fn references(&self, kinds: &[ResourceType], paths: &[&[&str]]) -> BTreeSet<String> {
        let resources = kinds.iter().flat_map(|kind| self.types[kind].resources.values());
        resources.flat_map(|resource| texts(&resource.content, paths)).collect()
    }

    fn used_clusters(&self) -> BTreeSet<String> {
        self.references(&[Listener, Routes], &[&["cluster"], &["clusters", "name"]])
    }

    /// Names that the client needs. `None` for all.
    fn wanted(&self, kind: ResourceType) -> Option<BTreeSet<String>> {
        Some(match kind {
            Cluster | Listener if self.is_envoy() => return None,
            Listener => self.settings.targets.clone(),
            Cluster => self.used_clusters(),
            Routes => self.references(&[Listener], &[&["route_config_name"]]),
            Secret => self.references(
                &[Cluster, Listener],
                &[
                    &["tls_certificate_sds_secret_configs", "name"],
                    &["validation_context_sds_secret_config", "name"],
                ],
            ),
            Endpoints => {
                let clusters = self.resources(Cluster).into_iter();
                clusters.filter(|(_, it)| it["type"] == "EDS").map(|(name, _)| name.into()).collect()
            }
        })
    }

    fn request(&mut self, kind: ResourceType) {
        let is_first = self.types.values().all(|state| state.requested.is_none());
        let wanted = self.wanted(kind);
        let state = self.types.get_mut(&kind).unwrap();
        let is_unused = state.requested.is_none() && wanted.as_ref().is_some_and(BTreeSet::is_empty);
        let names = wanted.unwrap_or_default();
        let is_unchanged = state.reply.is_none() && state.requested.as_ref() == Some(&names);
        if is_unused || is_unchanged || kind == Cluster && !self.warming.is_empty() {
            return;
        }
        let (nonce, error) = state.reply.take().unwrap_or_default();
        let known = state.resources.iter().filter(|_| state.requested.is_none());
        self.transport.send(Request {
            node: is_first.then(|| self.settings.identity.to_node()),
            type_url: kind.url(),
            version: state.version.clone(),
            versions: known.map(|(name, it)| (name.clone(), it.version.clone())).collect(),
            names_before: state.requested.replace(names.clone()).unwrap_or_default(),
            names,
            nonce,
            error,
        });
    }

    fn apply(&mut self, Response { kind, nonce, version, resources, removed }: Response) {
        let is_in_response =
            |text: &&String| resources.values().any(|it| it.content.to_string().contains(*text));
        let error = self
            .settings
            .rejected_text
            .as_ref()
            .filter(is_in_response)
            .map(|text| format!("can't use\n{text}"));
        let mut words = vec![kind.as_str().to_owned()];
        words.extend(resources.keys().map(|name| format!("+{name}")));
        words.extend(removed.iter().map(|name| format!("-{name}")));
        words.extend(error.iter().map(|_| "(rejected)".into()));
        self.log.push(words.join(" "));
        let is_envoy = self.is_envoy();
        let state = self.types.get_mut(&kind).unwrap();
        if state.reply.insert((nonce, error)).1.is_some() {
            return;
        }
        state.version = version;
        let is_complete = !self.settings.is_delta && kind.has_wildcard();
        state
            .resources
            .retain(|name, _| !removed.contains(name) && (!is_complete || resources.contains_key(name)));
        for (name, resource) in resources {
            let is_changed = state.resources.get(&name).is_none_or(|old| old.content != resource.content);
            if kind == Endpoints {
                self.warming.remove(&name);
                self.orphans.remove(&name);
            } else if is_envoy && is_changed && resource.content["type"] == "EDS" {
                self.warming.insert(name.clone());
            }
            state.resources.insert(name, resource);
        }
        self.drop_unwanted();
        if is_envoy && !self.may_lack_clusters {
            self.check_routes();
        }
    }

    fn drop_unwanted(&mut self) {
        for kind in [Routes, Cluster, Endpoints, Secret] {
            if let Some(wanted) = self.wanted(kind) {
                self.types.get_mut(&kind).unwrap().resources.retain(|name, _| wanted.contains(name));
            }
        }
    }

    fn check_routes(&self) {
        for name in self.used_clusters() {
            let cluster = self.types[&Cluster].resources.get(&name);
            let is_new =
                self.warming.contains(&name) && !self.types[&Endpoints].resources.contains_key(&name);
            assert!(cluster.is_some() && !is_new, "requests to {name} fail: {:#?}", self.log);
        }
    }
}
