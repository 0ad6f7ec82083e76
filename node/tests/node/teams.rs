//! Teams, as their members and an administrator use them.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{fs, time::Duration};

use serde_json::Value;
use spine_testbed::wait;

use crate::support::user::{Server, User};

/// Founder of a cluster, `ada` of the team `pay`, and `bob` of the team `photo`.
fn two_teams() -> ([User; 3], Server) {
    let [founder, ada, bob] = [(); 3].map(|()| User::new());
    let server = founder.founds();
    founder.succeeds("team write pay --service bank --service tax-* --quota 100KiB");
    founder.succeeds("team write photo --service photo");
    for (member, name, team) in [(&ada, "ada", "pay"), (&bob, "bob", "photo")] {
        let invitation = founder.succeeds(&format!("invite operator --name {name} --team {team}")).out;
        member.succeeds(&format!("context add prod {}", invitation.trim_end()));
    }
    ([founder, ada, bob], server)
}

fn json(user: &User, line: &str) -> Value {
    serde_json::from_str(&user.succeeds(&format!("{line} -o json")).out).unwrap()
}

#[test]
fn members_give_tokens_within_their_team_and_see_no_others() {
    let ([founder, ada, bob], _server) = two_teams();
    ada.succeeds("app tax-worker --out worker.token");
    ada.succeeds("kv put tax-worker/a 1 --token-file worker.token");
    ada.fails("kv put bank/a 1 --token-file worker.token", 4, "bank/a");
    assert!(
        ada.succeeds("app tax-worker --prefix tax-worker/ --prefix bank/ --out worker.token")
            .out
            .contains("already")
    );
    ada.succeeds("kv put bank/a 1 --token-file worker.token");
    ada.fails("app tax-worker --out worker.token", 4, "would lose");
    ada.fails("app tax-worker --prefix photo/ --out other.token", 4, "photo/");
    ada.fails("app photo --out other.token", 4, "no team of yours");
    ada.fails("token write --team photo", 4, "no team");
    ada.fails("token write --policy team/pay", 4, "governance");
    ada.fails("token write --team pay --secret 9f1c2f60-0000-4000-8000-000000000001", 4, "governance");
    ada.fails("token write 9f1c2f60-0000-4000-8000-000000000001 --team pay", 4, "chooses");
    ada.fails("token write --team pay --token-file worker.token", 4, "governance");

    let listed = json(&ada, "token list");
    let [token] = &listed.as_array().unwrap()[..] else { panic!("{listed}") };
    let accessor = token["AccessorID"].as_str().unwrap();
    assert_eq!(json(&bob, "token list"), Value::Array(Vec::new()));
    bob.fails(&format!("token delete {accessor}"), 3, "no such token");
    assert_eq!(json(&bob, "team list").as_array().unwrap().len(), 1);
    assert_eq!(json(&ada, "team show pay")["Members"], serde_json::json!(["operator ada"]));

    let holders = founder.succeeds("can --who write key bank/").out;
    let has = |name| holders.contains(name);
    assert!(has("team ") && has("operator ada") && has("tax-worker") && !has("bob"), "{holders}");
    let left = founder.succeeds("identity revoke operator ada --yes").err;
    assert!(left.contains(accessor) && left.contains("belongs to the team pay"), "{left}");
    ada.succeeds("kv put bank/a 2 --token-file worker.token");
    founder.succeeds("team delete pay --yes");
    ada.fails("kv put bank/a 3 --token-file worker.token", 4, "no such token");
    assert_eq!(founder.succeeds("kv get bank/a").out.trim_end(), "2");
}

#[test]
fn a_member_does_the_work_of_its_team() {
    let ([_founder, ada, _bob], _server) = two_teams();
    fs::write(
        ada.file("set.hcl"),
        "key \"bank/limit\" { value = \"5\" }\nprepared-query \"bank\" { service { service = \"bank\" } }",
    )
    .unwrap();
    fs::write(ada.file("less.hcl"), "key \"bank/limit\" { value = \"6\" }").unwrap();
    for line in [
        "service register bank --id bank-1 --address 10.0.0.1 --port 80 --tag v1",
        "service register bank --id bank-2 --address 10.0.0.2 --port 80 --tag v2",
        "split bank v1=90 v2=10 --yes",
        "intention write photo bank --allow",
        "maint write bank-2 --yes",
        "secret put bank/db one",
        "secret rotate bank/db",
        "secret delete bank/db --version 1 --yes",
        "apply -f set.hcl --set pay/prod --prune --yes",
        "apply -f less.hcl --set pay/prod --prune --yes",
        "kv restore bank/ --revision 1 --allow-empty --yes",
        "connect status",
        "overview",
    ] {
        ada.succeeds(line);
    }
    ada.fails("secret get bank/db --version 1", 3, "no version 1");
    ada.fails("query show bank", 3, "no such query");
    ada.fails("service register bank --id photo-1 --port 80", 4, "write service \"photo\"");
}

#[test]
fn a_full_team_blocks_only_itself() {
    let ([founder, ada, bob], _server) = two_teams();
    let value = "x".repeat(48_000);
    ada.succeeds(&format!("kv put bank/a {value}"));
    ada.succeeds(&format!("kv put bank/b {value}"));
    ada.fails(&format!("kv put pay/c {value}"), 4, "the team pay uses 93.9 KiB of its 100.0 KiB");
    bob.succeeds(&format!("kv put photo/c {value}"));
    let overview = founder.run("overview").out;
    assert!(overview.contains("most of it for keys bank/") && overview.contains("photo uses"), "{overview}");
    assert!(!bob.run("overview").out.contains("pay uses"));
    assert!(founder.run("doctor").out.contains("pay uses"));
    founder.succeeds("team write pay --merge --quota 1MiB --add-service refunds");
    assert_eq!(json(&ada, "team show pay")["Services"], serde_json::json!(["bank", "tax-*", "refunds"]));
    ada.succeeds(&format!("kv put pay/c {value}"));
}

#[test]
fn histories_show_a_team_its_own_changes_and_the_reads_of_its_secrets() {
    let ([founder, ada, bob], _server) = two_teams();
    ada.succeeds("app bank --out bank.token");
    ada.succeeds("secret put bank/db one");
    bob.succeeds("kv put photo/a 1");
    founder.succeeds("kv put bank/a 1");
    ada.succeeds("kv put bank/b 1 --token-file bank.token");
    let sentence = "team pay (token application bank) set the key bank/b";
    assert!(ada.succeeds("kv history bank/").out.contains(sentence));
    let own = ada.succeeds("audit").out;
    assert!(own.contains(sentence) && own.contains("set the key bank/a") && !own.contains("photo"), "{own}");
    assert!(own.contains("operator ada set the token \"application bank\" (adds "), "{own}");
    ada.fails("audit verify", 4, "whole records");

    for _ in 0..3 {
        ada.succeeds("secret get bank/db --token-file bank.token");
    }
    let recorded = || {
        Some(ada.succeeds("audit --reads").out)
            .filter(|out| out.contains("read version 1 of the secret bank/db"))
    };
    let reads = wait::until(Duration::from_secs(30), recorded).unwrap();
    assert_eq!(reads.lines().count(), 2, "{reads}");
    assert!(!bob.succeeds("audit --reads").out.contains("bank"));

    founder.succeeds("team delete pay --yes");
    assert!(founder.succeeds("audit --key bank/b").out.contains(sentence));
    founder.succeeds("audit verify");
}

#[test]
fn files_define_teams() {
    let founder = User::new();
    let _server = founder.founds();
    let policy = "policy \"shared\" { rules = \"key_prefix \\\"shared/\\\" { policy = \\\"read\\\" }\" }\n";
    let team =
        "team \"pay\" {\n  services = [\"bank\"]\n  policies = [\"shared\"]\n  quota = \"1.5MiB\"\n}\n";
    fs::write(founder.file("teams.hcl"), [team, policy].concat()).unwrap();
    founder.succeeds("apply -f teams.hcl --set teams --prune --yes");
    founder.succeeds("apply -f teams.hcl --set teams --prune --diff");
    assert_eq!(json(&founder, "team show pay")["Quota"], "1536KiB");

    // The text of the generated policy has the rules that the team has.
    fs::write(founder.file("copy.hcl"), json(&founder, "policy show team/pay")["Rules"].as_str().unwrap())
        .unwrap();
    founder.succeeds("policy write copy copy.hcl");
    let rules = ["team/pay", "copy"].map(|policy| {
        let token = founder.succeeds(&format!("token write --policy {policy}")).out;
        json(&founder, &format!("whoami --token {}", token.trim_end()))["rules"].clone()
    });
    assert_eq!(rules[0], rules[1]);

    fs::write(founder.file("none.hcl"), "key \"a\" { value = \"1\" }").unwrap();
    founder.succeeds("apply -f none.hcl --set teams --prune --yes");
    founder.fails("team show pay", 3, "no such team");
}
