//! Requests through sidecars, while an operator changes the split and rotates the CA's root through any
//! server.
//!
//! Other clients call the same instances directly, which shows whether these would have served a request.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rand::RngExt;
use tokio::task::JoinSet;

use super::{
    Context, Sidecars,
    sidecars::{FIRST_SPLIT, store_split},
};
use crate::{
    client::Failure,
    history::{Call, Dialect, MeshAction, Response, Workload},
};

/// Pause between two changes.
const CHANGE_PAUSE: Duration = Duration::from_secs(1);
/// Numbers of the changes that rotate the root. The CA keeps eight roots.
const ROTATIONS: [u64; 5] = [5, 12, 19, 26, 33];

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) {
    let sidecars = context.sidecars.clone().expect("a run with this workload has started them");
    let proxied = sidecars.callers.iter().map(|&(name, address)| (MeshAction::Proxied, name, address));
    let direct =
        sidecars.instances.iter().map(|(name, instance)| (MeshAction::Direct, *name, instance.address()));
    for (worker, (action, name, address)) in (1..).zip(proxied.chain(direct)) {
        let caller = Caller { worker, action, name, address };
        workers.spawn(caller.run(context.clone(), sidecars.clone()));
    }
    workers.spawn(operate(context.clone()));
}

/// Client of one sidecar or instance.
struct Caller {
    worker: u64,
    action: MeshAction,
    name: &'static str,
    address: SocketAddr,
}

impl Caller {
    async fn run(self, context: Context, sidecars: Arc<Sidecars>) {
        let mut rng = context.rng(Workload::Mesh, self.worker);
        while context.pace(&mut rng, 2).await {
            record(&context, self.name, self.action, sidecars.call(self.address)).await;
        }
    }
}

async fn operate(context: Context) {
    let (mut rng, servers) = (context.rng(Workload::Mesh, 0), context.clients());
    let mut number = FIRST_SPLIT;
    while context.rest(CHANGE_PAUSE).await {
        let server = &servers[rng.random_range(0..servers.len())];
        let mesh = &server.native.client().mesh;
        let written = |index| Response::Written { done: true, index: Some(index) };
        if ROTATIONS.contains(&number) {
            let rotating = async { Ok(written(mesh.rotate_ca().await?.index)) };
            record(&context, &server.node, MeshAction::Rotate, rotating).await;
        }
        let storing = async { Ok(written(store_split(mesh, number).await?)) };
        record(&context, &server.node, MeshAction::Split(number), storing).await;
        number += 1;
    }
}

async fn record(
    context: &Context,
    at: &str,
    action: MeshAction,
    operation: impl Future<Output = Result<Response, Failure>>,
) {
    let (recorder, call) = (&context.recorder, Call::Mesh { action });
    let invocation = recorder.invoke(recorder.process(), Workload::Mesh, at, Dialect::Native, call);
    invocation.end(operation.await);
}
