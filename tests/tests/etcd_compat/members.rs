//! Membership changes with etcdctl, and servers that really join and leave.

use std::{io::ErrorKind, net::TcpListener};

use spine_tests::{spine_process::free_address, wait};

use crate::{
    servers::{SOON, Servers},
    tools::{Etcdctl, words},
};

#[test]
fn a_learner_is_added_updated_promoted_and_removed() {
    let mut servers = Servers::three();
    let etcdctl = servers.at((servers.leader() + 1) % 3);
    etcdctl.run("put a 1");
    let new = servers.cluster.add();
    let (peer, client) = (peer_url(&servers, new), servers.url(new, ""));
    let unused = format!("http://{}", free_address());

    let id = add(&etcdctl, &format!("--learner --peer-urls={unused}"));
    await_listed(&etcdctl, &format!("{id}, unstarted, , {unused}, , true"));
    etcdctl.run(&format!("member update {id} --peer-urls={peer}"));
    await_listed(&etcdctl, &format!("{id}, unstarted, , {peer}, , true"));
    let promote = format!("member promote {id}");
    etcdctl.fails(&promote, "can only promote a learner member which is in sync with leader");
    etcdctl.fails(&format!("member add n5 --learner --peer-urls={unused}"), "too many learner members");

    servers.cluster.spawn(new);
    await_listed(&etcdctl, &format!("{id}, started, n4, {peer}, {client}, true"));
    let learner = servers.at(new);
    wait::until_true("the learner has the key", SOON, || {
        learner.attempt("get a --consistency=s", "").as_deref() == Ok("a\n1")
    });
    // Spine gives other servers that join their vote within this time.
    etcdctl.outlive_lease(3);
    assert_eq!(servers.id(new), id);
    assert_eq!(learner.status()["isLearner"], true);
    learner.fails("put a 2", "rpc not supported for learner");
    servers.at(servers.leader()).fails(&format!("move-leader {id}"), "bad leader transferee");

    change(&etcdctl, &promote);
    let voter = format!("{id}, started, n4, {peer}, {client}, false");
    await_listed(&etcdctl, &voter);
    etcdctl.fails(&promote, "can only promote a learner member\n");
    (0..=new).for_each(|at| servers.cluster.kill(at));
    servers.cluster.start_all();
    (0..=new).for_each(|at| await_listed(&servers.at(at), &voter));
    servers.make_leader(new);
    learner.prints("put a 2", "OK");

    servers.make_leader(0);
    change(&etcdctl, &format!("member remove {id}"));
    servers.cluster.await_gone(new);
    assert_eq!(etcdctl.run("member list").lines().count(), 3);
    etcdctl.fails(&format!("member remove {id}"), "member not found");
    etcdctl.prints("get a", "a 2");
}

#[test]
fn a_dead_member_is_replaced() {
    let mut servers = Servers::three();
    servers.make_leader(0);
    let (etcdctl, dead) = (servers.at(1), servers.id(2));
    servers.cluster.kill(2);
    change(&etcdctl, &format!("member remove {dead}"));
    let new = servers.cluster.add();
    let (peer, client) = (peer_url(&servers, new), servers.url(new, ""));
    let id = add(&etcdctl, &format!("--peer-urls={peer}"));
    assert_ne!(id, dead);
    let taken = format!("--peer-urls={}", peer_url(&servers, 0));
    etcdctl.fails(&format!("member update {id} {taken}"), "Peer URLs already exists");
    etcdctl.fails(&format!("member update {dead} --peer-urls={client}"), "member not found");
    etcdctl.fails("member add n5 --peer-urls=nonsense", "URL");

    servers.cluster.spawn(new);
    await_listed(&etcdctl, &format!("{id}, started, n4, {peer}, {client}, false"));
    servers.cluster.await_ready(new);
    servers.at(new).prints("put a 1", "OK");
    // Without the vote of the new member there is no quorum now.
    servers.cluster.kill(0);
    servers.leader();
    servers.at(new).prints("put a 2 --prev-kv", "OK a 1");
}

/// Unlike etcd, whose members connect to any address that a client names.
#[test]
fn announced_addresses_are_never_dialled() {
    let mut servers = Servers::three();
    let etcdctl = servers.at(0);
    let listeners = [(); 3].map(|()| TcpListener::bind(free_address()).unwrap());
    let option = |at: usize| format!("--peer-urls=http://{}", listeners[at].local_addr().unwrap());
    let stay_unused = || {
        etcdctl.outlive_lease(2);
        for listener in &listeners {
            listener.set_nonblocking(true).unwrap();
            let nothing = listener.accept().expect_err("a server has connected");
            assert_eq!(nothing.kind(), ErrorKind::WouldBlock);
        }
    };
    let id = add(&etcdctl, &option(0));
    stay_unused();
    etcdctl.run(&format!("member update {id} {}", option(1)));
    etcdctl.run(&format!("member update {} {}", servers.id(2), option(2)));
    // This needs an election with two votes, so the announced member doesn't count for the quorum either.
    servers.restart_leader();
    stay_unused();
    change(&etcdctl, &format!("member remove {id}"));
    assert_eq!(etcdctl.run("member list").lines().count(), 3);
}

fn peer_url(servers: &Servers, at: usize) -> String {
    format!("http://{}", servers.cluster.peer(at))
}

/// Announces the member `n4`, and returns its id.
fn add(etcdctl: &Etcdctl, options: &str) -> String {
    words(&change(etcdctl, &format!("member add n4 {options}")))[1].to_owned()
}

/// Changes the members. Repeats the command while the cluster says that it is too early.
fn change(etcdctl: &Etcdctl, line: &str) -> String {
    wait::until(line, SOON, || match etcdctl.attempt(line, "") {
        Err(error) if error.contains("unhealthy cluster") || error.contains("in sync with leader") => None,
        result => Some(result.expect(line)),
    })
}

#[track_caller]
fn await_listed(etcdctl: &Etcdctl, member: &str) {
    let list = || etcdctl.run("member list");
    let is_listed = spine_testbed::wait::until_true(SOON, || list().lines().any(|line| line == member));
    assert!(is_listed, "{member:?} is missing in:\n{}", list());
}
