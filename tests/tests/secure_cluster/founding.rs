//! Servers that start without a person, and servers that are refused.

use spine_tests::namespace;

use crate::{
    setup::PATIENT,
    site::{HOST, LAPTOP, SERVERS, Site, invitation_in},
};

#[test]
fn three_servers_start_at_once_from_one_secret_and_one_is_replaced() {
    namespace::sealed("founding::three_servers_start_at_once_from_one_secret_and_one_is_replaced", || {
        let mut site = Site::new();
        site.must(LAPTOP, "spine init --prepare");
        let secret = site.must(LAPTOP, "cat founding-secret");
        let servers = "--servers 10.0.0.1,10.0.0.2,10.0.0.3 --expect 3";
        let command = format!("SPINE_FOUNDING_SECRET={secret} spine init {servers} {PATIENT}");
        for server in SERVERS {
            site.start(server, &command);
        }
        for server in SERVERS {
            site.until_logged(server, "· ready");
        }
        let invitation = site.invite("n2", "operator", "");
        site.must(LAPTOP, &format!("spine context add prod {invitation}"));
        let invitation = site.invite(LAPTOP, "host", "");
        site.start_agent(&format!("--join {invitation}"));
        let grant = site.grant("--write service:checkout");
        let register = |name: &str| {
            let url = format!("localhost:8500/v1/agent/service/register?token={grant}");
            format!(r#"curl -f -X PUT {url} -d '{{"Name": "checkout", "ID": "{name}"}}'"#)
        };
        site.must(HOST, &register("before"));
        site.says(4, LAPTOP, "spine rotate --founding-secret-file founding-secret", "nothing was replaced");

        site.stop("n1");
        site.must("n1", "rm -r /var/lib/spine ~/.config");
        site.start("n1", &command);
        site.until_logged("n1", "this server votes now");
        site.until_logged("n1", "· ready");
        // The new server is needed for the quorum now.
        site.stop("n2");
        site.until_printed("n1", "spine kv put replaced yes", "written");
        site.until_printed(HOST, &register("after"), "");
        for instance in ["before", "after"] {
            site.until_printed("n1", "spine service list checkout", instance);
        }
        site.assert_no_plain_text();
        assert!(!site.capture().contains(&secret));
    });
}

#[test]
fn each_wrong_invitation_and_a_server_of_another_ca_is_refused_with_its_reason() {
    let test = "founding::each_wrong_invitation_and_a_server_of_another_ca_is_refused_with_its_reason";
    namespace::sealed(test, || {
        let mut site = Site::new();
        site.found("n1", "");
        site.found("n2", "");
        let expired = site.invite("n1", "server", "--ttl 1s");
        let printed = site.must("n1", "spine invite server");
        let id = printed.split_whitespace().skip_while(|word| *word != "Invitation").nth(1).unwrap();
        site.must("n1", &format!("spine invite revoke {id}"));
        let revoked = invitation_in(&printed, "server").unwrap();
        let used = site.invite("n1", "server", "");
        site.must(LAPTOP, &format!("spine join {used} --setup-only --config /dev/null"));
        let of_host = site.invite("n1", "host", "");
        let foreign = site.invite("n2", "server", "").replace("@10.0.0.2:", "@10.0.0.1:");
        site.until_printed("n1", "spine invite list", "expired");
        for (invitation, reason) in [
            (expired, "expired at"),
            (used, "is used up"),
            (revoked, "was revoked"),
            (of_host.clone(), "has the role host"),
            (of_host.replace("-host-", "-server-"), "is for the role host, not server"),
            (foreign, "belongs to another cluster and was sent nothing"),
        ] {
            let said = site.ends_with(4, "n3", &format!("spine join {invitation}"));
            assert!(said.contains(reason), "{said}");
        }

        // A founder with another secret.
        site.must("n3", "spine init --prepare");
        let options =
            "--data-dir founder --founding-secret-file founding-secret --servers 10.0.0.1 --expect 2";
        site.start("n3", &format!("spine init {options}"));
        site.until_logged("n3", "the server at 10.0.0.1:8502 has the certificate of another CA");
        site.stop("n3");

        // A server that trusts the cluster, and has a certificate of the other one.
        let file = |machine, name| site.identity_file(machine, name).display().to_string();
        let (certificate, key) = (file("n2", "certificate.pem"), file("n2", "key.pem"));
        let both = format!("cat {} {} > both.pem", file("n1", "ca.pem"), file("n2", "ca.pem"));
        site.must("n3", &both);
        let tls = format!("--peer-tls require --peer-tls-cert {certificate} --peer-tls-key {key}");
        let options = "--data-dir other --governance writes --peer-addr 10.0.0.3:8300 --join 10.0.0.1:8300";
        site.start("n3", &format!("spine serve {options} {tls} --peer-tls-ca both.pem"));
        site.until_logged("n3", "it refuses this server's certificate");
        assert!(!site.must("n1", "spine members").contains("n3"));
    });
}
