//! The wheel of the package `hms_spine`.

use std::process::Command;

use spine_tests::{
    compat::{must, output},
    spine_process::SpineProcess,
};
use spine_x::package;

use crate::repository;

const PROGRAM: &str = "
import sys, hms_spine
spine = hms_spine.Spine(sys.argv[1])
spine.register('photo', 'http://127.0.0.1:8001', check=False)
print(spine.lookup('photo'))
";

#[test]
fn installed_alone_it_registers_and_finds_a_service() {
    let place = tempfile::tempdir().unwrap();
    let wheel = package::wheel(repository(), place.path()).unwrap();
    let installed = place.path().join("installed");
    let install = ["-m", "pip", "install", "--no-index", "--target"];
    must(Command::new("python3").args(install).args([&installed, &wheel]));

    let server = SpineProcess::dev();
    let mut python = Command::new("python3");
    // -S hides all other packages of this machine.
    python.args(["-S", "-c", PROGRAM, &server.url("")]);
    assert_eq!(output(python.env("PYTHONPATH", installed)), "http://127.0.0.1:8001\n");
}
