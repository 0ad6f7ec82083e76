//! Control of the server process by its clients: its log, its settings, and data about its machine.

mod machine;

use std::{path::PathBuf, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream::BoxStream};
use parking_lot::Mutex;
use spine_consul::{Machine, Process};
use spine_registry::Error;
use spine_replica::world::clock::Clock;
use tokio::sync::{mpsc, oneshot};

use crate::{
    limits::LOG_FOLLOWERS_MAX,
    telemetry::{self, LineFormat},
};

/// Request of a client to read the settings again.
pub struct ReloadRequest(oneshot::Sender<Result<(), String>>);

impl ReloadRequest {
    /// Answers the client, which may have left: the text says what is wrong with the new settings.
    pub fn answer(self, reloaded: Result<(), String>) {
        let _ = self.0.send(reloaded);
    }
}

/// Process of a server, as its clients control it.
pub(crate) struct ProcessControl {
    data_dir: PathBuf,
    clock: Arc<dyn Clock>,
    /// Sender to the program that contains the server, once it takes requests.
    reloads: Mutex<Option<mpsc::Sender<ReloadRequest>>>,
}

impl ProcessControl {
    pub(crate) fn new(data_dir: PathBuf, clock: Arc<dyn Clock>) -> Self {
        Self { data_dir, clock, reloads: Mutex::default() }
    }

    /// Requests to read the settings again. Without this call, they are refused.
    pub(crate) fn reload_requests(&self) -> mpsc::Receiver<ReloadRequest> {
        let (sender, requests) = mpsc::channel(1);
        *self.reloads.lock() = Some(sender);
        requests
    }
}

#[async_trait]
impl Process for ProcessControl {
    fn log(&self, level: tracing::Level, json: bool) -> Result<BoxStream<'static, Bytes>, Error> {
        let format = if json { LineFormat::Json } else { LineFormat::Text };
        let lines = telemetry::follow(level, format).ok_or_else(|| Error::Overloaded {
            what: "clients that follow the log".into(),
            limit: LOG_FOLLOWERS_MAX as u64,
        })?;
        Ok(lines.boxed())
    }

    async fn reload(&self) -> Result<(), Error> {
        let Some(sender) = self.reloads.lock().clone() else {
            return Err(Error::Unsupported(
                "this server is part of another program, which has its settings".into(),
            ));
        };
        let (answer, reloaded) = oneshot::channel();
        let request = ReloadRequest(answer);
        sender.send(request).await.map_err(|_| Error::ShuttingDown)?;
        let reloaded = reloaded.await.map_err(|_| Error::ShuttingDown)?;
        reloaded.map_err(|why| Error::Unsafe(why.into()))
    }

    fn machine(&self) -> Machine {
        machine::describe(&self.data_dir, self.clock.wall())
    }
}
