//! Operators who leave, and credentials of applications.

use spine_tests::namespace;

use crate::site::{HOST, LAPTOP, Site};

#[test]
fn revoking_a_person_names_what_they_have_made_and_keeps_chosen_grants() {
    namespace::sealed("people::revoking_a_person_names_what_they_have_made_and_keeps_chosen_grants", || {
        let mut site = Site::new();
        site.found("n1", "");
        let invitation = site.invite("n1", "operator", "--name leaver");
        site.must(LAPTOP, &format!("spine context add prod {invitation}"));
        let [kept, ended] = ["kept", "ended"].map(|name| {
            let issue =
                format!("spine grant issue --subject {name} --ttl 1h --write key:{name} 2> /dev/null");
            format!("spine kv put {name} 1 --token {}", site.must(LAPTOP, &issue))
        });
        site.must("n1", &format!("{kept} && {ended}"));
        site.must(LAPTOP, &format!("spine app shop --out {}/token", site.home("n1")));
        let by_token = "spine kv put shop/color blue --token-file token";
        let open = site.invite(LAPTOP, "operator", "--name friend");
        site.says(0, "n1", "spine token list", "operator leaver");
        site.says(0, "n1", "spine audit --principal leaver", "grant of leaver");

        let keys = site.home(LAPTOP) + "/team";
        site.must(LAPTOP, &format!("spine governance init --out {keys}"));
        site.must(LAPTOP, &format!("spine authority add team --key {keys}/root.pub --write key:team"));
        let issue = format!(
            "spine grant issue --authority {keys}/root.key --subject later --ttl 1h --write key:team"
        );
        let by_authority = format!("spine kv put team 1 --token $({issue} 2> /dev/null)");
        let planned = "spine identity revoke operator leaver --end-authorities --dry-run";
        site.says(0, "n1", planned, "this ends the authority team");
        site.must(LAPTOP, "spine kv put still here");

        let grants = site.must("n1", "spine grant list");
        let id = grants.lines().find(|line| line.contains("kept")).unwrap().split(' ').next().unwrap();
        let revoke = format!("spine identity revoke operator leaver --keep-grant {id}");
        let said = site.says(0, "n1", &revoke, "1 of their tokens stay valid");
        assert!(said.contains("ended") && said.contains("is revoked, too"), "{said}");
        assert!(said.contains("can sign grants if they have the keys: team"), "{said}");
        site.must("n1", &format!("{kept} && {by_token} && {by_authority}"));
        site.ends_with(4, "n1", &ended);
        site.says(4, HOST, &format!("spine context add prod {open}"), "was revoked");

        site.says(0, "n1", "spine identity revoke operator leaver --end-tokens", "deleted the token");
        site.ends_with(4, "n1", by_token);
        site.must(
            "n1",
            &format!("{by_authority} && spine identity revoke operator leaver --end-authorities"),
        );
        site.ends_with(4, "n1", &by_authority);
        site.must("n1", &format!("{kept} && spine grant revoke {id}"));
        site.ends_with(4, "n1", &kept);
        site.says(0, "n1", "spine audit --principal 'operator leaver'", "operator leaver");

        // A grant that has outlived a laptop is named when its signer leaves.
        for (context, options) in [("old", ""), ("new", "--replace --keep-used-grants")] {
            let invitation = site.invite("n1", "operator", &format!("--name bob {options}"));
            site.must(HOST, &format!("spine context add {context} {invitation}"));
            let issue = "spine grant issue --context old --subject team --write key:t --ttl 1h --out grant";
            site.must(
                HOST,
                &format!("[ -e grant ] || {issue}; spine kv put t 1 --context {context} --token-file grant"),
            );
        }
        site.says(0, "n1", "spine identity revoke operator bob", "an earlier key of bob has signed");

        // A new laptop gets no more rights than the old one, and its invitation ends with the person.
        site.must("n1", r#"spine policy write reader --rules 'key_prefix "" { policy = "read" }'"#);
        let invitation = site.invite("n1", "operator", "--name cy --policy reader");
        site.must(HOST, &format!("spine context add cy {invitation}"));
        let spare = site.invite("n1", "operator", "--name cy --replace");
        let listed = site.must("n1", "spine invite list | grep open");
        assert!(listed.contains("reader") && !listed.contains("global-management"), "{listed}");
        site.says(0, "n1", "spine identity revoke operator cy", "for cy is revoked, too");
        site.says(4, HOST, &format!("spine context add again {spare}"), "was revoked");
    });
}

#[test]
fn an_application_goes_on_after_a_change_of_the_mode_that_said_what_stops() {
    namespace::sealed(
        "people::an_application_goes_on_after_a_change_of_the_mode_that_said_what_stops",
        || {
            let mut site = Site::new();
            site.found("n1", "");
            site.must("n1", "spine app shop --ttl 30m --out token");
            site.says(0, "n1", "spine app shop --ttl 30m --out token", "already");
            site.says(4, "n1", "spine app shop --prefix other/ --out token", "would lose");
            site.says(4, "n1", "echo milk > notes; spine app shop --out notes", "has other content");
            site.says(2, "n1", "spine app spine --out other", "Spine's own");
            site.must("n1", "spine service register shop --port 80 --token-file token");
            site.ends_with(4, "n1", "spine kv put other/color red --token-file token");
            site.says(0, "n1", "spine app patroni --etcd --out password", "may read and write patroni/");

            let found = "curl -f localhost:8500/v1/health/service/shop";
            site.says(0, "n1", "spine governance mode all", "DNS without a token");
            assert_eq!(site.must("n1", found).trim(), "[]");
            site.must("n1", "spine governance mode writes && spine governance mode all --keep-discovery");
            site.says(0, "n1", found, "shop");
            site.must("n1", "spine kv put shop/color blue --token-file token");
            site.ends_with(22, "n1", "curl -f localhost:8500/v1/kv/shop/color");
        },
    );
}

#[test]
fn a_context_without_an_invitation_follows_rotations() {
    namespace::sealed("people::a_context_without_an_invitation_follows_rotations", || {
        let mut site = Site::new();
        site.found("n1", "");
        let ca = site.identity_file("n1", "ca.pem");
        let add = "spine context add prod --addr 10.0.0.1:8502 --ca-file ca.pem";
        site.must(LAPTOP, &format!("cp {} ca.pem && {add}", ca.display()));
        for _ in 0..6 {
            site.until_printed("n1", "spine tls rotate && echo rotated", "rotated");
            site.until_printed(LAPTOP, "spine context refresh", "has the cluster's present CAs");
        }
        let with_first_ca = "! spine members --context none --addr 10.0.0.1:8502 --ca-file ca.pem";
        site.until_printed(LAPTOP, with_first_ca, "certificate");
        site.must(LAPTOP, &format!("{add} && spine members"));
    });
}
