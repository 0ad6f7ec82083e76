//! Use of the client from any tokio runtime, and from threads without one.
//!
//! A runtime may be idle, stuck or gone while another thread uses the same client. So nothing that one caller
//! needs runs on the runtime of another:
//!
//! | work | runs on |
//! |---|---|
//! | calls, streams and their connections | the caller's runtime; each runtime has its own connections |
//! | the connections of scans and snapshots, lookups of names, reads of a token file | the background runtime |
//! | calls and streams of a caller without a runtime | the background runtime |
//! | renewals of a lease | the runtime that granted it, so that a stuck program loses its locks |
//! | updates of a resolver | the runtime that started it |
//! | timers of `lost()`, watches of held locks, releases after a drop, reads of members | the background runtime |
//!
//! The background runtime is one thread for the whole process. It starts when it is first needed.

use std::{
    future::{pending, poll_fn},
    io,
    pin::pin,
    sync::{Mutex, PoisonError, mpsc},
    thread,
};

use tokio::{
    runtime::{Builder, Handle, Id},
    sync::watch,
    task::JoinHandle,
};

use crate::error::{Error, Result};

/// Returns the background runtime.
pub(crate) fn background() -> Result<Handle> {
    static BACKGROUND: Mutex<Option<Handle>> = Mutex::new(None);
    let mut started = BACKGROUND.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(handle) = &*started {
        return Ok(handle.clone());
    }
    let handle =
        start().map_err(|error| Error::Config(format!("can't start the client's thread: {error}")))?;
    Ok(started.insert(handle).clone())
}

fn start() -> io::Result<Handle> {
    let (report, started) = mpsc::channel();
    thread::Builder::new().name("spine-client".to_owned()).spawn(
        move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = report.send(Ok(runtime.handle().clone()));
                runtime.block_on(pending::<()>());
            }
            Err(error) => drop(report.send(Err(error))),
        },
    )?;
    started.recv().map_err(io::Error::other)?
}

/// Runs a future that needs timers and sockets. A thread without a runtime uses those of the background
/// runtime.
pub(crate) async fn anywhere<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    let mut future = pin!(future);
    poll_fn(|context| {
        if Handle::try_current().is_ok() {
            return future.as_mut().poll(context);
        }
        let background = background()?;
        let _entered = background.enter();
        future.as_mut().poll(context)
    })
    .await
}

/// Identity of a runtime. It doesn't keep the runtime alive.
#[derive(Debug)]
pub(crate) struct RuntimeMark {
    id: Id,
    /// The sender belongs to a task of the runtime, so it is dropped with the runtime.
    alive: watch::Receiver<()>,
}

impl RuntimeMark {
    /// Marks the runtime of the caller.
    pub(crate) fn current() -> Self {
        let (sender, alive) = watch::channel(());
        tokio::spawn(async move { sender.closed().await });
        Self { id: Handle::current().id(), alive }
    }

    /// Returns true if the runtime has shut down. Another one may get its id then.
    pub(crate) fn has_ended(&self) -> bool {
        self.alive.has_changed().is_err()
    }

    /// Returns true if this is the runtime of the caller.
    pub(crate) fn is_current(&self) -> bool {
        self.id == Handle::current().id() && !self.has_ended()
    }
}

/// Task on the caller's runtime, for work that must go on while its caller is cancelled again and again. It is aborted
/// when this value is dropped.
#[derive(Debug)]
pub(crate) struct CallerTask {
    _task: OwnedTask,
    runtime: RuntimeMark,
}

impl CallerTask {
    pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { _task: OwnedTask(tokio::spawn(work)), runtime: RuntimeMark::current() }
    }

    /// Returns true if the caller is in another runtime now. The task's own may be idle or gone, so the work must be
    /// started again.
    pub(crate) fn is_foreign(&self) -> bool {
        !self.runtime.is_current()
    }
}

/// Task that is aborted when this value is dropped.
#[derive(Debug)]
pub(crate) struct OwnedTask(pub(crate) JoinHandle<()>);

impl Drop for OwnedTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}
