//! A directory in which a test runs its programs, with a server on the default ports.

use std::{
    cell::Cell,
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    time::Duration,
};

use serde_json::Value;
use spine_testbed::process::Process;
use spine_tests::{compat, http, spine_process, wait};
use tempfile::TempDir;

/// Time limit for a start, or for a change to arrive, on a loaded machine.
pub(crate) const PATIENCE: Duration = Duration::from_mins(2);
/// Secret of the management token.
pub(crate) const MANAGEMENT: &str = "11111111-2222-4333-8444-555555555555";

/// Working directory and home of a test's programs.
pub(crate) struct Place {
    directory: TempDir,
    /// Number of processes that were started.
    started: Cell<u32>,
}

impl Place {
    pub(crate) fn new() -> Self {
        Self { directory: tempfile::tempdir().expect("a temporary directory"), started: Cell::new(0) }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Copies a file from the folder of a client.
    pub(crate) fn copy(&self, client: &str, file: &str) {
        fs::copy(compat::client_folder(client).join(file), self.path(file)).expect("the file exists");
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        fs::write(self.path(file), text).expect("the directory can be written");
    }

    /// Text of a file. It is empty until the file exists.
    pub(crate) fn read(&self, file: impl AsRef<Path>) -> String {
        fs::read_to_string(self.directory.path().join(file)).unwrap_or_default()
    }

    /// Command with the words of `line`. It has none of the user's settings, and looks for no updates.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>, line: &str) -> Command {
        let mut command = Command::new(program);
        command.args(line.split_whitespace()).current_dir(&self.directory).env_clear();
        command.env("PATH", std::env::var_os("PATH").expect("a path")).env("LC_ALL", "C.UTF-8");
        command.env("HOME", self.directory.path()).env("TMPDIR", self.directory.path());
        command.env("CHECKPOINT_DISABLE", "1");
        command
    }

    pub(crate) fn start(&self, command: &mut Command) -> Process {
        let name = Path::new(command.get_program()).file_name().expect("a program").display().to_string();
        self.started.update(|started| started + 1);
        let mut process = Process::new(&name, self.path(&format!("{}.log", self.started.get())));
        process.start(command).expect("the program is installed");
        process
    }

    /// Starts a program, and waits until it answers at `url`.
    pub(crate) fn serve(&self, command: &mut Command, url: &str) -> Process {
        let mut process = self.start(command);
        if let Err(error) = process.await_ready(PATIENCE, || http::is_ok(url)) {
            panic!("{error}");
        }
        process
    }

    /// Starts `spine dev` with the name `n1`.
    pub(crate) fn server(&self, options: &str) -> Process {
        let mut command = self.command(spine_process::binary(), &format!("dev --name n1 {options}"));
        self.serve(&mut command, "http://127.0.0.1:8500/readyz")
    }

    /// Starts a server that denies by default, with the token [`MANAGEMENT`].
    pub(crate) fn governed_server(&self, options: &str) -> Process {
        let server = self.server(&format!("--governance all {options}"));
        put("acl/bootstrap", &format!(r#"{{"BootstrapSecret":"{MANAGEMENT}"}}"#));
        server
    }
}

/// URL of a path below `/v1/` of the server.
pub(crate) fn url(path: &str) -> String {
    format!("http://127.0.0.1:8500/v1/{path}")
}

/// Sends a write that must succeed.
pub(crate) fn put(path: &str, body: &str) {
    let answer = http::put(&url(path), body).expect("the server answers");
    assert!(answer.status().is_success(), "{path}: {:?}", answer.text());
}

/// Answer to a read, or `null`.
pub(crate) fn get(path: &str) -> Value {
    http::get_json(&url(path)).unwrap_or_default()
}

/// Runs a program that must fail, and returns its error output.
pub(crate) fn failure(command: &mut Command) -> String {
    let Output { status, stderr, .. } = command.output().expect("the program is installed");
    assert!(!status.success(), "{command:?} succeeds");
    String::from_utf8_lossy(&stderr).into_owned()
}

/// Waits until `observe` returns `expected`.
#[track_caller]
pub(crate) fn await_value<T: PartialEq<E> + std::fmt::Debug, E: std::fmt::Debug>(
    expected: &E,
    mut observe: impl FnMut() -> T,
) {
    let found = spine_testbed::wait::until(PATIENCE, || Some(observe()).filter(|found| found == expected));
    assert_eq!(found.unwrap_or_else(observe), *expected);
}

/// Waits until the output of a process has `text`.
pub(crate) fn await_output(process: &Process, text: &str) {
    wait::until_true(text, PATIENCE, || process.output().contains(text));
}
