//! Replacement of the sealing key of three servers, one restart at a time.

use std::{fs, path::Path, time::Duration};

use spine_testbed::wait;

use crate::support::process::{NAMES, ServerProcess, hosts, write_key};

/// Time limit for a condition. Servers tell each other their keys once a second.
const PATIENCE: Duration = Duration::from_secs(30);

/// Runs a command until it succeeds. Returns what it printed.
fn until_done(server: &ServerProcess, directory: &Path, line: &str) -> String {
    let mut last = String::new();
    let is_done = wait::until_true(PATIENCE, || {
        let (done, printed) = server.spine(directory, "", line, "");
        last = printed;
        done
    });
    assert!(is_done, "{line}: {last}");
    last
}

#[test]
fn a_sealing_key_is_replaced_while_the_cluster_serves() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    fs::create_dir(directory.join("data")).unwrap();
    write_key(&directory.join("old"), [7; 32]);
    write_key(&directory.join("new"), [8; 32]);
    let hosts = hosts();
    let start = |name, keys: &str| {
        let options: Vec<_> = keys.split(' ').collect();
        ServerProcess::start(directory, &hosts, name, "open", &options, &[])
    };
    let old = "--ca-seal-key old";
    let mut servers = NAMES.map(|name| start(name, old));
    servers.iter_mut().for_each(ServerProcess::until_ready);
    until_done(&servers[0], directory, "secret put db first");

    // Restarts one server with other keys.
    let restart = |servers: [ServerProcess; 3], number: usize, keys: &str| {
        let mut at = 0;
        servers.map(|server| {
            at += 1;
            if at != number + 1 {
                return server;
            }
            server.stop();
            let mut server = start(NAMES[number], keys);
            server.until_ready();
            server
        })
    };
    let both = "--seal-key new --old-seal-key old";
    for number in 0..3 {
        servers = restart(servers, number, both);
        if number < 2 {
            let (rotated, printed) = servers[number].spine(directory, "", "seal rotate", "");
            assert!(!rotated && printed.contains("don't have the sealing key"), "{printed}");
        }
        until_done(&servers[number], directory, &format!("secret put during{number} x"));
    }
    let printed = until_done(&servers[0], directory, "seal rotate");
    assert!(printed.contains(": 2 were sealed again"), "the CA's key and the data key: {printed}");
    for number in 0..3 {
        servers = restart(servers, number, "--seal-key new");
        assert_eq!(until_done(&servers[number], directory, "secret get db"), "first");
    }
    let status = until_done(&servers[1], directory, "seal status");
    assert!(status.matches("server ").count() == 3, "{status}");
    servers.into_iter().for_each(ServerProcess::stop);
}
