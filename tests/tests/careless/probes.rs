//! Callers that repeat one call, and must succeed again soon after each fault.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use spine_client::{Client, Result, Topic};
use tokio::time::{sleep, timeout};

use crate::{dice::Dice, journal::Invariant, program::Program, witness::RECOVERY};

const PAUSE: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, Debug)]
enum Call {
    Get,
    Put,
    Watch,
    Observe,
    Grant,
}

pub(crate) struct Probe {
    client: Client,
    call: Call,
    /// Timeout of the caller; `None`: only the client's deadline.
    patience: Option<Duration>,
    /// Time of the last success, on the witness's clock.
    succeeded: Mutex<Duration>,
}

impl Probe {
    pub(crate) fn all(addresses: &str, shared: [&Client; 2], dice: &mut Dice) -> Vec<Arc<Self>> {
        let probe =
            |client, call, patience| Arc::new(Self { client, call, patience, succeeded: Mutex::default() });
        let mut all: Vec<_> =
            shared.into_iter().map(|client| probe(client.clone(), Call::Put, None)).collect();
        // These have a client each, so that no patient call leads them away from a hung server.
        for call in [Call::Get, Call::Put, Call::Watch, Call::Observe, Call::Grant].repeat(2) {
            let client = Client::builder(addresses).exactly_once(dice.one_in(2)).build().unwrap();
            all.push(probe(client, call, Some(dice.millis(500..2000))));
        }
        all
    }

    pub(crate) async fn run(self: Arc<Self>, program: Arc<Program>) {
        let mut last_failure = String::new();
        loop {
            // No call can be faster than the machine.
            let patience = self.patience.unwrap_or(RECOVERY * 4).max(program.witness.last_delay() * 4);
            let outcome = timeout(patience, self.call()).await;
            let has_succeeded = matches!(outcome, Ok(Ok(())));
            if !has_succeeded {
                last_failure = format!("{outcome:?}");
            }
            let now = program.witness.now();
            let gap = now.saturating_sub(*self.succeeded.lock().unwrap());
            if gap > RECOVERY {
                let Self { call, patience, .. } = &*self;
                let case = format!("{call:?} with timeout {patience:?}: none in {gap:.1?}; {last_failure}");
                program.journal.violate(Invariant::CallsSucceed, case);
            }
            if has_succeeded || gap > RECOVERY {
                *self.succeeded.lock().unwrap() = now;
            }
            sleep(PAUSE).await;
        }
    }

    async fn call(&self) -> Result<()> {
        let client = &self.client;
        match self.call {
            Call::Get => client.kv.get("probe").await.map(drop),
            Call::Put => client.kv.put("probe", "value").await.map(drop),
            Call::Watch => client.watch.topics([Topic::key("probe")]).start().await.map(drop),
            Call::Observe => client.election("probe").observe().next().await.map(drop),
            Call::Grant => client.lease.grant(RECOVERY).await.map(drop),
        }
    }
}
