//! Starts the servers of a development cluster, restarts those that were killed, and tells the user what happens.

#![expect(clippy::disallowed_methods, reason = "these are the user's files, not a node's")]

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    os::unix::process::ExitStatusExt,
    path::Path,
    process::Stdio,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use spine_server::{Exit, config::Endpoint};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    process::{Child, Command},
    signal::unix,
    sync::mpsc,
};

use super::{
    LEADS, Layout, READY, TEMPORARY_PREFIX,
    layout::{log, name},
    say,
};
use crate::program::{fail, signals};

/// Time for which a killed server stays down. It is enough to type a command meanwhile.
const RESTART_AFTER: Duration = Duration::from_secs(10);
/// Bytes that are read of a line that a server prints, and of the end of its log.
const READ_BYTES_MAX: u64 = 16 << 10;

/// Runs the cluster until a signal arrives.
pub(super) async fn run(layout: &Layout) -> Exit {
    let ended = match layout.kept_directory() {
        Some(directory) => supervise(layout, directory).await,
        None => match tempfile::Builder::new().prefix(TEMPORARY_PREFIX).tempdir() {
            Ok(temporary) => supervise(layout, temporary.path()).await,
            Err(error) => Err(io::Error::other(format!("can't make a temporary directory: {error}"))),
        },
    };
    ended.map_or_else(|error| fail(Exit::Error, &error), |()| Exit::Ok)
}

async fn supervise(layout: &Layout, directory: &Path) -> io::Result<()> {
    prepare(layout, directory)
        .map_err(|error| io::Error::other(format!("--data-dir: {}: {error}", directory.display())))?;
    let [mut terminate, mut interrupt, mut hangup] = signals()?;
    let (events, received) = mpsc::channel(1);
    let mut cluster = Cluster {
        layout,
        directory,
        events,
        running: BTreeMap::new(),
        restarts: 0,
        start: Some(Start::default()),
    };
    let ended = tokio::select! {
        failed = cluster.run(received, &mut hangup) => failed,
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    };
    // An orderly stop would try to hand over to servers that stop too. Every acknowledged write is on disk.
    for Running { process, .. } in cluster.running.values_mut() {
        let _ = process.kill().await;
    }
    ended
}

/// Refuses the directory of a single server, or of another number of servers.
fn prepare(layout: &Layout, directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(directory)? {
        found.insert(entry?.file_name().to_string_lossy().trim_end_matches(".log").to_owned());
    }
    found.retain(|name| !name.starts_with('.') && name != "lost+found");
    if found.is_empty() || found == layout.numbers().map(name).collect() {
        return Ok(());
    }
    let servers = layout.numbers().count();
    Err(io::Error::other(format!(
        "it has other data than that of {servers} servers; give an empty directory"
    )))
}

/// Event of one server.
enum Event {
    Printed(String),
    Ended,
    RestartIsDue,
}

struct Cluster<'a> {
    layout: &'a Layout,
    directory: &'a Path,
    events: mpsc::Sender<(u16, Event)>,
    running: BTreeMap<u16, Running>,
    /// Number of servers that wait for their restart.
    restarts: usize,
    /// `None` once all servers have been ready.
    start: Option<Start>,
}

struct Running {
    process: Child,
    /// Length of the log before this start.
    log_start: u64,
}

/// Reports that wait for the summary.
#[derive(Default)]
struct Start {
    /// Lines on the settings, by server.
    settings: BTreeMap<u16, Vec<String>>,
    ready: Vec<u16>,
    leader: Option<u16>,
}

impl Cluster<'_> {
    /// Returns only with an error: a server couldn't start, or none is left.
    async fn run(
        &mut self,
        mut events: mpsc::Receiver<(u16, Event)>,
        hangup: &mut unix::Signal,
    ) -> io::Result<()> {
        self.layout.numbers().try_for_each(|number| self.spawn(number))?;
        while !self.running.is_empty() || self.restarts > 0 {
            let event = tokio::select! {
                event = events.recv() => event.expect("the cluster holds a sender"),
                _ = hangup.recv() => {
                    self.reload();
                    continue;
                }
            };
            match event {
                (number, Event::Printed(line)) => self.printed(number, line)?,
                (number, Event::Ended) => self.ended(number).await?,
                (number, Event::RestartIsDue) => {
                    self.restarts -= 1;
                    self.spawn(number)?;
                    say(format_args!("{} starts again, with its data", self.label(number)));
                }
            }
        }
        Err(io::Error::other("all servers have failed"))
    }

    fn spawn(&mut self, number: u16) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(log(self.directory, number))?;
        let log_start = log.metadata()?.len();
        // On Linux the second path still works after a build has replaced the program's file.
        let program = env::current_exe().ok().filter(|file| file.exists());
        let program = program.unwrap_or_else(|| "/proc/self/exe".into());
        let mut process = Command::new(program)
            .arg0(env::args_os().next().unwrap_or_default())
            .args(env::args_os().skip(1))
            .args(["--member", &number.to_string(), "--cluster-dir"])
            .arg(self.directory)
            // Only the supervisor gets Ctrl-C, and so never takes it for a crash.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()?;
        let mut output = BufReader::new(process.stdout.take().expect("it is a pipe"));
        let events = self.events.clone();
        tokio::spawn(async move {
            let mut line = String::new();
            while (&mut output).take(READ_BYTES_MAX).read_line(&mut line).await.is_ok_and(|bytes| bytes > 0) {
                let _ = events.send((number, Event::Printed(line.trim_end().to_owned()))).await;
                line.clear();
            }
            let _ = events.send((number, Event::Ended)).await;
        });
        self.running.insert(number, Running { process, log_start });
        Ok(())
    }

    /// Passes SIGHUP on, so that it has the same effect as on a single server.
    fn reload(&self) {
        let pids =
            self.running.values().filter_map(|server| Pid::from_raw(server.process.id()?.cast_signed()));
        for pid in pids {
            let _ = kill_process(pid, Signal::HUP);
        }
    }

    fn printed(&mut self, number: u16, line: String) -> io::Result<()> {
        match (&mut self.start, line.as_str()) {
            (None, LEADS) => say(format_args!("{} is the leader", self.label(number))),
            (None, READY) => say(format_args!("{} serves again", self.label(number))),
            (None, _) => {}
            (Some(start), LEADS) => start.leader = Some(number),
            (Some(start), READY) => start.ready.push(number),
            (Some(start), _) => start.settings.entry(number).or_default().push(line),
        }
        let is_complete =
            |start: &mut Start| self.layout.numbers().all(|number| start.ready.contains(&number));
        self.start.take_if(is_complete).map_or(Ok(()), |start| self.print_summary(&start))
    }

    async fn ended(&mut self, number: u16) -> io::Result<()> {
        let label = self.label(number);
        let Running { mut process, log_start } = self.running.remove(&number).expect("a server ends once");
        let status = process.wait().await?;
        let how = match status.signal() {
            Some(signal) => format!("was killed by signal {signal}"),
            None if status.success() => "has stopped".to_owned(),
            None => {
                format!(
                    "has failed: {}",
                    last_error(&log(self.directory, number), log_start).unwrap_or_else(|| status.to_string())
                )
            }
        };
        if self.start.is_some() {
            return Err(io::Error::other(format!("{} {how}", name(number))));
        }
        if status.success() || status.signal().is_some() {
            say(format_args!("{label} {how}; it returns in {RESTART_AFTER:?}"));
            self.restarts += 1;
            let events = self.events.clone();
            tokio::spawn(async move {
                tokio::time::sleep(RESTART_AFTER).await;
                let _ = events.send((number, Event::RestartIsDue)).await;
            });
        } else {
            say(format_args!("{label} stays down, because it {how}"));
        }
        if self.running.len() == self.layout.numbers().count() / 2 {
            say("no majority of the servers runs: writes fail until one returns");
        }
        Ok(())
    }

    fn print_summary(&self, start: &Start) -> io::Result<()> {
        let mut rows =
            vec![["server", "HTTP API and web UI", "gRPC", "etcd's API", "DNS"].map(str::to_owned)];
        let mut addresses = Vec::new();
        for number in self.layout.numbers() {
            let config = self.layout.config(number, self.directory).map_err(io::Error::other)?;
            addresses.extend(config.grpc.iter().map(|grpc| grpc.bind.to_string()));
            let shown = |scheme: &str, endpoint: Option<Endpoint>| {
                endpoint.map_or_else(|| "off".to_owned(), |endpoint| format!("{scheme}{}", endpoint.bind))
            };
            let http = match (config.http, config.https) {
                (None, Some(https)) => shown("https://", Some(https.endpoint)),
                (http, _) => shown("http://", http),
            };
            let [grpc, etcd, dns] =
                [config.grpc, config.etcd.endpoint, config.dns.endpoint].map(|it| shown("", it));
            rows.push([self.label(number), http, grpc, etcd, dns]);
        }
        say(format_args!("spine {} · {} servers · ready", env!("CARGO_PKG_VERSION"), self.running.len()));
        let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or_default();
        for row in &rows {
            let cells: Vec<_> =
                row.iter().enumerate().map(|(at, cell)| format!("{cell:0$}", width(at))).collect();
            say(format_args!("  {}", cells.join("  ").trim_end()));
        }
        let kept =
            if self.layout.kept_directory().is_some() { "kept" } else { "temporary, removed at the end" };
        say(format_args!("  data and logs    {} ({kept})", self.directory.display()));
        start.settings.get(&1).into_iter().flatten().for_each(say);
        if !addresses.is_empty() {
            say(format_args!("Commands use all servers after: export SPINE_ADDR={}", addresses.join(",")));
        }
        say(format_args!("A killed server returns after {RESTART_AFTER:?}. Ctrl-C ends all of them."));
        if let Some(leader) = start.leader {
            say(format_args!("{} is the leader", self.label(leader)));
        }
        Ok(())
    }

    /// Name of a running server, with its process ID.
    fn label(&self, number: u16) -> String {
        let pid = self.running.get(&number).and_then(|server| server.process.id()).unwrap_or_default();
        format!("{} (pid {pid})", name(number))
    }
}

/// Error with which a server has exited, from the end of its log, but not before the byte `start`.
fn last_error(log: &Path, start: u64) -> Option<String> {
    let (mut file, mut end) = (File::open(log).ok()?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(READ_BYTES_MAX).max(start))).ok()?;
    file.take(READ_BYTES_MAX).read_to_end(&mut end).ok()?;
    let end = format!("\n{}", String::from_utf8_lossy(&end));
    Some(end.rsplit_once("\nerror: ")?.1.split('\n').next()?.to_owned())
}
