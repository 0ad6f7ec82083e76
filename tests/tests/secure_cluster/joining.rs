//! Ways in which an agent finds its cluster, and its refusals.

use std::{fs, os::unix::fs::MetadataExt};

use spine_tests::namespace;

use crate::{
    setup::PATIENT,
    site::{HOST, Site},
};

#[test]
fn an_agent_waits_for_a_server_and_ends_at_a_refusal() {
    namespace::sealed("joining::an_agent_waits_for_a_server_and_ends_at_a_refusal", || {
        let mut site = Site::new();
        site.found("n1", "");
        let [invitation, of_server] = ["host", "server"].map(|role| site.invite("n1", role, ""));
        let secret = &invitation["spine1-host-".len()..invitation.find('@').unwrap()];
        for (line, problem) in [
            (of_server.as_str(), "`spine join` takes"),
            (&invitation[3..], "cut or mistyped"),
            (&invitation[..invitation.find('@').unwrap()], "cut or mistyped"),
        ] {
            let said = site.ends_with(2, HOST, &format!("spine agent --join {line}"));
            assert!(said.contains(problem) && !said.contains(secret), "{said}");
        }
        let help = site.must(HOST, &format!("SPINE_AGENT_JOIN={invitation} spine agent --help"));
        assert!(!help.contains(secret));

        // It ends at a signal while it waits.
        site.stop("n1");
        let waits = "the agent waits for a server that takes its invitation";
        site.start(HOST, &format!("SPINE_JOIN={invitation} spine agent"));
        site.until_logged(HOST, waits);
        site.stop(HOST);
        site.start(HOST, &format!("spine agent --log-level trace --join {invitation}"));
        site.until_logged(HOST, waits);
        site.start("n1", &format!("spine init {PATIENT}"));
        site.until_logged(HOST, "this host is registered");
        let token = fs::read_to_string(site.identity_file(HOST, "token")).unwrap();
        assert!(!site.log(HOST).contains(secret) && !site.log(HOST).contains(token.trim()));

        let used = site.ends_with(4, "n3", &format!("spine agent --join {invitation}"));
        assert!(used.contains("used"), "{used}");
        site.stop(HOST);
        site.found("n2", "");
        let foreign = site.invite("n2", "host", "");
        let said = site.ends_with(4, HOST, &format!("spine agent --join {foreign}"));
        assert!(said.contains("of another cluster"), "{said}");

        // It may be of the host's cluster after a rotation of the CA, and no server is there to tell.
        site.stop("n1");
        site.start(HOST, &format!("spine agent --join {foreign}"));
        site.until_logged(HOST, "agent of web7 · waits for a server");
    });
}

#[test]
fn a_refused_token_beside_an_invitation_is_named() {
    namespace::sealed("joining::a_refused_token_beside_an_invitation_is_named", || {
        let mut site = Site::new();
        site.found("n1", "");
        let invitation = site.invite("n1", "host", "");
        site.must(HOST, &format!("spine agent --join {invitation} --setup-only"));
        // An agent whose first answer is late keeps running, so the first start is repeated.
        let first_start = "rm -f /var/lib/spine-agent/node-id; ! timeout 10 spine agent --token nope";
        site.until_printed(HOST, first_start, "error: the cluster refuses this host: ACL not found");

        site.start(HOST, "SPINE_TOKEN=nope spine agent");
        site.until_printed(HOST, "curl localhost:8500/readyz", "takes the place of the invitation's");
        assert!(site.must(HOST, "curl -i localhost:8500/readyz").contains("503 Service Unavailable"));
        assert!(!site.log(HOST).contains("is renewed"));
        site.stop(HOST);

        site.start_agent("");
        site.must(HOST, "curl -f localhost:8500/readyz");
    });
}

#[test]
fn a_host_keeps_its_identity_until_it_is_revoked() {
    namespace::sealed("joining::a_host_keeps_its_identity_until_it_is_revoked", || {
        let mut site = Site::new();
        site.found("n1", "");
        let invitation = site.invite("n1", "host", "");
        // As systemd leaves the directory for the agent's user, and as an editor of Windows saves the file.
        site.must(HOST, "install -d -o 61000 /var/lib/spine-agent");
        site.must(HOST, &format!(r"printf '\xef\xbb\xbf%s\r\n' {invitation} > invitation"));
        for _ in 0..2 {
            site.must(HOST, "spine agent --invitation-file invitation --setup-only");
        }
        for file in ["", "key.pem", "token"] {
            let file = fs::metadata(site.identity_file(HOST, file)).unwrap();
            assert_eq!((file.uid(), file.mode() & 0o077), (61_000, 0));
        }

        // Programs don't get the host's token, which may remove the node.
        site.start_agent("");
        let removal = r#"curl -X PUT localhost:8500/v1/catalog/deregister -d '{"Node": "web7"}'"#;
        for command in [removal, "curl -X PUT localhost:8500/v1/agent/leave"] {
            let said = site.must(HOST, command);
            assert!(said.contains("anonymous token lacks permission 'node:write'"), "{said}");
        }
        // Nor does that token govern identities.
        for command in [
            "invite host",
            "invite list",
            "invite revoke 0123456789ab",
            "identity list",
            "identity revoke host web7",
            "tls rotate",
        ] {
            let command = format!("spine {command} --token-file /var/lib/spine-agent/identity/token");
            site.until_printed(HOST, &format!("! {command}"), "no rule of the credential allows the access");
        }
        let token = "token=$(cat /var/lib/spine-agent/identity/token)";
        site.must(HOST, &format!("curl -f -X PUT localhost:8500/v1/agent/leave?{token} && wait $!"));
        assert!(!site.must("n1", "spine nodes").contains(HOST));

        let renamed = site.ends_with(2, HOST, "spine agent --name web8");
        assert!(renamed.contains("has joined as web7") && renamed.contains("new invitation"), "{renamed}");
        site.must(HOST, "hostname web8; rm invitation");
        site.start_agent("--invitation-file invitation --lease 3s");
        assert!(site.log(HOST).contains("this machine is called web8, and its node stays web7"));
        assert!(site.must("n1", "spine nodes").contains(HOST));

        site.must("n1", "spine identity revoke host web7");
        site.until_printed(HOST, "curl localhost:8500/readyz", "revoked");
        assert!(site.must(HOST, "curl -i localhost:8500/readyz").contains("503 Service Unavailable"));
        assert_eq!(site.log(HOST).matches("refuses the identity of this host").count(), 1);

        site.stop(HOST);
        site.must(HOST, "rm -r /var/lib/spine-agent/identity");
        let again = site.invite("n1", "host", "--name web7 --replace");
        site.start_agent(&format!("--join {again}"));
        site.must(HOST, "curl -f localhost:8500/readyz");
    });
}

#[test]
fn any_default_port_of_a_server_is_enough_and_tls_stays_tls() {
    namespace::sealed("joining::any_default_port_of_a_server_is_enough_and_tls_stays_tls", || {
        let mut site = Site::new();
        site.found("n1", "");
        let invitation = site.invite("n1", "host", "");
        site.must(HOST, &format!("spine agent --join {invitation} --setup-only"));
        for address in ["10.0.0.1", "10.0.0.1:8300", "http://10.0.0.1:8500", "10.0.0.1:8501", "10.0.0.1:8502"]
        {
            site.start_agent(&format!("--join {address}"));
            site.stop(HOST);
        }

        let plain = "--http-addr 10.0.0.2:8500 --grpc-addr 10.0.0.2:8502 --peer-addr 10.0.0.2:8300";
        site.start("n2", &format!("spine serve --governance open --data-dir data {plain}"));
        site.until_logged("n2", "· ready");
        site.start(HOST, "spine agent --data-dir other --join https://10.0.0.2");
        site.until_logged(HOST, "no server answers; --join takes");
        site.stop(HOST);
        // Only the server speaks plain text, when it refuses a handshake.
        let plain = site.capture().plain_text();
        let is_refusal =
            |text: &String| text.starts_with("10.0.0.2:8500 to") && text.contains("400 Bad Request");
        assert!(plain.iter().all(is_refusal), "{plain:#?}");
        for address in ["10.0.0.2", "10.0.0.2:8300", "10.0.0.2:8501", "10.0.0.2:8502"] {
            site.start_agent(&format!("--data-dir other --join {address}"));
            site.stop(HOST);
        }

        // The port that was found is remembered. Without an identity, the agent says what it lacks.
        site.start_agent("--data-dir other --join 10.0.0.2:8502");
        assert!(!site.log(HOST).contains("another port"));
        site.stop(HOST);
        site.start(HOST, "spine agent --data-dir third --join 10.0.0.1");
        site.until_logged(HOST, "join with an invitation of its cluster, or name its CA with --tls-ca");
    });
}

#[test]
fn a_client_of_an_agent_never_goes_to_a_server_in_plain_text() {
    namespace::sealed("joining::a_client_of_an_agent_never_goes_to_a_server_in_plain_text", || {
        let mut site = Site::new();
        site.found("n1", "");
        let invitation = site.invite("n1", "host", "");
        site.start(HOST, &format!("spine agent --join {invitation}"));
        site.must("n1", "spine app web --out token");
        let as_web = format!("SPINE_TOKEN_FILE={}/token spine", site.home("n1"));
        site.until_printed(HOST, &format!("{as_web} service register web --id web --port 80"), "registered");
        let bootstrap = site.must(HOST, &format!("{as_web} connect envoy --sidecar-for web --bootstrap"));
        assert!(bootstrap.contains("127.0.0.1") && !bootstrap.contains("10.0.0.1"), "{bootstrap}");
        site.add_servers("");
        // The agent's server asks the others.
        site.must("n1", r#"spine policy write doctor --rules 'operator = "read"'"#);
        site.must("n1", "spine token write --policy doctor --policy app-web --out doctor");
        let doctor = format!("SPINE_TOKEN_FILE={}/doctor spine doctor", site.home("n1"));
        site.until_printed(HOST, &format!("{doctor} --all"), "all reach each other");
        let said = site.must(HOST, &format!("{as_web} connect status && {doctor}"));
        // That token may not read the credentials in use, or the keys in which a sync keeps its status.
        assert!(
            said.contains("not on every server: credentials, sync\n") && said.matches("unknown").count() == 1,
            "{said}"
        );
        site.must(HOST, &format!("{as_web} split web v1=100 --protocol http --wait"));

        site.must("n1", "spine app db --out db.token");
        site.must(
            HOST,
            &format!("spine service register db --port 81 --token-file {}/db.token", site.home("n1")),
        );
        site.says(0, "n1", "spine identity revoke host web7", "warning: db will have no healthy instance");
    });
}

#[test]
fn a_refused_join_leaves_the_servers_data_as_they_are() {
    namespace::sealed("joining::a_refused_join_leaves_the_servers_data_as_they_are", || {
        let mut site = Site::new();
        site.found("n1", "");
        site.add_servers("");
        site.stop("n2");
        let listing = "find .local/state/spine/server -printf '%p\\n' -type f -exec md5sum {} + | sort";
        let before = site.must("n2", listing);
        let invitation = site.invite("n1", "server", "");
        site.says(4, "n2", &format!("spine join {invitation} --replace-data"), "is in use");
        assert_eq!(site.must("n2", listing), before);
        site.says(2, "n2", "spine serve --data-dir empty", "run `spine join` with an invitation");

        let invitation = site.invite("n1", "server", "--name n2 --replace");
        site.start("n2", &format!("spine join {invitation} --replace-data"));
        site.until_logged("n2", "· ready");
    });
}
