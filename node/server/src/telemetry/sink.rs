//! Output of the log that never holds the server up, even if nobody reads it.
//!
//! A thread writes the lines. Whoever logs waits for that a moment, so that no line is lost when the process
//! ends. Once a write has taken longer, nobody waits until the output has caught up, and lines beyond a limit
//! are dropped.

use std::{
    io::{self, Write},
    mem,
    sync::Arc,
    thread,
};

use parking_lot::{Condvar, Mutex};

#[derive(Default)]
pub(super) struct LogSink {
    backlog: Mutex<Backlog>,
    changed: Condvar,
}

#[derive(Default)]
struct Backlog {
    text: Vec<u8>,
    /// True while there is text that isn't written yet.
    is_pending: bool,
    /// True if somebody has waited for it in vain.
    is_stalled: bool,
    dropped_lines: u64,
}

impl LogSink {
    /// Starts the thread, which ends with the process.
    pub(super) fn start(output: impl Write + Send + 'static) -> Arc<Self> {
        let sink = Arc::<Self>::default();
        let shared = sink.clone();
        #[expect(clippy::disallowed_methods, reason = "the log belongs to the process")]
        thread::spawn(move || shared.run(output));
        sink
    }

    fn run(&self, mut output: impl Write) {
        loop {
            let mut backlog = self.backlog.lock();
            self.changed.wait_while(&mut backlog, |backlog| !backlog.is_pending);
            let text = mem::take(&mut backlog.text);
            let lines = mem::take(&mut backlog.dropped_lines);
            drop(backlog);
            // An error can't be reported anywhere.
            let _ = output.write_all(&text);
            if lines > 0 {
                tracing::warn!(lines, "log lines were dropped, because standard error wasn't read");
            }
            let mut backlog = self.backlog.lock();
            if backlog.text.is_empty() {
                backlog.is_pending = false;
                backlog.is_stalled = false;
                self.changed.notify_all();
            }
        }
    }
}

impl Write for &LogSink {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut backlog = self.backlog.lock();
        if backlog.text.len() >= crate::limits::LOG_BACKLOG_BYTES_MAX {
            backlog.dropped_lines += 1;
            return Ok(line.len());
        }
        backlog.text.extend_from_slice(line);
        backlog.is_pending = true;
        self.changed.notify_all();
        if !backlog.is_stalled {
            self.changed.wait_while_for(
                &mut backlog,
                |backlog| backlog.is_pending,
                crate::limits::LOG_WAIT_MAX,
            );
            backlog.is_stalled = backlog.is_pending;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    /// If nobody reads the pipe of the log, writing a line must not block the server.
    #[test]
    fn an_unread_log_holds_nobody_up_and_keeps_its_first_lines() {
        let (mut reader, writer) = io::pipe().unwrap();
        let (sink, line) = (LogSink::start(writer), [b'x'; 1 << 10]);
        let lines = 3 * crate::limits::LOG_BACKLOG_BYTES_MAX / line.len();
        let began = tokio::time::Instant::now();
        for _ in 0..lines {
            (&*sink).write_all(&line).unwrap();
        }
        assert!(began.elapsed() < crate::limits::LOG_WAIT_MAX * u32::try_from(lines / 4).unwrap());
        assert!(sink.backlog.lock().text.len() <= crate::limits::LOG_BACKLOG_BYTES_MAX);
        reader.read_exact(&mut vec![0; crate::limits::LOG_BACKLOG_BYTES_MAX]).unwrap();
    }
}
