//! Live log: clients follow the lines of this process's log, each at a level of its own.
//!
//! A client that reads too slowly loses lines, and is told how many. The log never waits for it.

use std::{
    io::{self, Write},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::Stream;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Format of the lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineFormat {
    /// Text.
    Text,
    /// JSON objects.
    Json,
}

/// Clients that follow the log. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Followers(Arc<Mutex<Vec<Arc<Follower>>>>);

struct Follower {
    level: Level,
    format: LineFormat,
    lines: mpsc::Sender<Bytes>,
    /// Lines that were lost since the last one that was sent.
    lost: AtomicU64,
}

impl Followers {
    /// Adds a client. `changed` is called with the most verbose level that any client follows, now and when
    /// this client leaves. `None` if there are too many clients.
    pub(super) fn follow(
        &self,
        level: Level,
        format: LineFormat,
        changed: fn(Option<Level>),
    ) -> Option<LogLines> {
        let (lines, received) = mpsc::channel(crate::limits::LOG_LINES_AHEAD_MAX);
        let follower = Arc::new(Follower { level, format, lines, lost: AtomicU64::new(0) });
        let level = {
            let mut all = self.0.lock();
            if all.len() >= crate::limits::LOG_FOLLOWERS_MAX {
                return None;
            }
            all.push(follower.clone());
            verbosest(&all)
        };
        changed(level);
        Some(LogLines { received, follower, all: self.clone(), changed })
    }

    /// Makes writers for lines in this format.
    pub(super) fn writer(&self, format: LineFormat) -> FollowersWriter {
        FollowersWriter { all: self.clone(), format, level: Level::ERROR }
    }
}

fn verbosest(all: &[Arc<Follower>]) -> Option<Level> {
    all.iter().map(|follower| follower.level).max()
}

/// Lines of the log from now on. The client leaves when this is dropped.
pub struct LogLines {
    received: mpsc::Receiver<Bytes>,
    follower: Arc<Follower>,
    all: Followers,
    changed: fn(Option<Level>),
}

impl Stream for LogLines {
    type Item = Bytes;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.received.poll_recv(cx)
    }
}

impl Drop for LogLines {
    fn drop(&mut self) {
        let level = {
            let mut all = self.all.0.lock();
            all.retain(|follower| !Arc::ptr_eq(follower, &self.follower));
            verbosest(&all)
        };
        (self.changed)(level);
    }
}

/// Writer of a line to all clients that follow its level and its format.
#[derive(Clone)]
pub(super) struct FollowersWriter {
    all: Followers,
    format: LineFormat,
    level: Level,
}

/// The log writes each event with a single call.
impl Write for FollowersWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let followers = self.all.0.lock();
        let wanted = followers
            .iter()
            .filter(|follower| follower.format == self.format && self.level <= follower.level);
        for follower in wanted {
            follower.send(line);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for FollowersWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self { level: *event.level(), ..self.clone() }
    }
}

impl Follower {
    fn send(&self, line: &[u8]) {
        let lost = self.lost.load(Ordering::Relaxed);
        let sent = if lost == 0 {
            self.lines.try_send(Bytes::copy_from_slice(line))
        } else {
            let told = match self.format {
                LineFormat::Text => format!("{lost} lines are missing here: this client reads too slowly\n"),
                LineFormat::Json => format!("{{\"missing_lines\":{lost}}}\n"),
            };
            self.lines.try_send([told.as_bytes(), line].concat().into())
        };
        // A client that has just left is no longer interested.
        self.lost.store(if sent.is_ok() { 0 } else { lost + 1 }, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};

    use super::*;

    fn write(followers: &Followers, level: Level, line: &str) {
        let mut writer = followers.writer(LineFormat::Text);
        writer.level = level;
        writer.write_all(line.as_bytes()).unwrap();
    }

    fn next(lines: &mut LogLines) -> Option<String> {
        let line = lines.next().now_or_never()??;
        Some(String::from_utf8(line.to_vec()).unwrap())
    }

    #[test]
    fn each_client_gets_the_lines_of_its_level() {
        let followers = Followers::default();
        let follow = |level| followers.follow(level, LineFormat::Text, |_| {}).unwrap();
        let (mut warnings, mut all) = (follow(Level::WARN), follow(Level::TRACE));
        let mut json = followers.follow(Level::TRACE, LineFormat::Json, |_| {}).unwrap();
        write(&followers, Level::INFO, "a\n");
        write(&followers, Level::ERROR, "b\n");
        assert_eq!((next(&mut warnings), next(&mut warnings)), (Some("b\n".into()), None));
        assert_eq!(next(&mut all).as_deref(), Some("a\n"));
        assert_eq!(next(&mut json), None);
        drop((warnings, all, json));
        assert!(followers.0.lock().is_empty());
    }

    #[test]
    fn a_slow_client_loses_lines_and_is_told_how_many() {
        let followers = Followers::default();
        let mut lines = followers.follow(Level::INFO, LineFormat::Text, |_| {}).unwrap();
        for _ in 0..crate::limits::LOG_LINES_AHEAD_MAX + 3 {
            write(&followers, Level::INFO, "x\n");
        }
        while next(&mut lines).is_some() {}
        write(&followers, Level::INFO, "y\n");
        assert_eq!(
            next(&mut lines).as_deref(),
            Some("3 lines are missing here: this client reads too slowly\ny\n")
        );
        write(&followers, Level::INFO, "z\n");
        assert_eq!(next(&mut lines).as_deref(), Some("z\n"));
    }

    #[test]
    fn the_number_of_clients_is_limited() {
        let followers = Followers::default();
        let follow = || followers.follow(Level::INFO, LineFormat::Text, |_| {});
        let all: Vec<_> = (0..crate::limits::LOG_FOLLOWERS_MAX).map(|_| follow().unwrap()).collect();
        assert!(follow().is_none());
        drop(all);
        assert!(follow().is_some());
    }
}
