//! Two linked clusters of one server each, as callers at a server and at a host's agent see them.

use std::{collections::BTreeMap, fs, path::Path};

use serde_json::json;
use spine_client::Client;
use spine_tests::{namespace, wait};

use crate::site::{HOST, Site, WITHIN};

const EAST: &str = "n1";
const WEST: &str = "n2";
const GET: &str = "curl -s -w ' %{http_code}' localhost:8500/v1";
const DIG: &str = "dig @127.0.0.1 -p 8600";

fn linked(east_options: &str, services: &str) -> (Site, String) {
    let mut site = Site::new();
    site.found(EAST, east_options);
    site.found(WEST, "");
    site.must(WEST, "spine service register api --id a1 --address 10.2.0.1 --port 80");
    site.must(WEST, "spine service register db --address 10.2.0.2 --port 80");
    let invitation = site.invite(WEST, "cluster", &format!("--name east --services '{services}'"));
    (site, format!("spine link add west {invitation}"))
}

#[test]
fn callers_find_the_copy_until_it_is_too_old() {
    namespace::sealed("linking::callers_find_the_copy_until_it_is_too_old", || {
        let (mut site, add) = linked("--dns-addr 127.0.0.1:8600", "api");
        let invitation = site.invite(EAST, "host", "");
        site.start(HOST, &format!("spine agent --join {invitation}"));
        site.until_logged(HOST, "· ready");
        let query = r#"{"Name": "api", "Service": {"Service": "api", "Failover": {"NearestN": 1}}}"#;
        site.must(EAST, "spine token write --policy global-management --out token");
        site.must(EAST, &format!("{GET}/query -H \"X-Consul-Token: $(cat token)\" -d '{query}'"));
        site.says(0, EAST, &format!("{add} --keep 5s"), "these prepared queries now fail over to west: api");

        for machine in [EAST, HOST] {
            for (command, text) in [
                (format!("{GET}/catalog/datacenters"), r#"["dc1","west"] 200"#),
                (format!("{GET}/catalog/services?dc=west"), r#"{"api":[]} 200"#),
                (format!("{GET}/health/service/api?dc=west"), r#""Datacenter":"west""#),
                (format!("{GET}/health/service/api"), "[] 200"),
                (format!("{GET}/health/service/db?dc=west"), "[] 200"),
                (format!("{GET}/health/service/api?dc=WEST"), "No path to datacenter 500"),
                (format!("{GET}/catalog/services?dc=west\\&consistent"), r#"{"api":[]} 200"#),
                (format!("{GET}/kv/a?dc=west"), " 501"),
                (format!("{GET}/query/api/execute"), r#""Datacenter":"west","Failovers":1"#),
                (format!("{DIG} +short api.service.west.consul"), "10.2.0.1"),
                (format!("{DIG} +short api.query.consul SRV"), "80 0a020001.addr.west.consul."),
                (format!("{DIG} api.service.consul"), "NXDOMAIN"),
                (format!("{DIG} api.service.north.consul"), "NXDOMAIN"),
            ] {
                site.until_printed(machine, &command, text);
            }
        }
        for (page, text) in [
            ("dc1/services", r#"href="/ui/dc1/../west/services">west<"#),
            ("west/services", r#"/west/services/api/instances">api<"#),
            ("west/services/api/instances", "10.2.0.1:80"),
            ("west/services/db", "There is no such service"),
            ("west/kv/", "There is no such page"),
            ("north/services", "There is no such page"),
        ] {
            site.says(0, EAST, &format!("curl -s localhost:8500/ui/{page}"), text);
        }
        site.must(HOST, "spine ui > link 2> /dev/null &");
        site.until_printed(HOST, r#"curl -s "$(cat link)west/services"; true"#, "Services of west");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../client/python/src");
        let python = |call: &str| {
            let program =
                format!("from hms_spine import Spine; s = Spine('http://localhost:8500'); print({call})");
            format!("PYTHONPATH={} python3 -Bc \"{program}\"", source.display())
        };
        site.says(0, HOST, &python("s.lookup('api', datacenter='west')"), "http://10.2.0.1:80");
        site.says(0, HOST, &python("s.resolver('api', datacenter='west').lookup()"), "http://10.2.0.1:80");

        let runtime = tokio::runtime::Runtime::new().unwrap();
        let start =
            async { Client::connect("127.0.0.1:8502")?.resolver("api").datacenter("west").start().await };
        let resolver = runtime.block_on(start).unwrap();
        site.must(WEST, "spine service register api --id a2 --address 10.2.0.3 --port 80");
        site.says(0, EAST, &format!("{GET}/health/service/api?dc=west\\&consistent"), "10.2.0.3");
        wait::until_true("the resolver has both", WITHIN, || resolver.registered() == 2);

        site.must(WEST, "spine link export east --services db");
        site.until_printed(HOST, &format!("{GET}/catalog/services?dc=west"), r#"{"db":[]} 200"#);
        site.must(WEST, "spine identity revoke cluster east");
        site.says(0, EAST, &format!("{GET}/catalog/services?dc=west\\&consistent"), " 500");
        site.until_printed(EAST, "spine link list", "unavailable");
        for machine in [EAST, HOST] {
            site.says(
                0,
                machine,
                &format!("{GET}/catalog/services?dc=west"),
                "no server currently reachable 500",
            );
            site.says(0, machine, &format!("{DIG} db.service.west.consul"), "SERVFAIL");
        }
        site.says(0, EAST, "curl -s localhost:8500/ui/west/services | grep notice", "west");
        wait::until_true("the resolver knows", WITHIN, || resolver.problem().is_some());
        site.says(0, EAST, "spine doctor || true", "west is unavailable");
        site.says(0, EAST, "curl -s localhost:8500/metrics", r#"spine_link_readable{link="west"} 0"#);
    });
}

#[test]
fn an_export_that_is_too_large_takes_only_its_share_and_can_be_narrowed() {
    namespace::sealed(
        "linking::an_export_that_is_too_large_takes_only_its_share_and_can_be_narrowed",
        || {
            let (mut site, add) = linked("--state-quota-bytes 16777216 --dns-addr 127.0.0.1:8600", "*");
            // Each service has 3 MB, and the share is 4 MiB.
            let meta: BTreeMap<_, _> = (0..60).map(|key| (format!("k{key}"), "0".repeat(500))).collect();
            site.must(WEST, "spine token write --policy global-management --out token");
            for service in ["big", "huge"] {
                for number in 0..100 {
                    let instance =
                        json!({ "Name": service, "ID": format!("{service}{number}"), "Meta": meta });
                    fs::write(format!("{}/{service}{number}.json", site.home(WEST)), instance.to_string())
                        .unwrap();
                }
                let put =
                    "curl -fs -H \"X-Consul-Token: $(cat token)\" localhost:8500/v1/agent/service/register";
                site.must(WEST, &format!("{put} -T '{service}[0-99].json'"));
            }
            site.says(1, EAST, &add, "export fewer services");
            site.must(EAST, "spine kv put there is-room");
            site.must(WEST, "spine link export east --services huge");
            site.until_printed(EAST, "spine link list", " up ");
            site.says(0, EAST, &format!("{GET}/catalog/services?dc=west"), r#"{"huge":[]} 200"#);

            site.must(WEST, "spine link export east --services huge,big");
            site.until_printed(EAST, "spine link list", "big doesn't fit");
            site.says(0, EAST, &format!("{GET}/health/service/big?dc=west"), "currently reachable 500");
            site.says(0, EAST, &format!("{DIG} big.service.west.consul"), "SERVFAIL");
            site.says(0, EAST, "spine service resolve huge --datacenter west", "warning: the link is down");
        },
    );
}
