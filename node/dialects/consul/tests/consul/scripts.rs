//! Golden scripts of Consul's HTTP API, with requests as input and responses as output.
//!
//! Each script starts with a registry in memory that has one server, `n1`. Time only passes when the script
//! says so. `UPDATE_GOLDENFILES=1` rewrites the output; review it afterwards.

use std::{
    collections::BTreeMap,
    error::Error,
    fmt::Write as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use axum::{Router, body::Body, extract::ConnectInfo};
use goldenscript::{Command, Context, Runner};
use http::{HeaderMap, Method, Request, Response, header};
use http_body_util::BodyExt;
use spine_consul::{NOTATION, router};
use spine_core::{
    CaRoot, Command as Change, Dialect, GovernanceChange, GovernanceUpdate, Member, MemberReport,
    MemberStatus, NodeName, Ttl, WallTime,
    access::{AccessSettings, Mode},
};
use spine_fixtures::{
    consul::{seal_keys, settings},
    echo::Echo,
    issuer::{Issuer, TestLoginHost},
};
use spine_registry::{Context as Call, Registry, local::Local, login::Identities};
use tokio::{runtime::Runtime, task::JoinHandle};
use tower::ServiceExt;

fn scripts(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).expect("a directory of scripts") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            scripts(&path, found);
        } else {
            found.push(path);
        }
    }
    found.sort();
}

#[test]
fn scripts_match_their_output() {
    let mut found = Vec::new();
    scripts(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts"), &mut found);
    assert!(!found.is_empty(), "no scripts");
    for path in found {
        println!("{}", path.display());
        goldenscript::run(&mut Echo::new(Script::default()), &path).expect("the script runs");
    }
}

#[test]
fn a_script_with_another_output_fails() {
    let output =
        goldenscript::generate(&mut Script::default(), "GET \"/v1/status/leader\"\n---\n200 \"elsewhere\"\n")
            .expect("it runs");
    assert!(output.contains("\"n1.example:8300\"") && !output.contains("elsewhere"), "{output}");
}

/// Registry with one server, the Consul API in front of it, and requests that wait for a response.
struct Script {
    runtime: Runtime,
    local: Arc<Local>,
    router: Router,
    begun: BTreeMap<String, JoinHandle<String>>,
    /// JWTs and keys by their names, which stand for them in bodies: `$NAME`.
    texts: BTreeMap<String, String>,
}

impl Default for Script {
    fn default() -> Self {
        let local = Arc::new(Local::new(settings().node).with_seal_keys(seal_keys()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let script = Self {
            runtime: runtime.expect("a runtime"),
            router: router(local.clone(), settings()),
            local,
            begun: BTreeMap::new(),
            texts: BTreeMap::from([("KEY".into(), Issuer::new(1).pem())]),
        };
        let identities = Identities::new("dc1".into(), Arc::new(TestLoginHost::default()), NOTATION);
        script.local.access().accept_identities(Arc::new(identities));
        script.member("n1").expect("the first member");
        script
    }
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        match command.name.as_str() {
            // Sends a request and waits for the response in the background: begin NAME METHOD PATH
            "begin" => {
                let name = args.next_pos().ok_or("name not given")?.to_owned();
                let method = args.next_pos().ok_or("method not given")?.parse()?;
                let request = self.request(method, &mut args)?;
                args.reject_next()?;
                self.begin(name, request);
                Ok(String::new())
            }
            // Prints the response to such a request: end NAME
            "end" => {
                let name = args.next_pos().ok_or("name not given")?.to_owned();
                args.reject_next()?;
                self.end(name)
            }
            // Advances the time: advance MILLISECONDS
            "advance" => {
                let ms: u64 = args.next_pos().ok_or("time not given")?.parse()?;
                args.reject_next()?;
                self.runtime.block_on(tokio::time::advance(Duration::from_millis(ms)));
                self.local.advance(Ttl(ms));
                self.settle();
                Ok(String::new())
            }
            // Makes the server lose its leader, or find one: leaderless BOOL
            "leaderless" => {
                let leaderless = args.next_pos().ok_or("value not given")?.parse()?;
                args.reject_next()?;
                Ok(self.set_leaderless(leaderless))
            }
            // Makes the leader lose a server, or find it again: lose NAME, hear NAME
            "lose" | "hear" => {
                let name = args.next_pos().ok_or("name not given")?.to_owned();
                args.reject_next()?;
                let status = if command.name == "lose" { MemberStatus::Failed } else { MemberStatus::Alive };
                self.member_status(&name, status)
            }
            // Adds a server: member NAME
            "member" => {
                let name = args.next_pos().ok_or("name not given")?.to_owned();
                args.reject_next()?;
                self.member(&name)
            }
            // Stores session 1, with a TTL of 15 s, as release 0.5.0 did.
            "short_session" => {
                args.reject_next()?;
                let terms =
                    spine_core::LeaseTerms { node: Some(NodeName::parse("n1")?), ..Default::default() };
                let open =
                    spine_core::LeaseOpen { id: spine_core::LeaseId(1), ttl: Some(Ttl::seconds(15)), terms };
                self.change(Change::LeaseOpen(open.into()))
            }
            // Requires credentials, or no longer: governance open|writes|all [keep-discovery=true]
            "governance" => {
                let mode = args.next_pos().ok_or("mode not given")?.to_owned();
                let public_discovery = args.take_key("keep-discovery").is_some();
                args.reject_next()?;
                self.govern(Mode::parse(&mode).ok_or("unknown mode")?, public_discovery)
            }
            // Signs a JWT: jwt NAME CLAIMS
            "jwt" => {
                let name = args.next_pos().ok_or("name not given")?.to_owned();
                self.sign(name, args.next_pos().ok_or("claims not given")?)
            }
            // Gives the CA a root certificate.
            "ca" => {
                args.reject_next()?;
                self.change(Change::CaRootSet(ca_root()))
            }
            // Stops the server, which ends all waits.
            "close" => {
                args.reject_next()?;
                self.local.hub().close();
                self.settle();
                Ok(String::new())
            }
            // Prints the number of requests that wait in the hub.
            "waiting" => {
                args.reject_next()?;
                Ok(format!("{}\n", self.local.hub().waiting()))
            }
            method => {
                let request = self.request(method.parse()?, &mut args)?;
                args.reject_next()?;
                let all = context.tags.contains("headers");
                let router = self.router.clone();
                let shown = self.runtime.block_on(async { show(router.oneshot(request).await, all).await });
                self.settle();
                Ok(shown)
            }
        }
    }
}

impl Script {
    fn govern(&mut self, mode: Mode, public_discovery: bool) -> Result<String, Box<dyn Error>> {
        let mut settings = AccessSettings::default();
        (settings.mode, settings.public_discovery) = (mode, public_discovery);
        let update = GovernanceUpdate::always(GovernanceChange::SetSettings(settings));
        self.change(Change::Governance(Box::new(update)))
    }

    /// Parses a request: `PATH [BODY] [body_bytes=N] [from=IP:PORT] [HEADER=VALUE…]`.
    fn request(
        &self,
        method: Method,
        args: &mut goldenscript::ArgumentConsumer<'_>,
    ) -> Result<Request<Body>, Box<dyn Error>> {
        let path = args.next_pos().ok_or("path not given")?;
        let mut body = args.next_pos().unwrap_or_default().to_owned();
        for (name, text) in &self.texts {
            body = body.replace(&format!("${name}"), &text.replace('\n', "\\n"));
        }
        let mut request = Request::builder().method(method).uri(path);
        let mut body = Body::from(body);
        while let Some((name, value)) = args.next_key() {
            if name == "body_bytes" {
                body = Body::from("x".repeat(value.parse()?));
            } else if name == "from" {
                request = request.extension(ConnectInfo(value.parse::<SocketAddr>()?));
            } else {
                request = request.header(name, value);
            }
        }
        Ok(request.body(body)?)
    }

    /// Signs a JWT, which bodies can name.
    fn sign(&mut self, name: String, claims: &str) -> Result<String, Box<dyn Error>> {
        let jwt = Issuer::new(1).sign(&serde_json::from_str(claims)?);
        self.texts.insert(name, jwt);
        Ok(String::new())
    }

    /// Sends a request and waits for the response in the background.
    fn begin(&mut self, name: String, request: Request<Body>) {
        let router = self.router.clone();
        let task = self.runtime.spawn(async move { show(router.oneshot(request).await, false).await });
        self.begun.insert(name, task);
        self.settle();
    }

    /// Returns the response to a request that waits in the background, if there is one.
    fn end(&mut self, name: String) -> Result<String, Box<dyn Error>> {
        let Some(task) = self.begun.remove(&name) else {
            return Ok("has been answered\n".into());
        };
        if task.is_finished() {
            return Ok(self.runtime.block_on(task)?);
        }
        self.begun.insert(name, task);
        Ok("waits\n".into())
    }

    /// Runs all tasks until they wait. No time passes.
    fn settle(&self) {
        self.runtime.block_on(async {
            for _ in 0..64 {
                tokio::task::yield_now().await;
            }
        });
    }

    fn set_leaderless(&self, leaderless: bool) -> String {
        self.local.set_leaderless(leaderless);
        self.settle();
        String::new()
    }

    fn member(&self, name: &str) -> Result<String, Box<dyn Error>> {
        let number = name.trim_start_matches(|c: char| !c.is_ascii_digit());
        self.change(Change::MemberUp(Member {
            name: NodeName::parse(name)?,
            id: number.parse().unwrap_or(9),
            node_uuid: format!("00000000-0000-4000-8000-00000000000{number}").into(),
            host: format!("{name}.example").into(),
            peer_address: format!("{name}.example:8300").into(),
            http_address: format!("{name}.example:8500").into(),
            grpc_address: "".into(),
            version: "0.1.0".into(),
            rules: 1,
        }))
    }

    fn member_status(&self, name: &str, status: MemberStatus) -> Result<String, Box<dyn Error>> {
        let number = name.trim_start_matches(|c: char| !c.is_ascii_digit());
        self.change(Change::MemberStatus(MemberReport {
            name: NodeName::parse(name)?,
            id: number.parse().unwrap_or(9),
            status,
        }))
    }

    fn change(&self, change: Change) -> Result<String, Box<dyn Error>> {
        let applied = self.runtime.block_on(self.local.propose(&Call::new(Dialect::Internal), change))?;
        applied.result?;
        Ok(String::new())
    }
}

fn ca_root() -> CaRoot {
    CaRoot {
        id: "ab:cd".into(),
        trust_domain: "11111111-2222-3333-4444-555555555555.consul".into(),
        certificate_pem: "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n".into(),
        serial: "12".into(),
        key_id: "ef:01".into(),
        key_type: "ec".into(),
        key_bits: 256,
        not_before: WallTime(1_700_000_000_000),
        not_after: WallTime(2_000_000_000_000),
        sealed_key: None,
    }
}

/// Formats the status, the relevant headers or all of them, and the body.
async fn show(response: Result<Response<Body>, std::convert::Infallible>, all: bool) -> String {
    let Ok(response) = response;
    let (parts, body) = response.into_parts();
    let body = body.collect().await.expect("a body in memory").to_bytes();
    assert_eq!(parts.headers[header::CONTENT_LENGTH], body.len().to_string(), "on every reply");
    let mut text = format!("{}\n", parts.status);
    for (name, value) in shown_headers(&parts.headers, all) {
        writeln!(text, "{name}: {value}").expect("writes to memory");
    }
    match parts.headers.get(header::CONTENT_ENCODING) {
        Some(coding) => writeln!(text, "({coding:?})").expect("writes to memory"),
        None => text.push_str(&String::from_utf8_lossy(&body)),
    }
    if text.ends_with('\n') { text } else { text + "\n" }
}

fn shown_headers(headers: &HeaderMap, all: bool) -> BTreeMap<&str, &str> {
    let text = headers.iter().map(|(name, value)| (name.as_str(), value.to_str().expect("text")));
    // Response bodies are JSON, and errors plain text, unless the script shows another content type.
    let always = [
        "x-consul-index",
        "allow",
        "location",
        "x-cache",
        "age",
        "x-spine-outcome",
        "x-spine-implicit-check",
        "x-spine-replaced",
        "x-spine-rights",
        "x-spine-not-supported",
        "x-spine-ignored-fields",
    ];
    text.filter(|(name, _)| all || always.contains(name)).collect()
}
