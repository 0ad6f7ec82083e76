//! The programs etcdctl and curl. Their command lines are written as text, and split at spaces.

use std::{
    io::{Seek, Write},
    process::Command,
};

use serde_json::Value;
use spine_testbed::process::Process;
use spine_tests::{compat, wait};

use crate::servers::SOON;

/// etcdctl with its global options.
pub(crate) struct Etcdctl {
    options: String,
}

impl Etcdctl {
    pub(crate) fn new(endpoints: &str) -> Self {
        Self { options: format!("--endpoints={endpoints} --dial-timeout=20s --command-timeout=20s") }
    }

    /// The same with further options, which override earlier ones.
    pub(crate) fn with(&self, options: &str) -> Self {
        Self { options: format!("{} {options}", self.options) }
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        command(&format!("etcdctl {} {line}", self.options))
    }

    /// Runs a command with this standard input. Returns its output, or all that it printed if it fails.
    pub(crate) fn attempt(&self, line: &str, input: &str) -> Result<String, String> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(input.as_bytes()).unwrap();
        file.rewind().unwrap();
        outcome(self.command(line).stdin(file))
    }

    /// Output of a command that must succeed.
    pub(crate) fn run(&self, line: &str) -> String {
        compat::output(&mut self.command(line)).trim().to_owned()
    }

    /// Checks the output of a command. Any white space in it counts as one space.
    #[track_caller]
    pub(crate) fn prints(&self, line: &str, expected: &str) {
        assert_eq!(words(&self.run(line)).join(" "), expected, "{line}");
    }

    /// Checks that a command fails with this message.
    #[track_caller]
    pub(crate) fn fails(&self, line: &str, message: &str) {
        assert_contains(&self.attempt(line, "").expect_err(line), message);
    }

    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --write-out=json"))).unwrap()
    }

    /// Revision in the response to a command.
    pub(crate) fn revision(&self, line: &str) -> u64 {
        self.json(line)["header"]["revision"].as_u64().unwrap()
    }

    /// Status of the first endpoint.
    pub(crate) fn status(&self) -> Value {
        self.json("endpoint status")[0]["Status"].take()
    }

    /// Grants a lease, and returns its id.
    pub(crate) fn grant(&self, seconds: u32) -> String {
        words(&self.run(&format!("lease grant {seconds}")))[1].to_owned()
    }

    /// Waits until a new lease has expired with its key.
    pub(crate) fn outlive_lease(&self, seconds: u32) {
        self.run(&format!("put expiring v --lease={}", self.grant(seconds)));
        wait::until_true("the lease expires", SOON, || self.run("get expiring").is_empty());
    }

    /// Enables authentication with the users `root` and `app`, who may use the keys below `app/`. Both
    /// passwords are `secret`.
    pub(crate) fn enable_auth(&self) {
        self.run("user add root:secret");
        self.run("user grant-role root root");
        self.run("role add app");
        self.run("role grant-permission app readwrite app/ --prefix");
        self.run("user add app:secret");
        self.run("user grant-role app app");
        self.prints("auth enable", "Authentication Enabled");
    }
}

pub(crate) fn command(line: &str) -> Command {
    let words = words(line);
    let mut command = Command::new(words[0]);
    command.args(&words[1..]);
    command
}

pub(crate) fn curl_command(line: &str) -> Command {
    command(&format!("curl --silent --show-error --no-buffer --noproxy * --max-time 120 {line}"))
}

/// Status code and body of a response.
#[track_caller]
pub(crate) fn curl(line: &str) -> (u16, String) {
    let output = compat::output(curl_command(line).args(["--write-out", "\n%{http_code}"]));
    let (body, status) = output.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), body.to_owned())
}

/// JSON body of a response, which must have this status code.
#[track_caller]
pub(crate) fn curl_json(line: &str, expected: u16) -> Value {
    let (status, body) = curl(line);
    assert_eq!(status, expected, "{line}: {body}");
    serde_json::from_str(&body).expect(&body)
}

/// Standard output of a program that succeeds, or all output of one that fails.
pub(crate) fn outcome(program: &mut Command) -> Result<String, String> {
    let ran = program.output().unwrap();
    let output = String::from_utf8_lossy(&ran.stdout).trim().to_owned();
    if ran.status.success() { Ok(output) } else { Err(output + &String::from_utf8_lossy(&ran.stderr)) }
}

/// Waits until a process has printed `text`, and returns its output.
pub(crate) fn await_output(process: &Process, text: &str) -> String {
    wait::until(&format!("output {text:?}"), SOON, || {
        let log = process.output();
        // The first line of the log says that the process was started.
        let (_, output) = log.split_once('\n')?;
        output.contains(text).then(|| output.to_owned())
    })
}

pub(crate) fn words(text: &str) -> Vec<&str> {
    text.split_whitespace().collect()
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in:\n{text}");
}
