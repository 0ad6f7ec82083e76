//! Program in `examples/embedded`, which has a registry embedded. It builds without the crates of the
//! server's features, and prints the expected lines.

use std::{process::Command, sync::Mutex};

use spine_tests::embedded;

/// Crates that only the server's features need.
const NEVER: [&str; 6] = ["clap_complete", "toml", "askama", "rcgen", "tracing-subscriber", "spine-client"];

/// Each call of cargo first writes the program's lock file, so only one test runs at a time.
static CARGO: Mutex<()> = Mutex::new(());

#[test]
fn a_program_compiles_without_the_crates_of_the_server() {
    let _alone = CARGO.lock();
    let crates = embedded::crates().unwrap();
    for never in NEVER {
        assert!(!crates.iter().any(|name| name == never), "{never} is of the server's features");
    }
    embedded::check().unwrap();
}

/// CI leaves it out, because the program takes minutes to build.
#[test]
fn a_program_runs_three_nodes_and_loses_one() {
    let _alone = CARGO.lock();
    let program = embedded::build().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let ran = Command::new(program).arg(directory.path()).output().unwrap();
    let said = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.status.success(), "{said}\n{}", String::from_utf8_lossy(&ran.stderr));
    let lines: Vec<&str> = said.lines().collect();
    let wanted = [
        "3 nodes have founded a cluster",
        "n0: photo is at 10.0.0.7:8080",
        "n1: photo is at 10.0.0.7:8080",
        "n2: photo is at 10.0.0.7:8080",
        "1 change of photo was told",
        ", the leader, has gone; the next write took ",
        "photo is at 10.0.0.7:8080, 10.0.0.7:8081",
        "all nodes have ended",
    ];
    assert_eq!(lines.len(), wanted.len(), "{said}");
    for (line, wanted) in lines.iter().zip(wanted) {
        assert!(line.contains(wanted), "{line:?} is not {wanted:?}\n{said}");
    }
}
