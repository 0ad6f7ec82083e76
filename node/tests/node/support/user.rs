//! User of the program, with a home directory of its own, and the servers that it starts.

use std::{net::Ipv4Addr, path::PathBuf, process::Command, time::Duration};

use spine_fixtures::cluster::own_host;
use spine_testbed::{
    process::{Process, keep_from_user},
    server::is_ready,
    wait,
};
use tempfile::TempDir;

/// Time limit for a start, on a loaded machine.
pub const PATIENCE: Duration = Duration::from_mins(2);
pub const SPINE: &str = env!("CARGO_BIN_EXE_spine");
pub const TOKEN: &str = "6f1c2b0e-3d4a-4c5b-8e7f-9a0b1c2d3e4f";

/// User with a home directory, in which commands run.
pub struct User {
    pub home: TempDir,
}

/// Server on the default ports of a loopback address of its own.
pub struct Server {
    pub host: Ipv4Addr,
    pub process: Process,
}

#[derive(Debug)]
pub struct Said {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl User {
    pub fn new() -> Self {
        // The name tries the quoting of `context env`.
        Self { home: tempfile::Builder::new().prefix("it's $a home").tempdir().unwrap() }
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("HOME", self.home.path()).env("USER", "ada").current_dir(self.home.path());
        keep_from_user(&mut command, self.home.path());
        command
    }

    /// Runs a line, whose first words may set variables as in a shell.
    pub fn run(&self, line: &str) -> Said {
        let mut command = self.command(SPINE);
        let mut words = line.split(' ').peekable();
        while let Some(variable) =
            words.next_if(|word| word.starts_with("SPINE_") || word.starts_with("CONSUL_"))
        {
            command.envs(variable.split_once('='));
        }
        let words: Vec<_> = words.collect();
        let has_timeout = !["context", "grant", "init", "join", "probe", "serve"].contains(&words[0])
            && !words.contains(&"--timeout");
        let output = command.args(words).args(has_timeout.then_some("--timeout=30s")).output().unwrap();
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        Said { code: output.status.code().unwrap(), out, err }
    }

    #[track_caller]
    pub fn succeeds(&self, line: &str) -> Said {
        let said = self.run(line);
        assert_eq!(said.code, 0, "{line}: {said:?}");
        said
    }

    #[track_caller]
    pub fn fails(&self, line: &str, code: i32, wanted: &str) -> Said {
        let said = self.run(line);
        assert!(said.code == code && said.err.contains(wanted), "{line}: {said:?}");
        said
    }

    /// Starts a server whose management token is [`TOKEN`].
    pub fn serves(&self) -> Server {
        let host = own_host();
        let ports = [("http", 8500), ("grpc", 8502), ("etcd", 2379), ("peer", 8300)];
        let ports = ports.map(|(name, port)| format!("--{name}-addr {host}:{port}")).join(" ");
        self.start(host, &format!("serve --name n1 --data-dir data --governance writes {ports}"))
    }

    pub fn founds(&self) -> Server {
        let host = own_host();
        // On a loopback address, this port has no TLS by itself.
        let etcd = format!("--etcd-addr {host}:2379 --etcd-tls require");
        let server = self.start(host, &format!("init --name n1 --data-dir data --advertise {host} {etcd}"));
        assert!(wait::until_true(PATIENCE, || self.run("tls status").code == 0));
        server
    }

    pub fn start(&self, host: Ipv4Addr, line: &str) -> Server {
        let mut process = Process::new("server", self.file("server.log"));
        let mut command = self.command(SPINE);
        if line.starts_with("serve") {
            command.env("SPINE_INITIAL_MANAGEMENT_TOKEN", TOKEN);
        }
        process.start(command.args(line.split_whitespace())).unwrap();
        process.await_ready(PATIENCE, || is_ready((host, 8500).into(), PATIENCE)).unwrap();
        Server { host, process }
    }

    /// Runs a script after `eval "$(spine context env)"`. `spine` is `$0`.
    pub fn in_shell(&self, script: &str) -> String {
        let mut shell = self.command("/bin/sh");
        shell.env("CONSUL_HTTP_TOKEN", "stale").env("SPINE_TOKEN", "stale");
        let script = format!(r#"set -e; eval "$("$0" context env)"; {script}"#);
        let output = shell.args(["-c", &script, SPINE]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}
