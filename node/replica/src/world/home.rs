//! Runtime for Raft's tasks.
//!
//! Heartbeats and votes must never wait for a disk, for entries that are being applied, or for busy dialects.
//! Therefore openraft's tasks have a thread with a separate runtime. A simulated world has a single runtime
//! for everything.

use std::{io, thread};

use tokio::{runtime::Handle, sync::oneshot};

use crate::embedded::as_part_of_node;

/// Choice of the runtime for openraft's tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RaftHome {
    /// A separate thread with its own runtime. The node's other tasks have a separate runtime too, so the
    /// program that starts the node can't hold it up.
    #[default]
    OwnThread,
    /// The runtime that starts the node. Disk operations run directly on it, because simulated disks don't
    /// block.
    Here,
    /// Like [`OwnThread`](Self::OwnThread), but only Raft gets a separate runtime. The node's other tasks run on
    /// the one that starts it, which must never be blocked.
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

    /// Starts the runtime for Raft. It runs until [`RaftRuntime::end`].
    #[expect(clippy::disallowed_methods, reason = "Raft's own thread; `RaftRuntime::end` joins it")]
    pub fn open(self, name: &str) -> io::Result<RaftRuntime> {
        match self {
            Self::OwnThread | Self::OwnThreadOnly => {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                let handle = runtime.handle().clone();
                let (leave, left) = oneshot::channel::<()>();
                // Dropping a `RaftRuntime` drops the sender, which ends the runtime as well.
                let body = as_part_of_node(move || {
                    let _ = runtime.block_on(left);
                });
                // In a debug build, openraft's frames alone come close to the default of 2 MiB.
                let thread =
                    thread::Builder::new().name(format!("raft-{name}")).stack_size(8 << 20).spawn(body)?;
                Ok(RaftRuntime { home: self, handle, own: Some((leave, thread)) })
            }
            Self::Here => Ok(RaftRuntime { home: self, handle: Handle::current(), own: None }),
        }
    }
}

/// Running runtime of Raft's tasks: openraft, the port for peers and the connections to them.
#[derive(Debug)]
pub struct RaftRuntime {
    home: RaftHome,
    handle: Handle,
    /// Sender whose drop ends the thread, and the thread's handle.
    own: Option<(oneshot::Sender<()>, thread::JoinHandle<()>)>,
}

impl RaftRuntime {
    /// Kind of this runtime.
    pub fn home(&self) -> RaftHome {
        self.home
    }

    /// Handle to spawn Raft's tasks with.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Ends the thread and all tasks that still run on it.
    pub async fn end(self) {
        if let Some((leave, thread)) = self.own {
            drop(leave);
            // The thread ends as soon as the task that it is polling returns.
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
    }
}

crate::renamed! {
    Lodging => RaftRuntime,
}
