//! Runner for the programs in `tests/compat/etcd/`.
//!
//! The last arguments of a program are the servers, as `HOST:PORT`; the first of them leads. The program
//! prints lines:
//!
//! | line | meaning |
//! |---|---|
//! | `version TEXT` | name and version of the library |
//! | `ok NAME`, `FAIL NAME REASON` | result of a check |
//! | `note TEXT` | figures for the reader |
//! | `request kill` | kills the first server while it leads |
//! | `request restart` | kills the leader, and starts it again |
//! | `request auth` | enables authentication, for libraries that can't |
//!
//! The program gets an empty line on its standard input when a request is carried out. It may go on working
//! until then.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use spine_tests::compat;

use crate::servers::Servers;

/// Time without output after which a program counts as stuck.
const SILENCE_MAX: Duration = Duration::from_mins(2);

/// Folder of a program.
pub(crate) fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/etcd").join(name)
}

/// Command for a suite of the Go program.
pub(crate) fn go(suite: &str) -> Command {
    let mut program = Command::new(compat::go_program("go_etcd", &folder("go")));
    program.arg(suite);
    program
}

/// Command for the program of a Python library.
pub(crate) fn python(library: &str) -> Command {
    let folder = folder("python");
    let requirements = folder.join(format!("requirements-{library}.txt"));
    let mut python = Command::new(compat::python_environment(library, &requirements).join("bin/python"));
    python.env("PYTHONPATH", compat::client_folder("python_common"));
    // No bytecode beside the sources, so that the checkout doesn't change.
    python.arg("-B").arg(folder.join(format!("with_{library}.py")));
    python
}

/// Runs a program. Exactly `checks` checks must pass, so that a missing one is noticed.
pub(crate) fn passes(checks: usize, mut program: Command, servers: &mut Servers) {
    let endpoints = servers.endpoints();
    if endpoints.len() > 1 {
        servers.make_leader(0);
    }
    program.args(&endpoints).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = scopeguard::guard(program.spawn().unwrap(), |mut child| {
        let _ = child.kill().and_then(|()| child.wait());
    });
    let output = BufReader::new(child.stdout.take().unwrap());
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || output.lines().try_for_each(|line| sender.send(line)));

    let (mut version, mut passed, mut failed) = (None, BTreeSet::new(), Vec::new());
    loop {
        let line = match lines.recv_timeout(SILENCE_MAX) {
            Ok(line) => line.unwrap(),
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => panic!("{program:?} is stuck"),
        };
        println!("{line}");
        match line.split_once(' ') {
            Some(("version", text)) => version = Some(text.to_owned()),
            Some(("ok", name)) => assert!(passed.insert(name.to_owned()), "two checks are named {name}"),
            Some(("note", _)) => (),
            Some(("request", request)) => {
                carry_out(request, servers);
                writeln!(child.stdin.as_ref().unwrap()).unwrap();
            }
            _ => failed.push(line),
        }
    }
    let version = version.expect("the program prints its version");
    println!("{version}, cluster of {}: {} checks passed", endpoints.len(), passed.len());
    assert!(failed.is_empty(), "{failed:#?}");
    assert_eq!(passed.len(), checks, "checks that passed");
    assert!(child.wait().unwrap().success(), "{program:?} failed");
}

fn carry_out(request: &str, servers: &mut Servers) {
    match request {
        "kill" => {
            servers.make_leader(0);
            servers.cluster.kill(0);
        }
        "restart" => servers.restart_leader(),
        "auth" => servers.at(servers.cluster.running().last().unwrap()).enable_auth(),
        _ => panic!("unknown request: {request}"),
    }
}
