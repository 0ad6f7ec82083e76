//! Main runtime of a node or a server in another program.
//!
//! The replication has threads of its own, but requests, probes and the writes of other servers pass the main
//! runtime. If that were the program's, a busy program would stop the whole cluster. So it is a separate one, with
//! real time, which lives exactly as long as its node.

pub(crate) mod occupancy;
mod repeats;

use std::{cell::RefCell, io, num::NonZero, panic, sync::Arc, thread, time::Duration};

use futures::future::BoxFuture;
use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
    task::JoinHandle,
};
use tracing::{Dispatch, dispatcher::DefaultGuard};

use self::occupancy::Occupancy;
use crate::{
    startup::StartError,
    world::{RaftHome, World},
};

/// Most worker threads. The machine belongs to the program.
const WORKERS_MAX: usize = 8;
/// Time for the threads to end after a stop. One that waits for a disk ends later by itself.
const THREADS_END_WITHIN: Duration = Duration::from_millis(250);

/// Runtime of all tasks but the replication's. The default is the caller's. A separate one ends in the background when
/// this is dropped, with all its tasks.
#[derive(Debug, Default)]
pub struct MainRuntime(Option<SeparateRuntime>);

#[derive(Debug)]
struct SeparateRuntime {
    handle: Handle,
    owner: occupancy::Owner,
    /// Sender whose drop ends the runtime.
    leave: oneshot::Sender<()>,
    /// Closed when the runtime has ended.
    ended: oneshot::Receiver<()>,
}

impl MainRuntime {
    /// Runs the start of a node or a server on the runtime that `world` asks for, once those that were dropped
    /// in this process have ended. Nodes that are started in the world which `start` gets share that runtime.
    ///
    /// # Errors
    /// Those of `start`, or the threads can't be started.
    pub async fn start<T: Send + 'static, E: From<StartError> + Send + 'static>(
        world: World,
        start: impl FnOnce(World) -> BoxFuture<'static, Result<T, E>>,
    ) -> Result<(T, Self), E> {
        match world.raft_home {
            RaftHome::OwnThread => {}
            RaftHome::OwnThreadOnly | RaftHome::Here => return Ok((start(world).await?, Self(None))),
        }
        // Before its own entry exists, for which a cancelled start would wait.
        let predecessors = occupancy::predecessors_ended();
        let occupancy = Occupancy::begin();
        let locks = occupancy.track(world.locks.clone());
        let runtime = SeparateRuntime::open(occupancy, repeats::limit(world.clock.clone()));
        let runtime = Self(Some(runtime.map_err(StartError::io("starting the threads"))?));
        let starting = start(World { locks, ..world.on_callers_runtime() });
        let started = runtime.run(async {
            predecessors.await;
            starting.await
        });
        match started.await {
            Ok(started) => Ok((started, runtime)),
            Err(error) => runtime.end(async { Err(error) }).await,
        }
    }

    /// Runs `work` on this runtime. On a separate one it goes on if the call is cancelled.
    pub async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        match &self.0 {
            Some(runtime) => output(runtime.handle.spawn(work)).await,
            None => work.await,
        }
    }

    /// Runs the last `work` like [`run`](Self::run), and then ends a separate runtime.
    pub async fn end<T: Send + 'static>(self, work: impl Future<Output = T> + Send + 'static) -> T {
        let Some(SeparateRuntime { handle, owner, leave, ended }) = self.0 else {
            return work.await;
        };
        owner.begin_stop();
        let task = handle.spawn(async move {
            let _leave = leave;
            work.await
        });
        let _ = ended.await;
        output(task).await
    }
}

/// Waits for a task, and passes its panic on. The task is never aborted, because its caller keeps the runtime.
async fn output<T>(task: JoinHandle<T>) -> T {
    task.await.unwrap_or_else(|error| panic::resume_unwind(error.into_panic()))
}

impl SeparateRuntime {
    #[expect(clippy::disallowed_methods, reason = "no task may drop a runtime, so a thread owns it")]
    fn open(occupancy: Arc<Occupancy>, events: Option<Dispatch>) -> io::Result<Self> {
        let owner = occupancy.owner();
        // Weak, because the runtime keeps its hooks for as long as the program holds a registry.
        let weak = Arc::downgrade(&occupancy);
        let mut builder = Builder::new_multi_thread();
        builder
            // Without a number tokio reads the program's `TOKIO_WORKER_THREADS`.
            .worker_threads(thread::available_parallelism().map_or(1, NonZero::get).clamp(2, WORKERS_MAX))
            .thread_name("spine")
            .on_thread_start(move || {
                ThreadContext { _occupancy: weak.upgrade(), events: events.clone() }.enter();
            })
            .on_thread_stop(ThreadContext::leave)
            .enable_all();
        let (leave, left) = oneshot::channel::<()>();
        let (end, ended) = oneshot::channel::<()>();
        let (built, handle) = std::sync::mpsc::channel();
        thread::Builder::new().name("spine-owner".to_owned()).spawn(move || {
            match builder.build() {
                Ok(runtime) => {
                    let _ = built.send(Ok(runtime.handle().clone()));
                    let _ = left.blocking_recv();
                    runtime.shutdown_timeout(THREADS_END_WITHIN);
                }
                Err(error) => drop(built.send(Err(error))),
            }
            drop((occupancy, end));
        })?;
        Ok(Self { handle: handle.recv().map_err(io::Error::other)??, owner, leave, ended })
    }
}

/// State that the threads of an embedded node pass on to those that they start.
#[derive(Clone, Default)]
struct ThreadContext {
    _occupancy: Option<Arc<Occupancy>>,
    /// Way to the program's subscriber.
    events: Option<Dispatch>,
}

thread_local! {
    static CONTEXT: RefCell<(ThreadContext, Option<DefaultGuard>)> = RefCell::default();
}

impl ThreadContext {
    fn enter(self) {
        let guard = self.events.as_ref().map(tracing::dispatcher::set_default);
        CONTEXT.set((self, guard));
    }

    fn leave() {
        CONTEXT.take();
    }
}

/// Makes the body of a new thread part of the calling thread's node: it logs like that one, and a successor
/// waits for its end.
pub fn as_part_of_node(body: impl FnOnce() + Send) -> impl FnOnce() + Send {
    let context = CONTEXT.with_borrow(|(context, _)| context.clone());
    move || {
        context.enter();
        body();
        ThreadContext::leave();
    }
}
