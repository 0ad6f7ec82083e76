//! Life of a server process: its start, its reloads and its end.

use std::{
    future::pending, io::ErrorKind, mem::ManuallyDrop, net::TcpListener, path::PathBuf, pin::pin,
    time::Duration,
};

use clap::Args;
use spine_replica::{Task, World, startup::data_directory::check_unused};
use spine_server::{
    Exit,
    config::{Config, ConfigError, HostPort, Mode, Options},
    core_dumps,
    server::{Server, Starting, systemd},
    telemetry,
};
use tokio::runtime::Builder;

use super::{fail, raise_open_files, run_on, signals, summary};

/// Interval between two looks for a new address from `spine move`.
const MOVE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Options of a server. Each one may also be set in the environment or in the file given by --config. A flag
/// takes precedence over the environment, and that over the file.
#[derive(Args, Debug)]
pub(crate) struct ServerArgs {
    /// TOML file with settings of a server, named like the flags without the leading dashes. A flag overrides a
    /// variable, and a variable overrides the file. A pipe is read once
    #[arg(long, env = "SPINE_CONFIG", value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    #[command(flatten)]
    pub(super) options: Options,
}

impl ServerArgs {
    /// Runs `spine serve`.
    pub(crate) fn serve(mut self) -> Exit {
        if self.options.data_dir.is_none() {
            self.options.data_dir = spine_server::setup::default_identity(self.config.as_deref());
        }
        let resolve = || Config::resolve(Mode::Serve, self.options.clone(), self.config.as_deref());
        serve(resolve, summary::print, async |_| {})
    }
}

/// Runs a server until a signal stops it. `resolve` reads its configuration, at the start and at each reload.
/// `print_summary` is called at each start, also after a move, and `when_ready` after the first one.
pub(crate) fn serve(
    resolve: impl Fn() -> Result<Config, ConfigError>,
    print_summary: fn(&Config, &Server),
    when_ready: impl AsyncFnOnce(&Server),
) -> Exit {
    let mut config = match resolve() {
        Ok(config) => config,
        Err(error) => return fail(Exit::Usage, &error),
    };
    if let Err(error) = telemetry::init_logging(config.log_level, config.log_format) {
        return fail(Exit::Usage, &error);
    }
    for warning in
        [config.warning(), config.protection_warning()].into_iter().flatten().chain(config.side_effects())
    {
        tracing::warn!("{warning}");
    }
    if !config.core_dumps
        && let Err(error) = core_dumps::disable()
    {
        tracing::warn!(%error, "core dumps can't be disabled, and would contain secrets");
    }
    raise_open_files();
    super::memory::return_when_idle();
    let mut when_ready = Some(when_ready);
    loop {
        // Listeners, dialects and probes share this runtime. The replication has threads of its own.
        let serving = run(config, &resolve, print_summary, &mut when_ready);
        let exit = run_on(Builder::new_multi_thread().thread_name("spine"), serving).unwrap_or_else(Some);
        config = match exit.map_or_else(|| resolve().map_err(|error| fail(Exit::Usage, &error)), Err) {
            Ok(config) => config,
            Err(exit) => return exit,
        };
        wait_until_released(&config);
    }
}

/// The threads of a start that was given up hold their directory and their port for a moment, and release them in
/// any order. If they don't end, the next start says so.
#[expect(clippy::disallowed_methods, reason = "no runtime exists between two starts")]
fn wait_until_released(config: &Config) {
    let is_bound = |address: &HostPort| {
        let bound = TcpListener::bind((address.host.as_str(), address.port));
        bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    };
    let is_held = || {
        config.data_dir.iter().any(|directory| check_unused(directory).is_err())
            || config.peer.iter().any(|peer| is_bound(&peer.bind) || peer.further.iter().any(is_bound))
    };
    let attempts = (0..30).take_while(|_| is_held());
    attempts.for_each(|_| std::thread::sleep(MOVE_CHECK_INTERVAL));
}

/// Runs the server. `None` if it is to start again at a new address.
async fn run(
    config: Config,
    resolve: impl Fn() -> Result<Config, ConfigError>,
    print_summary: fn(&Config, &Server),
    when_ready: &mut Option<impl AsyncFnOnce(&Server)>,
) -> Option<Exit> {
    // Registered before the start, so that a signal during it isn't lost.
    let [mut terminate, mut interrupt, mut hangup] = match signals() {
        Ok(signals) => signals,
        Err(error) => return Some(fail(Exit::Error, &error)),
    };
    spine_replica::predecessors_ended().await;
    let starting = Starting::alone_in_process();
    let mut start = starting.clone().start(config.clone(), World::real().on_callers_runtime());
    let reporting_wait = Task::spawn(systemd::waiting(starting.wait_status()));
    let mut has_missed_reload = false;
    let mut moved = pin!(moved(&config));
    let server = loop {
        tokio::select! {
            started = &mut start => match started {
                Ok(server) => break server,
                Err(error) => return Some(fail(error.exit(), &error)),
            },
            _ = hangup.recv() => {
                reload_at_start(&starting, resolve());
                has_missed_reload = true;
            }
            () = &mut moved => return None,
            _ = terminate.recv() => return Some(Exit::Ok),
            _ = interrupt.recv() => return Some(Exit::Ok),
        }
    };
    drop(reporting_wait);
    if has_missed_reload {
        let _ = reload(&server, resolve()).await;
    }
    print_summary(&config, &server);
    if let Some(when_ready) = when_ready.take() {
        when_ready(&server).await;
    }
    systemd::ready();
    let watchdog = tokio::spawn(systemd::watchdog(server.registry()));
    let mut reload_requests = server.reload_requests();
    loop {
        tokio::select! {
            // The node has logged the reason. Its data is in the same state as after a crash, and the next
            // start repairs it.
            error = server.fatal() => return Some(fail(error.exit(), &error)),
            () = server.left() => tracing::info!("this server has left its cluster"),
            () = &mut moved => {
                // systemd isn't told of a stop, because the process goes on.
                return server.stop().await.err().map(|error| fail(Exit::Error, &error));
            }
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
    // Freeing a large state row by row takes seconds. The end of the process frees it at once.
    let _state = ManuallyDrop::new(server.registry().hub().newest());
    // A second signal ends the process without waiting.
    let stopped = tokio::select! {
        stopped = server.stop_before_exit() => stopped,
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    };
    Some(stopped.map_or_else(|error| fail(Exit::Error, &error), |()| Exit::Ok))
}

/// Waits until `spine move` has given the server another address.
async fn moved(config: &Config) {
    let Some(identity) = &config.identity else { return pending().await };
    loop {
        tokio::time::sleep(MOVE_CHECK_INTERVAL).await;
        let identity = identity.clone();
        if tokio::task::spawn_blocking(move || identity.has_moved()).await.unwrap_or(false) {
            return tracing::info!("this server has a new address, and starts again");
        }
    }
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

/// The same for a server that still waits. Its definition files follow when it is ready.
fn reload_at_start(starting: &Starting, config: Result<Config, ConfigError>) {
    let reloaded = config.map_err(|error| error.to_string()).and_then(|config| {
        telemetry::set_level(config.log_level);
        starting.reload_certificate(&config).map_err(|error| error.to_string())
    });
    match reloaded {
        Ok(()) => tracing::info!("the certificates and the log level were read again"),
        Err(error) => tracing::error!("what was read again doesn't serve, and what was there stays: {error}"),
    }
}
