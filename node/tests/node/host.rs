//! The commands on a host with an agent.

use spine_fixtures::cluster::own_host;
use spine_testbed::{process::Process, wait};

use crate::support::user::{PATIENCE, SPINE, TOKEN, User};

#[test]
fn the_commands_act_on_the_host_and_no_server_stands_in_for_its_agent() {
    let user = User::new();
    let (server, host) = (user.serves(), own_host());
    let line = format!(
        "agent --name web7 --join {} --data-dir web7 --token {TOKEN} --advertise-addr {host} --http-addr off \
         --dns-addr off --grpc-addr {host}:8502",
        server.host
    );
    let mut agent = Process::new("agent", user.file("agent.log"));
    agent.start(user.command(SPINE).args(line.split(' '))).unwrap();
    let at_agent = |line: &str| format!("SPINE_ADDR={host} SPINE_TOKEN={TOKEN} {line}");
    assert!(wait::until_true(PATIENCE, || user.run(&at_agent("nodes")).out.contains("web7")));

    let said = user.succeeds(&at_agent("service register checkout --port 8001 --ttl 1h"));
    assert_eq!((&*said.out, &*said.err), ("checkout registered on web7\n", ""));
    user.succeeds(&at_agent("service heartbeat checkout"));
    user.succeeds(&at_agent("service update checkout --weight 5"));
    assert!(user.succeeds(&at_agent("service resolve checkout")).out.contains(&host.to_string()));
    // The agent has no port for HTTP that the command could ask.
    for sidecar in ["--sidecar-for checkout --upstream db=9001", "--proxy-id checkout-sidecar-proxy"] {
        let bootstrap = user.succeeds(&at_agent(&format!("connect envoy --bootstrap {sidecar}"))).out;
        assert!(bootstrap.contains("web7"), "{bootstrap}");
    }
    user.succeeds(&at_agent("maint write checkout --reason patching"));
    let store = std::fs::read_to_string(user.file("web7/offers.json")).unwrap();
    assert!(store.contains("9001") && store.contains("patching"), "{store}");

    user.fails(&at_agent("connect envoy --bootstrap --sidecar-for checkout --metrics-port 9102"), 2, "admin");
    assert!(!std::fs::read_to_string(user.file("web7/offers.json")).unwrap().contains(r#"_port":9102"#));
    user.succeeds(&at_agent("maint delete checkout"));
    user.fails(&at_agent("maint delete checkout"), 3, "isn't in maintenance");
    for (id, is_servers) in [("checkout", false), ("named", true)] {
        let line = format!("service register {id} --port 8001 --node web7 --tcp localhost:1");
        assert_eq!(user.succeeds(&at_agent(&line)).err.contains("a server runs the check"), is_servers);
    }

    // A server says what the agent may undo. That is neither a new instance, nor a write that it has passed on.
    let at_server = |line: &str| {
        user.succeeds(&format!("SPINE_ADDR={} SPINE_TOKEN={TOKEN} service {line} --node web7", server.host))
            .err
    };
    assert!(at_server("register checkout --port 8002").contains("send the registration to that agent"));
    assert_eq!(at_server("register other --port 1"), "");
    assert_eq!(at_server("register other --port 1"), "");
    assert_eq!(user.succeeds(&at_agent("service register other --port 1 --tag t --node web7")).err, "");
    assert!(
        at_server("deregister other").contains("the agent of the host web7 registers the instance again")
    );

    agent.kill().unwrap();
    assert!(user.succeeds(&at_agent("service list")).err.contains("using other servers"));
    assert_ne!(user.run(&at_agent("service register checkout --port 8001")).code, 0);
    assert!(!user.succeeds(&at_agent("service list checkout")).out.contains("n1"));
    // The agent would have passed this one to a server.
    user.succeeds(&at_agent("service register db --address 192.0.2.1 --port 5432"));
}
