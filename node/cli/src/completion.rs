//! Completion in the shell. At each Tab the shell's script runs this program, which completes commands and
//! options from their definitions, and names of services and keys from the running cluster.

use std::{ffi::OsStr, time::Duration};

use clap::{Arg, Command, FromArgMatches};
use clap_complete::{ArgValueCompleter, CompleteEnv, CompletionCandidate, Shell, env::Shells};
use spine_client::{Client, Error, KeyRange, proto as v1};

use super::{Connection, Streams, exit::Failure};

/// Environment variable with which the script asks for completions.
const VARIABLE: &str = "SPINE_COMPLETE";
/// Longest time for which the shell waits for the cluster.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Number of keys and folders after which no more are fetched.
const KEYS_ENOUGH: usize = 1_000;

#[derive(Clone, Copy)]
enum NameKind {
    Service,
    Key,
}

/// Prints the script that makes a shell ask `program` for completions.
pub(super) fn print_script(streams: &mut Streams<'_>, shell: Shell, program: &str) -> Result<(), Failure> {
    let shells = Shells::builtins();
    let completer = shells
        .completer(&shell.to_string())
        .ok_or_else(|| Failure::Usage(format!("{shell} is not supported")))?;
    completer.write_registration(VARIABLE, program, program, program, streams.out)?;
    if shell == Shell::Bash {
        streams.out.write_all(include_bytes!("completion.bash"))?;
    }
    Ok(())
}

/// Prints completions and ends the process, if a shell's script has started it. Call it before any thread
/// starts.
pub fn answer_shell(program: fn() -> Command) {
    CompleteEnv::with_factory(|| with_names(program(), program)).var(VARIABLE).complete();
}

/// Makes the arguments of a command and of its subcommands complete from the cluster.
fn with_names(command: Command, program: fn() -> Command) -> Command {
    let complete = |argument: Arg| match kind_of(&argument) {
        Some(kind) => argument.add(ArgValueCompleter::new(move |typed: &OsStr| {
            candidates(program(), kind, typed).unwrap_or_default()
        })),
        None => argument,
    };
    command.mut_args(complete).mut_subcommands(|subcommand| with_names(subcommand, program))
}

/// Kind of name that an argument takes, by its placeholder in the help.
fn kind_of(argument: &Arg) -> Option<NameKind> {
    if argument.get_value_hint() != clap::ValueHint::Unknown || !argument.get_action().takes_values() {
        return None;
    }
    match argument.get_value_names()?.first()?.as_str() {
        "SERVICE" => Some(NameKind::Service),
        "KEY" | "PREFIX" => Some(NameKind::Key),
        _ => None,
    }
}

/// Names that begin with what is typed. `None` if the cluster doesn't answer: an error would garble the
/// user's line.
fn candidates(program: Command, kind: NameKind, typed: &OsStr) -> Option<Vec<CompletionCandidate>> {
    let typed = typed.to_str()?;
    let connection = typed_connection(program)?;
    let fetch = async {
        let client = connection.client_for(&connection.addr)?.stale();
        match kind {
            NameKind::Service => {
                Ok(client.catalog.services().await?.into_iter().map(|service| service.name).collect())
            }
            NameKind::Key => keys_and_folders(&client, typed).await,
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let names = runtime.block_on(async { tokio::time::timeout(WAIT_MAX, fetch).await });
    // A lookup in DNS may still be running.
    runtime.shutdown_background();
    let fitting = names.ok()?.ok()?.into_iter().filter(|name| name.starts_with(typed) && is_plain_word(name));
    Some(fitting.map(CompletionCandidate::new).collect())
}

/// Connection that the unfinished line and the environment describe.
fn typed_connection(program: Command) -> Option<Connection> {
    let words = std::env::args_os().skip_while(|word| word != "--").skip(1);
    let matches = program.ignore_errors(true).try_get_matches_from(words).ok()?;
    Connection::from_arg_matches(matches.subcommand()?.1).ok()
}

/// Keys with a prefix, each up to its next slash.
async fn keys_and_folders(client: &Client, prefix: &str) -> Result<Vec<String>, Error> {
    // No text contains this byte, so it sorts after all that begin with a prefix.
    let end_of = |prefix: &str| [prefix.as_bytes(), &[0xff]].concat();
    let mut names = Vec::new();
    let mut from = prefix.as_bytes().to_vec();
    while names.len() < KEYS_ENOUGH {
        let range = KeyRange::Interval(from.into(), Some(end_of(prefix).into()));
        let page = client
            .kv
            .page(v1::ListRequest {
                range: Some(range.into()),
                keys_only: true,
                ..v1::ListRequest::default()
            })
            .await?;
        for rest in page.kvs.iter().filter_map(|kv| str::from_utf8(&kv.key).ok()?.strip_prefix(prefix)) {
            names.push(format!("{prefix}{}", rest.split_inclusive('/').next().unwrap_or_default()));
        }
        names.dedup();
        let Some(next) = page.next else { break };
        let folder = names.last().filter(|name| name.ends_with('/') && *name != prefix);
        from = folder.map_or_default(|folder| end_of(folder)).max(next.into());
    }
    Ok(names)
}

/// Bash inserts a completion without quotes, so a name such as `$(reboot)` must not be offered.
fn is_plain_word(name: &str) -> bool {
    !name.starts_with('-') && name.chars().all(|c| c.is_alphanumeric() || "-_./,+".contains(c))
}
