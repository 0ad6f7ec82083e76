//! `spine run`: runs an unmodified program as an instance of a service, and gives it keys and secrets.
//!
//! | part | job |
//! |---|---|
//! | [`values`] | reads the keys and secrets, and follows them |
//! | [`files`] | writes them, and has them validated |
//! | [`program`], [`check`] | the program's process, and its health |
//! | [`listing`] | the instance in the catalog, with its sidecar |
//! | [`turn`] | decides when an instance may try a change |
//! | [`supervisor`] | the order of all that: start, change, rollback, stop |
//!
//! The supervisor waits for the cluster only before a change. So no outage stops or restarts the program.

#![expect(clippy::disallowed_methods, reason = "these are the user's files and processes, not the node's")]

mod check;
mod files;
mod init;
mod listing;
mod program;
mod supervisor;
mod turn;
mod values;

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fmt::Display,
    io::{self, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    pin::pin,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use clap::Args;
use futures::FutureExt;
use rustix::process::Signal;
use spine_client::proto;
use spine_native::limits::WATCH_TOPICS_MAX;
use tokio::{sync::watch, time::sleep};

use self::{
    check::CheckOptions,
    files::Files,
    listing::Listing,
    program::Program,
    supervisor::{End, Supervisor},
    values::Binding,
};
use crate::{
    Connection, Streams,
    claim::{Claim, is_busy},
    connect::{envoy::EnvoyOptions, upstream},
    duration,
    exit::Failure,
    lock::{ENDING_SIGNALS, number},
    service::Labels,
    signals::Signals,
};

/// Signals that this command handles, and that options can name.
const SIGNALS: [(&str, Signal); 7] = [
    ("TERM", Signal::TERM),
    ("INT", Signal::INT),
    ("QUIT", Signal::QUIT),
    ("HUP", Signal::HUP),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("WINCH", Signal::WINCH),
];
/// Interval at which a busy port or file is tried again.
const CLAIM_EVERY: Duration = Duration::from_millis(100);
/// Pause after a call has failed.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Run a program as an instance of a service. Callers get it while its check passes. Keys and secrets become its
/// variables and files. A change of them reaches a tenth of the instances at a time, and stops at the first one that
/// fails on it. The exit code is the program's.
#[derive(Args, Debug)]
pub struct Run {
    /// Name of the service
    service: String,
    /// Port on which the program listens
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Name or IP address of the instance [default: this machine's]
    #[arg(long)]
    address: Option<String>,
    /// Id, unique on its node [default: SERVICE@HOST:PORT]
    #[arg(long)]
    id: Option<String>,
    /// Name of its node [default: the agent's host, or else the node of a server]
    #[arg(long, default_value = "", hide_default_value = true)]
    node: String,
    #[command(flatten)]
    labels: Labels,
    #[command(flatten)]
    check: CheckOptions,
    /// Time in which callers learn that the instance has left, before the program gets a signal
    #[arg(long, default_value = "2s", value_parser = duration, value_name = "TIME")]
    drain_time: Duration,
    /// Signal by which the program stops gracefully, such as QUIT for nginx [default: the one received; TERM at a restart]
    #[arg(long, value_name = "SIGNAL", value_parser = signal)]
    stop_signal: Option<Signal>,
    /// Time between that signal and SIGKILL
    #[arg(long, default_value = "25s", value_parser = duration, value_name = "TIME")]
    grace: Duration,
    /// Give the program this command's credential, as SPINE_TOKEN or SPINE_TOKEN_FILE
    #[arg(long)]
    #[expect(clippy::doc_markdown, reason = "this is help")]
    pass_token: bool,
    /// Variable with the value of key:KEY or secret:NAME; may be repeated
    #[arg(long = "env", value_name = "NAME=SOURCE", value_parser = Binding::parse, help_heading = "Values")]
    variables: Vec<Binding>,
    /// File with the value of key:KEY or secret:NAME; may be repeated
    #[arg(long = "file", value_name = "PATH=SOURCE", value_parser = Binding::parse, help_heading = "Values")]
    files: Vec<Binding>,
    /// Shell command that must accept new values. {} is the path of the first new file, and $2 that of the second
    #[arg(long, value_name = "COMMAND", help_heading = "Values")]
    validate: Option<String>,
    /// Signal for changed files, such as HUP [default: the program is restarted]
    #[arg(long, value_name = "SIGNAL", value_parser = signal, requires = "files", help_heading = "Values")]
    reload: Option<Signal>,
    /// Time for which the check must keep passing after a change
    #[arg(long, default_value = "3s", value_parser = duration, value_name = "TIME", help_heading = "Values")]
    healthy_for: Duration,
    /// Time for the check to begin passing after a change [default: three times that of the start, at least 10s]
    #[arg(long, value_parser = duration, value_name = "TIME", help_heading = "Values")]
    healthy_within: Option<Duration>,
    /// Run Envoy as the instance's sidecar
    #[arg(long, help_heading = "Service mesh")]
    sidecar: bool,
    /// Service that the program calls, and the port for it on 127.0.0.1; may be repeated
    #[arg(long = "upstream", value_name = "SERVICE:PORT", value_parser = upstream, requires = "sidecar")]
    #[arg(help_heading = "Service mesh")]
    upstreams: Vec<proto::Upstream>,
    /// Port that serves Envoy's metrics for Prometheus at /metrics
    #[arg(long, value_name = "PORT", requires = "sidecar", help_heading = "Service mesh")]
    metrics_port: Option<u16>,
    /// Envoy's program
    #[arg(long, env = "SPINE_ENVOY_BINARY", default_value = "envoy", value_name = "FILE")]
    #[arg(help_heading = "Service mesh")]
    envoy_binary: PathBuf,
    /// The program and its arguments. It must stay in the foreground
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    #[command(flatten)]
    connection: Connection,
}

impl Run {
    pub(super) async fn run(mut self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        self.check_options()?;
        let handled = SIGNALS.map(|(_, signal)| signal);
        if std::process::id() == 1 {
            return init::run(&handled).await;
        }
        let mut signals = Signals::of(&handled)?;
        self.connection = self.connection.consistent();
        // No server stands in for an agent that is down: the instance would be listed on that server's node.
        let client = self.connection.client_for_node(Some(""), streams).await?;
        let client = self.connection.following(&client)?;
        let log = &Log(Mutex::new(streams.err));
        let mut listing = Listing::new(&self, client.clone(), log);
        let mut files = Files::new(&self.files)?;
        let mut program = Program::new(&self, log);
        // A successor waits for them, so that the cleanup below doesn't undo its work.
        let mut claims = Vec::new();
        let preparing = async {
            claims = self.claim(&files, log).await;
            let first = values::first(&self, &client, log).await?;
            listing.register_first(&first).await.map(|()| first)
        };
        let prepared = tokio::select! {
            prepared = preparing => prepared,
            signal = next_ending(&mut signals) => Err(Failure::Command(128 + number(signal))),
        };
        let supervising = async {
            let (newest, values) = watch::channel(prepared?);
            let mut supervisor =
                Supervisor::new(&self, &listing, &mut files, &mut program, signals, values, log);
            let mut sidecar = pin!(listing.run_with_sidecar().fuse());
            let end = tokio::select! {
                end = supervisor.run() => end,
                failure = &mut sidecar => End::Failed(failure),
                never = values::follow(&self, &client, &newest, log) => match never {},
            };
            // Requests that the program completes still pass the sidecar.
            let mut stopping = pin!(supervisor.stop(end));
            let ended = loop {
                tokio::select! {
                    ended = &mut stopping => break ended,
                    _ = &mut sidecar => {}
                }
            };
            if listing.drain_sidecar() {
                sidecar.await;
            }
            ended
        };
        let ended = Box::pin(supervising).await;
        drop(files);
        listing.leave().await;
        program.dismiss_watchdog();
        ended
    }

    /// Refuses options that can't work, before anything is written.
    fn check_options(&self) -> Result<(), Failure> {
        let mut names = BTreeSet::new();
        let problem = if let Some(variable) = self.variables.iter().find(|it| !names.insert(&it.name)) {
            format!("--env {} has two sources; give it one", variable.name)
        } else if values::sources(self).count() > WATCH_TOPICS_MAX {
            format!(
                "at most {WATCH_TOPICS_MAX} keys and secrets can be followed; put several settings into one file"
            )
        } else if self.upstreams.iter().any(|upstream| upstream.bind_port == u32::from(self.port)) {
            "an upstream needs another port than the program".to_owned()
        } else if self.validate.is_some() && !self.has_values() {
            "--validate has nothing to validate without --file or --env".to_owned()
        } else if self.validate.as_ref().is_some_and(|it| it.contains("{}")) && self.files.is_empty() {
            "{} in --validate is the path of a file; add --file".to_owned()
        } else if self.port == 0 && self.check.needs_port() {
            "a path in --http needs --port".to_owned()
        } else {
            return if self.sidecar { self.envoy().validate() } else { Ok(()) };
        };
        Err(Failure::Usage(problem))
    }

    fn has_values(&self) -> bool {
        !self.variables.is_empty() || !self.files.is_empty()
    }

    fn envoy(&self) -> EnvoyOptions {
        EnvoyOptions::of(self.envoy_binary.clone(), self.metrics_port)
    }

    /// Address that the program is expected to bind.
    fn socket(&self) -> Option<SocketAddr> {
        let given = self.address.as_ref().and_then(|address| address.parse::<IpAddr>().ok());
        (self.port != 0).then(|| (given.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), self.port).into())
    }

    /// Waits until a predecessor has ended. The check would pass on another program's port, and shared files would
    /// take a change to several instances at once.
    async fn claim(&self, files: &Files, log: &Log<'_>) -> Vec<Claim> {
        let port = self.socket().map(|socket| (format!("run {socket}"), format!("the port {}", self.port)));
        let files = files.claims().map(|(name, path)| (name, format!("the file {}", path.display())));
        let wanted: Vec<_> = port.into_iter().chain(files).collect();
        let mut told = None;
        loop {
            let claims = wanted.iter().map(|(name, thing)| Claim::take(name).ok_or(thing)).collect();
            let thing = match claims {
                Ok(claims) if !self.socket().is_some_and(is_busy) => return claims,
                Ok(_) => &wanted[0].1,
                Err(thing) => thing,
            };
            if told.replace(thing) != Some(thing) {
                log.note(format_args!("{thing} is in use by another program; starting once it is free"));
            }
            sleep(CLAIM_EVERY).await;
        }
    }
}

/// Standard error, which all parts share with the program. A closed pipe stops none of them.
struct Log<'a>(Mutex<&'a mut (dyn Write + Send)>);

impl Log<'_> {
    fn note(mut self: &Self, text: impl Display) {
        let _ = self.write_all(format!("spine run: {text}\n").as_bytes());
    }

    fn warn(&self, text: impl Display) {
        self.note(format_args!("warning: {text}"));
    }
}

impl Write for &Log<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits for a signal that ends the command, and ignores others.
async fn next_ending(signals: &mut Signals) -> Signal {
    loop {
        let signal = signals.next().await;
        if ENDING_SIGNALS.contains(&signal) {
            return signal;
        }
    }
}

fn signal(text: &str) -> Result<Signal, &'static str> {
    let name = text.to_ascii_uppercase();
    let found = SIGNALS.iter().find(|(known, _)| *known == name.strip_prefix("SIG").unwrap_or(&name));
    found.map(|(_, signal)| *signal).ok_or("write TERM, INT, QUIT, HUP, USR1, USR2 or WINCH")
}
