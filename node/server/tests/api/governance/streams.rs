//! Rights come before waiting, and a stream ends with its credential.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream::BoxStream};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use spine_consul::{Host, Machine, Metric, Process};
use spine_core::{
    Command, GovernanceChange, Guard, Put, Repeat, Ttl, WallTime,
    access::{Access, Mode, Resource, Token},
};
use spine_proto::v1::{self, admin_client::AdminClient};
use spine_registry::{Error, access::hash_secret, limits::SNAPSHOTS_SENT_MAX};
use tokio::time::{Instant, timeout};
use tower::ServiceExt;

use super::{Governed, PATIENCE};

/// Process whose log has a line at this interval.
#[derive(Clone, Copy)]
struct Logging(Duration);

impl Host for Logging {
    fn metrics(&self) -> String {
        String::new()
    }

    fn metric_values(&self) -> Vec<Metric> {
        Vec::new()
    }

    fn wall(&self) -> WallTime {
        WallTime(0)
    }

    fn random_bits(&self) -> u128 {
        0
    }

    fn process(&self) -> Option<Arc<dyn Process>> {
        Some(Arc::new(*self))
    }
}

#[async_trait]
impl Process for Logging {
    fn log(&self, _: tracing::Level, _: bool) -> Result<BoxStream<'static, Bytes>, Error> {
        let pause = self.0;
        let lines = futures::stream::repeat(()).then(move |()| tokio::time::sleep(pause));
        Ok(lines.map(|()| Bytes::from("line\n")).boxed())
    }

    async fn reload(&self) -> Result<(), Error> {
        Ok(())
    }

    fn machine(&self) -> Machine {
        Machine::default()
    }
}

fn get(path: &str) -> Request<Body> {
    Request::get(path).body(Body::empty()).unwrap()
}

fn delete_token(name: &str) -> GovernanceChange {
    GovernanceChange::RemoveToken(name.into())
}

#[tokio::test(start_paused = true)]
async fn the_log_needs_a_right_and_ends_with_it() {
    for (pause, expires) in [(1, false), (1, true), (1_000_000, false), (1_000_000, true)] {
        let governed = Governed::start(Mode::Writes, false).await;
        governed.catalog_token("log", &[(Access::Read, Resource::Agent, "n1")]).await;
        let mut token = Token::default();
        (token.accessor, token.secret) = ("short".into(), hash_secret("short"));
        (token.links.policies, token.expires) = (vec!["log".into()], Some(WallTime(5_000)));
        governed.change(GovernanceChange::SetToken(token)).await;
        let mut settings = spine_fixtures::consul::settings();
        settings.host = Arc::new(Logging(Duration::from_millis(pause)));
        let router = spine_consul::router(governed.local.clone(), settings);
        let anonymous = router.clone().oneshot(get("/v1/agent/monitor")).await.unwrap();
        assert_eq!(anonymous.status(), StatusCode::FORBIDDEN);
        let mut log = router.oneshot(get("/v1/agent/monitor?token=short")).await.unwrap().into_body();
        assert!(log.frame().await.is_some());
        if expires {
            governed.local.advance(Ttl(5_000));
        } else {
            governed.change(delete_token("short")).await;
        }
        assert!(timeout(PATIENCE, log.frame()).await.unwrap().is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_that_would_be_refused_does_not_wait_first() {
    let governed = Governed::start(Mode::All, false).await;
    governed.token("photo", "app/photo/").await;
    let began = Instant::now();
    for path in ["/v1/snapshot", "/v1/kv/app/web/a", "/v1/spine/audit", "/v1/acl/tokens"] {
        for token in [None, Some("photo")] {
            let (status, ..) = governed.get(&format!("{path}?stale&index=999999&wait=10m"), token).await;
            assert_eq!((status, began.elapsed()), (StatusCode::FORBIDDEN, Duration::ZERO), "{path}");
        }
    }
}

#[tokio::test]
async fn a_snapshot_is_authorized_before_it_takes_a_permit_and_while_it_is_sent() {
    let governed = Governed::start(Mode::Writes, false).await;
    governed.catalog_token("root", &[(Access::Write, Resource::Governance, "")]).await;
    // More chunks than a connection takes ahead.
    for number in 0..12 * spine_core::snapshot::CHUNK_BYTES / 10_000 {
        let put = Put {
            key: format!("{number}").into(),
            value: vec![0; 10_000].into(),
            flags: 0,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Write,
        };
        governed.apply(Command::Put(put)).await;
    }
    let mut admin =
        AdminClient::new(spine_native::services(governed.local.clone(), spine_native::Settings::default()));
    let mut save = async |token: &str| {
        let mut request = tonic::Request::new(v1::SaveSnapshotRequest::default());
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        let http = governed.router.clone().oneshot(get(&format!("/v1/snapshot?token={token}")));
        (http.await.unwrap(), admin.save_snapshot(request).await)
    };
    let mut begun = Vec::new();
    for _ in 0..SNAPSHOTS_SENT_MAX / 2 {
        begun.push(save("root").await);
    }
    let (http, native) = save("root").await;
    assert_eq!(http.status(), StatusCode::TOO_MANY_REQUESTS, "the dialects share the limit");
    assert!(native.unwrap_err().message().contains("snapshots in progress"));
    let (http, native) = save("unknown").await;
    assert_eq!(http.status(), StatusCode::FORBIDDEN);
    assert_eq!(native.unwrap_err().code(), tonic::Code::Unauthenticated);

    governed.change(delete_token("root")).await;
    let (http, native) = begun.remove(0);
    assert!(http.into_body().collect().await.is_err());
    let last = native.unwrap().into_inner().collect::<Vec<_>>().await.pop().unwrap();
    assert_eq!(last.unwrap_err().code(), tonic::Code::Unauthenticated);
}
