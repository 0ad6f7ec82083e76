//! Client workload: an instance whose TTL check is renewed in time or too late, and reads of its status.

use std::time::Duration;

use spine_proto::v1::{self, catalog_client::CatalogClient, health_client::HealthClient};

use super::Client;
use crate::{
    history::{Action, Outcome},
    world,
};

/// TTL of the check.
pub(crate) const TTL: Duration = Duration::from_secs(3);
/// Catalog node of all these instances. It isn't one of the servers.
const NODE: &str = "machine";

impl Client {
    /// Renews the check until the simulation ends. Some pauses are longer than the TTL.
    pub(super) async fn keep_alive(mut self) -> turmoil::Result {
        let mut registered = false;
        loop {
            if registered {
                self.report().await;
            } else {
                registered = self.register().await;
            }
            // One pause in eight may be longer than the TTL.
            let rest_ms =
                if self.rng.one_in(8) { 2_500 + self.rng.below(9_000) } else { 200 + self.rng.below(2_000) };
            let until = world::now() + Duration::from_millis(rest_ms);
            while world::now() < until {
                let rest = Duration::from_millis(50 + self.rng.below(500));
                self.sleep(rest).await;
                self.read_status().await;
            }
        }
    }

    fn service(&self) -> String {
        format!("t{}", self.number)
    }

    /// Registers the instance, and returns whether that succeeded.
    async fn register(&mut self) -> bool {
        let id = self.invoke(Action::Register);
        let service = self.service();
        let check = v1::CheckDefinition {
            id: format!("{service}:ttl"),
            name: "ttl".to_owned(),
            instance: service.clone(),
            status: v1::Status::Passing.into(),
            kind: Some(v1::check_definition::Kind::TtlMs(
                u64::try_from(TTL.as_millis()).expect("some seconds"),
            )),
            ..v1::CheckDefinition::default()
        };
        let request = self.request(v1::RegisterRequest {
            node: NODE.to_owned(),
            node_definition: Some(v1::NodeDefinition {
                address: "192.0.2.1".to_owned(),
                ..v1::NodeDefinition::default()
            }),
            service: Some(v1::Service { name: service, port: 80, ..v1::Service::default() }),
            checks: vec![check],
            existing_checks: v1::ExistingChecks::Overwrite.into(),
            ..v1::RegisterRequest::default()
        });
        let mut catalog = CatalogClient::new(self.channel.clone());
        let outcome = match self.answer(catalog.register(request)).await {
            Ok(response) => Outcome::Written { index: response.index },
            Err(outcome) => outcome,
        };
        let done = matches!(outcome, Outcome::Written { .. });
        self.finish(id, outcome);
        done
    }

    async fn report(&mut self) {
        let id = self.invoke(Action::Report);
        let request = self.request(v1::UpdateCheckRequest {
            node: NODE.to_owned(),
            check: format!("{}:ttl", self.service()),
            status: v1::Status::Passing.into(),
            output: String::new(),
        });
        let mut health = HealthClient::new(self.channel.clone());
        let outcome = match self.answer(health.update_check(request)).await {
            Ok(response) => Outcome::Written { index: response.index },
            Err(outcome) => outcome,
        };
        self.finish(id, outcome);
    }

    async fn read_status(&mut self) {
        let id = self.invoke(Action::ReadStatus);
        let request = self.request(v1::ServiceInstancesRequest {
            service: self.service(),
            ..v1::ServiceInstancesRequest::default()
        });
        let mut catalog = CatalogClient::new(self.channel.clone());
        let outcome = match self.answer(catalog.service_instances(request)).await {
            Ok(response) => Outcome::InstanceStatus {
                at: response.header.map_or(0, |header| header.applied_index),
                passes: response.endpoints.first().map(|endpoint| endpoint.status() == v1::Status::Passing),
            },
            Err(outcome) => outcome,
        };
        self.finish(id, outcome);
    }
}
