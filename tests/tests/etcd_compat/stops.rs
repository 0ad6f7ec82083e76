//! Planned stops and stalls of servers: watches go on, and a stop takes little time.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use serde_json::json;
use spine_testbed::process::Process;
use spine_tests::http;

use crate::{
    servers::Servers,
    tools::{assert_contains, await_output, curl_command},
};

/// Time for a stop on a loaded machine. With the round trip of these servers it is planned to take 2.25 s.
const STOPPED_WITHIN: Duration = Duration::from_secs(6);
/// Header with which a client of the gateway asks for an error from a server without a leader.
const NEEDS_LEADER: (&str, &str) = ("grpc-metadata-hasleader", "true");

/// Stops a server with SIGTERM, which must succeed in time.
pub(crate) fn stop_in_time(servers: &mut Servers, at: usize) {
    let began = Instant::now();
    servers.cluster.ask_to_stop(at);
    let status = servers.cluster.await_stopped(at);
    let took = began.elapsed();
    assert!(
        status.success() && took < STOPPED_WITHIN,
        "{status} after {took:?}:\n{}",
        servers.cluster.output(at)
    );
}

/// Watches the key `a` with curl, which never connects again.
fn watch_once(servers: &Servers, at: usize) -> Process {
    let (url, (name, value)) = (servers.url(at, "/v3/watch"), NEEDS_LEADER);
    let request = json!({"create_request": {"key": "YQ=="}});
    let curl = curl_command(&format!("{url} -H {name}:{value} -d {request}"));
    let watch = servers.background(&format!("curl{at}"), curl);
    await_output(&watch, "created");
    watch
}

/// Sends calls that need a leader until `is_over`. Returns the number of those that were told of none.
fn count_leaderless_calls(url: &str, is_over: &AtomicBool) -> usize {
    let client = http::builder().build().unwrap();
    let body = json!({"key": "YQ==", "serializable": true}).to_string();
    let mut leaderless = 0;
    while !is_over.load(Ordering::Relaxed) {
        let response = client.post(url).header(NEEDS_LEADER.0, NEEDS_LEADER.1).body(body.clone()).send();
        let text = response.and_then(reqwest::blocking::Response::text).unwrap();
        leaderless += usize::from(text.contains("no leader"));
    }
    leaderless
}

#[test]
fn planned_stops_of_the_leader_end_no_watch() {
    let mut servers = Servers::three();
    let watches = [0, 1, 2]
        .map(|at| servers.background(&format!("watch{at}"), servers.at(at).command("watch a --rev=1")));
    for round in 0..3 {
        let leader = servers.leader();
        servers.at(leader).run(&format!("put a round{round}"));
        for watch in &watches {
            await_output(watch, &format!("round{round}"));
        }
        // The watches of the leader begin anew at the other servers just now, as these calls do.
        let others = [1, 2].map(|step| servers.url((leader + step) % 3, "/v3/kv/range"));
        let is_over = &AtomicBool::new(false);
        let leaderless = thread::scope(|scope| {
            let callers = others.map(|url| scope.spawn(move || count_leaderless_calls(&url, is_over)));
            {
                scopeguard::defer! { is_over.store(true, Ordering::Relaxed); }
                stop_in_time(&mut servers, leader);
            }
            callers.map(|caller| caller.join().unwrap())
        });
        assert_eq!(leaderless, [0, 0]);
        servers.cluster.start_all();
    }
    servers.etcdctl().run("put a last");
    for watch in &watches {
        let output = await_output(watch, "last");
        assert_eq!(output.matches("PUT").count(), 4, "{output}");
    }
}

#[test]
fn a_follower_that_stalls_ends_no_watch() {
    let mut servers = Servers::three();
    servers.make_leader(0);
    let watch = watch_once(&servers, 1);
    let (leader, is_over) = (servers.cluster.http(0), &AtomicBool::new(false));
    thread::scope(|scope| {
        scopeguard::defer! { is_over.store(true, Ordering::Relaxed); }
        // The stall may interrupt a write to the disk.
        scope.spawn(move || {
            for number in (0..300).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                http::put_key(leader, "a", &number.to_string());
            }
        });
        await_output(&watch, "events");
        servers.cluster.pause(1);
        // Longer than the 13.5 s for which these servers wait for a leader.
        servers.at(0).outlive_lease(15);
        servers.cluster.resume(1);
    });
    servers.at(0).run("put a end");
    await_output(&watch, "ZW5k");
    let log = servers.cluster.output(1);
    assert!(!log.contains("this node is not ready") && !log.contains("ERROR"), "{log}");
}

#[test]
fn each_server_stops_in_time_with_open_watches_and_requests_also_the_last() {
    let mut servers = Servers::three();
    servers.make_leader(0);
    let watches = [0, 1, 2].map(|at| watch_once(&servers, at));
    let _unfinished = [0, 1, 2].map(|at| {
        let mut stream = TcpStream::connect(servers.cluster.http(at)).unwrap();
        let head =
            "PUT /v1/kv/b HTTP/1.1\r\nHost: spine\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n";
        stream.write_all(head.as_bytes()).unwrap();
        // The server asks for the body, which never comes.
        stream.read_exact(&mut [0; 12]).unwrap();
        stream
    });
    stop_in_time(&mut servers, 0);
    let next = servers.leader();
    stop_in_time(&mut servers, next);
    stop_in_time(&mut servers, 3 - next);
    for watch in &watches {
        assert_contains(&await_output(watch, "error"), "etcdserver: server stopped");
    }
}
