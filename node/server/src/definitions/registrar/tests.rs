use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::definitions::content::defined;

/// Services of a cluster, as one server sees them.
#[derive(Default)]
struct Cluster {
    own: BTreeSet<String>,
    twins: BTreeSet<String>,
    /// Errors of the calls that fail.
    refusals: BTreeMap<&'static str, Error>,
    /// Calls: `+id` registers, `-id` removes.
    calls: Vec<String>,
}

type Node = Arc<Mutex<Cluster>>;

#[async_trait]
impl OwnNode for Node {
    async fn rows(&self) -> Result<BTreeMap<Row, Option<InstanceId>>, String> {
        Ok(self.lock().own.iter().map(|id| (Row::Service(InstanceId::parse(id).unwrap()), None)).collect())
    }

    async fn has_twin(&self, service: &Service) -> Result<bool, String> {
        Ok(self.lock().twins.contains(service.id.as_str()))
    }

    async fn apply(&self, change: &Change, _: Option<&str>) -> Result<(), Error> {
        let mut cluster = self.lock();
        let (is_removal, id) = match change {
            Change::Service(converted, _) => (false, converted.service.id.as_str()),
            Change::Removal(Row::Service(id)) => (true, id.as_str()),
            Change::Check(_) | Change::Removal(Row::Check(_)) => panic!("these files have no checks"),
        };
        let call = format!("{}{id}", if is_removal { '-' } else { '+' });
        cluster.calls.push(call.clone());
        if let Some(refusal) = cluster.refusals.get(call.as_str()) {
            return Err(refusal.clone());
        }
        if is_removal {
            cluster.own.remove(id);
        } else if !cluster.twins.contains(id) {
            cluster.own.insert(id.to_owned());
        }
        Ok(())
    }
}

fn services(names: &[&str]) -> Definitions {
    let offers = names.iter().map(|name| {
        let (body, mut ignored) = spine_model::Reader::LENIENT.read(&json!({ "name": name }).into()).unwrap();
        spine_consul::offer::ServiceOffer::new(body, &mut ignored).unwrap().0
    });
    let services = offers.map(|offer| defined(offer, None, Path::new("a.hcl"))).collect();
    Definitions { services, is_complete: true, ..Definitions::default() }
}

async fn start(node: &Node, names: &[&str]) -> (Registrar<Node>, TempDir) {
    let data = tempfile::tempdir().unwrap();
    let mut registrar = Registrar::new(node.clone(), data.path(), &services(names), false);
    assert!(registrar.settle().await);
    node.lock().calls.clear();
    (registrar, data)
}

fn calls(node: &Node) -> String {
    std::mem::take(&mut node.lock().calls).join(" ")
}

#[tokio::test]
async fn a_refused_removal_fails_no_reload_and_is_repeated() {
    let node = Node::default();
    let (mut registrar, _data) = start(&node, &["a", "b"]).await;
    node.lock().refusals.insert("-b", Rejection::Invalid("no".into()).into());
    registrar.replace(&services(&["c"])).await.unwrap();
    assert_eq!(calls(&node), "+c -a -b");
    registrar.replace(&services(&["c", "d"])).await.unwrap();
    assert_eq!(calls(&node), "+d -b");
    node.lock().refusals.clear();
    registrar.repair().await;
    registrar.repair().await;
    assert_eq!(calls(&node), "-b");
}

#[tokio::test]
async fn a_full_quota_refuses_one_row_and_stops_no_removal() {
    let node = Node::default();
    node.lock().refusals.insert("+a", Rejection::QuotaExceeded { used: 9, limit: 8 }.into());
    let (mut registrar, _data) = start(&node, &["a", "b"]).await;
    registrar.replace(&services(&["a"])).await.unwrap();
    assert_eq!(calls(&node), "+a -b");
    node.lock().refusals.clear();
    registrar.repair().await;
    registrar.repair().await;
    assert_eq!(calls(&node), "+a");
}

#[tokio::test]
async fn an_overloaded_cluster_refuses_nothing() {
    let node = Node::default();
    let (mut registrar, _data) = start(&node, &["a"]).await;
    node.lock().refusals.insert("+b", Error::Overloaded { what: "writes".into(), limit: 8 });
    assert!(matches!(registrar.replace(&services(&["b"])).await, Err(RegistrationError::Unavailable(_))));
    assert_eq!(calls(&node), "+b");
}

#[tokio::test]
async fn a_service_returns_if_its_twin_goes_but_not_if_a_client_removes_it_here() {
    let node = Node::default();
    node.lock().twins.insert("shared".to_owned());
    let (mut registrar, _data) = start(&node, &["own", "shared"]).await;
    node.lock().own.clear();
    registrar.repair().await;
    assert_eq!(calls(&node), "");

    node.lock().twins.clear();
    registrar.repair().await;
    assert_eq!(calls(&node), "+shared");
    node.lock().own.clear();
    registrar.repair().await;
    assert_eq!(calls(&node), "");
}
