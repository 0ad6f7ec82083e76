//! Binary `spine`: reads the command line, starts the runtime, and returns an exit code.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "the program's output for people")]

mod program;

use std::{io, path::PathBuf, process::ExitCode};

use clap::{
    CommandFactory, FromArgMatches, Parser, Subcommand,
    builder::Resettable,
    error::{ContextKind, ContextValue},
};
use indicatif::ProgressDrawTarget;
use spine_cli::{
    ClientCommand, Streams,
    aliases::{self, mistyped, server_line},
    help,
};
use spine_server::{Exit, probe};

use self::program::{agent, dev, fail, invitation, on_one_thread, restore, server::ServerArgs, setup};

/// Service registry and configuration store: register, find and check services
#[derive(Debug, Parser)]
#[command(name = "spine", version, arg_required_else_help = true)]
struct Program {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a local server or cluster to try, without access control
    Dev(dev::DevArgs),
    /// Run a server with the settings that you give it
    Serve(ServerArgs),
    /// Create a secure cluster, and run its first server
    Init(setup::InitArgs),
    /// Run a server that joins a cluster with an invitation
    Join(setup::JoinArgs),
    /// Restore a secure cluster from a backup, and run its first server
    Restore(restore::RestoreArgs),
    /// Give this machine's server a new address
    Move(spine_server::setup::Move),
    /// Run a host's agent: Consul's API, DNS and health checks
    Agent(spine_agent::Options),
    /// Ask a server's plain HTTP port, for the probes of a container. The exit code is 0 for status 200
    #[command(hide = true)]
    Probe {
        /// URL of `/livez` or `/readyz`
        url: String,
    },
    #[command(flatten)]
    Client(ClientCommand),
}

fn main() -> ExitCode {
    spine_cli::answer_watchdog();
    spine_cli::answer_envoy(program::huge_pages::restore);
    let typed = match invitation::command_line() {
        Ok(typed) => typed,
        Err(error) => return fail(Exit::Error, &error).into(),
    };
    spine_storage::hide_caught_panics();
    spine_cli::completion::answer_shell(|| without_empty_variables(Program::command()));
    let command = without_empty_variables(help::without_shared_options(help::arrange(Program::command())));
    let local_config = std::env::var_os("CONSUL_LOCAL_CONFIG");
    let line = match server_line(&command, typed, local_config.as_deref()) {
        Ok(line) => line,
        Err(error) => return fail(Exit::Usage, &error).into(),
    };
    for warning in line.warnings {
        eprintln!("warning: {warning}");
    }
    // The script that starts Consul's image turns these into flags.
    for (name, advice) in [
        ("CONSUL_CLIENT_INTERFACE", "give the address for clients with -client"),
        ("CONSUL_BIND_INTERFACE", "a development server has no peers"),
    ] {
        if line.is_consul_dev && std::env::var_os(name).is_some_and(|value| !value.is_empty()) {
            eprintln!("warning: {name} has no effect: {advice}");
        }
    }
    let words = aliases::rewrite(&command, line.words);
    let asks_for_topic = words.get(1).is_some_and(|word| word == "help");
    let topics = asks_for_topic.then(|| [help::all_topic(&command), help::connection_topic()]);
    let command = command.subcommands(topics.into_iter().flatten());
    let program = command.try_get_matches_from(&words);
    let program = match program.and_then(|matches| Program::from_arg_matches(&matches)) {
        Ok(program) => program,
        Err(error) => {
            let error = spine_cli::without_credentials(error);
            // clap treats help and version as errors with exit code 0. An invalid command line has exit code 2.
            let _ = error.print();
            if let Some(ContextValue::String(command)) = error.get(ContextKind::InvalidSubcommand) {
                if let Some(hint) = aliases::hint(command) {
                    eprintln!("\n{hint}");
                } else if error.get(ContextKind::SuggestedSubcommand).is_none()
                    && let Some(meant) = mistyped(&Program::command(), &words, command)
                {
                    eprintln!("\ndid you mean `{meant}`?");
                }
            }
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    let exit = match program.command {
        // The modules of Testcontainers for Go and Rust wait for these words of Consul.
        Command::Dev(arguments) if line.is_consul_dev => {
            dev::run(arguments, || println!("  for test tools   agent: Consul agent running!"))
        }
        Command::Dev(arguments) => dev::run(arguments, || {}),
        Command::Serve(serving) => serving.serve(),
        Command::Init(arguments) => setup::init(arguments),
        Command::Join(arguments) => setup::join(arguments),
        Command::Restore(arguments) => restore::run(arguments),
        Command::Move(options) => setup::move_server(options),
        Command::Agent(options) => agent::run(options),
        Command::Probe { url } => on_one_thread(async {
            probe::get(&url).await.map_or_else(|problem| fail(Exit::Error, &problem), |()| Exit::Ok)
        }),
        Command::Client(command) => {
            program::huge_pages::restore();
            client(command)
        }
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

/// Runs a client command.
fn client(command: ClientCommand) -> Exit {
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
    // Building the definition again takes time, and the other commands need no more than its name.
    let program = match command {
        ClientCommand::Manual(_) => help::arrange(Program::command()),
        _ => clap::Command::new(env!("CARGO_BIN_NAME")),
    };
    on_one_thread(spine_cli::run(command, program, &mut streams))
}

/// Directory for the addresses of known servers, in the user's cache directory.
fn known_servers() -> Option<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.filter(|cache| cache.is_absolute());
    let cache = cache.or_else(|| Some(std::env::home_dir()?.join(".cache")))?;
    Some(cache.join("spine"))
}
