//! Generated registrations through an agent: both of its APIs store the same, and a read can be written back.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use proptest::{
    strategy::{Strategy, ValueTree},
    test_runner::TestRunner,
};
use serde_json::Value;
use spine_client::proto as v1;
use spine_fixtures::registrations::{self, ID, SERVICE, SIDECAR, Sample, consul, of_release_0_5, write_back};
use tokio::net::TcpListener;

use crate::{
    site::Site,
    support::{REGISTER, ask, http, put},
};

/// Few, because each is written to disk several times. The same generator runs on a registry in memory.
const CASES: usize = 12;

/// All that both APIs say about a sample and its sidecar, without indexes and the results of probes.
async fn views(site: &Site, sample: &Sample) -> (Vec<v1::RegisterRequest>, Value) {
    let mut reads = site.await_on(SERVICE, &["web7"]).await;
    sample.assert_is(&reads[0]);
    reads.extend(site.await_on(SIDECAR, if sample.sidecar.is_some() { &["web7"] } else { &[] }).await);
    let mut answers = Vec::new();
    for service in [SERVICE, SIDECAR] {
        answers.push(ask(http(&site.server), &format!("GET /v1/health/service/{service}"), "").await.json());
    }
    let varying = ["CreateIndex", "ModifyIndex", "Status", "Output"];
    (reads.iter().map(write_back).collect(), consul::without(&varying, answers.into()))
}

async fn remove(site: &Site) {
    assert!(site.local.catalog.deregister(None, ID).await.unwrap());
    for service in [SERVICE, SIDECAR] {
        site.await_on(service, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn both_apis_of_an_agent_register_the_same_and_a_read_is_written_back() {
    let site = Site::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = listener.local_addr().unwrap();
    let samples = registrations::sample(target).prop_filter("of an agent", Sample::fits_agent);
    let mut runner = TestRunner::deterministic();
    for _ in 0..CASES {
        let sample = samples.new_tree(&mut runner).unwrap().current().at(target);
        put(site.agent.http.unwrap(), REGISTER, &sample.agent_body().to_string()).await;
        let expected = views(&site, &sample).await;
        remove(&site).await;

        site.local.catalog.register(sample.native()).await.unwrap();
        assert_eq!(views(&site, &sample).await, expected, "{sample:?}");
        for (recipient, client) in [("agent", &site.local), ("server", &site.direct)] {
            for request in expected.0.iter().flat_map(|read| [of_release_0_5(read.clone()), read.clone()]) {
                let response = client.catalog.register(request.clone()).await;
                assert_eq!(response.map(|response| response.changed), Ok(false), "{recipient}: {request:?}");
                assert_eq!(views(&site, &sample).await, expected, "{recipient}: {request:?}");
            }
        }
        remove(&site).await;
    }
}
