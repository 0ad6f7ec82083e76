//! Who has a right, and what the signer of a grant can do without an administrator.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::fs;

use serde_json::Value;

use crate::support::user::{Server, User};

/// Founder of a cluster, and the operator `ada`, who may write the keys below `pay/`.
fn founder_and_member() -> (User, User, Server) {
    let (founder, ada) = (User::new(), User::new());
    let server = founder.founds();
    write_policy(&founder, "team-pay", r#"key_prefix "pay/" { policy = "write" }"#);
    let invitation = founder.succeeds("invite operator --name ada --policy team-pay").out;
    ada.succeeds(&format!("context add prod {}", invitation.trim_end()));
    (founder, ada, server)
}

fn write_policy(user: &User, name: &str, rules: &str) {
    fs::write(user.file("rules.hcl"), rules).unwrap();
    user.succeeds(&format!("policy write {name} rules.hcl"));
}

fn who_can(user: &User, question: &str) -> Vec<Value> {
    serde_json::from_str(&user.succeeds(&format!("can --who {question} -o json")).out).unwrap()
}

#[test]
fn a_signer_revokes_its_own_grants_and_no_others() {
    let (founder, ada, _server) = founder_and_member();
    founder.succeeds("governance init --out team");
    founder.succeeds("authority add team --key team/root.pub --write key:pay/");
    fs::create_dir(ada.file("team")).unwrap();
    fs::copy(founder.file("team/root.key"), ada.file("team/root.key")).unwrap();
    for (name, signer) in [("own", ""), ("teams", " --authority team/root.key"), ("kept", "")] {
        ada.succeeds(&format!(
            "grant issue --subject ci --write key:pay/ --ttl 1h --out {name}.grant{signer}"
        ));
        ada.succeeds(&format!("kv put pay/a 1 --token-file {name}.grant"));
    }

    ada.fails("grant revoke --file teams.grant", 4, "governance");
    ada.fails("grant revoke --file own.grant --authority team/root.key", 4, "governance");
    ada.succeeds("grant revoke --file own.grant");
    ada.succeeds("grant revoke --file teams.grant --authority team/root.key");
    for name in ["own", "teams"] {
        ada.fails(&format!("kv put pay/a 2 --token-file {name}.grant"), 4, "revoked");
    }
    ada.succeeds("kv put pay/a 2 --token-file kept.grant");
    assert_eq!(founder.succeeds("grant list").out.lines().skip(1).count(), 1);
}

#[test]
fn an_operator_signs_only_its_own_rights_and_lists_show_those() {
    let (founder, ada, server) = founder_and_member();
    for right in ["key:photo/", "key:pay*", "governance"] {
        ada.fails(
            &format!("grant issue --subject ci --write {right} --ttl 1h"),
            4,
            "you don't have the right",
        );
    }
    let listed = founder.succeeds("authority list").out;
    let row = listed.lines().find(|line| line.contains("ada")).unwrap();
    assert!(row.ends_with("valid  write key prefix \"pay/\""), "{listed}");

    drop(server);
    ada.succeeds("grant issue --subject ci --write key:photo/ --ttl 1h");
}

#[test]
fn each_holder_of_a_right_is_listed_and_real_requests_agree() {
    let (founder, ada, _server) = founder_and_member();
    let policies = [
        ("all", r#"key_prefix "pa" { policy = "write" }"#),
        ("part", r#"key_prefix "pay/" { policy = "write" } key "pay/bank" { policy = "deny" }"#),
        ("reader", r#"key_prefix "pay/" { policy = "read" }"#),
        ("giver", r#"acl = "write""#),
    ];
    for (name, rules) in policies {
        write_policy(&founder, name, rules);
        founder.succeeds(&format!("token write --policy {name} --description {name} --out {name}.token"));
    }
    founder.succeeds("invite operator --name bob --policy part");
    let shown = |row: &Value| {
        format!("{} {} {} {}", row["kind"], row["name"], row["has"], row["can_give"]).replace('"', "")
    };
    let rows: Vec<_> = who_can(&founder, "write key pay/").iter().map(shown).collect();
    for wanted in [
        "authority grants of operator ada all false",
        "invitation for operator bob some false",
        "person operator ada all false",
        "server n1 all true",
        "token all all false",
        "token giver none true",
        "token part some false",
    ] {
        assert!(rows.iter().any(|row| row == wanted), "{wanted}: {rows:#?}");
    }

    for key in ["pay/a", "pay/bank", "park"] {
        let holders = who_can(&founder, &format!("write key {key}"));
        for (name, _) in policies {
            let is_listed = holders.iter().any(|row| row["name"] == name && row["has"] == "all");
            assert_eq!(
                founder.run(&format!("kv put {key} 1 --token-file {name}.token")).code == 0,
                is_listed,
                "{name} {key}"
            );
        }
    }
    assert_eq!(who_can(&founder, "read service photo")[0]["kind"], "everybody");
    ada.fails("can --who write key pay/", 4, "read governance");
}
