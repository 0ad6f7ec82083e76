//! The sync's node in Spine's catalog, as last read and written.

use std::collections::BTreeMap;

use spine_client::{CheckScope, Client, proto as v1};

use crate::{Error, Result, objects::ObjectKey};

/// Metadata of the node: the UID of its Kubernetes cluster.
pub(crate) const CLUSTER_UID: &str = "external-k8s-cluster-uid";
/// Metadata of the node and of each instance. Its value is [`KUBERNETES`].
pub(crate) const SOURCE: &str = "external-source";
pub(crate) const KUBERNETES: &str = "kubernetes";
/// Metadata of each instance.
pub(crate) const NAMESPACE: &str = "external-k8s-ns";
/// Check of the node, which expires while no sync runs.
pub(crate) const NODE_CHECK: &str = "kubernetes-sync";

/// Instances that a sync has made, by their ids.
pub(crate) type Rows = BTreeMap<String, Row>;

/// Instance with the state of its check.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Row {
    pub(crate) service: v1::Service,
    /// `None` if somebody has removed the check.
    pub(crate) readiness: Option<Readiness>,
}

/// State of an instance in Kubernetes, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Readiness {
    /// Kubernetes has been away for too long.
    Unknown,
    Terminating,
    NotReady,
    Ready,
}

impl Readiness {
    pub(crate) fn output(self) -> &'static str {
        match self {
            Self::Unknown => "unknown, because Kubernetes' API has been away for too long",
            Self::Terminating => "terminating in Kubernetes",
            Self::NotReady => "not ready in Kubernetes",
            Self::Ready => "ready in Kubernetes",
        }
    }

    pub(crate) fn status(self) -> v1::Status {
        match self {
            Self::Unknown | Self::Terminating | Self::NotReady => v1::Status::Critical,
            Self::Ready => v1::Status::Passing,
        }
    }

    fn of(check: &v1::Check) -> Option<Self> {
        let all = [Self::Unknown, Self::Terminating, Self::NotReady, Self::Ready];
        all.into_iter().find(|state| state.status() == check.status() && state.output() == check.output)
    }
}

/// Names of Services and namespaces have no dots, so the id tells the Service of an instance.
pub(crate) fn instance_id(service: &ObjectKey, address: &str, port: u32) -> String {
    format!("{}.{}@{address}:{port}", service.name, service.namespace)
}

/// Part of an id that stays when the port changes.
pub(crate) fn without_port(id: &str) -> &str {
    id.rsplit_once(':').map_or(id, |(start, _)| start)
}

pub(crate) fn service_of(id: &str) -> Option<ObjectKey> {
    let (name, namespace) = id.split_once('@')?.0.split_once('.')?;
    Some(ObjectKey { namespace: namespace.to_owned(), name: name.to_owned() })
}

pub(crate) fn check_id(instance: &str) -> String {
    format!("ready:{instance}")
}

/// Namespace of an instance that a sync has made, be it Spine's or Consul's.
pub(crate) fn namespace_of(service: &v1::Service) -> Option<&str> {
    let is_synced = service.meta.get(SOURCE).is_some_and(|source| source == KUBERNETES);
    service.meta.get(NAMESPACE).filter(|_| is_synced).map(String::as_str)
}

/// Content of the sync's node.
#[derive(Debug, Default)]
pub(crate) struct StoredNode {
    /// `None` if the node doesn't exist.
    pub(crate) definition: Option<v1::NodeDefinition>,
    pub(crate) check: Option<v1::CheckDefinition>,
    pub(crate) rows: Rows,
    /// True if the node has instances that the sync's token may not read.
    pub(crate) has_hidden: bool,
}

impl StoredNode {
    /// Reads only the definition, which names the owner.
    pub(crate) async fn without_rows(client: &Client, node: &str) -> Result<Self> {
        let found = client.catalog.nodes_where(&format!("Node == \"{node}\"")).await?;
        Ok(Self { definition: found.into_iter().find_map(|node| node.definition), ..Self::default() })
    }

    pub(crate) async fn read(client: &Client, node: &str) -> Result<Self> {
        let Some(definition) = Self::without_rows(client, node).await?.definition else {
            return Ok(Self::default());
        };
        let first = v1::NodeInstancesRequest { node: node.to_owned(), limit: 1, ..Default::default() };
        let (first, instances, checks) = tokio::try_join!(
            client.catalog.node_instances_page(first),
            client.catalog.node_instances(node, ""),
            client.health.checks(CheckScope::Node(node.to_owned()))
        )?;
        let by_id = |check: v1::Check| Some((check.definition.as_ref()?.id.clone(), check));
        let mut checks: BTreeMap<_, _> = checks.into_iter().filter_map(by_id).collect();
        let services = instances.into_iter().flatten().filter_map(|instance| instance.service);
        let own =
            services.filter(|service| namespace_of(service).is_some() && service_of(&service.id).is_some());
        let row = |service: v1::Service| {
            let readiness = checks.get(&check_id(&service.id)).and_then(Readiness::of);
            (service.id.clone(), Row { service, readiness })
        };
        let rows = own.map(row).collect();
        let check = checks.remove(NODE_CHECK).and_then(|check| check.definition);
        Ok(Self {
            definition: Some(definition),
            check,
            rows,
            has_hidden: first.header.is_some_and(|header| header.restricted),
        })
    }

    /// UID of the Kubernetes cluster that owns the node. `None` if it doesn't exist, and an error if no sync has made it.
    pub(crate) fn owner(&self, node: &str) -> Result<Option<&str>> {
        let Some(definition) = &self.definition else { return Ok(None) };
        let uid = definition.meta.get(CLUSTER_UID).map(String::as_str);
        uid.map(Some).ok_or_else(|| {
            Error::NodeTaken(format!("no sync of Spine has made the node {node}; check the name"))
        })
    }
}
