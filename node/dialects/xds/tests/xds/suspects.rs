//! Instances that are held in a mass failure.

use std::time::Duration;

use spine_core::limits::{HOLD_LIMIT_DEFAULT, MASS_FAILURE_MIN};
use spine_registry::Registry;
use spine_xds::{Identity, ResourceType};

use crate::{
    client::{ClientSettings, FakeClient},
    json::find,
    server::{TestServer, sidecar_of},
};

#[test]
fn suspects_go_on_being_served() {
    let server = TestServer::new();
    let ids: Vec<_> = (1..=2 * MASS_FAILURE_MIN).map(|number| format!("api-{number}")).collect();
    for id in &ids {
        server.register(id, &["api"]);
    }
    let mut clients = [sidecar_of("api-1"), Identity::Proxyless("grpc".into())].map(|identity| {
        FakeClient::connect(
            &server,
            ClientSettings { targets: ["api".into()].into(), ..ClientSettings::new(identity, false) },
        )
    });
    let mut served = || {
        clients.each_mut().map(|client| {
            client.catch_up(&server);
            find(client.resources(ResourceType::Endpoints)["api"], &["socket_address"]).len()
        })
    };
    // An instance that reports its own failure is no suspect.
    server.http("PUT", "/v1/agent/check/fail/api-1", "").unwrap();
    assert_eq!(served(), [ids.len() - 1; 2]);
    // All other checks expire.
    server.advance(Duration::from_hours(1_000) + Duration::from_secs(1));
    assert!(server.local.hub().newest().hold().is_some());
    assert_eq!(served(), [ids.len() - 1; 2]);
    server.advance(Duration::from_millis(HOLD_LIMIT_DEFAULT.0));
    assert_eq!(served(), [0; 2]);
}
