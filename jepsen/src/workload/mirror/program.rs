//! Program that is started again whenever it has ended, as a service manager does it.

use std::{io, path::Path, process::Command, time::Duration};

use parking_lot::Mutex;
use spine_testbed::process::{Process, Signal};
use tokio::time::{sleep, timeout};

const POLL: Duration = Duration::from_millis(100);

/// Program with its command line. Dropping it kills the process.
#[derive(Debug)]
pub(super) struct Program {
    process: Mutex<Process>,
    command: Mutex<Command>,
}

impl Program {
    /// Starts a program, with its log in the directory of the run.
    pub(super) fn start(name: &str, mut command: Command, directory: &Path) -> io::Result<Self> {
        let mut process = Process::new(name, directory.join(format!("{name}.log")));
        process.start(&mut command)?;
        Ok(Self { process: process.into(), command: command.into() })
    }

    /// Starts the program again if it has ended. After an error the next call tries again.
    pub(super) fn revive(&self) {
        let mut process = self.process.lock();
        if process.await_end(Duration::ZERO).is_ok() && process.id().is_none() {
            let _ = process.start(&mut self.command.lock());
        }
    }

    /// Sends a signal. The caller looks for its effect.
    pub(super) fn signal(&self, signal: Signal) {
        let _ = self.process.lock().signal(signal);
    }

    /// Returns the output of all its runs.
    pub(super) fn log(&self) -> String {
        self.process.lock().output()
    }

    /// Waits for a line with one of some texts behind a position of the log. Returns the line, and moves the
    /// position to its end.
    pub(super) async fn await_line(
        &self,
        position: &mut usize,
        texts: &[&str],
        within: Duration,
    ) -> Option<String> {
        let search = async {
            loop {
                let log = self.log();
                let lines = log.get(*position..).unwrap_or_default().split_inclusive('\n');
                for line in lines.filter(|line| line.ends_with('\n')) {
                    *position += line.len();
                    if texts.iter().any(|text| line.contains(text)) {
                        return line.trim().to_owned();
                    }
                }
                sleep(POLL).await;
            }
        };
        timeout(within, search).await.ok()
    }
}
