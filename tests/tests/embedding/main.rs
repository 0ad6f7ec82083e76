//! Programs that carry Spine, as `docs/programming.md` describes them.

mod blocked;
mod habits;
mod hosts;
mod in_process;
mod manners;
mod node_alone;
mod secure_node;
mod wrong_clock;

use std::{path::Path, process::Command};

use spine_client::Error;
use spine_testbed::process::keep_from_user;
use spine_tests::spine_process;

/// Runs a command of `spine` that must succeed, with this working directory and home. Returns its output.
fn spine(directory: &Path, arguments: &str) -> String {
    let mut command = Command::new(spine_process::binary());
    command.args(arguments.split(' ')).current_dir(directory).env_clear();
    keep_from_user(&mut command, directory);
    let output = command.output().unwrap();
    assert!(output.status.success(), "spine {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Code of the refusal that a call must have ended with.
#[track_caller]
fn refusal<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    match result {
        Err(Error::Refused(refusal)) => refusal.code,
        other => panic!("expected a refusal: {other:?}"),
    }
}
