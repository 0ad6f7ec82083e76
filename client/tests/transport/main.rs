//! Tests of the client's transport, with servers that hang, flood their streams or share a name.
#![expect(clippy::unwrap_used, reason = "all of this is tests")]

mod cancelled;
mod ended;
mod log;
mod names;
mod server;
mod streams;

use std::time::Duration;

use spine_client::{Builder, Client};

use self::server::Server;

/// Time limit for events that happen at once on an idle machine.
const SOON: Duration = Duration::from_secs(30);

fn builder(servers: &[Server]) -> Builder {
    let addresses: Vec<_> = servers.iter().map(|server| server.address.to_string()).collect();
    Client::builder(&addresses.join(","))
}

/// Number of the server that answers the client's next call.
async fn used(client: &Client) -> usize {
    let row = client.within(SOON).kv.get("k").await.unwrap().unwrap();
    usize::try_from(row.version).unwrap()
}

async fn until(what: &str, mut is_true: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !is_true().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(tokio::time::timeout(SOON, waiting).await.is_ok(), "not in time: {what}");
}
