//! Tests in PID, mount and network namespaces of their own. There the ports of the tutorials are free,
//! `/etc/hosts` can be replaced, and every process ends with the test.

use std::{fs, path::Path, process::Command};

use spine_testbed::{namespace, process};

use crate::spine_process;

/// Runs `scenario` as process 1 of new namespaces. `test` must be the name of the calling test function: the
/// test binary runs that function again inside. This needs root, and fails without.
pub fn sealed(test: &str, scenario: impl FnOnce()) {
    if namespace::is_inside() {
        namespace::prepare().expect("root may mount inside its own namespace");
        process::run(Command::new("ip").args(["link", "set", "lo", "up"]))
            .expect("there is a loopback device");
        scenario();
        return;
    }
    let own = std::env::current_exe().expect("a test knows its own path");
    let mut inner = Command::new(own);
    inner
        .args([test, "--exact", "--nocapture", "--test-threads=1"])
        // Built outside, where cargo has access to everything that it needs.
        .env("SPINE_BIN", spine_process::binary());
    let inner = namespace::run(&mut inner).unwrap_or_else(|error| panic!("{error}"));
    for line in [inner.stdout, inner.stderr].concat().split_inclusive(|byte| *byte == b'\n') {
        let line = String::from_utf8_lossy(line);
        // The totals of the inner test run are hidden. Otherwise a count of all tests would include this one
        // twice.
        if !line.starts_with("test result: ") {
            print!("{line}");
        }
    }
    assert!(inner.status.success(), "{test} failed inside its namespaces: {}", inner.status);
}

/// Resolves `names` to this machine, for every program inside. `place` must be a directory that outlives
/// these programs.
pub fn hosts(names: &[&str], place: &Path) {
    let text = format!("127.0.0.1 localhost {}\n::1 localhost\n", names.join(" "));
    let file = place.join("hosts");
    fs::write(&file, text).expect("the directory of the scenario can be written");
    rustix::mount::mount_bind(&file, "/etc/hosts").expect("root may mount inside its own namespace");
}
