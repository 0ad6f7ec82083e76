//! Command `spine dev`: one server, or a cluster of several processes on this machine.
//!
//! ```text
//!  supervisor ── stdin: its end means that the supervisor is gone ──► server n1, n2, n3
//!             ◄─ stdout: its settings, then `ready` and `leads` ────   (stderr: its log file)
//! ```
//!
//! Each server gets the supervisor's own command line with its number added, and derives its options from that.

mod layout;
mod member;
mod supervisor;

use std::{
    cell::OnceCell,
    fmt::Display,
    io::{self, Write},
    path::{Path, PathBuf},
};

use clap::Args;
use spine_cli::DevMarker;
use spine_client::Context;
use spine_server::{
    Exit,
    config::{Config, ConfigError, Mode},
};

use self::layout::Layout;
use super::{
    fail, on_one_thread,
    server::{ServerArgs, serve},
    summary,
};

/// Line of a server that has begun to serve.
const READY: &str = "ready";
/// Line of a server that has become the leader.
const LEADS: &str = "leads";
/// Beginning of the name of a cluster's temporary directory.
const TEMPORARY_PREFIX: &str = "spine-dev-";

#[derive(Args, Debug)]
pub(crate) struct DevArgs {
    /// Number of servers, from 1 to 5, each a process. The ports of each are 10 higher than those of the one before
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    servers: u16,
    /// Number of the server that this process is, from 1
    #[arg(long, hide = true, requires = "cluster_dir", value_parser = clap::value_parser!(u16).range(1..=5))]
    member: Option<u16>,
    /// Directory with the data and the logs of all servers
    #[arg(long, hide = true, requires = "member")]
    cluster_dir: Option<PathBuf>,
    #[command(flatten)]
    server: ServerArgs,
}

/// `when_ready` is called if there is only one server.
pub(crate) fn run(arguments: DevArgs, when_ready: impl FnOnce()) -> Exit {
    let DevArgs { servers, member, cluster_dir, server } = arguments;
    if servers == 1 {
        // Before the start, because a script may not wait for it.
        let marker = OnceCell::new();
        let resolve = || single_config(&server).inspect(|config| _ = marker.get_or_init(|| mark([config])));
        return serve(resolve, summary::print, async |_| when_ready());
    }
    let layout = match Layout::new(servers, server) {
        Ok(layout) => layout,
        Err(error) => return fail(Exit::Usage, &error),
    };
    if let Some((number, directory)) = member.zip(cluster_dir) {
        return member::run(&layout, number, &directory);
    }
    let configs: Vec<_> = layout.numbers().flat_map(|number| layout.config(number, Path::new("."))).collect();
    let _marker = mark(&configs);
    on_one_thread(supervisor::run(&layout))
}

/// Tells the user's commands that these servers run.
fn mark<'a>(configs: impl IntoIterator<Item = &'a Config>) -> Option<DevMarker> {
    let binds = configs.into_iter().filter_map(|config| Some(&config.grpc.as_ref()?.bind));
    let addresses: Vec<_> = binds.filter(|bind| bind.port != 0).map(ToString::to_string).collect();
    let warn = |error: &io::Error| {
        // A container has neither a home directory nor a current context.
        if let Ok(Some(name)) = Context::current() {
            eprintln!(
                "warning: commands can't see that this server runs ({error}), and write to the context {name}"
            );
        }
    };
    DevMarker::create(&addresses).inspect_err(warn).ok()
}

/// Refuses the directory of a cluster: the server would start empty beside that data.
fn single_config(given: &ServerArgs) -> Result<Config, ConfigError> {
    let config = Config::resolve(Mode::Dev, given.options.clone(), given.config.as_deref())?;
    if config.data_dir.as_ref().is_some_and(|directory| layout::log(directory, 1).exists()) {
        let problem = "it has the data of several servers; add --servers with their number".to_owned();
        return Err(ConfigError::Invalid { option: "--data-dir", problem });
    }
    Ok(config)
}

/// Prints a line. Unlike `println!`, it doesn't panic if nobody reads any more.
fn say(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}
