//! The large bodies of strangers share a budget while they arrive, in all APIs together.

use std::{convert::Infallible, pin::Pin};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use spine_native::{Settings, services};
use spine_registry::limits;

use super::*;

const BYTES: usize = 256 << 10;
/// A path of Consul's API, of the web UI, and of the native API.
const PATHS: [&str; 3] = ["/v1/kv/a", "/ui/dc1/kv/create", "/spine.v1.KV/Txn"];

type Response = Pin<Box<dyn Future<Output = http::Response<Body>>>>;

/// Begins a request whose body never ends. Returns its response if it is refused, or else the open request.
fn begin(governed: &Governed, path: &str, token: &str, bytes: usize) -> Result<Response, String> {
    let mut body = vec![0; bytes];
    body[1..5].copy_from_slice(&u32::try_from(bytes).unwrap().to_be_bytes());
    let body =
        Body::from_stream(stream::iter([Ok::<_, Infallible>(Bytes::from(body))]).chain(stream::pending()));
    let (method, router) = match &path[..3] {
        "/v1" => ("PUT", governed.router.clone()),
        "/ui" => ("POST", spine_ui::router(governed.local.clone())),
        _ => ("POST", services(governed.local.clone(), Settings::default()).into_axum_router()),
    };
    let cookie = format!("spine-{}={token}", governed.local.status().cluster_id);
    let request = Request::builder().method(method).uri(path).header("content-type", "application/grpc");
    let request = request.header("authorization", format!("Bearer {token}")).header("cookie", cookie);
    let mut open: Response = Box::pin(router.oneshot(request.body(body).unwrap()).map(Result::unwrap));
    let Some(response) = tokio::task::unconstrained(&mut open).now_or_never() else {
        return Ok(open);
    };
    let grpc = response.headers().get("grpc-status").map(|code| format!(" {}", code.to_str().unwrap()));
    Err(format!("{}{}", response.status().as_u16(), grpc.unwrap_or_default()))
}

#[tokio::test]
async fn strangers_share_a_budget_that_no_writer_needs() {
    let governed = Governed::start(Mode::Writes, false).await;
    governed.key_policy("writer", NamePattern::ALL, Access::Write).await;
    governed.link_token("writer").await;
    let paths = PATHS.iter().cycle().take(limits::STRANGER_BODIES_BYTES_MAX / BYTES);
    let mut open: Vec<_> = paths.map(|path| begin(&governed, path, "forged", BYTES).unwrap()).collect();
    for (path, refusal) in PATHS.into_iter().zip(["429", "503", "200 8"]) {
        assert_eq!(begin(&governed, path, "", BYTES).err().as_deref(), Some(refusal), "{path}");
        assert_eq!(begin(&governed, path, "", limits::UNCHECKED_BYTES_MAX).err(), None, "{path}");
        assert_eq!(begin(&governed, path, "writer", BYTES).err(), None, "{path}");
    }
    open.pop();
    assert_eq!(begin(&governed, PATHS[0], "", BYTES).err(), None);
}

#[tokio::test]
async fn the_login_form_is_small() {
    let governed = Governed::start(Mode::Open, false).await;
    for path in ["/ui/dc1/login", "/ui/dc1/logout"] {
        assert_eq!(begin(&governed, path, "", spine_ui::limits::UI_LOGIN_BYTES_MAX).err(), None);
        assert_eq!(
            begin(&governed, path, "", spine_ui::limits::UI_LOGIN_BYTES_MAX + 1).err().as_deref(),
            Some("413")
        );
    }
}
