//! Binary `spine`: reads the command line, starts the runtime, and returns an exit code.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "the program's output for people")]

use std::{io, path::PathBuf, process::ExitCode};

use clap::{
    Args, CommandFactory, FromArgMatches, Parser, Subcommand,
    builder::Resettable,
    error::{ContextKind, ContextValue},
};
use indicatif::ProgressDrawTarget;
use mimalloc::MiMalloc;
use spine_agent::Agent;
use spine_cli::{ClientCommand, Streams, aliases};
use spine_core::access::{self, AccessSettings};
use spine_replica::World;
use spine_server::{
    Exit,
    config::{Config, ConfigError, HostPort, Mode, Options},
    core_dumps,
    server::{Server, systemd},
    telemetry,
};
use tokio::signal::unix::{Signal, SignalKind, signal};

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Service registry and configuration store: register, find, watch and check services
#[derive(Debug, Parser)]
#[command(name = "spine", version, arg_required_else_help = true)]
struct Program {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a server for development: no options required, no access control, reachable from this machine only
    Dev(ServerArgs),
    /// Run a server
    Serve(ServerArgs),
    /// Run a server that joins a cluster. The same as `serve --join`, for an empty data directory
    Join(JoinArgs),
    /// Run the agent of a host, in the place of Consul's: it serves the host's programs, and runs the checks
    /// of its services
    Agent(spine_agent::Options),
    #[command(flatten)]
    Client(ClientCommand),
}

/// Options of a server. Each one may also be set in the environment or in the file given by --config. A flag
/// takes precedence over the environment, and that over the file.
#[derive(Args, Debug)]
struct ServerArgs {
    /// TOML file with any of the options below. They are named like the flags, without the leading dashes
    #[arg(long, env = "SPINE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
}

/// The cluster to join, and the options of the server.
#[derive(Args, Debug)]
struct JoinArgs {
    /// Peer addresses of servers of the cluster
    #[arg(required = true, value_name = "HOST:PORT", value_delimiter = ',')]
    servers: Vec<HostPort>,
    #[command(flatten)]
    serving: ServerArgs,
}

impl JoinArgs {
    fn into_server_args(self) -> ServerArgs {
        let Self { servers, mut serving } = self;
        serving.options.join.get_or_insert_default().extend(servers);
        serving
    }
}

fn main() -> ExitCode {
    spine_cli::completion::answer_shell(|| without_empty_variables(Program::command()));
    let command = without_empty_variables(Program::command());
    let line = aliases::rewrite(&command, std::env::args_os());
    let program = command.try_get_matches_from(line);
    let program = match program.and_then(|matches| Program::from_arg_matches(&matches)) {
        Ok(program) => program,
        Err(error) => {
            let error = spine_cli::without_credentials(error);
            // clap treats help and version as errors with exit code 0. An invalid command line has exit code 2.
            let _ = error.print();
            if let Some(ContextValue::String(command)) = error.get(ContextKind::InvalidSubcommand)
                && let Some(hint) = aliases::hint(command)
            {
                eprintln!("\n{hint}");
            }
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    let exit = match program.command {
        Command::Dev(serving) => serve(Mode::Dev, serving),
        Command::Serve(serving) => serve(Mode::Serve, serving),
        Command::Join(joining) => serve(Mode::Serve, joining.into_server_args()),
        Command::Agent(options) => run_agent(options),
        Command::Client(command) => client(command),
    };
    exit.into()
}

/// Makes empty environment variables count as not set. Compose files and systemd units often leave them
/// empty.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |argument: &clap::Arg| {
        let value = argument.get_env().and_then(std::env::var_os);
        value.is_some_and(|value| value.to_string_lossy().trim().is_empty())
    };
    command
        .mut_args(|argument| if is_empty(&argument) { argument.env(Resettable::Reset) } else { argument })
        .mut_subcommands(without_empty_variables)
}

/// Runs a client command. One thread is enough.
fn client(command: ClientCommand) -> Exit {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return fail(Exit::Error, &error),
    };
    let terminal = io::IsTerminal::is_terminal(&io::stdout());
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok();
    let known = known_servers();
    let mut streams = Streams {
        out: &mut io::stdout(),
        err: &mut io::stderr(),
        input: &mut io::stdin(),
        terminal,
        // A terminal that doesn't know its size returns 0.
        width: size.map(|size| size.ws_col.into()).filter(|columns| *columns > 0),
        known: known.as_deref(),
        // It draws nothing if stderr is no terminal.
        progress: &ProgressDrawTarget::stderr,
    };
    runtime.block_on(spine_cli::run(command, Program::command(), &mut streams))
}

/// Runs the agent of a host until a signal stops it. One thread is enough for a host's programs.
fn run_agent(options: spine_agent::Options) -> Exit {
    let level = options.log_level;
    let format = options.log_format;
    let settings = match options.resolve() {
        Ok(settings) => settings,
        Err(error) => return fail(Exit::Usage, &error),
    };
    if let Err(error) = telemetry::init_logging(level, format) {
        return fail(Exit::Usage, &error);
    }
    raise_open_files();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return fail(Exit::Error, &error),
    };
    runtime.block_on(async {
        let [mut terminate, mut interrupt, mut hangup] = match signals() {
            Ok(signals) => signals,
            Err(error) => return fail(Exit::Error, &error),
        };
        let agent = match Agent::start(settings, World::real()).await {
            Ok(agent) => agent,
            Err(error) => return fail(Exit::Error, &error),
        };
        print_agent(&agent);
        systemd::ready();
        loop {
            tokio::select! {
                _ = hangup.recv() => match agent.reload() {
                    Ok(()) => tracing::info!("the definitions of this host were read again"),
                    Err(error) => tracing::error!(%error, "the definitions of this host stay as they were"),
                },
                () = agent.left() => break,
                _ = terminate.recv() => break,
                _ = interrupt.recv() => break,
            }
        }
        tracing::info!("stopping");
        systemd::stopping();
        agent.stop().await;
        Exit::Ok
    })
}

fn print_agent(agent: &Agent) {
    let state = if agent.is_registered { "ready" } else { "waits for a server" };
    println!("spine {} · agent of {} · {state}", env!("CARGO_PKG_VERSION"), agent.name);
    if let Some(http) = agent.http {
        println!("  Consul HTTP API  http://{http}/v1/");
    }
    if let Some(dns) = agent.dns {
        println!("  DNS              {dns}");
    }
    if let Some(grpc) = agent.grpc {
        println!("  gRPC and xDS     {grpc}");
    }
}

/// Directory for the addresses of known servers, in the user's cache directory.
fn known_servers() -> Option<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.filter(|cache| cache.is_absolute());
    let cache = cache.or_else(|| Some(std::env::home_dir()?.join(".cache")))?;
    Some(cache.join("spine"))
}

fn serve(mode: Mode, serving: ServerArgs) -> Exit {
    let ServerArgs { config: file, options } = serving;
    let resolve = || Config::resolve(mode, options.clone(), file.as_deref());
    let config = match resolve() {
        Ok(config) => config,
        Err(error) => return fail(Exit::Usage, &error),
    };
    if let Err(error) = telemetry::init_logging(config.log_level, config.log_format) {
        return fail(Exit::Usage, &error);
    }
    for warning in [config.warning(), config.protection_warning()].into_iter().flatten() {
        tracing::warn!("{warning}");
    }
    if !config.core_dumps
        && let Err(error) = core_dumps::disable()
    {
        tracing::warn!(%error, "core dumps can't be disabled, and would contain secrets");
    }
    raise_open_files();
    // Listeners, dialects and probes share this runtime. Raft has its own, so that it never waits for them.
    let runtime = tokio::runtime::Builder::new_multi_thread().thread_name("spine").enable_all().build();
    match runtime {
        Ok(runtime) => runtime.block_on(run(config, resolve)),
        Err(error) => fail(Exit::Error, &error),
    }
}

/// Runs a server. `resolve` reads its configuration again.
async fn run(config: Config, resolve: impl Fn() -> Result<Config, ConfigError>) -> Exit {
    // Registered before the start, so that a signal during it isn't lost.
    let [mut terminate, mut interrupt, mut hangup] = match signals() {
        Ok(signals) => signals,
        Err(error) => return fail(Exit::Error, &error),
    };
    let server = tokio::select! {
        started = Server::start(config.clone(), World::real()) => match started {
            Ok(server) => server,
            Err(error) => return fail(error.exit(), &error),
        },
        _ = terminate.recv() => return Exit::Ok,
        _ = interrupt.recv() => return Exit::Ok,
    };
    print_summary(&config, &server);
    systemd::ready();
    let watchdog = tokio::spawn(systemd::watchdog(server.registry()));
    let mut reload_requests = server.reload_requests();
    loop {
        tokio::select! {
            // The node has logged the reason. Its data is in the same state as after a crash, and the next
            // start repairs it.
            error = server.fatal() => return fail(error.exit(), &error),
            () = server.left() => tracing::info!("this server has left its cluster"),
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = hangup.recv() => {
                let _ = reload(&server, resolve()).await;
                continue;
            }
            Some(request) = reload_requests.recv() => {
                request.answer(reload(&server, resolve()).await);
                continue;
            }
        }
        break;
    }
    tracing::info!("stopping");
    systemd::stopping();
    watchdog.abort();
    // A second signal ends the process without waiting.
    let stopped = tokio::select! {
        stopped = server.stop() => stopped,
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    };
    match stopped {
        Ok(()) => Exit::Ok,
        Err(error) => fail(Exit::Error, &error),
    }
}

/// Receives SIGTERM, SIGINT and SIGHUP.
fn signals() -> io::Result<[Signal; 3]> {
    Ok([signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?, signal(SignalKind::hangup())?])
}

/// Applies the settings that can change while a server runs: its certificates, its definition files and the
/// log level. Logs the result, and returns what is wrong.
async fn reload(server: &Server, config: Result<Config, ConfigError>) -> Result<(), String> {
    let reloaded = match config {
        Ok(config) => {
            telemetry::set_level(config.log_level);
            let certificates = server.reload_certificate(&config).map_err(|error| error.to_string());
            certificates.and(server.apply_definitions().await)
        }
        Err(error) => Err(error.to_string()),
    };
    match &reloaded {
        Ok(()) => tracing::info!(
            "the certificates, definition files and log level were read again; other settings wait for the next start"
        ),
        Err(error) => tracing::error!("what was read again doesn't serve, and what was there stays: {error}"),
    }
    reloaded
}

/// Prints the server's addresses and the settings that a developer must know.
fn print_summary(config: &Config, server: &Server) {
    let (Config { name, mode, .. }, locations) = (config, server.locations());
    println!("spine {} · server {name} · ready", env!("CARGO_PKG_VERSION"));
    if let Some(http) = locations.http {
        println!("  Consul HTTP API  http://{http}/v1/");
        println!("  web UI           http://{http}/ui/");
        println!("  metrics, health  http://{http}/metrics  /readyz  /livez");
    }
    if let Some(https) = locations.https {
        println!("  HTTPS            https://{https}/v1/  /ui/  /metrics  /readyz  /livez");
    }
    if let Some(socket) = &locations.http_socket {
        println!("  Unix socket      unix://{}", socket.display());
    }
    if let Some(grpc) = locations.grpc {
        println!("  native gRPC      {grpc}");
    }
    if let Some(etcd) = locations.etcd {
        println!("  etcd's API       {etcd}");
    }
    if let Some(dns) = locations.dns {
        println!("  DNS              {dns}, for names such as web.service.consul");
    }
    if let Some(peer) = locations.peer {
        println!("  other servers    {peer}");
    }
    let kept = if config.data_dir.is_some() { "kept" } else { "temporary, removed at the end" };
    println!("  data             {} ({kept})", locations.data_dir.display());
    match config.default_service_ttl {
        Some(ttl) => println!(
            "  services         one that repeats its registration, without checks, is removed {ttl} after the last repeat \
             (--default-service-ttl)"
        ),
        None => println!("  services         stay until they are deregistered (--default-service-ttl off)"),
    }
    let governed = server.governance();
    println!("  governance       {}", described(&governed));
    let https = config.https.as_ref().map(|https| &https.endpoint);
    let outside = [
        config.http.as_ref(),
        https,
        config.grpc.as_ref(),
        config.etcd.endpoint.as_ref(),
        config.peer.as_ref(),
        config.dns.endpoint.as_ref(),
    ]
    .into_iter()
    .flatten()
    .any(|endpoint| !endpoint.is_loopback());
    match (outside, mode) {
        (true, _) if governed.mode != access::Mode::Open => {
            println!("  listening        beyond this machine");
        }
        (true, _) => {
            println!(
                "  listening        BEYOND THIS MACHINE: every client that reaches a port may change everything"
            );
        }
        (false, Mode::Dev) => println!("  listening        on this machine only"),
        (false, Mode::Serve) => {}
    }
    let plain = config.plain_ports().join(", ");
    if !plain.is_empty() {
        println!("  without TLS      {plain}: the network in between can read and change the traffic");
    }
}

/// Describes the requests that need a credential in the cluster.
fn described(governed: &AccessSettings) -> &'static str {
    match governed.mode {
        access::Mode::Open => "open: everybody who reaches a port may do everything",
        _ if governed.dry_run => "dry run: refusals are only counted and logged",
        access::Mode::Writes => "writes: every write needs a credential",
        access::Mode::All => "all: every request needs a credential",
    }
}

/// Raises the limit of open files to the hard limit, which the administrator sets. Each connection is an open
/// file, and the usual soft limit of 1024 is soon reached.
fn raise_open_files() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "can't raise the limit of open files");
    }
}

fn fail(exit: Exit, error: &dyn std::error::Error) -> Exit {
    eprintln!("error: {error}");
    exit
}
