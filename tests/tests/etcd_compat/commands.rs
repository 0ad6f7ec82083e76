//! Commands of etcdctl for keys, watches, leases, locks, elections and users.

use spine_testbed::process::{Process, Signal};
use spine_tests::wait;

use crate::{
    servers::{SOON, Servers},
    tools::{assert_contains, await_output, words},
};

#[test]
fn etcdctl_on_one_server() {
    run(Servers::one(), &[keys, transactions, watches, leases, locks, elections, users]);
}

#[test]
fn etcdctl_on_three_servers() {
    run(Servers::three(), &[keys, transactions, watches, leases, failover, locks, elections, users]);
}

fn run(mut servers: Servers, checks: &[fn(&mut Servers)]) {
    let (version, size) = (servers.etcdctl().run("version"), servers.endpoints().len());
    for check in checks {
        check(&mut servers);
    }
    println!("etcdctl {}, cluster of {size}: {} checks passed", words(&version)[2], checks.len());
}

fn keys(servers: &mut Servers) {
    let etcdctl = servers.etcdctl();
    assert_eq!(etcdctl.revision("get k/a"), 1, "revision of a fresh store");
    assert_eq!(etcdctl.revision("put k/a 1"), 2);
    etcdctl.prints("put k/b 2", "OK");
    etcdctl.prints("put k/a 3 --prev-kv", "OK k/a 1");
    etcdctl.prints("get k/ --prefix", "k/a 3 k/b 2");
    etcdctl.prints("get k/ --prefix --rev=2", "k/a 1");
    etcdctl.prints("get k/ --prefix --sort-by=VALUE --limit=1", "k/b 2");
    etcdctl.prints("get k/a --from-key --order=DESCEND --keys-only", "k/b k/a");
    etcdctl.prints("get k/a k/b", "k/a 3");
    etcdctl.fails("get k/a --rev=99", "required revision is a future revision");
    etcdctl.fails("put missing --ignore-value", "etcdserver: key not found");
    etcdctl.prints("del k/ --prefix --prev-kv", "2 k/a 3 k/b 2");
    assert_eq!(etcdctl.revision("del k/a"), 5);
    etcdctl.prints("compaction 4 --physical", "compacted revision 4");
    etcdctl.prints("get k/a --rev=4", "k/a 3");
    etcdctl.fails("get k/a --rev=3", "required revision has been compacted");
}

fn transactions(servers: &mut Servers) {
    let create = "create(\"t\") = \"0\"\n\nput t 1\nget t\n\ndel t\n\n";
    let txn = |input| servers.etcdctl().attempt("txn", input);
    assert_eq!(words(&txn(create).unwrap()), ["SUCCESS", "OK", "t", "1"]);
    assert_eq!(words(&txn(create).unwrap()), ["FAILURE", "1"]);
    assert_contains(&txn("\nput t 1\nput t 2\n\n\n").unwrap_err(), "duplicate key given in txn request");
}

fn watches(servers: &mut Servers) {
    let etcdctl = servers.etcdctl();
    let first = etcdctl.revision("put w/a 1");
    let watch = etcdctl.command(&format!("watch w/ --prefix --prev-kv --rev={first}"));
    let watch = servers.background("watch", watch);
    await_output(&watch, "w/a");
    for line in ["put other 1", "del w/a", "put w/b last"] {
        etcdctl.run(line);
    }
    let events = words(&await_output(&watch, "last")).join(" ");
    assert_eq!(events, "PUT w/a 1 DELETE w/a 1 w/a PUT w/b last");
    let compacted = servers.background("compacted", etcdctl.command("watch k/a --rev=2"));
    await_output(&compacted, "required revision has been compacted");
}

fn leases(servers: &mut Servers) {
    let etcdctl = servers.at(0);
    let lease = etcdctl.grant(100);
    etcdctl.run(&format!("put l 1 --lease={lease}"));
    etcdctl.run("put l 2 --ignore-lease");
    let ttl = format!("lease timetolive {lease} --keys");
    assert_contains(&etcdctl.run(&ttl), "attached keys([l])");
    assert_contains(&etcdctl.run(&format!("lease keep-alive --once {lease}")), "TTL(100)");
    etcdctl.prints("lease list", &format!("found 1 leases {lease}"));
    etcdctl.run(&format!("lease revoke {lease}"));
    etcdctl.prints("get l", "");
    assert_contains(&etcdctl.run(&ttl), "already expired");
    etcdctl.fails(&format!("lease revoke {lease}"), "requested lease not found");
    etcdctl.outlive_lease(2);
}

fn failover(servers: &mut Servers) {
    let (etcdctl, leader) = (servers.etcdctl(), servers.leader());
    let first = etcdctl.revision("put f before");
    let watch = |at, from| servers.at(at).command(&format!("watch f --rev={from}"));
    let resumed = watch((leader + 1) % 3, first + 1);
    let broken = servers.background("broken", watch(leader, first));
    await_output(&broken, "before");
    servers.cluster.kill(leader);
    servers.leader();
    // The dead server is still among the endpoints.
    etcdctl.run("put f between");
    let resumed = servers.background("resumed", resumed);
    etcdctl.run("put f after");
    assert_eq!(await_output(&resumed, "after\n"), "PUT\nf\nbetween\nPUT\nf\nafter\n");
    servers.cluster.start_all();
    assert_eq!(await_output(&broken, "after\n"), "PUT\nf\nbefore\nPUT\nf\nbetween\nPUT\nf\nafter\n");
}

fn locks(servers: &mut Servers) {
    take_turns(servers, "mutex", ["lock mutex"; 2]).stop(SOON).unwrap();
    servers.etcdctl().prints("lock mutex echo inside", "inside");
}

fn elections(servers: &mut Servers) {
    let observer = servers.background("observer", servers.etcdctl().command("elect --listen office"));
    let mut first = servers.background("elected", servers.etcdctl().command("elect office alice"));
    await_output(&observer, "alice");
    // The observer may know it first. A candidate that is stopped before it knows doesn't resign.
    await_output(&first, "alice");
    first.stop(SOON).unwrap();
    let _leader = take_turns(servers, "office", ["elect office bob", "elect office carol"]);
    await_output(&observer, "carol");
}

/// Checks that the second command gets a key below `name` only after the first has given up its own. Returns
/// the second.
fn take_turns(servers: &Servers, name: &str, lines: [&str; 2]) -> Process {
    let (etcdctl, prefix) = (servers.etcdctl(), format!("{name}/"));
    let first = servers.background(&format!("{name}-first"), etcdctl.command(lines[0]));
    await_output(&first, &prefix);
    let second = servers.background(&format!("{name}-second"), etcdctl.command(lines[1]));
    let list = format!("get {prefix} --prefix");
    wait::until_true("the second waits", SOON, || etcdctl.json(&list)["count"] == 2);
    assert!(!second.output().contains(&prefix), "two hold {name}");
    first.signal(Signal::INT).unwrap();
    await_output(&second, &prefix);
    assert_eq!(etcdctl.json(&list)["count"], 1);
    second
}

fn users(servers: &mut Servers) {
    let nobody = servers.etcdctl();
    nobody.fails("auth enable", "root user does not exist");
    nobody.enable_auth();
    let (root, app) = (nobody.with("--user=root:secret"), nobody.with("--user=app:secret"));
    nobody.fails("get app/a", "user name is empty");
    nobody.fails("get app/a --user=app:wrong", "authentication failed, invalid user ID or password");
    app.prints("put app/a 1", "OK");
    app.prints("user get app", "User: app Roles: app");
    for line in ["put other 1", "get app/ --from-key", "user list", "defrag", "auth disable"] {
        app.fails(line, "permission denied");
    }
    root.prints("user list", "app root");
    assert_contains(&root.run("role get app"), "[app/, app0) (prefix app/)");
    root.fails("user delete root", "invalid auth management");
    root.fails("role add app", "role name already exists");
    root.run("role revoke-permission app app/ --prefix");
    app.fails("get app/a", "permission denied");
    root.run("user revoke-role app app");
    root.fails("user revoke-role app app", "role is not granted to the user");
    root.attempt("user passwd app --interactive=false", "changed\n").unwrap();
    app.fails("user get app", "authentication failed");
    nobody.prints("user get app --user=app:changed", "User: app Roles:");
    root.run("user delete app");
    root.run("role delete app");
    root.fails("user get app", "user name not found");
    root.prints("auth disable", "Authentication Disabled");
    nobody.prints("get app/a", "app/a 1");
}
