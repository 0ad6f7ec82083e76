//! Servers whose machines get other addresses, and copies of servers.

use spine_tests::namespace;

use crate::{
    setup::PATIENT,
    site::{HOST, LAPTOP, SERVERS, Site, address, second_address},
};

fn change_address(site: &mut Site, machine: &str) {
    let (old, new) = (address(machine), second_address(machine));
    site.must(machine, &format!("ip address del {old}/24 dev tun0 && ip address add {new}/24 dev tun0"));
    site.must(machine, "ip route add default dev tun0");
}

#[test]
fn a_server_names_the_command_that_moves_it_and_a_copy_is_refused() {
    namespace::sealed("moving::a_server_names_the_command_that_moves_it_and_a_copy_is_refused", || {
        let mut site = Site::with_servers("writes", "");
        site.stop("n3");
        let validated = site.must("n3", "echo 'log-level = \"info\"' > a.toml && spine validate a.toml");
        assert!(!validated.contains("warning"), "the data directory has the other settings: {validated}");
        site.must(LAPTOP, &format!("cp -a {}/lib/spine /var/lib/", site.home("n3")));
        site.start("n3", &format!("spine serve {PATIENT}"));
        site.until_logged("n3", "· ready");
        for command in ["spine move 10.0.0.9", "spine serve"] {
            site.says(4, LAPTOP, command, "this machine has a copy of its data");
        }

        site.stop("n3");
        change_address(&mut site, "n3");
        site.start("n3", &format!("spine serve {PATIENT}"));
        site.until_logged("n3", "spine move 10.0.0.103");
        site.until_printed("n3", "spine doctor; true", "spine move 10.0.0.103");
        site.says(0, "n3", "spine move 10.0.0.103", "It restarts by itself now.");
        site.until_printed(LAPTOP, "spine members", "10.0.0.103:8502");
        // The moved server is needed for the quorum now.
        site.stop("n1");
        site.until_printed("n3", "spine kv put moved yes", "written");
    });
}

#[test]
fn all_servers_move_at_once() {
    namespace::sealed("moving::all_servers_move_at_once", || {
        let mut site = Site::with_servers("writes", "");
        site.must(LAPTOP, "spine kv put color blue");
        let invitation = site.invite("n1", "host", "");
        site.must(HOST, &format!("spine agent --join {invitation} --setup-only"));
        for server in SERVERS {
            site.stop(server);
            change_address(&mut site, server);
        }
        let all = SERVERS.map(|server| second_address(server).to_string()).join(",");
        for server in SERVERS {
            site.must(server, &format!("spine move --others {all}"));
            site.start(server, &format!("spine serve {PATIENT}"));
        }
        for server in SERVERS {
            site.until_logged(server, "· ready");
        }
        site.must(LAPTOP, "spine context refresh --addr 10.0.0.101");
        site.says(0, LAPTOP, "spine kv get color", "blue");
        site.until_printed(LAPTOP, "spine members | grep -c '10.0.0.10[123]:8502'", "3");
        site.must(HOST, "spine agent --join 10.0.0.101 --setup-only");
        site.start_agent("");
    });
}

#[test]
fn a_server_of_one_cluster_joins_another_only_if_its_data_may_be_replaced() {
    namespace::sealed(
        "moving::a_server_of_one_cluster_joins_another_only_if_its_data_may_be_replaced",
        || {
            let mut site = Site::new();
            site.found("n1", "");
            site.found("n2", "");
            site.stop("n2");
            let join = format!("spine join {}", site.invite("n1", "server", ""));
            site.says(4, "n2", &join, "--replace-data");
            site.start("n2", &format!("{join} --replace-data"));
            site.until_logged("n2", "· ready");
            site.says(0, "n1", "spine members", "n2");
        },
    );
}
