//! Programs under test, and their command lines.

use std::{
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom, Write},
    path::{self, Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

use crate::wait;

/// Number of lines in [`Process::last_output`].
const LAST_LINES: usize = 60;

/// A program, running or not. All its runs add their output to the same file.
///
/// Dropping it kills the process. If a test is failing, the end of the output is printed, because it usually
/// explains why.
#[derive(Debug)]
pub struct Process {
    name: String,
    log: PathBuf,
    /// File for the standard error, if that is kept apart from `log`.
    error_log: Option<PathBuf>,
    child: Option<Child>,
    /// Bytes of the output that were already searched for panics.
    searched: u64,
}

/// Output of a program from one moment on. A search in it costs no more when the whole output is long.
#[derive(Debug)]
pub struct NewOutput {
    log: PathBuf,
    start: u64,
}

impl NewOutput {
    /// Counts a text in it.
    pub fn count(&self, text: &str) -> usize {
        String::from_utf8_lossy(&bytes_from(&self.log, self.start)).matches(text).count()
    }
}

/// Result of [`Process::await_ready_or_end`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The process is ready.
    Ready,
    /// It has ended.
    Ended(ExitStatus),
    /// It runs, but isn't ready.
    TimedOut,
}

impl Process {
    /// Creates a program without starting it. `name` appears in messages, and `log` is the file for its
    /// output.
    pub fn new(name: &str, log: PathBuf) -> Self {
        Self { name: name.to_owned(), log, error_log: None, child: None, searched: 0 }
    }

    /// Sends the standard error of the following runs to a file of its own, for [`Self::error_output`].
    pub fn keep_errors_apart(&mut self, error_log: PathBuf) {
        self.error_log = Some(error_log);
    }

    /// Starts the program with this command. It is [kept from the user's files](keep_from_user), by a
    /// directory beside its log.
    ///
    /// # Errors
    /// It runs already or can't be started, or its output can't be written.
    pub fn start(&mut self, command: &mut Command) -> io::Result<()> {
        if self.child.is_some() {
            return Err(io::Error::other(format!("{} runs already", self.name)));
        }
        let append = |path: &Path| File::options().create(true).append(true).open(path);
        let mut log = append(&self.log)?;
        writeln!(log, "--- {} is started", self.name)?;
        let errors = self.error_log.as_deref().map_or_else(|| log.try_clone(), append)?;
        keep_from_user(command, &path::absolute(self.log.with_extension("home"))?);
        command.stdin(Stdio::null()).stdout(log).stderr(errors);
        self.child = Some(command.spawn()?);
        Ok(())
    }

    /// Process id, if the program was started and its end wasn't awaited yet.
    pub fn id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Waits until `is_ready` returns true. Returns the time that it took.
    ///
    /// # Errors
    /// The process has ended, or isn't ready in time. The error has the end of its output.
    pub fn await_ready(&mut self, within: Duration, is_ready: impl FnMut() -> bool) -> io::Result<Duration> {
        let start = Instant::now();
        let why = match self.await_ready_or_end(within, is_ready)? {
            Readiness::Ready => return Ok(start.elapsed()),
            Readiness::Ended(status) => format!("ended with {status}"),
            Readiness::TimedOut => format!("isn't ready within {within:?}"),
        };
        Err(io::Error::other(format!("{} {why}:\n{}", self.name, self.last_output())))
    }

    /// Waits until `is_ready` returns true, or the process has ended.
    ///
    /// # Errors
    /// The status of the process can't be read.
    pub fn await_ready_or_end(
        &mut self,
        within: Duration,
        mut is_ready: impl FnMut() -> bool,
    ) -> io::Result<Readiness> {
        let found = wait::until_precisely(within, || match self.await_end(Duration::ZERO) {
            Ok(None) => is_ready().then_some(Ok(Readiness::Ready)),
            Ok(Some(status)) => Some(Ok(Readiness::Ended(status))),
            Err(error) => Some(Err(error)),
        });
        found.unwrap_or(Ok(Readiness::TimedOut))
    }

    /// Waits until the process has ended by itself or after a signal. Returns `None` if it still runs, or
    /// wasn't started.
    ///
    /// # Errors
    /// The status of the process can't be read.
    pub fn await_end(&mut self, within: Duration) -> io::Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else {
            return Ok(None);
        };
        let ended = wait::until(within, || child.try_wait().transpose()).transpose()?;
        if ended.is_some() {
            self.child = None;
        }
        Ok(ended)
    }

    /// Sends a signal, if the process runs.
    ///
    /// # Errors
    /// The kernel refuses the signal.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match &self.child {
            Some(child) => Ok(kill_process(Pid::from_child(child), signal)?),
            None => Ok(()),
        }
    }

    /// Returns whether the process is suspended by SIGSTOP, according to the kernel.
    pub fn is_suspended(&self) -> bool {
        let state = self.id().and_then(|id| {
            let status = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
            // The format is `PID (NAME) STATE …`, and the name may contain any characters.
            let (_, behind) = status.rsplit_once(") ")?;
            behind.chars().next()
        });
        state == Some('T')
    }

    /// Kills the process with SIGKILL. Returns its exit status, or `None` if it didn't run.
    ///
    /// # Errors
    /// The kernel refuses the signal.
    pub fn kill(&mut self) -> io::Result<Option<ExitStatus>> {
        let Some(mut child) = self.child.take() else {
            return Ok(None);
        };
        child.kill()?;
        child.wait().map(Some)
    }

    /// Shuts the process down with SIGTERM, and kills it if that takes longer than `within`. Returns its exit
    /// status, or `None` if it didn't run.
    ///
    /// # Errors
    /// The kernel refuses a signal.
    pub fn stop(&mut self, within: Duration) -> io::Result<Option<ExitStatus>> {
        self.signal(Signal::TERM)?;
        match self.await_end(within)? {
            None => self.kill(),
            ended => Ok(ended),
        }
    }

    /// Returns the failures since the last call: panics of threads, without which the process may go on, and
    /// an end that nobody has awaited.
    ///
    /// # Errors
    /// The status of the process can't be read.
    pub fn unexpected_failures(&mut self) -> io::Result<Vec<String>> {
        let bytes = bytes_from(&self.log, self.searched);
        self.searched += bytes.len() as u64;
        let output = String::from_utf8_lossy(&bytes);
        let lines: Vec<_> = output.lines().collect();
        let panics = lines.iter().enumerate().filter(|(_, line)| line.contains("panicked at"));
        let describe = |(place, line): (usize, &&str)| {
            format!("{}: {line} {}", self.name, lines.get(place + 1).copied().unwrap_or_default())
        };
        let mut failures: Vec<_> = panics.map(describe).collect();
        if let Some(status) = self.await_end(Duration::ZERO)? {
            failures.push(format!("{} ended by itself with {status}:\n{}", self.name, self.last_output()));
        }
        Ok(failures)
    }

    /// Output of all runs.
    pub fn output(&self) -> String {
        text_of(&self.log)
    }

    /// Output from now on, also that of later runs.
    pub fn output_from_now(&self) -> NewOutput {
        NewOutput { log: self.log.clone(), start: fs::metadata(&self.log).map_or(0, |log| log.len()) }
    }

    /// Standard error of all runs. It is empty unless it is [kept apart](Self::keep_errors_apart).
    pub fn error_output(&self) -> String {
        self.error_log.as_deref().map_or_default(text_of)
    }

    /// Last lines of the output.
    pub fn last_output(&self) -> String {
        let output = self.output() + &self.error_output();
        let lines: Vec<&str> = output.lines().collect();
        lines[lines.len().saturating_sub(LAST_LINES)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.kill();
        if thread::panicking() {
            let _ = writeln!(io::stderr(), "---- {} ----\n{}", self.name, self.last_output());
        }
    }
}

/// Keeps a program from the contexts and the data of the user who runs the test: it gets directories in
/// `home`, or in its own `HOME`. Variables that the command sets already stay.
pub fn keep_from_user(command: &mut Command, home: &Path) {
    let given = |command: &Command, name: &str| {
        command.get_envs().find(|(key, _)| *key == name).map(|(_, value)| value.map(PathBuf::from))
    };
    let home = given(command, "HOME").flatten().unwrap_or_else(|| home.to_owned());
    for (name, directory) in [("XDG_CONFIG_HOME", ".config"), ("XDG_STATE_HOME", ".local/state")] {
        if given(command, name).is_none() {
            command.env(name, home.join(directory));
        }
    }
    if given(command, "SPINE_CONTEXT").is_none() {
        command.env_remove("SPINE_CONTEXT");
    }
}

fn text_of(log: &Path) -> String {
    String::from_utf8_lossy(&bytes_from(log, 0)).into_owned()
}

/// Reads a log from a byte on. That of a program which never ran is empty.
fn bytes_from(log: &Path, start: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _ = File::open(log).and_then(|mut file| {
        file.seek(SeekFrom::Start(start))?;
        file.read_to_end(&mut bytes)
    });
    bytes
}

/// Command for a program whose flushes do nothing, because strace answers them in place of the kernel: a
/// planted defect that power cuts must reveal. `flushes` are the names of the system calls, separated by
/// commas.
pub fn without_flushes(program: &Path, flushes: &str) -> Command {
    let mut strace = Command::new("strace");
    strace
        // With `-D`, strace is a grandchild. The child process, which gets the signals, is the program.
        .args(["-D", "--seccomp-bpf", "-f", "-qq", "-o", "/dev/null"])
        .args(["-e", &format!("trace={flushes}")])
        .args(["-e", &format!("inject={flushes}:retval=0"), "--"])
        .arg(program);
    strace
}

/// Lets the next flush of each thread of a running process fail with an I/O error. The following ones succeed,
/// as they do on Linux although the data is lost. The output of the returned strace has a line with
/// [`INJECTED`] for each failure.
///
/// # Errors
/// strace can't be started.
pub fn fail_flushes(id: u32, log: PathBuf) -> io::Result<Process> {
    let mut strace = Process::new("strace", log);
    let mut command = Command::new("strace");
    command.args([
        "-f",
        "-qq",
        "-e",
        "trace=fsync,fdatasync",
        "-e",
        "inject=fsync,fdatasync:error=EIO:when=1",
    ]);
    strace.start(command.args(["-p", &id.to_string()]))?;
    Ok(strace)
}

/// Mark of a system call that strace has answered in place of the kernel.
pub const INJECTED: &str = "(INJECTED)";

/// Runs a program that must succeed.
///
/// # Errors
/// It doesn't start, or it fails. The error has its error output.
pub fn run(command: &mut Command) -> io::Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output =
        command.output().map_err(|error| io::Error::new(error.kind(), format!("{program}: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{program}: {}", said.trim())))
}

#[cfg(test)]
mod tests {
    use std::{process::Command, time::Duration};

    use super::{Process, Signal, run};
    use crate::wait;

    const SOON: Duration = Duration::from_secs(20);

    fn shell(script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        shell
    }

    #[test]
    fn a_program_is_started_again_and_keeps_its_output() {
        let place = tempfile::tempdir().unwrap();
        let mut program = Process::new("it", place.path().join("log"));
        program.start(&mut shell("echo first; exit 3")).unwrap();
        let ended = program.await_ready(SOON, || false).unwrap_err().to_string();
        assert!(ended.contains("it ended with exit status: 3") && ended.contains("first"), "{ended}");
        assert_eq!(program.id(), None);

        let new = program.output_from_now();
        program.start(&mut shell("echo second; sleep 60")).unwrap();
        let again = program.start(&mut shell("true")).unwrap_err();
        assert_eq!(again.to_string(), "it runs already");
        program.await_ready(SOON, || true).unwrap();
        assert!(program.await_end(Duration::ZERO).unwrap().is_none());
        program.signal(Signal::STOP).unwrap();
        assert!(wait::until_true(SOON, || program.is_suspended()));
        program.signal(Signal::CONT).unwrap();
        assert!(wait::until_true(SOON, || !program.is_suspended()));
        assert!(wait::until_true(SOON, || program.output().contains("second")));
        assert!(program.output().contains("first"));
        assert_eq!([new.count("first"), new.count("second")], [0, 1]);
        let ended = program.stop(SOON).unwrap().unwrap();
        assert_eq!(ended.to_string(), "signal: 15 (SIGTERM)");
        assert_eq!(program.kill().unwrap(), None);
    }

    #[test]
    fn the_error_of_a_program_has_its_output() {
        let error = run(&mut shell("echo no room >&2; exit 1")).unwrap_err();
        assert_eq!(error.to_string(), "sh: no room");
    }
}
