//! The Debian package on machines whose init is systemd. `systemd.sh` has the steps.

use std::{path::Path, process::Command};

use spine_tests::{compat::must, release};
use spine_x::package;

use crate::{apt::debian_with, old_release::package_sources, repository, script, stripped_binary};

#[test]
fn from_install_over_restores_to_purge() {
    run("install_to_purge", tempfile::tempdir().unwrap().path());
}

#[test]
fn the_previous_release_is_upgraded_and_its_backup_restores() {
    let place = tempfile::tempdir().unwrap();
    let (previous, binary) = (release::previous(), place.path().join("spine-previous"));
    must(Command::new("strip").arg("-o").arg(&binary).arg(previous.binary()));
    let sources = package_sources(&previous, &place.path().join("sources"));
    package::deb(&sources, &binary, &place.path().join("old")).unwrap();
    run("upgrade", place.path());
}

/// Builds the package under test in `packages`, and runs a scenario.
fn run(scenario: &str, packages: &Path) {
    package::deb(repository(), &stripped_binary(packages), &packages.join("new")).unwrap();
    must(script("systemd.sh").arg(scenario).arg(debian_with("systemd,systemd-sysv,dbus")).arg(packages));
}
