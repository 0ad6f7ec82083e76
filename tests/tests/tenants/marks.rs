//! Values that a stranger and another application can see in each set-up that we ship.
//!
//! The scripts `marks…` plant a value `marked-ROW-FIELD` in every kind of row. The callers then send each template of
//! each route to the server and to the agent, with B's names in it. While their watches are open, the values
//! change. At last they ask the agent without a server. `visible.txt` lists the values that they may receive.
//!
//! The same run in the mode `writes` shows that these requests reach the values. `visible_in_writes.txt` has its
//! list. `UPDATE_GOLDENFILES=1` rewrites both.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fmt::Write as _,
    fs::{self, File},
    io::Write as _,
    net::Ipv4Addr,
    path::Path,
};

use regex::bytes::Regex;
use spine_tests::{compat, namespace};
use tokio::runtime::Runtime;

use crate::{
    routes::{Form, Port, ROUTES, Route, matches},
    script::{self, SCRIPTS},
    shipped::SetUp,
    site::Site,
    stranger::{self, Exchange, Stranger},
    verdict::forms,
    weighted_routes,
    wire::{Content, Request},
    words::{Facts, GRAMMAR, Words},
};

/// Number of random messages for a method of gRPC, for each aim.
const MESSAGES: usize = 2;
const SERVER: &str = "n1";
const AGENT: &str = "agent";
const SERVICE_READER: &str = "application that may read all services";

#[test]
fn init() {
    check("marks::init", SetUp::Init);
}

#[test]
fn automated_init() {
    check("marks::automated_init", SetUp::Automated);
}

#[test]
fn chart() {
    // The namespace has no network for an installation.
    compat::helm();
    check("marks::chart", SetUp::Chart);
}

#[test]
fn compose_file() {
    check("marks::compose_file", SetUp::Compose);
}

#[test]
fn debian_file() {
    check("marks::debian_file", SetUp::Debian);
}

#[test]
fn mode_writes() {
    check("marks::mode_writes", SetUp::Writes);
}

fn check(test: &str, set_up: SetUp) {
    namespace::sealed(test, || {
        let sightings = Runtime::new().unwrap().block_on(run(set_up));
        let name = if set_up == SetUp::Writes { "visible_in_writes.txt" } else { "visible.txt" };
        let file = Path::new("tests/tenants").join(name);
        let found = sightings.list();
        if env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
            fs::write(&file, &found).unwrap();
        }
        let expected = fs::read_to_string(file).unwrap();
        assert!(found == expected, "{name} differs from this:\n{found}\n{}", sightings.beyond(&expected));
    });
}

async fn run(set_up: SetUp) -> Sightings {
    let mut facts = SCRIPTS.facts.clone();
    facts.extend(SCRIPTS.marked_facts.clone());
    let mut site = Site::ship(set_up, &mut facts).await;
    for name in ["founder", "operator", "marks-of-operator"] {
        script::must_run(name, &site, &mut facts).await;
    }
    site.start_agent("");
    for name in ["marks-of-b", "marks-change"] {
        script::must_run(name, &site, &mut facts).await;
    }
    for name in ["a-restores", "a-copies"] {
        script::run(name, &site, &mut facts).await;
    }

    let mut sightings = Sightings::new(set_up, &facts);
    for caller in [Caller::Stranger, Caller::Application, Caller::ServiceReader] {
        let mut client = Stranger::new(1);
        let mut sent = BTreeSet::new();
        for aim in &SCRIPTS.aims {
            let mut requests = aimed(caller, aim, &site, &facts);
            requests.retain(|(_, request)| sent.insert(request.to_string()));
            client.send_these(requests).await;
            script::must_run("marks-change", &site, &mut facts).await;
            sightings.add(caller, &client.hang_up());
        }
    }
    let mut a = Stranger::new(1);
    a.send(weighted_routes(), false, &site, &facts).await;
    sightings.add(Caller::Application, &a.hang_up());

    script::must_run("marks-on-host", &site, &mut facts).await;
    site.shipped().kill();
    for caller in [Caller::Stranger, Caller::Application, Caller::ServiceReader] {
        let mut requests = aimed(caller, &SCRIPTS.aims[0], &site, &facts);
        requests.retain(|(_, request)| request.receiver == AGENT);
        a.send_these(requests).await;
        sightings.add(caller, &a.hang_up());
    }
    assert_eq!(site.panics(), [""; 0]);
    sightings
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    /// Client without a credential.
    Stranger,
    /// Tenant A, with its token or its grant.
    Application,
    /// Tenant A with the right to read all services, which `spine app` gives for the upstreams of a sidecar.
    ServiceReader,
}

/// Requests to all routes, in which the words of an aim have its values.
fn aimed(caller: Caller, aim: &Facts, site: &Site, facts: &Facts) -> Vec<(&'static Route, Request)> {
    let mut words = Words::new(facts, 0, 0);
    let aim: Facts = aim.iter().map(|(word, value)| (word.clone(), words.expand(value))).collect();
    let mut facts = facts.clone();
    facts.insert("entry".into(), "server".into());
    facts.extend(aim.clone());
    match caller {
        Caller::Stranger => drop(facts.insert("a-credential".into(), String::new())),
        Caller::Application => {}
        Caller::ServiceReader => drop(facts.insert("a-credential".into(), facts["reader-token"].clone())),
    }
    // Each aim gets other messages.
    let seed = aim.values().flat_map(|value| value.bytes()).map(u64::from).sum();
    let mut words = Words::new(&facts, seed, 0);

    let mut requests = Vec::new();
    for route in ROUTES.iter() {
        // The table lists only Consul's routes and DNS for an agent. It also passes pages and gRPC on.
        let is_passed_on =
            route.port == Port::Grpc || route.name.contains(" page ") || route.name.contains(" /ui");
        let receivers: &[_] = match (route.is_of_agent, is_passed_on) {
            (true, _) => &[AGENT],
            (false, true) => &[SERVER, AGENT],
            (false, false) => &[SERVER],
        };
        let count = match route.form {
            Form::Http(..) | Form::Dns => GRAMMAR.routes[&route.name].len(),
            Form::Grpc(_) | Form::Gateway(..) => MESSAGES,
        };
        for template in 0..count {
            let mut content = stranger::content(route, Some(template), &mut words);
            if let (Content::Http { target, .. }, Some(parameters)) = (&mut content, aim.get("parameters")) {
                target.push(if target.contains('?') { '&' } else { '?' });
                target.push_str(parameters);
            }
            let mut headers = Vec::new();
            if caller != Caller::Stranger {
                let credential = &facts["a-credential"];
                headers.push(("authorization".to_owned(), format!("Bearer {credential}")));
                headers.push(("cookie".to_owned(), format!("{}={credential}", facts["cookie"])));
            }
            headers.extend(aim.get("x-spine-host").map(|host| ("x-spine-host".to_owned(), host.clone())));
            for &receiver in receivers {
                let from = if receiver == AGENT { Ipv4Addr::LOCALHOST } else { site.elsewhere() };
                let request = site.request(receiver, from, route.port, headers.clone(), content.clone());
                requests.push((route, request));
            }
        }
    }
    requests
}

/// Marked values, and the callers who have received them.
struct Sightings {
    marks: BTreeMap<String, Mark>,
    exchanges: Option<File>,
}

struct Mark {
    /// The value in any encoding.
    forms: Regex,
    /// First request that has received it, by caller and place.
    seen: BTreeMap<&'static str, String>,
}

impl Sightings {
    fn new(set_up: SetUp, facts: &Facts) -> Self {
        let scripts = fs::read_to_string("tests/tenants/scripts.toml").unwrap();
        let planted = matches(&scripts, r"marked-([a-z]+-[a-z]+)");
        let planted = planted.into_iter().map(|name| (format!("marked-{name}"), name));
        let credentials = ["b-token", "b-grant", "operator-token", "founder-token"];
        let credentials = credentials.map(|name| (facts[name].clone(), name.to_owned()));
        let mark = |(text, name): (String, String)| {
            let forms: Vec<_> = forms(&text).iter().map(|form| regex::escape(form)).collect();
            (name, Mark { forms: Regex::new(&forms.join("|")).unwrap(), seen: BTreeMap::new() })
        };
        let create = |place| File::create(Path::new(&place).join(format!("{set_up:?}.txt"))).unwrap();
        Self {
            marks: planted.chain(credentials).map(mark).collect(),
            exchanges: env::var_os("SPINE_EXCHANGES").map(create),
        }
    }

    fn add(&mut self, caller: Caller, exchanges: &[Exchange]) {
        for Exchange { request, answer, .. } in exchanges {
            let viewer = match (caller, request.receiver) {
                (Caller::Stranger, AGENT) => "stranger at an agent",
                (Caller::Stranger, _) => "stranger at a server",
                (Caller::Application, AGENT) => "application at an agent",
                (Caller::Application, _) => "application at a server",
                (Caller::ServiceReader, _) => SERVICE_READER,
            };
            let received = [answer.head.as_bytes(), &answer.body].concat();
            let mut names = Vec::new();
            for (name, mark) in &mut self.marks {
                if mark.forms.is_match(&received) {
                    mark.seen.entry(viewer).or_insert_with(|| request.to_string());
                    names.push(name);
                }
            }
            if let Some(file) = &mut self.exchanges {
                let text = answer.text().replace('\n', " ");
                writeln!(file, "{request}\n    {} {names:?} {text:.300}", answer.status).unwrap();
            }
        }
    }

    /// Paragraph for each group of callers, with the values that just they have received.
    fn list(&self) -> String {
        let mut groups = BTreeMap::<_, String>::new();
        for (name, mark) in &self.marks {
            writeln!(groups.entry(mark.viewers()).or_default(), "  {name}").unwrap();
        }
        let paragraphs = groups.iter().map(|(viewers, names)| format!("{viewers}:\n{names}"));
        paragraphs.collect::<Vec<_>>().join("\n")
    }

    /// Requests that have received the values which a list has in another paragraph.
    fn beyond(&self, list: &str) -> String {
        let mut text = String::new();
        for (name, mark) in &self.marks {
            let paragraph = list.split("\n\n").find(|it| it.starts_with(&format!("{}:", mark.viewers())));
            if !paragraph.is_some_and(|it| it.lines().any(|line| line.trim() == name)) {
                for (viewer, request) in &mark.seen {
                    writeln!(text, "{name}, {viewer}: {request}").unwrap();
                }
            }
        }
        text
    }
}

impl Mark {
    fn viewers(&self) -> String {
        // The reader of services has the application's rights too, so it is named only for what it sees alone.
        let others: Vec<_> = self.seen.keys().copied().filter(|viewer| *viewer != SERVICE_READER).collect();
        match others.len() {
            0 if self.seen.is_empty() => "hidden".to_owned(),
            0 => SERVICE_READER.to_owned(),
            4 => "everybody".to_owned(),
            _ => others.join(", "),
        }
    }
}
