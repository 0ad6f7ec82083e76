//! `CoreDNS`, which reads a zone from etcd's keys and passes the domain `consul` on.

use spine_tests::{compat, namespace};

use crate::place::{Place, await_value, put};

const COREFILE: &str = "
example.test:1053 {
  bind 127.0.0.1
  etcd {
    endpoint http://127.0.0.1:2379
  }
}
consul:1053 {
  bind 127.0.0.1
  forward . 127.0.0.1:8600
}
";

#[test]
fn answers_follow_the_keys_and_the_catalog() {
    let program = compat::conda_program("coredns", "1.8.4");
    namespace::sealed("coredns::answers_follow_the_keys_and_the_catalog", || {
        let place = Place::new();
        let _server = place.server("--governance open");
        place.write("Corefile", COREFILE);
        let _coredns = place.start(&mut place.command(program, ""));
        let dig = |question: &str| {
            let output = place.command("dig", &format!("+short @127.0.0.1 -p 1053 {question}")).output();
            String::from_utf8_lossy(&output.expect("dig is installed").stdout).trim().to_owned()
        };
        let etcdctl = |line: &str| compat::must(&mut place.command("etcdctl", line));

        etcdctl(r#"put /skydns/test/example/db/one {"host":"192.0.2.1","port":5432}"#);
        await_value(&"192.0.2.1", || dig("db.example.test"));
        assert_eq!(dig("db.example.test SRV"), "10 100 5432 one.db.example.test.");
        etcdctl("del --prefix /skydns/");
        assert_eq!(dig("db.example.test"), "");

        let web = r#"{"Name":"web","Address":"192.0.2.2","Port":80,"Check":{"TTL":"1h","Status":"passing"}}"#;
        put("agent/service/register", web);
        assert_eq!(dig("web.service.consul"), "192.0.2.2");
        assert_eq!(dig("+tcp web.service.consul SRV"), "1 1 80 c0000202.addr.dc1.consul.");
        put("agent/check/fail/service:web", "");
        assert_eq!(dig("web.service.consul"), "");
    });
}
