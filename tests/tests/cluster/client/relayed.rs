//! Registry in memory that clients reach directly, or through a relay that makes faults.

use std::{net::SocketAddr, time::Duration};

use spine_client::{Builder, Client};
use spine_testbed::relay::Relay;
use spine_tests::local_api::{LocalApi, local};

/// Time limit for events that happen at once on an idle machine.
pub(super) const SOON: Duration = Duration::from_secs(30);

pub(super) struct Site {
    pub(super) direct: Client,
    pub(super) relay: Relay,
    api: LocalApi,
}

impl Site {
    pub(super) async fn start() -> Self {
        let api = LocalApi::serve(local("").await);
        let direct = Client::builder(&api.address().to_string()).deadline(SOON).build().unwrap();
        Self { direct, relay: Relay::start(api.address()).unwrap(), api }
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.api.address()
    }

    pub(super) fn relayed(&self) -> Builder {
        Client::builder(&self.relay.address().to_string())
    }

    /// Fencing number of the holder of the lock `job`.
    pub(super) async fn fence(&self) -> Option<u64> {
        self.direct.lock("job").holder().await.unwrap().holder.map(|place| place.fencing_number)
    }
}
