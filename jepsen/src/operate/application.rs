//! The application `shop`. It has a token from `spine app`, runs on each host, and asks only that host's agent.

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use spine_testbed::http::{self, Request, Response};

use super::{FIRST_HOST, Failure, OPERATOR, Rule, Scenario, checks::SECRET, site::SHARED};
use crate::client::resolve;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

impl Scenario {
    pub(super) fn install_application(&mut self) -> Result<(), Failure> {
        self.must(OPERATOR, &format!("spine app shop --out {SHARED}/shop.token"))?;
        self.must(OPERATOR, &format!("spine secret put shop/database {SECRET}")).map(drop)
    }

    /// Lets each instance write and read a key, register with a new version, and find itself.
    pub(super) fn check_application(&mut self) -> Result<(), Failure> {
        for host in self.model.hosts.clone() {
            let version = self.next_number();
            let (key, value) = (format!("shop/log/{version}"), host.as_bytes());
            self.eventually(Rule::Application, |it| it.call(&host, "PUT", &format!("/v1/kv/{key}"), value))?;
            self.model.keys.insert(key.clone(), host.clone());
            self.eventually(Rule::Application, |it| {
                let read = it.call(&host, "GET", &format!("/v1/kv/{key}?raw"), b"")?;
                (read.body == value)
                    .then_some(())
                    .ok_or_else(|| format!("{host} reads {:?} in {key}", read.text()))
            })?;
            // A new registration would hide the loss of the last one.
            if let Some(last) = self.versions.get(&host).copied() {
                self.eventually(Rule::Application, |it| it.finds_itself(&host, last))?;
            }
            let service =
                json!({ "Name": "shop", "Port": 8080, "Tags": [format!("v{version}")] }).to_string();
            let path = "/v1/agent/service/register";
            self.eventually(Rule::Application, |it| it.call(&host, "PUT", path, service.as_bytes()))?;
            self.versions.insert(host.clone(), version);
            self.eventually(Rule::Application, |it| it.finds_itself(&host, version))?;
        }
        Ok(())
    }

    /// Waits until the instance on a host gets no more traffic.
    pub(super) fn await_unlisted(&mut self, host: &str) -> Result<(), Failure> {
        self.eventually(Rule::Effect, |it| {
            let is_listed = it.passing(FIRST_HOST, "")?.contains(&it.site.address(host));
            if is_listed { Err(format!("the instance on {host} is still listed as passing")) } else { Ok(()) }
        })
    }

    /// Reads all keys of the application.
    pub(super) fn keys(&self) -> Result<BTreeMap<String, String>, String> {
        let rows = rows(&self.call(FIRST_HOST, "GET", "/v1/kv/shop/?recurse&consistent", b"")?)?;
        let pair = |row: &Value| {
            let value = BASE64_STANDARD.decode(row["Value"].as_str()?).ok()?;
            Some((row["Key"].as_str()?.to_owned(), String::from_utf8(value).ok()?))
        };
        rows.iter().map(|row| pair(row).ok_or_else(|| format!("unreadable key: {row}"))).collect()
    }

    /// Sends a request to the agent of a host.
    pub(super) fn send(
        &self,
        host: &str,
        token: Option<&str>,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<Response, String> {
        let server = SocketAddr::from((Ipv4Addr::LOCALHOST, 8500));
        let send =
            || Request { server, method, path, token, body }.send(http::connect(server, RESPONSE_TIMEOUT)?);
        self.site.inside(host, send).flatten().map_err(|error| format!("{method} {path} on {host}: {error}"))
    }

    /// Sends a request of the application, which must succeed.
    fn call(&self, host: &str, method: &str, path: &str, body: &[u8]) -> Result<Response, String> {
        let token = fs::read_to_string(format!("{SHARED}/shop.token")).map_err(|error| error.to_string())?;
        match self.send(host, Some(token.trim()), method, path, body)? {
            response if response.is_success() => Ok(response),
            response => Err(format!("{method} {path} on {host}: {} {}", response.status, response.text())),
        }
    }

    fn finds_itself(&self, host: &str, version: u32) -> Result<(), String> {
        let own = [self.site.address(host)];
        let listed = self.passing(host, &format!("&tag=v{version}"))?;
        if listed != own {
            return Err(format!("{host} at {} finds its version {version} at {listed:?}", own[0]));
        }
        if self.model.is_dns_off {
            return Ok(());
        }
        let name = format!("v{version}.shop");
        let resolved = self.site.inside(host, || look_up(&name)).map_err(|error| error.to_string())?;
        if resolved.as_ref().is_ok_and(|found| *found == own) {
            return Ok(());
        }
        Err(format!("DNS on {host} at {} answers {resolved:?} for {name}.service.consul", own[0]))
    }

    /// Addresses of the passing instances. The agent can't answer this request from its cache.
    fn passing(&self, host: &str, filter: &str) -> Result<Vec<Ipv4Addr>, String> {
        let path = format!("/v1/health/service/shop?passing&consistent{filter}");
        let address = |row: &Value| row["Node"]["Address"].as_str()?.parse().ok();
        Ok(rows(&self.call(host, "GET", &path, b"")?)?.iter().filter_map(address).collect())
    }
}

fn rows(response: &Response) -> Result<Vec<Value>, String> {
    serde_json::from_slice(&response.body).map_err(|error| format!("{error}: {}", response.text()))
}

/// Asks the agent on this thread's machine for the addresses of a service.
fn look_up(service: &str) -> Result<Vec<Ipv4Addr>, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| error.to_string())?.block_on(async {
        let answer = resolve((Ipv4Addr::LOCALHOST, 8600).into(), service);
        tokio::time::timeout(RESPONSE_TIMEOUT, answer).await.map_err(|error| error.to_string())?
    })
}
