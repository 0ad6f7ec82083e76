//! `spine rotate` and `spine restore`: the recovery file and any backup are enough.

use spine_tests::namespace;

use crate::{
    setup::PATIENT,
    site::{HOST, LAPTOP, SERVERS, Site},
};

#[test]
fn the_newest_file_restores_a_backup_from_before_two_rotations() {
    namespace::sealed("restoring::the_newest_file_restores_a_backup_from_before_two_rotations", || {
        let mut site = Site::with_servers("writes", "");
        let laptop = site.home(LAPTOP);
        site.must("n1", &format!("mv spine-recovery.txt {laptop}/first"));
        site.add_host();
        site.must(LAPTOP, &format!("spine app shop --out {}/token", site.home(HOST)));
        site.must(LAPTOP, "spine secret put shop/password hunter2 && spine snapshot save early");

        let repair = |file: &str| {
            let grant =
                format!("spine grant issue --authority {file} --subject repair --write key:x --ttl 1h");
            format!("spine kv put x 1 --token $({grant} 2> /dev/null)")
        };
        site.must(LAPTOP, &repair("first"));

        site.says(0, LAPTOP, "spine rotate", "a new CA, number 2");
        site.must(LAPTOP, "spine snapshot save between");
        let replace = "spine rotate --new-recovery-file second --recovery-file first --yes";
        site.says(4, LAPTOP, &replace.replace("second", "first"), "name another file");
        site.says(0, LAPTOP, replace, "a new CA, number 3");
        site.says(0, LAPTOP, replace, "nothing was replaced now");
        site.must(LAPTOP, &repair("second"));
        site.ends_with(4, LAPTOP, &repair("first"));
        site.says(0, LAPTOP, "spine secret get shop/password", "hunter2");
        site.must(LAPTOP, "spine kv put later yes && spine snapshot save late");
        for backup in ["early", "between", "late"] {
            site.says(
                0,
                LAPTOP,
                &format!("spine restore {backup} --recovery-file second --check"),
                "restores",
            );
        }
        site.says(4, LAPTOP, "spine restore late --recovery-file first --check", "another recovery key");

        // The host knows only the newest CA, and the backup only the first.
        site.stop(HOST);
        site.start_agent("");
        let restore = format!("spine restore {laptop}/early --recovery-file {laptop}/second {PATIENT}");
        site.lose("n1");
        site.until_printed("n2", "spine kv put quorum yes", "written");
        site.says(4, "n1", &restore, "still serves at n2");
        site.lose("n2");
        site.lose("n3");
        site.start("n1", &restore);
        site.until_logged("n1", "· ready");
        site.add_servers("");
        site.until_printed(LAPTOP, "spine secret get shop/password", "hunter2");
        assert!(!site.must(LAPTOP, "spine kv list").contains("later"));
        let register = r#"curl -f -X PUT localhost:8500/v1/agent/service/register?token=$(cat token) -d '{"Name": "shop"}'"#;
        site.until_printed(HOST, register, "");
        site.until_printed(LAPTOP, "spine service list shop", "passing");
        site.says(
            0,
            LAPTOP,
            "spine snapshot save again && spine restore again --recovery-file second --check",
            "restores",
        );
        site.assert_no_plain_text();
    });
}

#[test]
fn a_rotation_needs_all_servers_and_shuts_out_a_removed_one() {
    let test = "restoring::a_rotation_needs_all_servers_and_shuts_out_a_removed_one";
    namespace::sealed(test, || {
        let mut site = Site::with_servers("writes", "--backup-to ~/backups");
        site.must(LAPTOP, "spine secret put shop/password hunter2");
        site.stop("n3");
        site.until_printed(LAPTOP, "spine members", "failed");
        site.says(4, LAPTOP, "spine rotate", "these don't answer: n3");
        site.start("n3", &format!("spine serve {PATIENT}"));
        site.until_logged("n3", "· ready");
        // The command ends at its second line, because nobody reads that.
        site.until_printed(LAPTOP, "spine rotate 2>&1 | head -1", "1/3");
        site.says(0, LAPTOP, "spine rotate", "a backup with the new keys is written");

        site.stop("n3");
        site.until_printed(LAPTOP, "spine members remove n3", "");
        site.until_printed(LAPTOP, "spine doctor; true", "spine rotate");
        let [roots, removed] = [("n1", "ca.pem"), ("n3", "certificate.pem")]
            .map(|(server, name)| site.identity_file(server, name).display().to_string());
        let verify = format!("openssl verify -CAfile {roots} -untrusted {removed} {removed}");
        site.must(LAPTOP, &verify);
        site.says(0, LAPTOP, "spine rotate", "a removed server still knows what it has read");
        assert!(!site.run(LAPTOP, "spine doctor").0.join("\n").contains("spine rotate"));

        site.until_printed(LAPTOP, &format!("! {verify}"), "verification failed");

        // The new key was durable.
        for server in &SERVERS[..2] {
            site.stop(server);
        }
        for server in &SERVERS[..2] {
            site.start(server, &format!("spine serve {PATIENT}"));
        }
        site.until_printed(LAPTOP, "spine secret get shop/password", "hunter2");
    });
}

#[test]
fn each_server_without_a_destination_keeps_backups_that_undo_a_mistake() {
    namespace::sealed(
        "restoring::each_server_without_a_destination_keeps_backups_that_undo_a_mistake",
        || {
            let mut site = Site::with_servers("writes", "");
            site.must(LAPTOP, "spine kv put app/color blue");
            // Otherwise the next backup is an hour away.
            site.says(0, LAPTOP, "spine rotate", "a backup with the new keys is written");
            site.until_printed(LAPTOP, "spine doctor; true", "none is off the servers' machines");
            let restores = SERVERS.map(|server| {
                let folder = site.identity_file(server, "ca.pem").parent().unwrap().with_file_name("backups");
                let restore = format!("spine kv restore app/ --yes --from {}", folder.display());
                site.says(2, server, &restore, "name one of its backups");
                let newest = format!(
                    "spine kv restore app/ --yes --from $(ls {}/*.snapshot | tail -1)",
                    folder.display()
                );
                // It fails until this server has a backup with the key.
                site.until_printed(server, &newest, "");
                (server, newest)
            });
            for (server, restore) in restores {
                site.must(LAPTOP, "spine kv delete --prefix app/");
                site.says(0, server, &restore, "1 created");
            }
        },
    );
}

#[test]
fn nobody_follows_a_copy_that_is_restored_beside_the_original() {
    namespace::sealed("restoring::nobody_follows_a_copy_that_is_restored_beside_the_original", || {
        let mut site = Site::new();
        site.found("n1", "");
        let invitation = site.invite("n1", "operator", "");
        site.must(LAPTOP, &format!("spine context add prod {invitation}"));
        site.must("n1", "spine kv put color blue && spine snapshot save backup");
        let first = site.home("n1");
        let restore = format!("spine restore {first}/backup --recovery-file {first}/spine-recovery.txt");
        site.start("n2", &format!("{restore} --beside-original"));
        site.until_logged("n2", "· ready");
        site.says(0, "n2", "spine kv get color", "blue");
        site.stop("n1");
        assert_ne!(site.run(LAPTOP, "spine context refresh --addr 10.0.0.2").1, 0);
        site.says(4, "n1", &restore, "--replace-data");
    });
}
