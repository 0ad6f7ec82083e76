//! Tasks of a node, which end with it, and the failure that ends the node.
//!
//! A node that is dropped leaves nothing running. Each task belongs to a [`Task`] in it, except those that
//! end by themselves once Raft has ended.

use std::{future::Future, panic::AssertUnwindSafe, sync::Arc};

use futures::FutureExt;
use tokio::{runtime::Handle, sync::watch, task::JoinHandle};

/// A task that is aborted at its next await point when this is dropped.
#[derive(Debug)]
#[must_use = "dropped, the task ends"]
pub struct Task(JoinHandle<()>);

impl Task {
    /// Spawns a task on the current runtime. It is boxed, so that tokio's code for tasks is compiled once for
    /// all of them.
    pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(tokio::spawn(task.boxed()))
    }

    /// Spawns a task on another runtime.
    pub(crate) fn on(runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(runtime.spawn(task.boxed()))
    }

    /// Waits until the task has finished by itself.
    pub async fn finished(&mut self) {
        let _ = (&mut self.0).await;
    }

    /// Aborts the task, and waits until it has ended.
    pub(crate) async fn end(mut self) {
        self.0.abort();
        self.finished().await;
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Failure that ends a node. Only the first reason counts.
#[derive(Clone, Debug)]
pub(crate) struct NodeFailure(Arc<watch::Sender<Option<EndReason>>>);

/// Reason why a node ends.
#[derive(Clone, Debug)]
struct EndReason {
    reason: Arc<str>,
    /// Set if the other servers refuse this node.
    refused: bool,
}

impl Default for NodeFailure {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(None)))
    }
}

impl NodeFailure {
    pub(crate) fn report(&self, reason: impl Into<Arc<str>>) {
        self.end(reason.into(), false);
    }

    /// Ends the node because the other servers refuse it.
    pub(crate) fn refuse(&self, reason: impl Into<Arc<str>>) {
        self.end(reason.into(), true);
    }

    fn end(&self, reason: Arc<str>, refused: bool) {
        self.0.send_if_modified(|told| {
            let first = told.is_none();
            if first {
                tracing::error!(reason = &*reason, "this node can't go on");
                *told = Some(EndReason { reason, refused });
            }
            first
        });
    }

    /// Returns whether the node ends because the other servers refuse it.
    pub(crate) fn is_refusal(&self) -> bool {
        self.0.borrow().as_ref().is_some_and(|ending| ending.refused)
    }

    /// Waits for the reason.
    pub(crate) async fn reason(&self) -> Arc<str> {
        let mut told = self.0.subscribe();
        let reason = told.wait_for(Option::is_some).await.expect("the sender is here").clone();
        reason.expect("waited for").reason
    }

    /// Spawns a task that the node can't do without. A panic in it ends the node.
    pub(crate) fn spawn(&self, what: &'static str, task: impl Future<Output = ()> + Send + 'static) -> Task {
        let fatal = self.clone();
        let task = task.boxed();
        Task::spawn(async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                fatal.report(format!("{what} panicked"));
            }
        })
    }
}
