//! Processes that get the values: the program, and the command of `--validate`.

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::PathBuf,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Signal, kill_process};
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use super::{Log, Run, values::Values};
use crate::{
    exit::Failure,
    lock::start_error,
    processes::Processes,
    watchdog::{ListedInstance, Orders, Watchdog},
};

/// Time limit of `--validate`.
const VALIDATE_WITHIN: Duration = Duration::from_secs(30);
/// Size of a variable that Linux takes, with its name.
const VARIABLE_BYTES_MAX: usize = 128 << 10;
/// Length of the validation's output that is shown.
const OUTPUT_BYTES_MAX: usize = 2 << 10;

/// Program, with the watchdog that cleans up if this process is killed.
pub(super) struct Program<'a> {
    run: &'a Run,
    /// `None` while it doesn't run.
    running: Option<(Child, Processes)>,
    watchdog: Watchdog,
    orders: Orders,
}

impl<'a> Program<'a> {
    /// Starts only the watchdog.
    pub(super) fn new(run: &'a Run, log: &Log<'_>) -> Self {
        let watchdog = Watchdog::start(run.grace, run.connection.variables()).unwrap_or_else(|error| {
            log.warn(format_args!(
                "can't start the watchdog: {error}; the program will outlive a killed spine run"
            ));
            Watchdog::absent()
        });
        Self { run, running: None, watchdog, orders: Orders::default() }
    }

    pub(super) fn start(&mut self, values: &Values) -> Result<(), Failure> {
        let (program, arguments) = self.run.command.split_first().expect("clap requires a command");
        let mut command = command(self.run, program, values).map_err(Failure::Other)?;
        let child = command.args(arguments).spawn().map_err(|error| start_error(program, &error))?;
        let processes = Processes::of_child(&child);
        self.orders.group = Some(processes.group().as_raw_nonzero().get());
        self.watchdog.order(&self.orders);
        self.running = Some((child, processes));
        Ok(())
    }

    /// True if it was ended, and not started again.
    pub(super) fn is_absent(&self) -> bool {
        self.running.is_none()
    }

    pub(super) fn is_running(&mut self) -> bool {
        self.running.as_mut().is_some_and(|(child, _)| matches!(child.try_wait(), Ok(None)))
    }

    /// Sends a signal to the main process alone. Programs such as nginx pass on to their workers what these need.
    pub(super) fn signal(&mut self, signal: Signal) {
        if self.is_running()
            && let Some((_, processes)) = &mut self.running
        {
            // The signal may end the parent by which the others are found.
            processes.find();
            let _ = kill_process(processes.group(), signal);
        }
    }

    /// Waits for the end of the main process. It never returns while none is started.
    pub(super) async fn exit(&mut self) -> io::Result<ExitStatus> {
        match &mut self.running {
            Some((child, _)) => child.wait().await,
            None => std::future::pending().await,
        }
    }

    /// Ends all processes that are left, by SIGKILL after `grace`. Returns the status of the main one.
    pub(super) async fn end(&mut self, grace: Duration) -> io::Result<Option<ExitStatus>> {
        let Some((child, processes)) = &mut self.running else { return Ok(None) };
        processes.signal(Signal::TERM);
        let (_, status) = tokio::join!(processes.end_within(grace), child.wait());
        (self.running, self.orders.group) = (None, None);
        self.watchdog.order(&self.orders);
        status.map(Some)
    }

    /// Tells the watchdog which instance to deregister.
    pub(super) fn set_instance(&mut self, instance: Option<ListedInstance>) {
        self.orders.instance = instance;
        self.watchdog.order(&self.orders);
    }

    /// Tells the watchdog which files to remove.
    pub(super) fn set_private_files(&mut self, files: Vec<PathBuf>) {
        self.orders.files = files;
        self.watchdog.order(&self.orders);
    }

    pub(super) fn dismiss_watchdog(self) {
        self.watchdog.dismiss();
    }
}

/// Runs the command of `--validate` on these files, with the variables that the program would get.
///
/// # Errors
/// The reason for refusing the values. It has no secret.
pub(super) async fn validate(run: &Run, values: &Values, files: Vec<PathBuf>) -> Result<(), String> {
    let mut shell = command(run, "sh".as_ref(), values)?;
    let Some(script) = &run.validate else { return Ok(()) };
    // The paths are arguments, so the shell never reads them as commands.
    let script =
        ["'{}'", "\"{}\"", "{}"].iter().fold(script.clone(), |script, mark| script.replace(mark, "\"$1\""));
    shell
        .args(["-c", &script, "sh"])
        .args(files)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let child = shell.spawn().map_err(|error| format!("can't run --validate by sh: {error}"))?;
    let _processes = KilledOnDrop(Processes::of_child(&child));
    let Ok(output) = timeout(VALIDATE_WITHIN, child.wait_with_output()).await else {
        return Err(format!("--validate hasn't ended within {VALIDATE_WITHIN:?}"));
    };
    let output = output.map_err(|error| format!("--validate: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let text = values.redact(&[output.stderr, output.stdout].concat());
    let text = text[..text.floor_char_boundary(OUTPUT_BYTES_MAX)].trim();
    Err(format!(
        "--validate has ended with {}{}{text}",
        output.status,
        if text.is_empty() { "" } else { ": " }
    ))
}

/// Processes of a validation. None outlasts it, also if a signal interrupts it.
struct KilledOnDrop(Processes);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        self.0.signal(Signal::KILL);
    }
}

/// Command with the variables. It leads a process group, so that Ctrl-C reaches it only after the drain.
fn command(run: &Run, program: &OsStr, values: &Values) -> Result<Command, String> {
    let mut command = Command::new(program);
    for (name, value) in run.connection.credential_variables() {
        if run.pass_token && !value.is_empty() {
            command.env(name, value);
        } else {
            command.env_remove(name);
        }
    }
    for variable in &run.variables {
        if values.of(variable).len() + variable.name.len() + 2 > VARIABLE_BYTES_MAX {
            return Err(format!("the {} is too large for a variable; use --file", variable.source));
        }
        if values.of(variable).contains(&0) {
            return Err(format!(
                "the {} has a zero byte, which no variable can hold; use --file",
                variable.source
            ));
        }
        command.env(&variable.name, OsStr::from_bytes(values.of(variable)));
    }
    command.process_group(0).kill_on_drop(true);
    Ok(command)
}
