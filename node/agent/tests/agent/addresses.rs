//! The addresses that a host's programs get: no loopback address of another host, and that behind a host name.

#![expect(
    clippy::disallowed_methods,
    reason = "a recursor is part of the world outside; a test that can't go on fails"
)]

use hickory_proto::{
    op::{Message, MessageType},
    rr::{RData, Record, rdata::A},
};
use serde_json::json;
use spine_agent::Agent;
use tokio::net::UdpSocket;

use crate::{
    cut_off::{resolve, response_to},
    site::client,
    support::{PASSING, REGISTER, agent, ask, http, nodes, put, server},
};

#[tokio::test(flavor = "multi_thread")]
async fn only_the_hosts_of_its_machine_get_an_instance_at_a_loopback_address() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let start = async |name, address| {
        agent(data.path(), name, http(&server), &["--advertise-addr", address, "--grpc-addr", "127.0.0.1:0"])
            .await
    };
    let (own, other) = (start("own", "10.0.0.7").await, start("other", "10.0.0.8").await);
    let (beside, of_dev) = (start("beside", "10.0.0.7").await, start("dev", "127.0.0.1").await);
    for (agent, address, port) in [(&own, "127.0.0.1", 1), (&other, "", 2)] {
        put(
            agent.http.unwrap(),
            REGISTER,
            &json!({"Name": "web", "Address": address, "Port": port}).to_string(),
        )
        .await;
    }
    let query = json!({"Name": "any", "Service": {"Service": "web"}}).to_string();
    assert_eq!(ask(http(&server), "POST /v1/query", &query).await.status, 200);

    let ports = async |agent: &Agent| {
        let client = client(agent.grpc.unwrap());
        let resolver = client.resolver("web").start().await.unwrap();
        let resolved = client.catalog.resolve("web").await.unwrap().targets;
        assert_eq!(resolver.targets().len(), resolved.len());
        let mut ports: Vec<_> = resolved.iter().map(|target| target.port.to_string()).collect();
        ports.sort();
        for name in ["web.service", "any.query"] {
            let expected = format!("NoError {}", ports.join(" "));
            assert_eq!(resolve(agent, &format!("SRV {name}.consul")).await, expected, "{name}");
        }
        ports.join(" ")
    };
    for (agent, expected) in [(&own, "1 2"), (&beside, "1 2"), (&of_dev, "1 2"), (&other, "2")] {
        assert_eq!(ports(agent).await, expected, "{}", agent.name);
    }
    let list = ask(other.http.unwrap(), &format!("GET {PASSING}"), "").await;
    assert_eq!((nodes(&list).len(), list.header("x-spine-host-address")), (2, Some("10.0.0.8")));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_agents_recursors_give_the_address_behind_a_host_name() {
    let recursor = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let at = recursor.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = recursor.recv_from(&mut buffer).await {
            let mut message = Message::from_vec(&buffer[..length]).unwrap();
            message.metadata.message_type = MessageType::Response;
            let name = message.queries[0].name().clone();
            message.answers.push(Record::from_rdata(name, 0, RData::A(A::new(192, 0, 2, 5))));
            recursor.send_to(&message.to_vec().unwrap(), client).await.unwrap();
        }
    });
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let agent = agent(data.path(), "web7", http(&server), &["--recursors", &at]).await;
    for (name, id, address) in [
        ("db", "a", "db.corp.test"),
        ("db2", "b", "db.corp.test"),
        ("db2", "c", "10.0.0.3"),
        ("old", "d", "gone.node.consul"),
    ] {
        put(agent.http.unwrap(), REGISTER, &json!({"Name": name, "ID": id, "Address": address}).to_string())
            .await;
    }
    assert_eq!(resolve(&agent, "A db.service.consul").await, "NoError 192.0.2.5 db.corp.test.");
    assert_eq!(resolve(&agent, "A old.service.consul").await, "NoError gone.node.consul.");
    let additionals = response_to(&agent, "SRV db2.service.consul").await.additionals;
    let mut addresses: Vec<_> = additionals.iter().map(|record| record.data.to_string()).collect();
    addresses.sort();
    assert_eq!(addresses, ["10.0.0.3", "192.0.2.5"]);

    server.stop().await.unwrap();
    assert_eq!(resolve(&agent, "A db.service.consul").await, "NoError 192.0.2.5 db.corp.test.");
}
