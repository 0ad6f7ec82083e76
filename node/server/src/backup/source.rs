//! Source of a backup's chunks: a thread that holds the state.
//!
//! A write to the storage may block for ever. The state keeps all rows in memory that are replaced meanwhile, so
//! another thread holds it, and drops it when it has become too expensive.

use std::{io, sync::Arc};

use spine_core::{State, snapshot};
use spine_registry::memory::{Budget, HeldState};
use spine_replica::as_part_of_node;
use tokio::{
    runtime::Builder,
    sync::{mpsc, oneshot},
};

/// Chunks of one state. Dropping this ends their thread.
pub(super) struct ChunkSource {
    chunks: mpsc::Receiver<Vec<u8>>,
    /// Result of the thread, sent after it has dropped the state.
    ended: oneshot::Receiver<io::Result<()>>,
}

impl ChunkSource {
    /// Begins to encode a state. The caller must keep no reference to it.
    #[expect(clippy::disallowed_methods, reason = "the thread of the backup may hang in the storage")]
    pub(super) fn start(state: Arc<State>, memory: &Budget) -> io::Result<Self> {
        let held = memory.hold(&state);
        let (sender, chunks) = mpsc::channel(1);
        let (end, ended) = oneshot::channel();
        let runtime = Builder::new_current_thread().build()?;
        let run = move || {
            let result = runtime.block_on(send_chunks(&state, &held, sender));
            drop((state, held));
            let _ = end.send(result);
        };
        std::thread::Builder::new().name("backup-source".to_owned()).spawn(as_part_of_node(run))?;
        Ok(Self { chunks, ended })
    }

    /// Passes each chunk to `write`. Blocks, and fails unless all were passed.
    pub(super) fn write_all(mut self, mut write: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        while let Some(chunk) = self.chunks.blocking_recv() {
            write(&chunk)?;
        }
        self.ended.blocking_recv().map_err(|_| io::Error::other("the state can't be encoded"))?
    }
}

async fn send_chunks(state: &State, held: &HeldState, sender: mpsc::Sender<Vec<u8>>) -> io::Result<()> {
    for chunk in snapshot::chunks(state) {
        tokio::select! {
            biased;
            _ = held.evicted() => {
                let reason = "the data that changed during the backup doesn't fit into this server's memory; \
                              use faster storage, or raise --memory-limit";
                // The thread of the backup reports its failure only once the storage answers.
                tracing::warn!(reason, "the backup is given up");
                return Err(io::Error::other(reason));
            }
            sent = sender.send(chunk) => sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use spine_core::{Command, Entry, Guard, Put, Repeat, Request, Time, WallTime};

    use super::*;

    fn state_of_several_chunks() -> Arc<State> {
        let put = Command::Put(Put {
            key: "large".into(),
            value: "v".repeat(4 * snapshot::CHUNK_BYTES).into(),
            flags: 0,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Write,
        });
        let mut state = State::new();
        state.apply(&Entry { time: Time(1), wall: WallTime(1), requests: vec![Request::internal(put)] });
        Arc::new(state)
    }

    #[test]
    fn a_backup_that_hangs_drops_its_state_when_it_is_evicted() {
        let (state, memory) = (state_of_several_chunks(), Budget::unlimited());
        let source = ChunkSource::start(state.clone(), &memory).unwrap();
        memory.evict_readers();
        assert!(source.ended.blocking_recv().unwrap().is_err());
        assert_eq!(Arc::strong_count(&state), 1);
    }

    #[test]
    fn a_backup_has_all_chunks_or_fails() {
        let (state, memory) = (state_of_several_chunks(), Budget::unlimited());
        let start = || ChunkSource::start(state.clone(), &memory).unwrap();
        let mut written = Vec::new();
        start().write_all(|chunk| io::Write::write_all(&mut written, chunk)).unwrap();
        assert_eq!(written, snapshot::chunks(&state).flatten().collect::<Vec<u8>>());

        let evicted = start();
        memory.evict_readers();
        assert!(evicted.write_all(|_| Ok(())).unwrap_err().to_string().contains("--memory-limit"));
    }
}
