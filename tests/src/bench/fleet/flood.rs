//! Client that sends as much as it can, and doesn't slow down when it is refused.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    runtime::{Builder, Runtime},
    time::{sleep, timeout},
};

use crate::{BenchResult, http::Connection, paired::float};

/// Pause before a connection that has failed is opened again.
const RECONNECT_DELAY: Duration = Duration::from_millis(10);
/// Values begin at one of this many places in a text, so that each put changes its key.
const OFFSETS: usize = 997;

#[derive(Clone, Copy)]
pub(super) enum Flood {
    /// Anonymous lists of all checks.
    Lists,
    /// Puts of 256 bytes.
    SmallPuts,
    /// Puts of 1 to 256 KiB.
    LargePuts,
}

/// Flood under way. It has a thread of its own, so that it delays no measured client.
pub(super) struct Flooding {
    runtime: Runtime,
    sender: Arc<Flooder>,
    duration: Duration,
}

struct Flooder {
    flood: Flood,
    token: String,
    text: String,
    sent: AtomicUsize,
    accepted: AtomicUsize,
    failed: AtomicUsize,
}

impl Flood {
    pub(super) const ALL: [Self; 3] = [Self::Lists, Self::SmallPuts, Self::LargePuts];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Lists => "flood of lists",
            Self::SmallPuts => "flood of small puts",
            Self::LargePuts => "flood of large puts",
        }
    }

    /// Begins the flood, with its connections divided by `divisor` and spread over the servers.
    pub(super) fn start(
        self,
        servers: &[SocketAddr],
        token: &str,
        divisor: usize,
        duration: Duration,
    ) -> BenchResult<Flooding> {
        let connections: usize = match self {
            Self::Lists | Self::SmallPuts => 256,
            Self::LargePuts => 1_500,
        };
        let text = (0..20_000_u64).map(|it| format!("{:016x}", it.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        let [sent, accepted, failed] = Default::default();
        let text = text.collect::<Vec<_>>().concat();
        let sender = Arc::new(Flooder { flood: self, token: token.to_owned(), text, sent, accepted, failed });
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        for (number, server) in (0..connections.div_ceil(divisor)).zip(servers.iter().copied().cycle()) {
            let sender = sender.clone();
            runtime.spawn(async move { timeout(duration, sender.keep_sending(server, number)).await });
        }
        Ok(Flooding { runtime, sender, duration })
    }
}

impl Flooding {
    pub(super) fn end(self) -> [(&'static str, f64); 2] {
        drop(self.runtime);
        let rate = |count: &AtomicUsize| float(count.load(Relaxed)) / self.duration.as_secs_f64();
        [
            ("its requests accepted/s", rate(&self.sender.accepted)),
            ("its requests refused or cut/s", rate(&self.sender.failed)),
        ]
    }
}

impl Flooder {
    async fn keep_sending(&self, server: SocketAddr, number: usize) {
        while self.send(server, number).await.is_err() {
            self.failed.fetch_add(1, Relaxed);
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Sends on one connection until that fails.
    async fn send(&self, server: SocketAddr, number: usize) -> std::io::Result<()> {
        let mut connection = Connection::open(server).await?;
        let key = format!("/v1/kv/flood/{number}?token={}", self.token);
        loop {
            let turn = self.sent.fetch_add(1, Relaxed);
            let value = |bytes| &self.text[turn % OFFSETS..turn % OFFSETS + bytes];
            let (method, path, body) = match self.flood {
                Flood::Lists => ("GET", "/v1/health/state/any", ""),
                Flood::SmallPuts => ("PUT", &*key, value(256)),
                Flood::LargePuts => ("PUT", &*key, value((turn * 37 % 256 + 1) << 10)),
            };
            let is_accepted = connection.call(method, path, body).await?.status == 200;
            if is_accepted { &self.accepted } else { &self.failed }.fetch_add(1, Relaxed);
        }
    }
}
