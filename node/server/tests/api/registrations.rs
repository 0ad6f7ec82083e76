//! Registrations across the APIs: each reads what another has written, and what is read can be written back.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

mod rules;
mod stored;

use http::StatusCode;
use proptest::prelude::*;
use serde_json::Value;
use spine_core::{
    GovernanceChange, NodeName,
    access::{Access, AccessSettings, Mode, Resource},
};
use spine_fixtures::{
    governed::Governed,
    registrations::{self, SERVICE, SIDECAR, Sample, consul, of_release_0_5, write_back},
};
use spine_native::{Settings, services};
use spine_proto::v1::{self, catalog_client::CatalogClient};
use spine_registry::{Registry, local::Local};
use tonic::{Request, Status, service::Routes};

use crate::without_credential::send;

/// Node of the server, on which the agent API registers.
const NODE: &str = "n1";

/// Registry in memory with both APIs.
struct Site {
    governed: Governed,
    native: CatalogClient<Routes>,
}

impl Site {
    /// Starts with the token `owner`, which may write all that a sample has, and the token
    /// `reader`.
    async fn empty() -> Self {
        let local = std::sync::Arc::new(Local::new(NodeName::parse(NODE).unwrap()));
        let router = spine_consul::router(local.clone(), spine_fixtures::consul::settings());
        let native = CatalogClient::new(services(local.clone(), Settings::default()));
        let governed = Governed { local, router };
        let services = [SERVICE, SIDECAR, "db"].map(|name| (Access::Write, Resource::Service, name));
        governed
            .catalog_token("owner", &[&services[..], &[(Access::Write, Resource::Node, NODE)]].concat())
            .await;
        governed.catalog_token("reader", &[]).await;
        Self { governed, native }
    }

    async fn require_rights(&self) {
        let mut settings = AccessSettings::default();
        settings.mode = Mode::All;
        self.governed.change(GovernanceChange::SetSettings(settings)).await;
    }

    async fn put(&self, path: &str, body: &Value) {
        let (status, answer) = send(&self.governed, "PUT", path, &body.to_string()).await;
        assert_eq!(status, StatusCode::OK, "{path} {body}: {answer}");
    }

    async fn register(
        &self,
        request: v1::RegisterRequest,
        token: &str,
    ) -> Result<v1::RegisterResponse, Status> {
        Ok(self.native.clone().register(signed(request, token)).await?.into_inner())
    }

    async fn instances(&self, service: &str, token: &str) -> Vec<v1::Endpoint> {
        let request = v1::ServiceInstancesRequest { service: service.into(), ..Default::default() };
        self.native.clone().service_instances(signed(request, token)).await.unwrap().into_inner().endpoints
    }

    /// All that Consul's API says about a sample and its sidecar, without indexes.
    async fn consuls_view(&self) -> Value {
        let mut answers = Vec::new();
        for path in [
            "health/service/web",
            "health/service/web-sidecar-proxy",
            "health/connect/web",
            "health/connect/db",
        ] {
            let (status, _, body, _) = self.governed.get(&format!("/v1/{path}"), None).await;
            assert_eq!(status, StatusCode::OK, "{body}");
            answers.push(serde_json::from_str(&body).unwrap());
        }
        consul::without(&["CreateIndex", "ModifyIndex"], Value::Array(answers))
    }

    /// Index of the last change of the catalog.
    fn last_change(&self) -> spine_core::Index {
        use spine_core::Topic::{Checks, Instances, Nodes};
        let state = self.governed.local.hub().newest();
        [Nodes, Instances, Checks].iter().map(|topic| state.newest(topic)).max().unwrap()
    }
}

fn signed<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    request
}

/// Registers a sample through each API that can say all of it, each time in a new registry.
async fn through_each_api(node: &v1::NodeDefinition, sample: &Sample) -> Vec<(&'static str, Site)> {
    let native = Site::empty().await;
    let request = v1::RegisterRequest { node_definition: Some(node.clone()), ..sample.native() };
    native.register(request, "owner").await.unwrap();
    let mut sites = vec![("native", native)];
    let mut requests = Vec::new();
    if sample.fits_agent() {
        requests.push(("/v1/agent/service/register", sample.agent_body()));
    }
    if sample.fits_catalog() {
        requests.extend([
            ("/v1/catalog/register", sample.catalog_body(NODE)),
            ("/v1/txn", sample.txn_body(NODE)),
        ]);
    }
    for (path, body) in requests {
        let site = Site::empty().await;
        site.put("/v1/catalog/register", &consul::node(NODE, node)).await;
        site.put(path, &body).await;
        sites.push((path, site));
    }
    sites
}

fn run(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
}

/// Samples for a registry in memory, which probes nothing.
fn sample() -> impl Strategy<Value = Sample> {
    registrations::sample(([192, 0, 2, 7], 80).into())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn each_api_reads_what_any_has_registered(node in registrations::node(), sample in sample()) {
        run(async {
            let mut first = None;
            for (api, site) in through_each_api(&node, &sample).await {
                let read = site.instances(SERVICE, "owner").await.remove(0);
                sample.assert_is(&read);
                assert_eq!(read.node.unwrap().definition.as_ref(), Some(&node), "{api}");
                let sidecars = site.instances(SIDECAR, "owner").await.into_iter();
                let sidecars: Vec<_> = sidecars.map(|read| write_back(&read)).collect();
                assert_eq!(sidecars.len(), usize::from(sample.sidecar.is_some()), "{api}");
                let views = (site.consuls_view().await, sidecars);
                assert_eq!(&views, first.get_or_insert_with(|| views.clone()), "{api}");
            }
        });
    }

    #[test]
    fn writing_back_a_read_changes_nothing(node in registrations::node(), sample in sample()) {
        run(async {
            for (api, site) in through_each_api(&node, &sample).await {
                site.require_rights().await;
                let before = site.last_change();
                // The reader gets no secrets.
                for (service, token) in [(SERVICE, "owner"), (SERVICE, "reader"), (SIDECAR, "owner")] {
                    for request in site.instances(service, token).await.iter().map(write_back) {
                        for request in [of_release_0_5(request.clone()), request] {
                            let changed = site.register(request.clone(), "owner").await.unwrap().changed;
                            assert_eq!((changed, site.last_change()), (false, before), "{api}: {request:?}");
                        }
                    }
                }
            }
        });
    }
}
