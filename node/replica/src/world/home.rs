//! Threads of the replication, each with a runtime of its own.
//!
//! Tokio has no priorities: on a runtime with thousands of busy clients, each step of a task waits for all of them.
//! So whatever all clients depend on runs elsewhere.
//!
//! | thread | runs | is spared |
//! |---|---|---|
//! | `raft` | openraft, the port for peers, short entries | clients, a disk, long entries, the admission of writes |
//! | `submit` | the task for all writes with cluster time, read indexes, readiness | clients, a disk, long entries |
//! | `apply` | long entries | clients, a disk |
//!
//! A simulated world has a single runtime for everything.

use std::{io, sync::mpsc, thread};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

use crate::embedded::as_part_of_node;

/// Choice of the runtimes for the replication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RaftHome {
    /// Threads of its own. The node's other tasks have a separate runtime too, so the program that starts the
    /// node can't hold it up.
    #[default]
    OwnThread,
    /// The runtime that starts the node. Disk operations run directly on it, because simulated disks don't
    /// block.
    Here,
    /// Like [`OwnThread`](Self::OwnThread), but only the replication gets threads. The node's other tasks run on
    /// the runtime that starts it, which must never be blocked.
    OwnThreadOnly,
}

impl RaftHome {
    /// Runs a function that may wait for a disk.
    pub async fn blocking<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Self::OwnThread | Self::OwnThreadOnly => {
                tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
            }
            Self::Here => Ok(work()),
        }
    }

    /// Starts the runtimes of the node with this name. They run until [`RaftRuntime::end`].
    pub fn open(self, name: &str) -> io::Result<RaftRuntime> {
        let mut threads = Vec::new();
        let mut start = |job: &str| match self {
            Self::OwnThread | Self::OwnThreadOnly => {
                let (handle, thread) = RuntimeThread::start(format!("{job}-{name}"))?;
                threads.push(thread);
                io::Result::Ok(handle)
            }
            Self::Here => Ok(Handle::current()),
        };
        let (raft, submit, apply) = (start("raft")?, start("submit")?, start("apply")?);
        Ok(RaftRuntime { home: self, raft, submit, apply, threads })
    }
}

/// Running runtimes of the replication. They also end when this is dropped.
#[derive(Debug)]
pub struct RaftRuntime {
    home: RaftHome,
    raft: Handle,
    pub(crate) submit: Handle,
    pub(crate) apply: Handle,
    threads: Vec<RuntimeThread>,
}

impl RaftRuntime {
    /// Kind of these runtimes.
    pub fn home(&self) -> RaftHome {
        self.home
    }

    /// Handle to spawn Raft's tasks with.
    pub fn handle(&self) -> &Handle {
        &self.raft
    }

    /// Ends the threads and all tasks that still run on them.
    pub async fn end(self) {
        for RuntimeThread { leave, thread } in self.threads {
            drop(leave);
            // The thread ends as soon as the task that it is polling returns.
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
    }
}

#[derive(Debug)]
struct RuntimeThread {
    /// Sender whose drop ends the runtime.
    leave: oneshot::Sender<()>,
    thread: thread::JoinHandle<()>,
}

impl RuntimeThread {
    #[expect(clippy::disallowed_methods, reason = "`RaftRuntime::end` joins the thread")]
    fn start(name: String) -> io::Result<(Handle, Self)> {
        let (leave, left) = oneshot::channel::<()>();
        let (built, handle) = mpsc::channel();
        // Built on its thread: if that can't start, a task would have to drop the runtime, which tokio forbids.
        let body = as_part_of_node(move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = built.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(left);
            }
            Err(error) => drop(built.send(Err(error))),
        });
        // In a debug build, openraft's frames alone come close to the default of 2 MiB.
        let thread = thread::Builder::new().name(name).stack_size(8 << 20).spawn(body)?;
        Ok((handle.recv().map_err(io::Error::other)??, Self { leave, thread }))
    }
}
