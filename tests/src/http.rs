//! Plain HTTP requests of the tests, for use where no third-party client is under test.

use std::{net::SocketAddr, sync::OnceLock, time::Duration};

use reqwest::{
    Method,
    blocking::{Client, ClientBuilder, Response},
};
use serde_json::Value;

/// Timeout of a request. It is longer than any deadline of a server, so that the test sees the server's
/// response.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// Builder of a client that uses no proxy.
pub fn builder() -> ClientBuilder {
    install_tls_provider();
    Client::builder().no_proxy()
}

/// Installs the TLS provider of this process. Without one reqwest panics, even for plain HTTP.
pub fn install_tls_provider() {
    // An error means that one is installed already.
    let _ = spine_net::crypto_provider().install_default();
}

/// Response to `GET url`; `None` if there is none.
pub fn get(url: &str) -> Option<Response> {
    client().get(url).send().ok()
}

/// JSON body of a successful `GET url`.
pub fn get_json(url: &str) -> Option<Value> {
    let body = get(url).filter(|answer| answer.status().is_success())?.text().ok()?;
    serde_json::from_str(&body).ok()
}

/// Returns whether `GET url` succeeds.
pub fn is_ok(url: &str) -> bool {
    get(url).is_some_and(|answer| answer.status().is_success())
}

/// Response to `PUT url` with this body; `None` if there is none.
pub fn put(url: &str, body: &str) -> Option<Response> {
    client().put(url).body(body.to_owned()).send().ok()
}

/// Puts a key through Consul's API, and returns whether that succeeded.
pub fn put_key(server: SocketAddr, key: &str, value: &str) -> bool {
    put(&format!("http://{server}/v1/kv/{key}"), value).is_some_and(|answer| answer.status().is_success())
}

/// Response to `POST url` with this body; `None` if there is none.
pub fn post(url: &str, body: &str) -> Option<Response> {
    client().post(url).body(body.to_owned()).send().ok()
}

/// Status and body of the response to a request of Consul's API. A `body` of null is none.
pub fn consul(server: SocketAddr, method: Method, path: &str, token: &str, body: &Value) -> (u16, String) {
    let mut request = client().request(method, format!("http://{server}/v1/{path}"));
    if !body.is_null() {
        request = request.body(body.to_string());
    }
    let response = request.header("x-consul-token", token).send().expect("a server that is ready answers");
    (response.status().as_u16(), response.text().expect("the body is whole"))
}

/// Value of a server's metric that has no labels.
pub fn metric(server: SocketAddr, name: &str) -> Option<f64> {
    let page = get(&format!("http://{server}/metrics"))?.text().ok()?;
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line?.parse().ok()
}

fn client() -> &'static Client {
    static CLIENT: OnceLock<Client> = OnceLock::new();
    CLIENT.get_or_init(|| {
        builder()
            .timeout(TIMEOUT)
            // After a restart of the server, no connection to its last run may be used.
            .pool_max_idle_per_host(0)
            .build()
            .expect("a client without special settings can be built")
    })
}
