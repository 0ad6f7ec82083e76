//! Requests of Consul's API that several parts make.

use std::net::SocketAddr;

use futures::{StreamExt, TryStreamExt, stream};
use serde_json::Value;

use crate::{
    BenchResult,
    http::Connection,
    paired::{ensure, loads::OPENED_AT_ONCE},
};

/// Instance in the catalog, with a passing check. A node has at most one instance of each service.
#[derive(Clone, Copy)]
pub(crate) struct Instance {
    pub(crate) service: usize,
    pub(crate) node: usize,
    /// Number in its tag. Another one changes the instance.
    pub(crate) version: u64,
}

impl Instance {
    /// Body for `/v1/catalog/register`.
    pub(crate) fn registration(self) -> String {
        let (Self { service, node, .. }, tag) = (self, self.tag());
        let address = format!("10.{}.{}.{}", node >> 16, (node >> 8) & 255, node & 255);
        format!(
            r#"{{"Node":"host-{node}","Address":"{address}","Service":{{"Service":"service-{service}","Port":8080,"Tags":[{tag}]}},"Check":{{"CheckID":"service:service-{service}","Name":"alive","ServiceID":"service-{service}","Status":"passing"}}}}"#
        )
    }

    /// Its tag, as it stands in JSON.
    pub(crate) fn tag(self) -> String {
        format!(r#""v{}""#, self.version)
    }

    pub(crate) async fn register(self, connection: &mut Connection) -> BenchResult {
        put(connection, "/v1/catalog/register", &self.registration()).await
    }
}

/// Sends a write that must be answered with `true`.
pub(crate) async fn put(connection: &mut Connection, path: &str, body: &str) -> BenchResult {
    let response = connection.text("PUT", path, body).await?;
    ensure(response.trim() == "true", || format!("PUT {path} got {response}"))
}

/// Gets an array or an object, which must have `count` items. Returns its text.
pub(crate) async fn get_items(connection: &mut Connection, path: &str, count: usize) -> BenchResult<String> {
    let text = connection.text("GET", path, "").await?;
    check_items(path, &text, count)?;
    Ok(text)
}

pub(crate) fn check_items(path: &str, text: &str, count: usize) -> BenchResult {
    let json: Value = serde_json::from_str(text)?;
    let found = json.as_array().map(Vec::len).or(json.as_object().map(serde_json::Map::len));
    ensure(found == Some(count), || format!("{path} has {found:?} items in place of {count}"))
}

/// Opens a connection to each of these servers, a few at a time.
pub(crate) async fn open_all(
    servers: impl Iterator<Item = usize>,
    open: impl AsyncFn(usize) -> BenchResult<Connection>,
) -> BenchResult<Vec<Connection>> {
    let connections = stream::iter(servers).map(async |at| {
        let mut connection = open(at).await?;
        // Any response shows that the server has accepted the connection, so that its backlog can't overflow.
        connection.call("GET", "/v1/status/leader", "").await?;
        Ok(connection)
    });
    connections.buffered(OPENED_AT_ONCE).try_collect().await
}

/// Sends a request that must succeed, on a connection of its own.
pub(crate) async fn send(server: SocketAddr, method: &str, path: &str, body: &str) -> BenchResult {
    Ok(Connection::open(server).await?.must(method, path, body).await?)
}
