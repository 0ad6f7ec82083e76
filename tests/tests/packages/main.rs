//! Packages, built as `cargo x package` builds them, then installed and run in namespaces.
//!
//! They contain the binary of `SPINE_BIN`: the debug build in `cargo x compat`, and the static one before a
//! release. The tests need root and programs of others, but no Docker.

mod apt;
mod chart;
mod compose;
mod containers;
mod image;
mod manual;
mod old_release;
mod static_link;
mod systemd;
mod wheel;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use serde_json::Value;
use spine_tests::{
    compat::{must, yaml},
    http, spine_process,
};

/// Time limit for a start or an election on a loaded machine.
const SOON: Duration = Duration::from_mins(1);

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Stripped copy of the binary under test.
fn stripped_binary(place: &Path) -> PathBuf {
    let copy = place.join("spine");
    must(Command::new("strip").arg("-o").arg(&copy).arg(spine_process::binary()));
    copy
}

/// Runs a command whose arguments have no spaces.
fn run(line: &str) {
    let mut words = line.split(' ');
    must(Command::new(words.next().unwrap()).args(words));
}

/// Command for a script in this folder.
fn script(name: &str) -> Command {
    Command::new(repository().join("tests/tests/packages").join(name))
}

/// Mounts a writable view of `base` with its own `/proc` below `place`, and returns its path. `base` doesn't
/// change.
fn overlay(base: &Path, place: &Path) -> PathBuf {
    assert!(spine_testbed::namespace::is_inside());
    fs::create_dir_all(place).unwrap();
    let shell = "mkdir -p changes/proc scratch merged \
        && mount -t overlay -o \"lowerdir=$0,upperdir=changes,workdir=scratch\" overlay merged \
        && mount -t proc proc merged/proc";
    must(Command::new("sh").args(["-c", shell]).arg(base).current_dir(place));
    place.join("merged")
}

/// Runs a test in namespaces of its own, with a directory in memory that ends with them.
fn sealed(test: &str, scenario: impl FnOnce(&Path)) {
    spine_tests::namespace::sealed(test, || {
        run("mount -t tmpfs tmpfs /run");
        scenario(Path::new("/run"));
    });
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no string"))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().unwrap_or_else(|| panic!("{list} is no list")).iter()
}

fn strings(list: &Value) -> Vec<String> {
    items(list).map(|item| text(item).to_owned()).collect()
}

/// Registers a service through Consul's API at `address`.
fn register(address: &str, service: &str) {
    let url = format!("http://{address}/v1/agent/service/register");
    let response = http::put(&url, &format!(r#"{{"Name": "{service}", "Port": 80}}"#));
    assert_eq!(response.unwrap().status(), 200);
}

/// Sends a request without a credential, and returns the status: 0 if there is no response.
fn status_of(method: &str, url: &str, options: &[&str]) -> u16 {
    let mut curl = Command::new("curl");
    curl.args(["--noproxy", "*", "--max-time", "10", "--output", "/dev/null", "--write-out", "%{http_code}"]);
    let ended = curl.args(["--request", method, url]).args(options).output().unwrap();
    String::from_utf8(ended.stdout).unwrap().parse().unwrap()
}

fn is_listed(address: &str, service: &str) -> bool {
    let instances = http::get_json(&format!("http://{address}/v1/catalog/service/{service}"));
    instances.is_some_and(|instances| instances[0]["ServiceName"] == service)
}
