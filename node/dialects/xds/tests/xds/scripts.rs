//! Golden scripts: changes of the registry, and the responses that clients get after each.
//!
//! `UPDATE_GOLDENFILES=1` rewrites the output; review it afterwards.

use std::{collections::BTreeMap, error::Error, fmt::Write, fs, time::Duration};

use goldenscript::{Command, Context, Runner};
use serde_json::{Value, json};
use spine_core::access::Mode;
use spine_fixtures::echo::Echo;
use spine_xds::{
    Identity, ResourceType,
    bootstrap::{AdminAddress, EnvoyBootstrap, ServerAddress, ServerTls, Servers},
};

use crate::{
    client::{ClientSettings, FakeClient},
    json::{find, print},
    server::{TestServer, gateway, sidecar_of},
};

type Outcome<T> = Result<T, Box<dyn Error>>;

#[test]
fn scripts_match_their_output() {
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts")).unwrap() {
        let script = Script { clients: BTreeMap::new(), tokens: BTreeMap::new(), server: TestServer::new() };
        goldenscript::run(&mut Echo::new(script), entry.unwrap().path()).unwrap();
    }
}

struct Script {
    clients: BTreeMap<String, FakeClient>,
    /// Tokens, by the names of the clients that use them.
    tokens: BTreeMap<String, Value>,
    server: TestServer,
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Outcome<String> {
        let (mut args, mut words) = (command.consume_args(), vec![command.name.clone()]);
        while let Some(word) = args.next_pos() {
            words.push(word.to_owned());
        }
        args.reject_next()?;
        let mut output = String::new();
        match &words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["show", client, kind, path @ ..] => output = self.show(client, kind, path)?,
            ["status"] => output = self.status(&self.server.token)?,
            ["status", client] => output = self.status(self.secret(client))?,
            ["builds"] => writeln!(output, "builds: {}", self.server.take_builds())?,
            ["bootstraps"] => output = bootstraps(),
            words => self.change(words)?,
        }
        for (name, client) in &mut self.clients {
            client.catch_up(&self.server);
            for line in client.log.drain(..) {
                writeln!(output, "{name} ← {line}")?;
            }
        }
        Ok(output)
    }
}

impl Script {
    fn change(&mut self, words: &[&str]) -> Outcome<()> {
        let server = &mut self.server;
        match *words {
            ["register", id, ref upstreams @ ..] => server.register(id, upstreams),
            ["check", verb, id] => drop(server.http("PUT", &format!("/v1/agent/check/{verb}/{id}"), "")?),
            ["config", entry] => drop(server.http("PUT", "/v1/config", entry)?),
            ["protocol", protocol] => {
                drop(server.configure(&json!({"Kind": "proxy-defaults", "Config": {"protocol": protocol}}))?);
            }
            ["split", service, v1, v2] => drop(server.split(service, &[v1.parse()?, v2.parse()?])?),
            [method @ ("PUT" | "DELETE"), path, ref body @ ..] => {
                drop(server.http(method, path, &body.concat())?);
            }
            ["rotate"] => server.rotate_root(),
            ["advance", seconds] => server.advance(Duration::from_secs(seconds.parse()?)),
            ["leaderless"] => server.local.set_leaderless(true),
            ["govern"] => {
                server.govern(Mode::All);
                let token: Value = server.http("PUT", "/v1/acl/bootstrap", "")?.parse()?;
                server.token = token["SecretID"].as_str().unwrap().into();
            }
            ["token", client, rules] => {
                server.http("PUT", "/v1/acl/policy", &json!({"Name": client, "Rules": rules}).to_string())?;
                let token = json!({"Policies": [{"Name": client}], "ExpirationTTL": "1h"});
                self.tokens
                    .insert(client.into(), server.http("PUT", "/v1/acl/token", &token.to_string())?.parse()?);
            }
            ["revoke", client] => {
                let accessor = self.tokens[client]["AccessorID"].as_str().unwrap();
                server.http("DELETE", &format!("/v1/acl/token/{accessor}"), "")?;
            }
            ["sidecar", client, instance] => self.connect(client, sidecar_of(instance), &[]),
            ["gateway", client] => self.connect(client, gateway(client), &[]),
            ["grpc", client, ref targets @ ..] => {
                self.connect(client, Identity::Proxyless(client.into()), targets);
            }
            ["reject", text] => {
                for client in self.clients.values_mut() {
                    client.settings.rejected_text = Some(text.into());
                }
            }
            ["leader"] => server.local.set_leaderless(false),
            ["reconnect"] => {
                server.replace();
                self.clients.values_mut().for_each(|client| client.reconnect(server));
            }
            _ => return Err(format!("unknown command {words:?}").into()),
        }
        Ok(())
    }

    fn secret(&self, client: &str) -> &str {
        self.tokens.get(client).and_then(|token| token["SecretID"].as_str()).unwrap_or_default()
    }

    /// Connects a client. gRPC clients and the one named `sotw` use state of the world.
    fn connect(&mut self, name: &str, identity: Identity, targets: &[&str]) {
        let settings = ClientSettings {
            token: self.secret(name).into(),
            targets: targets.iter().map(ToString::to_string).collect(),
            ..ClientSettings::new(identity, name != "sotw" && targets.is_empty())
        };
        self.clients.insert(name.into(), FakeClient::connect(&self.server, settings));
    }

    /// Shows a client's resources of one type, or the fields at a path in them.
    fn show(&self, client: &str, kind: &str, path: &[&str]) -> Outcome<String> {
        let kind = ResourceType::ALL.into_iter().find(|it| it.as_str() == kind).ok_or("unknown type")?;
        let mut output = String::new();
        for (name, resource) in self.clients[client].resources(kind) {
            for value in find(resource, path) {
                writeln!(output, "{name}:{}", print(value).replace('\n', "\n  "))?;
            }
        }
        Ok(output)
    }

    fn status(&self, token: &str) -> Outcome<String> {
        let mut output = String::new();
        for proxy in self.server.proxies(0, token).map_err(|status| status.message().to_owned())?.proxies {
            writeln!(
                output,
                "{} acknowledged={} pending={:?}",
                proxy.id, proxy.acknowledged_index, proxy.pending
            )?;
            for line in proxy.warnings.iter().chain([&proxy.last_rejection]).filter(|line| !line.is_empty()) {
                writeln!(output, "  {line}")?;
            }
        }
        Ok(output)
    }
}

fn bootstraps() -> String {
    let tls = ServerTls {
        ca: Some("/ca.pem".into()),
        certificate: Some("/client.pem".into()),
        key: Some("/client-key.pem".into()),
        server_name: None,
    };
    let envoy = EnvoyBootstrap {
        identity: sidecar_of("web-1"),
        servers: Servers {
            addresses: ["a.example", "fd00::2"]
                .map(|host| ServerAddress { host: host.into(), port: 8502 })
                .into(),
            tls: Some(tls),
        },
        token: Some("secret".into()),
        is_delta: true,
        admin: Some(AdminAddress::Socket("/run/admin".into())),
        metrics: Some(([10, 0, 0, 1], 9102).into()),
    };
    print(&json!({"envoy": envoy.to_json(), "grpc": envoy.servers.grpc_bootstrap("client")}))
        .trim_start()
        .into()
}
