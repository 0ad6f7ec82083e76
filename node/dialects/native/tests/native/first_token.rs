//! The first management token.

use std::sync::{Arc, Mutex};

use spine_core::access::{Access, Resource};
use spine_native::{Host, Settings};
use spine_proto::v1;

use super::both_apis::{BothApis, assert_refused, refusal};

/// Process whose data directory may have the file that allows another token.
#[derive(Debug, Default)]
struct ResetFile(Mutex<Option<u64>>);

#[tonic::async_trait]
impl Host for ResetFile {
    async fn diagnose(&self) -> v1::DiagnoseResponse {
        v1::DiagnoseResponse::default()
    }

    async fn debug(&self) -> v1::DebugResponse {
        v1::DebugResponse::default()
    }

    fn unprotected_ports(&self) -> Vec<String> {
        Vec::new()
    }

    fn bootstrap_reset(&self) -> Option<u64> {
        *self.0.lock().unwrap()
    }

    fn bootstrap_was_reset(&self) {
        self.0.lock().unwrap().take();
    }
}

#[tokio::test]
async fn it_is_created_once_and_again_only_after_a_reset() {
    let file = Arc::new(ResetFile::default());
    let apis =
        BothApis::start_with(Settings { host: Some(file.clone()), ..Settings::default() }, |routes| routes)
            .await;
    let governance = &apis.client.governance;
    assert_refused(governance.create_first_token(None).await, "unsafe: the cluster is in the mode open");
    apis.enforce().await;
    assert_refused(governance.create_first_token(Some("weak")).await, "not a valid UUID");
    let secret = governance.create_first_token(None).await.unwrap();
    apis.client_with(&secret).kv.put("a", "1").await.unwrap();

    let chosen = "5ec2e700-0000-4000-8000-000000000001";
    let second = refusal(governance.create_first_token(Some(chosen)).await);
    assert!(second.starts_with("already_bootstrapped"), "{second}");
    *file.0.lock().unwrap() =
        second.split(|letter: char| !letter.is_ascii_digit()).find_map(|word| word.parse().ok());
    assert_eq!(governance.create_first_token(Some(chosen)).await.unwrap(), chosen);
    assert_eq!(file.bootstrap_reset(), None);
}

#[tokio::test]
async fn a_stranger_can_not_take_over_a_cluster_that_has_other_credentials() {
    // A file that was left over resets nothing in a cluster that never had the token.
    let file = Arc::new(ResetFile(Mutex::new(Some(1))));
    let apis =
        BothApis::start_with(Settings { host: Some(file.clone()), ..Settings::default() }, |routes| routes)
            .await;
    apis.registry.catalog_token("reader", &[]).await;
    apis.registry.catalog_token("admin", &[(Access::Write, Resource::Governance, "")]).await;
    apis.enforce().await;
    for client in [apis.client.clone(), apis.client_with("reader")] {
        assert_refused(client.governance.create_first_token(None).await, "write governance");
    }
    file.bootstrap_was_reset();
    apis.client_with("admin").governance.create_first_token(None).await.unwrap();
}
