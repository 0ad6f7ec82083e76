//! Contexts, invitations and addresses, as users of the program meet them.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use spine_fixtures::cluster::own_host;
use spine_testbed::wait;

use crate::support::user::{PATIENCE, Said, TOKEN, User};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn a_setting_comes_from_its_flag_or_its_variable_or_the_context() {
    let user = User::new();
    let server = user.serves();
    let host = server.host;
    let add = format!("context add prod --addr {host} --token {TOKEN} --url http://{host}:8500");
    assert!(user.succeeds(&add).out.contains("it is the current context"));
    user.succeeds("kv put a 1");
    user.succeeds(&format!("kv put a 1 --addr {host}:8502"));

    fs::write(user.file("right"), TOKEN).unwrap();
    fs::write(user.file("wrong"), "wrong").unwrap();
    user.fails("SPINE_TOKEN=wrong kv put a 1", 4, "no such token");
    user.fails("SPINE_TOKEN_FILE=wrong kv put a 1", 4, "no such token");
    user.succeeds("SPINE_TOKEN=wrong kv put a 1 --token-file right");
    user.succeeds(&format!("SPINE_TOKEN_FILE=wrong kv put a 1 --token {TOKEN}"));
    user.fails("kv put a 1 --token-file right --token x", 2, "cannot be used with");

    // A script that has failed to get its credential doesn't act with that of the context.
    fs::write(user.file("empty"), "").unwrap();
    user.fails("SPINE_TOKEN_FILE=empty kv put a 1", 4, "no such token");
    for empty in ["SPINE_TOKEN", "SPINE_TOKEN_FILE"] {
        user.fails(&format!("{empty}= kv put a 1"), 2, &format!("{empty} is set but empty"));
        user.succeeds(&format!("{empty}= kv put a 1 --token-file right"));
        user.succeeds(&format!("{empty}= kv get a --context none --addr {host}"));
        user.succeeds(&format!("{empty}= context list"));
        // A login gets as far as the cluster, which has no such method.
        let login = "login --method absent --bearer-token-file wrong";
        assert_eq!(user.run(&format!("{empty}= {login}")).err, user.run(login).err);
    }
    user.succeeds("SPINE_TOKEN= SPINE_TOKEN_FILE=right kv put a 1");

    let anonymous = format!("kv put a 1 --addr {host}");
    user.fails(&format!("SPINE_CONTEXT=none {anonymous}"), 4, "no credential");
    user.fails(&format!("SPINE_CONTEXT=./absent.env {anonymous}"), 4, "no credential");
    user.fails(&format!("{anonymous} --context ./absent.env"), 2, "absent.env");
    user.succeeds("SPINE_CONTEXT=none kv put a 1 --context prod");
    user.succeeds("kv put a 1 --context .config/spine/contexts/prod/context.env");

    // The credential of the current context goes to no other host; that of a named one does.
    let other = own_host();
    user.succeeds(&format!("context add other --addr {other} --token-file right"));
    user.succeeds("context use other");
    user.fails(&anonymous, 4, "no credential");
    user.succeeds(&format!("{anonymous} --context other"));
    // The variables of another cluster don't divert a command that names its context.
    let named = user.succeeds(&format!("SPINE_ADDR={other} SPINE_TOKEN=wrong kv put a 1 --context prod"));
    assert!(named.err.contains("--context prod overrides SPINE_ADDR"), "{named:?}");
    user.fails(&format!("SPINE_ADDR={host} SPINE_TOKEN=wrong kv put a 1 --context prod"), 4, "no such token");
    user.fails("kv get a", 1, "(context other)");
    user.fails("watch a", 1, "(context other)");

    user.succeeds("context use prod");
    let script = r#"echo "$CONSUL_HTTP_ADDR ${CONSUL_HTTP_TOKEN-unset}"; read token <"$CONSUL_HTTP_TOKEN_FILE"
                        echo $token; "$0" kv put a 2 --context none --timeout 30s >/dev/null"#;
    assert_eq!(user.in_shell(script), format!("http://{host}:8500 unset\n{TOKEN}\n"));
}

#[test]
fn while_a_development_server_runs_no_command_writes_through_the_current_context() {
    let (user, other) = (User::new(), User::new());
    let prod = other.serves();
    let add = format!("context add prod --addr {} --token {TOKEN}", prod.host);
    let start_dev = || {
        let host = own_host();
        user.start(
            host,
            &format!("dev --http-addr {host}:8500 --grpc-addr {host}:8502 --etcd-addr off --dns-addr off"),
        )
    };
    let mut first = start_dev();
    user.succeeds(&add);
    let for_dev = format!("--context none --addr {}:8502", first.host);
    for line in [
        "kv put a test",
        "kv delete a --prefix",
        "service register photo",
        "app photo --out photo.token",
        "lock job -- true",
    ] {
        user.fails(line, 2, &format!("add `{for_dev}` for the development server, or `--context prod`"));
    }
    user.fails("kv get a", 3, "there is no key");
    user.succeeds(&format!("kv put a test {for_dev}"));
    user.succeeds(&format!("kv put a 1 --addr {}", prod.host));
    user.succeeds("SPINE_CONTEXT=prod kv put a 2");
    user.succeeds("kv put a 3 --context prod");
    assert_eq!(user.succeeds("kv get a").out, "3");
    other.succeeds(&add);
    other.succeeds("kv put b 1");

    // The current context may lead to any of several development servers.
    let mut second = start_dev();
    user.succeeds(&format!("context add dev --addr {}", first.host));
    user.succeeds("context use dev");
    user.succeeds("kv put a 4");
    user.succeeds("context use prod");
    first.process.kill().unwrap();
    user.fails("kv put a 5", 2, &format!("--addr {}:8502", second.host));
    second.process.kill().unwrap();
    user.succeeds("kv put a 5");
    let _third = start_dev();
    assert_eq!(
        fs::read_dir(user.file(".config/spine/dev")).unwrap().count(),
        1,
        "those of killed servers are gone"
    );
}

#[test]
fn no_command_sends_a_credential_to_another_machine_in_plain_text_by_default() {
    let user = User::new();
    fs::write(user.file("token"), TOKEN).unwrap();
    let server = user.serves();
    let local = format!("--addr {} --token-file token", server.host);
    // No name server knows this name.
    for line in [
        "kv get a --addr spine.invalid --token-file token",
        "context add lab --addr spine.invalid --token-file token",
        "login --addr spine.invalid --method ci --bearer-token-file token",
        &format!("mirror compare consul spine.invalid --old-token-file token {local}"),
        &format!("connect envoy --sidecar-for web --bootstrap --agent-addr spine.invalid:8500 {local}"),
    ] {
        user.fails(line, 2, "in plain text");
    }
    user.succeeds("context add lab --addr http://spine.invalid --token-file token");
}

#[test]
fn commands_in_consuls_form_take_its_token_if_they_have_no_other() {
    let user = User::new();
    let server = user.serves();
    let host = server.host;
    let list = format!("acl token list --addr {host}");
    fs::write(user.file("right"), TOKEN).unwrap();
    user.succeeds(&format!("CONSUL_HTTP_TOKEN={TOKEN} {list}"));
    user.succeeds(&format!("CONSUL_HTTP_TOKEN=wrong CONSUL_HTTP_TOKEN_FILE=right {list}"));
    user.fails(&format!("CONSUL_HTTP_TOKEN={TOKEN} kv put a 1 --addr {host}"), 4, "no credential");

    user.succeeds(&format!("context add prod --addr {host} --token {TOKEN}"));
    let said = user.succeeds(&format!("CONSUL_HTTP_TOKEN=wrong {list}"));
    assert!(said.err.contains("CONSUL_HTTP_TOKEN_FILE aren't used"), "{said:?}");
}

#[test]
fn a_mistyped_command_gets_a_hint() {
    let user = User::new();
    user.fails("kv gte a", 2, "did you mean `get`?");
    user.fails("backup", 2, "spine snapshot save");
}

#[test]
fn contexts_are_listed_chosen_and_removed() {
    let user = User::new();
    let [a, b] = [own_host(), own_host()];
    user.fails("context env", 3, "no context is in use");
    let add = format!("context add a --addr {a} --token {TOKEN}");
    user.succeeds(&add);
    user.succeeds(&add);
    user.fails(&format!("context add a --addr {b}"), 4, "the context a exists");
    assert!(user.succeeds(&format!("context add b --addr {a},{b}")).out.contains("spine context use b"));
    let directory = user.file(".config/spine/contexts/a");
    assert_eq!(
        [&directory, &directory.join("context.env"), &directory.join("token")].map(|path| mode(path)),
        [0o700, 0o600, 0o600]
    );
    let listed = format!("NAME  CURRENT  SERVERS\na     yes      {a}\nb     no       {a},{b}\n");
    assert_eq!(user.succeeds("context list").out, listed);
    for line in ["context show", "context env"] {
        let shown = user.succeeds(line).out;
        assert!(shown.contains(&a.to_string()) && !shown.contains(TOKEN), "{shown}");
    }
    assert!(!user.succeeds("context env").out.contains("export CONSUL"), "there is no URL for the token");
    user.fails("leave --context b", 2, "name the one that leaves");

    for name in ["../a", ".a", "none"] {
        user.fails(&format!("context add {name} --addr {a}"), 2, "the name of a context");
        user.fails(&format!("context remove {name}"), 2, "the name of a context");
    }
    user.fails("context add c --addr a:port", 2, "is not an address");
    user.fails(&format!("context add c --addr {a} --url a\nSPINE_ADDR=b"), 2, "control character");
    user.fails("context add c --token x", 2, "--addr");
    user.fails("context add c", 2, "spine invite operator");
    user.fails("context use c", 3, "there is no context c");
    user.fails("context refresh", 2, "wasn't added by an invitation");

    // A damaged context stops neither a command that needs no server, nor one that names its servers.
    fs::write(directory.join("context.env"), "nonsense").unwrap();
    user.fails("kv get a", 2, "line 1 is not KEY=VALUE");
    user.fails(&format!("kv get a --addr {b}"), 1, "no server answers");
    user.succeeds("tls init");

    assert!(user.succeeds("context remove a").out.contains("none is current now"));
    assert!(!directory.exists());
    user.fails("context remove a", 3, "there is no context a");
    assert!(user.succeeds("SPINE_TOKEN=x context use b").err.contains("unset SPINE_TOKEN"));
    user.succeeds("context use none");
    user.fails("context show", 3, "no context is in use");
}

#[test]
fn a_token_file_is_read_as_editors_write_it() {
    let user = User::new();
    let server = user.serves();
    let put = format!("kv put a 1 --addr {} --token-file token", server.host);
    let write = |bytes: &[u8]| fs::write(user.file("token"), bytes).unwrap();
    write(format!("\u{feff}{TOKEN}\r\n").as_bytes());
    user.succeeds(&put);
    write(b"\r\n");
    user.fails(&put, 4, "no such token");
    write(&format!("\u{feff}{TOKEN}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    user.succeeds(&put);
    write(&TOKEN.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    user.fails(&put, 2, "line 1 isn't UTF-8");
}

#[test]
fn any_address_of_a_server_leads_to_its_native_api() {
    let user = User::new();
    let server = user.serves();
    let host = server.host;
    assert_eq!(user.succeeds(&format!("kv put a 1 --addr {host} --token {TOKEN}")).err, "");
    for port in [8500, 8501, 8300, 2379] {
        let said = user.succeeds(&format!("kv get a --addr {host}:{port}"));
        assert_eq!(said.err, format!("note: {host}:{port} is not the gRPC API; using {host}:8502\n"));
    }
    // A command that guesses nothing names the port.
    for (port, problem) in [(8500, "speaks HTTP"), (8300, "serves another API"), (2379, "serves another API")]
    {
        let said = user.fails(&format!("leave --addr {host}:{port}"), 2, problem);
        assert!(said.err.contains(&format!("{host}:8502")), "{said:?}");
    }
    user.fails(&format!("kv get a --addr https://{host}:8500"), 1, "it speaks no TLS there");
}

#[test]
fn the_ports_of_a_cluster_with_tls_say_what_is_missing() {
    let user = User::new();
    let server = user.founds();
    let host = server.host;
    for port in [8500, 8501, 8300, 2379] {
        let said = user.succeeds(&format!("kv put a 1 --addr {host}:{port}"));
        assert!(said.err.ends_with(&format!("using https://{host}:8502\n")), "{said:?}");
    }
    assert!(user.succeeds("members").out.contains(&format!("{host}:8501")));
    user.fails(&format!("leave --addr {host}:8501"), 1, "it speaks HTTPS and no gRPC");
    // The current context isn't used without its TLS.
    user.fails(&format!("leave --addr http://{host}:8501"), 2, "speaks only TLS");

    let stranger = User::new();
    stranger.fails(&format!("kv get a --addr {host}"), 4, "accepts only TLS; use a context");
    stranger.succeeds("tls init");
    let said = stranger.fails(&format!("kv get a --addr {host} --ca-file tls/ca.pem"), 1, "unknown CA");
    assert!(said.err.contains("spine context add"), "{said:?}");
}

#[test]
fn an_operator_joins_by_an_invitation_until_it_is_revoked() {
    let (founder, ada) = (User::new(), User::new());
    let server = founder.founds();
    let invited = founder.succeeds("invite operator");
    let invitation = invited.out.trim_end();
    assert!(invited.err.contains("global-management") && !invited.err.contains(invitation), "{invited:?}");
    assert!(
        !ada.fails(&format!("context add {invitation}"), 2, "give the context a name")
            .err
            .contains(invitation)
    );
    for add in
        [format!("context add prod {invitation}"), format!("SPINE_INVITATION={invitation} context add prod")]
    {
        assert!(ada.succeeds(&add).out.contains("you are the operator ada"));
    }
    ada.fails(&format!("context add again {invitation} --name bob"), 4, "used");
    ada.succeeds("kv put a 1");
    let issue = "grant issue --subject ci --write key:b --ttl 1h";
    assert!(ada.run(&format!("SPINE_AUTHORITY=other.key {issue}")).err.contains("other.key"));
    ada.succeeds(&format!("SPINE_AUTHORITY=other.key {issue} --context prod"));
    let grant = ada.succeeds(issue).out;
    let with_grant = format!("kv put b 1 --token {}", grant.trim_end());
    ada.succeeds(&with_grant);
    let host = server.host;
    let shown = ada.in_shell("echo $CONSUL_HTTP_ADDR $ETCDCTL_ENDPOINTS; test -s \"$ETCDCTL_CACERT\"");
    assert_eq!(shown, format!("https://{host}:8501 https://{host}:2379\n"));

    let trusted = || fs::read(ada.file(".config/spine/contexts/prod/ca.pem")).unwrap();
    let before = trusted();
    ada.succeeds("tls rotate");
    assert!(wait::until_true(PATIENCE, || ada.run("tls status").out.contains("none is under way")));
    ada.succeeds("context refresh");
    assert_ne!(trusted(), before);
    ada.succeeds("kv put a 2");

    // Another invitation doesn't overwrite the keys of a context.
    assert_eq!(founder.succeeds("invite operator --name bob --out bob").out, "");
    assert_eq!(mode(&founder.file("bob")), 0o600);
    fs::copy(founder.file("bob"), ada.file("bob")).unwrap();
    ada.fails("context add prod --invitation-file bob", 4, "the context prod exists");
    assert!(ada.succeeds("context add bob --invitation-file bob").out.contains("the operator bob"));

    founder.succeeds("identity revoke operator ada");
    let listed = founder.succeeds("identity list").out;
    assert!(listed.contains("ada   revoked") && listed.contains("bob   valid"), "{listed}");
    ada.fails("kv put a 3", 4, "token");
    ada.fails(&with_grant, 4, "");
    ada.fails("context refresh", 4, "revoked");
    founder.fails("identity revoke operator eve", 3, "eve");
    founder.fails("identity revoke server n1", 2, "spine members remove n1");

    // The link goes, and the server's identity stays.
    let identity = fs::canonicalize(founder.file(".config/spine/contexts/local")).unwrap();
    founder.succeeds("context remove local");
    assert!(identity.join("context.env").exists());
}

#[test]
fn invitations_are_listed_and_revoked_and_a_restore_names_the_void_ones() {
    let (founder, ada) = (User::new(), User::new());
    let _server = founder.founds();
    let invite = |line: &str| {
        let made: serde_json::Value =
            serde_json::from_str(&founder.succeeds(&format!("invite {line} -o json")).out).unwrap();
        ["id", "invitation"].map(|field| made[field].as_str().unwrap().to_owned())
    };
    let [hosts, for_hosts] = invite("host --name web* --ttl never --uses unlimited");
    let [revoked, for_operator] = invite("operator");
    let [open, _] = invite("server");
    ada.fails(&format!("context add prod {for_hosts}"), 4, "spine agent --join");
    founder.succeeds(&format!("invite revoke {revoked}"));
    ada.fails(&format!("context add prod {for_operator}"), 4, "revoked");
    assert_eq!(ada.succeeds("context list").out, "NAME  CURRENT  SERVERS\n");
    founder.fails("invite revoke 000000000000", 3, "invitation");
    founder.fails("invite host --uses 0", 2, "unlimited");
    founder.fails("invite host --ttl 0s", 2, "never");
    founder.fails("invite host --out .", 2, "no regular file");
    founder.fails("invite server --ttl never", 4, "");

    let listed = founder.succeeds("invite list").out;
    let listed = listed.split_whitespace().collect::<Vec<_>>().join(" ");
    for row in [format!("{hosts} host open web* 0 never"), format!("{revoked} operator revoked * 0 of 1")] {
        assert!(listed.contains(&row), "{listed}");
    }

    founder.succeeds("snapshot save saved");
    let said = founder.succeeds("snapshot restore saved --data-dir restored").err;
    assert!(said.contains(&open) && !said.contains(&hosts) && !said.contains(&revoked), "{said}");
}

#[test]
fn a_removed_server_is_known_to_have_the_keys_and_members_are_listed_without_a_leader() {
    let (founder, second) = (User::new(), User::new());
    let _first = founder.founds();
    let join = |name: &str, user: &User| {
        let (host, invitation) = (own_host(), founder.succeeds("invite server").out);
        user.start(host, &format!("join {invitation} --name {name} --data-dir data --advertise {host}"))
    };
    let (third, fourth) = (User::new(), User::new());
    let mut servers = [join("n2", &second), join("n3", &third), join("n4", &fourth)];
    let voters = || founder.run("members").out.matches(" votes ").count();
    assert!(wait::until_true(PATIENCE, || voters() >= 3));

    let removed = founder.succeeds("members remove n4").err;
    let advice = "known to n4; replace them: spine rotate";
    assert!(removed.contains(advice), "{removed}");
    // The leader records the removal a moment after the member has lost its vote.
    assert!(wait::until_true(PATIENCE, || founder.succeeds("tls status").err == removed));
    let unchanged = founder.succeeds("seal rotate").err;
    assert!(unchanged.contains("known to n4; replace it: spine rotate"), "{unchanged}");
    let early = founder.succeeds("tls rotate").err;
    assert!(early.contains(advice), "{early}");

    assert!(wait::until_true(PATIENCE, || voters() == 3));
    for server in &mut servers {
        server.process.kill().unwrap();
    }
    let is_stale =
        |said: Said| said.code == 0 && said.err.contains("may be stale") && said.out.contains("n3");
    assert!(wait::until_true(PATIENCE, || is_stale(founder.run("members --timeout 2s"))));
}
