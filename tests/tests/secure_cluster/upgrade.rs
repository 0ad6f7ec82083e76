//! Upgrade of a cluster that the previous release has set up. All that it wrote still works: the servers'
//! identities, the agent's store, the operator's context, invitations, backups and the recovery file. Until the
//! upgrade is final, the previous release reads what this one writes.

use spine_core::RULES_KNOWN;
use spine_tests::{
    namespace,
    release::{self, Release},
};

use crate::{
    setup::PATIENT,
    site::{HOST, LAPTOP, SERVERS, Site, address},
};

#[test]
fn a_cluster_of_the_previous_release_is_upgraded_and_restored() {
    let release = release::previous();
    // A first call builds it, for which cargo needs the network.
    release.binary();
    namespace::sealed("upgrade::a_cluster_of_the_previous_release_is_upgraded_and_restored", || {
        let (mut site, grant) = upgrade_and_lose_the_servers(&release);
        let options = format!("--recovery-file spine-recovery.txt --admit-later-hosts {PATIENT}");
        site.start("n1", &format!("spine restore old.snapshot {options}"));
        site.until_logged("n1", "· ready");
        site.add_servers("");
        must_serve(&mut site, &grant);
        site.assert_no_plain_text();
    });
}

#[test]
fn the_previous_release_reads_the_files_of_killed_servers_and_agents() {
    let release = release::previous();
    release.binary();
    namespace::sealed("upgrade::the_previous_release_reads_the_files_of_killed_servers_and_agents", || {
        let mut site = Site::new();
        for machine in SERVERS.into_iter().chain([HOST]) {
            downgrade(&mut site, machine, &release);
        }
        site.set_up("all", "");
        let grant = site.grant("--write service:checkout --write key:app/ --read node:web7");
        let invitation = site.invite(LAPTOP, "host", "");
        site.start_agent(&format!("--join {invitation}"));
        let restart_all = |site: &mut Site, end: fn(&mut Site, &str), switch: &dyn Fn(&mut Site, &str)| {
            for machine in [HOST].into_iter().chain(SERVERS) {
                end(site, machine);
                switch(site, machine);
            }
            for server in SERVERS {
                site.start(server, &format!("spine serve --data-dir /var/lib/spine {PATIENT}"));
            }
            for server in SERVERS {
                site.until_logged(server, "· ready");
            }
            site.start_agent("");
        };
        restart_all(&mut site, Site::stop, &upgrade);

        // Servers at rest write a checkpoint after these 10 MB. The later writes are only in the log.
        site.must(
            LAPTOP,
            "printf '%0500000d' 7 > large; for n in {1..20}; do spine kv put app/$n --file large; done",
        );
        for server in SERVERS {
            site.until_logged(server, "checkpoint written");
        }
        site.must(LAPTOP, "spine kv put app/color blue");
        let agent = |path: &str| format!("curl -f 'localhost:8500/v1/agent/{path}?token={grant}'");
        for id in ["kept", "removed"] {
            let body = format!(r#"{{"Name": "checkout", "ID": "{id}"}}"#);
            site.must(HOST, &format!("{} -X PUT -d '{body}'", agent("service/register")));
        }
        must_serve(&mut site, &grant);
        site.must(HOST, &format!("{} -X PUT", agent("service/deregister/removed")));

        restart_all(&mut site, Site::kill, &|site, machine| downgrade(site, machine, &release));
        must_serve(&mut site, &grant);
        site.must(LAPTOP, "[ $(spine kv get app/20) = $(cat large) ]");
        let services = site.says(0, HOST, &agent("services"), r#""ID":"kept""#);
        assert!(!services.contains("removed"), "{services}");
        // Either release would go on without a file that it can't read.
        for log in SERVERS.into_iter().chain([HOST]).map(|machine| site.log(machine)) {
            let complaints = ["failed its verification", "a file is ignored", "can't read the store"];
            assert!(!complaints.iter().any(|complaint| log.contains(complaint)), "{log}");
        }
    });
}

#[test]
fn the_default_mode_of_the_previous_release_closes_the_keys_unless_it_is_chosen() {
    let release = release::named("0.7.0");
    release.binary();
    let test = "upgrade::the_default_mode_of_the_previous_release_closes_the_keys_unless_it_is_chosen";
    namespace::sealed(test, || {
        let mut site = Site::new();
        let read = "curl -f localhost:8500/v1/kv/app/color";
        let choices = [("", "true"), ("", "spine governance mode writes"), ("--governance writes", "true")];
        for (server, (option, command)) in SERVERS.into_iter().zip(choices) {
            downgrade(&mut site, server, &release);
            site.found(server, "");
            site.must(server, "spine kv put app/color blue");
            site.stop(server);
            upgrade(&mut site, server);
            site.start(
                server,
                &format!("spine serve --data-dir /var/lib/spine --etcd-addr 127.0.0.1:2379 {option}"),
            );
            site.until_logged(server, "· ready");
            // Lookups will stay public, unlike the defaults of a service.
            site.must(server, "curl -f localhost:8500/v1/discovery-chain/web");
            site.must(server, "curl --interface 127.0.0.2 127.0.0.1:8500/v1/config/service-defaults/web");
            site.must(server, read);
            // The key `app/size`, by etcd's API.
            let range = r#"curl -f localhost:2379/v3/kv/range -d '{"key": "YXBwL3NpemU="}'"#;
            site.must(server, range);
            site.must(server, command);
            let is_chosen = (option, command) != choices[0];
            if is_chosen {
                site.until_printed(server, "spine policy list", "keep-mode-writes");
            }
            let status = site.must(server, "spine upgrade status");
            let reader = r#"a client without a valid credential at 127.0.0.1, which may not read key "app/color", read key "app/size""#;
            assert_eq!(
                ["keys need a right", reader, r#"127.0.0.2, which may not read service "web""#]
                    .map(|text| status.contains(text)),
                [!is_chosen; 3],
                "{status}"
            );

            assert_eq!(site.run(server, "spine doctor").0.concat().contains("keys need a right"), !is_chosen);

            site.must(server, "spine app pay --out pay.token");
            site.until_printed(server, "spine upgrade status", "final in");
            let finalized = site.must(server, "spine upgrade finalize");
            assert_eq!(finalized.contains(reader), !is_chosen, "{finalized}");
            assert_eq!(site.run(server, read).1, if is_chosen { 0 } else { 22 });
            site.says(0, server, "curl -f localhost:8500/v1/catalog/nodes", server);
            site.must(server, "spine app pay --out pay.token");
            assert_eq!(site.must(server, "spine policy show app-pay").contains(r#""services/""#), is_chosen);
        }
    });
}

#[test]
fn a_server_of_the_previous_release_passes_on_the_announcement_and_the_choice() {
    let release = release::named("0.7.0");
    release.binary();
    namespace::sealed(
        "upgrade::a_server_of_the_previous_release_passes_on_the_announcement_and_the_choice",
        || {
            let mut site = Site::new();
            for server in SERVERS {
                downgrade(&mut site, server, &release);
            }
            site.found("n1", "");
            site.add_servers("");
            site.stop("n3");
            upgrade(&mut site, "n3");
            site.start("n3", &format!("spine serve --data-dir /var/lib/spine {PATIENT}"));
            site.until_logged("n3", "· ready");

            let at_old = format!("--context local --addr {}:8502", address("n2"));
            site.until_printed("n3", &format!("spine upgrade status {at_old}"), "keys need a right");
            site.must("n3", &format!("spine governance mode writes {at_old}"));
            site.says(0, "n3", "spine policy list", "keep-mode-writes");
        },
    );
}

/// Release 0.5.0 has another kind of recovery file. CI leaves this out, because each release takes minutes to
/// build.
#[test]
fn recovery_files_of_older_releases_restore_and_are_replaced() {
    let release = release::named("0.5.0");
    // A first call builds it, for which cargo needs the network.
    release.binary();
    namespace::sealed("upgrade::recovery_files_of_older_releases_restore_and_are_replaced", || {
        let (mut site, grant) = upgrade_and_lose_the_servers(&release);
        site.must("n1", "spine snapshot restore old.snapshot --data-dir /var/lib/spine");
        site.must("n1", "mv spine-recovery.txt kept");
        site.found("n1", "--founding-secret-file kept");
        site.add_servers("");
        must_serve(&mut site, &grant);

        // One step gives the cluster a file that restores all of its backups.
        site.until_printed("n1", "spine upgrade finalize", "are in force");
        site.until_printed("n1", "spine doctor; true", "--new-recovery-file");
        site.must("n1", "spine rotate --new-recovery-file new --recovery-file kept --yes");
        site.must("n1", "spine snapshot save new.snapshot");
        for (backup, file) in [("old", "kept"), ("old", "new"), ("new", "new")] {
            site.must("n1", &format!("spine restore {backup}.snapshot --recovery-file {file} --check"));
        }
        must_serve(&mut site, &grant);
        site.assert_no_plain_text();
    });
}

/// Sets a cluster up with a release, and upgrades it. To the previous release it goes back once, and an older one needs
/// a full stop. Then the servers lose their data. Returns the machines, and the grant of the host's service.
fn upgrade_and_lose_the_servers(release: &Release) -> (Site, String) {
    let mut site = Site::new();
    for machine in SERVERS.into_iter().chain([HOST, LAPTOP]) {
        downgrade(&mut site, machine, release);
    }
    site.set_up("all", "");
    let grant = site.grant("--write service:checkout --write key:app/ --read node:web7");
    site.must(LAPTOP, "spine kv put app/color blue");
    site.must("n1", "spine snapshot save old.snapshot");
    let (host, operator) = (site.invite(LAPTOP, "host", ""), site.invite(LAPTOP, "operator", ""));
    site.start_agent(&format!("--join {host}"));
    let register = format!("localhost:8500/v1/agent/service/register?token={grant}");
    site.must(HOST, &format!(r#"curl -f -X PUT {register} -d '{{"Name": "checkout"}}'"#));

    let is_previous = release.version == release::previous().version;
    let restart_all = |site: &mut Site, switch: &dyn Fn(&mut Site, &str)| {
        for servers in SERVERS.chunks(if is_previous { 1 } else { SERVERS.len() }) {
            for server in servers {
                site.stop(server);
            }
            for server in servers {
                switch(site, server);
                site.start(server, &format!("spine serve --data-dir /var/lib/spine {PATIENT}"));
            }
            for server in servers {
                site.until_logged(server, "· ready");
            }
            must_serve(site, &grant);
        }
        site.stop(HOST);
        switch(site, HOST);
        site.start_agent("");
        switch(site, LAPTOP);
        must_serve(site, &grant);
    };
    let must_have_stored = |site: &mut Site| {
        let ask = |list| format!("curl -f localhost:8500/v1/agent/{list}?token={grant}");
        site.says(0, HOST, &ask("services"), r#""ID":"later""#);
        site.says(0, HOST, &ask("checks"), "_service_maintenance:later");
    };

    restart_all(&mut site, &upgrade);
    site.must(HOST, &format!(r#"curl -f -X PUT {register} -d '{{"Name": "checkout", "ID": "later"}}'"#));
    let drain = format!("localhost:8500/v1/agent/service/maintenance/later?enable=true&token={grant}");
    site.must(HOST, &format!("curl -f -X PUT '{drain}'"));
    if is_previous {
        restart_all(&mut site, &|site, machine| downgrade(site, machine, release));
        must_have_stored(&mut site);
    }
    restart_all(&mut site, &upgrade);
    must_have_stored(&mut site);
    site.until_printed(LAPTOP, "spine upgrade finalize", &format!("rules {RULES_KNOWN} are in force"));
    must_serve(&mut site, &grant);
    site.must(HOST, &format!("spine context add second {operator} --name bob"));
    site.must(HOST, "spine members --context second && rm -r ~/.config/spine");

    // The backup is older than the host, so only the agent's store has its service.
    for server in SERVERS {
        site.stop(server);
        site.must(server, "rm -r /var/lib/spine");
    }
    (site, grant)
}

fn must_serve(site: &mut Site, grant: &str) {
    site.until_printed(LAPTOP, "spine service list checkout", "passing");
    site.until_printed(LAPTOP, "spine kv get app/color", "blue");
    site.until_printed(HOST, &format!("spine kv get app/color --token {grant}"), "blue");
    assert_eq!(site.run(HOST, "curl -f localhost:8500/v1/kv/app/color").1, 22, "reads need a right");
}

/// Lets the command `spine` of a machine be this release.
fn upgrade(site: &mut Site, machine: &str) {
    let version = site.must(machine, "hash -r; spine --version");
    assert!(version.contains(env!("CARGO_PKG_VERSION")), "{version}");
}

/// Lets the command `spine` of a machine be an earlier release.
fn downgrade(site: &mut Site, machine: &str, release: &Release) {
    let binary = release.binary();
    let version = site.must(machine, &format!("hash -p '{}' spine; spine --version", binary.display()));
    assert!(version.contains(&release.version), "{version}");
}
