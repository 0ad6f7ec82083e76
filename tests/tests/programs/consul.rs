//! Consul's command line.

use std::{path::PathBuf, process::Command};

use serde_json::{Value, json};
use spine_tests::{compat, namespace, spine_process};

use crate::place::{MANAGEMENT, PATIENCE, Place, await_output, await_value, failure, get};

pub(crate) fn program() -> PathBuf {
    compat::conda_program("consul", "1.7.3")
}

/// The program `consul`, in a place.
struct Consul {
    place: Place,
    program: PathBuf,
}

impl Consul {
    fn sealed(test: &str, scenario: impl FnOnce(&Self)) {
        let program = program();
        namespace::sealed(&format!("consul::{test}"), || scenario(&Self { place: Place::new(), program }));
    }

    fn command(&self, line: &str) -> Command {
        self.place.command(&self.program, line)
    }

    /// Output of a command that must succeed, with single spaces between its words.
    fn run(&self, line: &str) -> String {
        words(&compat::output(&mut self.command(line)))
    }

    /// The same, with the management token.
    fn manage(&self, line: &str) -> String {
        words(&compat::output(self.command(line).env("CONSUL_HTTP_TOKEN", MANAGEMENT)))
    }

    fn failure(&self, line: &str) -> String {
        failure(&mut self.command(line))
    }
}

fn words(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_has(output: &str, expected: &str) {
    assert!(output.contains(expected), "no {expected:?} in: {output}");
}

#[test]
fn keys_services_and_the_cluster() {
    Consul::sealed("keys_services_and_the_cluster", |consul| {
        let _server = consul.place.server("--governance open");
        consul.run("kv put -flags 7 app/a 1");
        consul.run("kv put app/deep/b 2");
        assert_eq!(consul.run("kv get -keys app/"), "app/a app/deep/");
        assert_has(&consul.failure("kv put -cas -modify-index 1 app/a 3"), "CAS failed");
        consul.place.write("keys.json", &consul.run("kv export app/"));
        consul.run("kv delete -recurse app/");
        assert_has(&consul.failure("kv get app/a"), "No key exists");
        consul.run("kv import @keys.json");
        assert_eq!(consul.run("kv get -recurse app/"), "app/a:1 app/deep/b:2");
        assert_has(&consul.run("kv get -detailed app/a"), "Flags 7");

        consul.run("services register -name web -port 80 -tag blue");
        assert_eq!(consul.run("catalog services -tags"), "consul web blue");
        assert_has(&consul.run("catalog nodes -service web"), "DC n1");
        assert_eq!(consul.run("catalog datacenters"), "dc1");
        consul.run("maint -enable -service web -reason painting");
        assert_eq!(consul.run("maint"), "Service: ID: web Reason: painting");
        consul.run("services deregister -id web");
        assert_eq!(consul.run("catalog services"), "consul");

        consul.place.write("web.hcl", "Kind = \"service-defaults\"\nName = \"web\"\nProtocol = \"http\"");
        consul.run("config write web.hcl");
        assert_has(&consul.run("config read -kind service-defaults -name web"), r#""Protocol": "http""#);
        consul.run("config delete -kind service-defaults -name web");
        assert_eq!(consul.run("config list -kind service-defaults"), "");

        assert_has(&consul.run("members"), "n1 127.0.0.1:8300 alive server");
        assert_has(&consul.run("operator raft list-peers"), "127.0.0.1:8300 leader true");
        assert_has(&consul.run("info"), "leader = true");
    });
}

#[test]
fn locks_watches_and_events() {
    Consul::sealed("locks_watches_and_events", |consul| {
        let place = &consul.place;
        let _server = place.server("--governance open");
        compat::must(&mut place.command("mkfifo", "release"));
        let mut holder = place.start(consul.command("lock job").arg("echo held; cat release"));
        await_output(&holder, "held");
        assert_has(&consul.failure("lock -timeout 10ms job true"), "timeout during lock acquisition");
        let next = place.start(&mut consul.command("lock job echo taken over"));
        place.write("release", "");
        assert!(holder.await_end(PATIENCE).unwrap().is_some_and(|status| status.success()));
        await_output(&next, "taken over");
        assert_eq!(consul.run("lock -n 2 pool echo inside"), "inside");

        consul.run("kv put flag first");
        let key = place.start(&mut consul.command("watch -type key -key flag cat"));
        let service = place.start(&mut consul.command("watch -type service -service web cat"));
        await_output(&key, "Zmlyc3Q=");
        await_output(&service, "[]");
        consul.run("kv put flag second");
        consul.run("services register -name web -port 8081");
        await_output(&key, "c2Vjb25k");
        await_output(&service, r#""Port":8081"#);
        consul.run("event -name deploy now");
        assert_has(&consul.run("watch -type event -name deploy"), r#""Payload": "bm93""#);
    });
}

#[test]
fn access_rules_and_intentions() {
    Consul::sealed("access_rules_and_intentions", |consul| {
        let _server = consul.place.governed_server("");
        consul.place.write("app.hcl", r#"key_prefix "app/" { policy = "write" }"#);
        consul.manage("acl policy create -name app -rules @app.hcl");
        consul.manage("acl role create -name app -policy-name app");
        let token = consul.manage("acl token create -role-name app -format json");
        let token: Value = serde_json::from_str(&token).expect("the token as JSON");
        let [accessor, secret] = ["AccessorID", "SecretID"].map(|field| token[field].as_str().unwrap());
        consul.run(&format!("kv put -token {secret} app/a 1"));
        assert_has(&consul.failure(&format!("kv put -token {secret} other 1")), "403");
        assert_has(&consul.run(&format!("acl token read -self -token {secret}")), accessor);
        consul.manage(&format!("acl token update -id {accessor} -description renamed -merge-roles"));
        assert_has(&consul.manage("acl token list"), "renamed");
        assert_has(&consul.manage(&format!("acl set-agent-token agent {secret}")), "set successfully");
        consul.manage(&format!("acl token delete -id {accessor}"));
        assert_has(&consul.failure(&format!("kv put -token {secret} app/a 2")), "ACL not found");

        let check = || consul.command("intention check web db").env("CONSUL_HTTP_TOKEN", MANAGEMENT).status();
        assert_eq!(check().unwrap().code(), Some(1), "denied by default");
        consul.manage("intention create -allow -meta by=test web db");
        assert_eq!(check().unwrap().code(), Some(0));
        let found = consul.manage("intention get web db");
        assert_has(&found, "Action: allow");
        assert_has(&found, "Meta[by]: test");
        assert_eq!(consul.manage("intention match db"), "web => db (allow)");
        consul.manage("intention create -replace -deny web db");
        assert_has(&consul.manage("intention get web db"), "Action: deny");
        consul.manage("intention delete web db");
        assert_eq!(consul.manage("intention match db"), "");
    });
}

#[test]
fn snapshots_are_saved_inspected_and_restored() {
    Consul::sealed("snapshots_are_saved_inspected_and_restored", |consul| {
        let place = &consul.place;
        let spine = |line: &str| compat::output(&mut place.command(spine_process::binary(), line));
        let server = place.server("--governance open");
        // Several chunks.
        place.write("large", &"0123456789".repeat(40_000));
        consul.run("kv put large @large");
        consul.run("kv put a saved");
        assert_has(&consul.run("snapshot save consul.snap"), "Saved and verified");
        spine("snapshot save spine.snapshot");
        let inspected: Value = serde_json::from_str(&spine("snapshot inspect consul.snap -o json")).unwrap();
        assert_has(&consul.run("snapshot inspect consul.snap"), &format!("Index {} ", inspected["index"]));

        for file in ["consul.snap", "spine.snapshot"] {
            consul.run("kv put a later");
            assert_eq!(consul.run(&format!("snapshot restore {file}")), "Restored snapshot");
            assert_eq!(consul.run("kv get a"), "saved");
        }
        drop(server);
        spine("snapshot restore consul.snap --data-dir restored");
        let _server = place.server("--governance open --data-dir restored");
        assert_eq!(consul.run("kv get large"), place.read("large"));
    });
}

#[test]
fn consul_and_spine_refuse_each_others_snapshots() {
    Consul::sealed("consul_and_spine_refuse_each_others_snapshots", |consul| {
        let place = &consul.place;
        let server = place.server("--governance open");
        consul.run("snapshot save of-spine.snap");
        drop(server);

        let real = place.start(&mut consul.command("agent -dev -hcl disable_update_check=true"));
        await_value(&json!("127.0.0.1:8300"), || get("status/leader"));
        consul.run("kv put a kept");
        consul.run("snapshot save of-consul.snap");
        assert_has(&consul.failure("snapshot restore of-spine.snap"), "unsupported snapshot version");
        assert_eq!(consul.run("kv get a"), "kept");
        drop(real);

        let _server = place.server("--governance open");
        assert_has(&consul.failure("snapshot restore of-consul.snap"), "`spine mirror`");
        let mut restore =
            place.command(spine_process::binary(), "snapshot restore of-consul.snap --data-dir d");
        assert_has(&failure(&mut restore), "`spine mirror`");
    });
}
