//! Client commands of `spine`. They use the native API of a running cluster. The exception is [`recover`],
//! for a cluster that no longer runs.
//!
//! Each command has three steps: it turns its arguments into one or two calls of `spine-client`, the response
//! into rows, and the rows into a table, JSON or YAML ([`print`](mod@print)). An error is printed on one
//! line, with its cause and remedy, and sets the exit code ([`exit`]).
//!
//! The crate may depend on every other one, because some commands work on a server's files. Only the program
//! `spine` depends on it.

mod administration;
pub mod aliases;
mod apply;
mod audit;
mod authority;
mod ca;
mod claim;
mod cluster_ca;
pub mod completion;
mod config;
mod connect;
mod connection;
mod context;
mod debug;
mod dev_marker;
mod doctor;
mod effects;
mod exit;
mod facts;
mod gateway;
mod governance;
mod grant;
mod health;
pub mod help;
mod history;
mod identity;
mod invite;
mod items;
mod known_servers;
mod kv;
mod lease;
pub mod limits;
mod link;
mod lock;
mod login;
mod manual;
mod members;
mod mirror;
mod nodes;
mod outages;
mod overview;
mod print;
mod processes;
mod progress;
mod recover;
mod rollout;
mod rotate;
mod rows;
mod run;
mod seal;
mod secret;
mod service;
mod signals;
mod snapshot;
mod split;
mod sync;
mod tls;
mod ui;
mod upgrade;
mod used_credentials;
mod validate;
mod watch;
mod watchdog;

use std::{
    io::{IsTerminal, Read, Write},
    path::Path,
    time::Duration,
};

use clap::{
    Args, Subcommand, ValueEnum,
    error::{ContextKind, ContextValue},
};
use futures::{FutureExt, future::BoxFuture};
use indicatif::ProgressDrawTarget;
use spine_server::config::{Malformed, Span};

pub use self::{connect::answer_envoy, connection::Connection, exit::Exit, watchdog::answer_watchdog};
pub use self::{
    dev_marker::DevMarker,
    exit::{ADVICE, DIFFERS},
};
use spine_model::objects::HIDDEN;

use self::{exit::Failure, print::escape::Escaper};

/// Error for a command that would write binary data to a terminal.
const BINARY_OUTPUT: &str = "the output is binary: redirect it to a file or a pipe";

/// A client command, or one about this program.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// List the servers, remove one, or transfer leadership
    #[command(after_help = "`spine status` also lists them.")]
    Members(members::Members),
    /// Make a server leave the cluster permanently
    Leave(members::Leave),
    /// Invite a server, a host, an operator or another cluster
    Invite(invite::Invite),
    /// List or revoke joined servers, hosts and operators
    Identity(identity::Identity),
    /// Manage named clusters with their addresses, CA and credential
    Context(context::Contexts),
    /// Read and write keys
    Kv(kv::Kv),
    /// Create, renew and revoke leases
    Lease(lease::Lease),
    /// Run a command while holding a lock
    Lock(lock::Lock),
    /// Run a program as an instance of a service, with its settings
    Run(Box<run::Run>),
    /// Register, find and remove services
    Service(service::Service),
    /// List the nodes of the catalog, or retire a host
    Nodes(nodes::Nodes),
    /// Split a service's traffic between versions, for a canary release
    Split(split::Split),
    /// Move traffic to a new version in steps, and back if it fails
    Rollout(Box<rollout::Rollout>),
    /// Read and write config entries: routes, circuit breakers and more
    Config(config::Config),
    /// Show or rotate the certificate authority of the mesh
    Ca(ca::Ca),
    /// Back up the cluster to a file, or restore it from one
    Snapshot(snapshot::Snapshot),
    /// Rebuild a cluster from one server's data, if the quorum is lost
    Recover(recover::Recover),
    /// Migrate from Consul or etcd while both registries run
    Mirror(mirror::Mirror),
    /// Find the services of other clusters in this one
    Link(link::Link),
    /// Copy the services of Kubernetes into the catalog
    Sync(sync::SyncCommand),
    /// Show the status of an upgrade, or make it final
    Upgrade(upgrade::Upgrade),
    /// Print changes as they happen, one JSON event per line
    Watch(watch::Watch),
    /// Show or end the protection against mass failures of checks
    #[command(after_help = health::HOLD_HELP)]
    Health(health::Health),
    /// Set which requests need a credential; make keys to sign grants
    Governance(governance::Governance),
    /// Show what is failing, since when, and what changed last
    Overview(overview::Overview),
    /// Serve the web UI on this machine, with your credential
    Ui(ui::Ui),
    /// Check a cluster for problems and say how to solve them
    Doctor(doctor::Doctor),
    /// Check files of settings, of definitions, or for `apply`
    Validate(validate::Validate),
    /// Collect data for a bug report in a file, without secrets
    Debug(debug::Debug),
    /// Manage the authorities that may sign grants
    Authority(authority::Authority),
    /// Issue, inspect and revoke grants: credentials signed offline
    Grant(grant::Grant),
    /// Show or rotate the cluster's CA; make development certificates
    Tls(tls::Tls),
    /// Show who changed what, when, and with which credential
    Audit(audit::Audit),
    /// Read and write secrets: encrypted values for services
    Secret(secret::Secret),
    /// Show or replace the key that protects secrets
    Seal(seal::Seal),
    /// Replace the cluster's CA and its sealing key
    Rotate(rotate::Rotate),
    /// Get a token by a browser, a JWT or a Kubernetes account
    Login(login::Login),
    /// Revoke the token of a login
    Logout(login::Logout),
    /// Run an Envoy sidecar, configure a gRPC client, or list proxies
    Connect(connect::Connect),
    /// Run Envoy as a gateway for callers from outside of the mesh
    Gateway(Box<gateway::Gateway>),
    #[command(flatten)]
    #[expect(missing_docs, reason = "clap takes the help from the commands themselves")]
    Administration(administration::Administration),
    /// Make the cluster match files of policies, config entries, keys
    Apply(apply::Apply),
    /// Print a completion script for a shell
    Completion {
        /// Name of the shell
        shell: clap_complete::Shell,
    },
    /// Write the manual pages, for a package
    #[command(hide = true)]
    Manual(manual::Manual),
    /// Print the version
    Version {
        /// Output format
        #[arg(short, long, value_enum, default_value_t, value_name = "table|json|yaml")]
        output: Format,
    },
}

impl ClientCommand {
    /// True if the output may be data that a pipe must get byte for byte.
    fn prints_bytes(&self) -> bool {
        match self {
            Self::Kv(kv) => kv.prints_value(),
            Self::Secret(secret) => secret.prints_value(),
            Self::Snapshot(snapshot) => snapshot.saves(),
            Self::Context(contexts) => contexts.prints_script(),
            Self::Debug(_) | Self::Completion { .. } => true,
            _ => false,
        }
    }
}

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Table for people
    #[default]
    Table,
    /// JSON for programs
    Json,
    /// YAML with the structure of the JSON
    Yaml,
}

/// Argument for the output format.
#[derive(Args, Clone, Copy, Debug)]
pub struct Printing {
    /// Output format
    #[arg(short, long, value_enum, default_value_t, global = true, value_name = "table|json|yaml")]
    // After the options of a subcommand, whose numbers begin at 0 again.
    #[arg(display_order = 900)]
    output: Format,
}

/// Input and output of a command. A test passes its own.
pub struct Streams<'a> {
    /// Output of the command.
    pub out: &'a mut (dyn Write + Send),
    /// Errors, warnings and notes.
    pub err: &'a mut (dyn Write + Send),
    /// Standard input, which `kv put KEY -` reads, for example.
    pub input: &'a mut (dyn Read + Send),
    /// True if `out` is a terminal.
    pub terminal: bool,
    /// Width of the terminal in columns. `None` if unknown.
    pub width: Option<usize>,
    /// Directory for the addresses of servers that earlier commands used.
    pub known: Option<&'a Path>,
    /// Creates the target that progress bars are drawn on.
    pub progress: &'a (dyn Fn() -> ProgressDrawTarget + Send + Sync),
}

impl Streams<'_> {
    /// Warns of the side effects of a command, and asks if there are any and a person is there to answer. A script
    /// goes on.
    fn announce(&mut self, effects: &[String], yes: bool) -> Result<(), Failure> {
        for effect in effects {
            writeln!(self.err, "warning: {effect}")?;
        }
        if !effects.is_empty() && !yes && self.has_person() && !self.confirm("Go on?")? {
            return Err(Failure::Other("nothing was changed".into()));
        }
        Ok(())
    }

    /// Asks before a step that can't be undone. A script gets `refusal`, which must name `--yes`.
    fn require_consent(&mut self, question: &str, refusal: String) -> Result<(), Failure> {
        if !self.has_person() {
            return Err(Failure::Usage(refusal));
        }
        self.confirm(question)?.then_some(()).ok_or_else(|| Failure::Other("nothing was changed".into()))
    }

    /// True if a question would be seen, and could be answered.
    fn has_person(&self) -> bool {
        self.terminal && std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
    }

    /// Asks a question before a dangerous step. Only `y` and `yes` agree.
    fn confirm(&mut self, question: &str) -> Result<bool, Failure> {
        write!(self.err, "{question} [y/N] ")?;
        self.err.flush()?;
        let mut answer = Vec::new();
        let mut byte = [0];
        while self.input.read(&mut byte)? == 1 && byte != *b"\n" && answer.len() < 8 {
            answer.push(byte[0]);
        }
        let answer = answer.trim_ascii();
        Ok(answer.eq_ignore_ascii_case(b"y") || answer.eq_ignore_ascii_case(b"yes"))
    }
}

/// Runs a command. `program` is the definition of the whole command line, for which completion scripts are
/// printed.
// Boxed, so that this crate contains the machine code. An async function is compiled where it is awaited.
pub fn run<'a>(
    command: ClientCommand,
    program: clap::Command,
    streams: &'a mut Streams<'_>,
) -> BoxFuture<'a, Exit> {
    let running = async move {
        let prints_bytes = command.prints_bytes();
        let has_colours = print::colour::is_wanted(streams) && !prints_bytes;
        let mut out = Escaper { output: streams.out, has_colours };
        let streams = &mut Streams {
            out: if prints_bytes && !streams.terminal { &mut *out.output } else { &mut out },
            err: &mut Escaper { output: streams.err, has_colours: false },
            input: streams.input,
            ..*streams
        };
        let Err(failure) = Box::pin(dispatch(command, program, streams)).await else {
            return Exit::Ok;
        };
        if let Some(line) = failure.line() {
            // An error here means that stderr is closed.
            let _ = writeln!(streams.err, "error: {line}");
        }
        failure.exit()
    };
    running.boxed()
}

async fn dispatch(
    command: ClientCommand,
    program: clap::Command,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    match command {
        ClientCommand::Members(members) => members.run(streams).await,
        ClientCommand::Leave(leave) => leave.run(streams).await,
        ClientCommand::Invite(invite) => invite.run(streams).await,
        ClientCommand::Identity(identity) => identity.run(streams).await,
        ClientCommand::Context(contexts) => contexts.run(streams).await,
        ClientCommand::Kv(kv) => kv.run(streams).await,
        ClientCommand::Lease(lease) => lease.run(streams).await,
        ClientCommand::Run(run) => run.run(streams).await,
        ClientCommand::Service(service) => service.run(streams).await,
        ClientCommand::Nodes(nodes) => nodes.run(streams).await,
        ClientCommand::Split(split) => split.run(streams).await,
        ClientCommand::Rollout(rollout) => rollout.run(streams).await,
        ClientCommand::Config(config) => config.run(streams).await,
        ClientCommand::Ca(ca) => ca.run(streams).await,
        ClientCommand::Snapshot(snapshot) => snapshot.run(streams).await,
        ClientCommand::Recover(recover) => recover.run(streams).await,
        ClientCommand::Mirror(mirror) => mirror.run(streams).await,
        ClientCommand::Link(link) => link.run(streams).await,
        ClientCommand::Sync(sync) => Box::pin(sync.run(streams)).await,
        ClientCommand::Upgrade(upgrade) => upgrade.run(streams).await,
        ClientCommand::Watch(watch) => watch.run(streams).await,
        ClientCommand::Lock(lock) => lock.run(streams).await,
        ClientCommand::Health(health) => health.run(streams).await,
        ClientCommand::Governance(governance) => governance.run(streams).await,
        ClientCommand::Overview(overview) => overview.run(streams).await,
        ClientCommand::Ui(ui) => ui.run(streams).await,
        ClientCommand::Doctor(doctor) => doctor.run(streams).await,
        ClientCommand::Validate(validate) => validate.run(streams),
        ClientCommand::Debug(debug) => debug.run(streams).await,
        ClientCommand::Authority(authority) => authority.run(streams).await,
        ClientCommand::Grant(grant) => grant.run(streams).await,
        ClientCommand::Tls(tls) => tls.run(streams).await,
        ClientCommand::Audit(audit) => audit.run(streams).await,
        ClientCommand::Secret(secret) => secret.run(streams).await,
        ClientCommand::Seal(seal) => seal.run(streams).await,
        ClientCommand::Rotate(rotate) => rotate.run(streams).await,
        ClientCommand::Login(login) => login.run(streams).await,
        ClientCommand::Logout(logout) => logout.run(streams).await,
        ClientCommand::Connect(connect) => connect.run(streams).await,
        ClientCommand::Gateway(gateway) => gateway.run(streams).await,
        ClientCommand::Administration(command) => command.run(streams).await,
        ClientCommand::Apply(apply) => apply.run(streams).await,
        ClientCommand::Completion { shell } => completion::print_script(streams, shell, program.get_name()),
        ClientCommand::Manual(manual) => manual.run(program, streams),
        ClientCommand::Version { output } => {
            let version = env!("CARGO_PKG_VERSION");
            print::brief(
                streams,
                output,
                &serde_json::json!({ "version": version }),
                format_args!("spine {version}"),
            )
        }
    }
}

/// Length of a word of the command line, in bytes, beyond which an error doesn't repeat it.
const SHOWN_BYTES_MAX: usize = 100;

/// Removes long words from an error about the command line. A grant may stand in the place of something else,
/// and errors of scripts end up in logs.
pub fn without_credentials(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand] {
        if let Some(ContextValue::String(word)) = error.get(kind)
            && word.len() > SHOWN_BYTES_MAX
        {
            error.insert(kind, ContextValue::String("…".to_owned()));
        }
    }
    error
}

/// Parses a duration, in the same form as a server's options.
fn duration(text: &str) -> Result<Duration, Malformed> {
    text.parse().map(|Span(duration)| duration)
}
