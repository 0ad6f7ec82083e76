//! The log in the data for a bug report.

use prost::Message;
use spine_core::access::GLOBAL_MANAGEMENT;
use spine_native::{Host, Settings, services};
use spine_proto::v1;

use super::*;

const LINE: &str = "a request is refused";

#[derive(Debug)]
struct HostWithLog;

#[tonic::async_trait]
impl Host for HostWithLog {
    async fn diagnose(&self) -> v1::DiagnoseResponse {
        v1::DiagnoseResponse::default()
    }

    async fn debug(&self) -> v1::DebugResponse {
        v1::DebugResponse { log: vec![LINE.into()], ..v1::DebugResponse::default() }
    }

    fn unprotected_ports(&self) -> Vec<String> {
        Vec::new()
    }
}

#[tokio::test]
async fn the_log_needs_its_right_in_the_mode_writes_too() {
    for (mode, dry_run, secret, is_shown) in [
        (Mode::Open, false, "", true),
        (Mode::Writes, true, "", true),
        (Mode::Writes, false, "", false),
        (Mode::Writes, false, "photo", false),
        (Mode::Writes, false, "root", true),
    ] {
        let governed = Governed::start(mode, dry_run).await;
        governed.token("photo", "app/photo/").await;
        let mut token = Token::default();
        (token.accessor, token.secret) = ("root".into(), hash_secret("root"));
        token.links.policies = vec![GLOBAL_MANAGEMENT.into()];
        governed.change(GovernanceChange::SetToken(token)).await;
        let settings = Settings { host: Some(Arc::new(HostWithLog)), ..Settings::default() };
        let request = Request::post("/spine.v1.Admin/Debug")
            .header("content-type", "application/grpc")
            .header("authorization", secret)
            .body(Body::from(vec![0_u8; 5]));
        let routes = services(governed.local.clone(), settings).prepare();
        let response = routes.oneshot(request.unwrap()).await.unwrap();
        let frame = response.into_body().collect().await.unwrap().to_bytes();
        let report = v1::DebugResponse::decode(&frame[5..]).unwrap();
        assert_eq!(report.log == [LINE], is_shown, "{mode:?} {dry_run} {secret}");
    }
}
