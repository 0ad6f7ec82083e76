//! Tenant A: generates requests, sends them, and keeps what it receives.

use std::{
    collections::BTreeSet,
    env,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt, stream};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};
use tokio::{task::JoinHandle, time::timeout};

use crate::{
    messages,
    routes::{Form, Route},
    site::{SERVER_NAMES, Site},
    wire::{Answer, Content, Request},
    words::{Facts, GRAMMAR, Words},
};

/// Number of requests for whose answers A waits at a time.
const AT_ONCE: usize = 12;
/// Time after which A goes on without the end of an answer. The request stays open.
const PATIENCE: Duration = Duration::from_millis(150);
/// Percentages of foreign words, of which each request gets one.
const FOREIGN: [u32; 6] = [0, 15, 15, 30, 30, 80];

pub(crate) struct Stranger {
    rng: StdRng,
    /// Routes and headers that aren't sent.
    left_out: Vec<String>,
    open: Vec<OpenRequest>,
    /// Names of the headers that were sent.
    pub(crate) headers: BTreeSet<String>,
}

struct OpenRequest {
    route: &'static Route,
    request: Arc<Request>,
    answer: Arc<Mutex<Answer>>,
    task: JoinHandle<()>,
}

/// A request of A, and all that it got.
pub(crate) struct Exchange {
    pub(crate) route: &'static Route,
    pub(crate) request: Arc<Request>,
    pub(crate) answer: Answer,
}

impl Stranger {
    pub(crate) fn new(seed: u64) -> Self {
        let left_out = env::var("SPINE_LEAVE_OUT").unwrap_or_default();
        Self {
            rng: StdRng::seed_from_u64(seed),
            left_out: left_out.split_terminator(',').map(str::to_owned).collect(),
            open: Vec::new(),
            headers: BTreeSet::new(),
        }
    }

    /// Sends a request to each of these routes, in random order. Tame requests have no foreign words.
    pub(crate) async fn send(
        &mut self,
        mut routes: Vec<&'static Route>,
        are_tame: bool,
        site: &Site,
        facts: &Facts,
    ) {
        routes.retain(|route| !self.left_out.contains(&route.name));
        routes.shuffle(&mut self.rng);
        let mut facts = facts.clone();
        let mut requests = Vec::new();
        for route in routes {
            let entry = if route.is_of_agent { "agent" } else { "server" };
            facts.insert("entry".into(), entry.into());
            let foreign = FOREIGN[self.rng.random_range(0..FOREIGN.len())];
            let mut words = Words::new(&facts, self.rng.random(), if are_tame { 0 } else { foreign });
            let mut request = generate(route, site, &mut words);
            request.headers.retain(|(name, _)| !self.left_out.contains(name));
            self.headers.extend(request.headers.iter().map(|(name, _)| name.clone()));
            requests.push((route, request));
        }
        self.send_these(requests).await;
    }

    /// Sends requests in their order.
    pub(crate) async fn send_these(&mut self, requests: Vec<(&'static Route, Request)>) {
        let sent = stream::iter(requests).map(|(route, request)| OpenRequest::send(route, request.into()));
        self.open.extend(sent.buffer_unordered(AT_ONCE).collect::<Vec<_>>().await);
    }

    /// Labels of the routes that have accepted one of the open requests.
    pub(crate) fn accepted(&self) -> BTreeSet<String> {
        let accepted = self.open.iter().filter(|open| open.answer.lock().unwrap().is_accepted);
        accepted.map(|open| open.route.label()).collect()
    }

    /// Ends the watches and blocking queries that are still open, and returns all requests since the last
    /// call.
    pub(crate) fn hang_up(&mut self) -> Vec<Exchange> {
        let end = |open: OpenRequest| {
            open.task.abort();
            Exchange { route: open.route, request: open.request, answer: open.answer.lock().unwrap().clone() }
        };
        self.open.drain(..).map(end).collect()
    }
}

impl OpenRequest {
    async fn send(route: &'static Route, request: Arc<Request>) -> Self {
        let answer = Arc::<Mutex<Answer>>::default();
        let (sent, received) = (request.clone(), answer.clone());
        let mut task = tokio::spawn(async move { sent.send(&received).await });
        // On a loaded machine, requests that are still on their way must not pile up.
        for _ in 0..10 {
            if let Ok(ended) = timeout(PATIENCE, &mut task).await {
                ended.expect("the request can be encoded");
                break;
            }
            if !answer.lock().unwrap().head.is_empty() {
                break;
            }
        }
        Self { route, request, answer, task }
    }
}

fn generate(route: &Route, site: &Site, words: &mut Words<'_>) -> Request {
    let content = content(route, None, words);
    let is_grpc = matches!(content, Content::Grpc(..));
    let mut headers = Vec::new();
    if words.is_tame() || words.chance(93) {
        let is_page = matches!(&content, Content::Http { target, .. } if target.starts_with("/ui"));
        headers.push(if is_page {
            ("cookie".to_owned(), words.expand("<cookie>=<a-credential>"))
        } else {
            ("authorization".to_owned(), words.expand("Bearer <a-credential>"))
        });
    }
    for (name, header) in &GRAMMAR.headers {
        if words.chance(if is_grpc { header.grpc } else { header.http }) {
            let template = words.pick(&header.values);
            headers.retain(|(present, _)| present != name);
            headers.push((name.clone(), words.expand(template)));
        }
    }
    if matches!(content, Content::Dns { .. }) {
        headers.clear();
    }
    let (receiver, from) = if route.is_of_agent {
        ("agent", Ipv4Addr::LOCALHOST)
    } else {
        (*words.pick(&SERVER_NAMES), site.elsewhere())
    };
    site.request(receiver, from, route.port, headers, content)
}

/// Generates a request from the template at this position, or from any.
pub(crate) fn content(route: &Route, position: Option<usize>, words: &mut Words<'_>) -> Content {
    let template = |words: &mut Words<'_>| {
        let templates = &GRAMMAR.routes[&route.name];
        let template = &templates[position.unwrap_or_else(|| words.below(templates.len()))];
        let (first, second) = template.split_once(' ').unwrap_or((template, ""));
        (words.expand(first), words.expand(second))
    };
    match &route.form {
        Form::Http(method, path) => {
            let (rest, body) = template(words);
            let mount = if path == "/v1/kv/" && words.chance(10) { "/hex" } else { "" };
            let mut target = format!("{mount}{path}{rest}");
            while !words.is_tame() && words.chance(25) {
                target.push(if target.contains('?') { '&' } else { '?' });
                target += &words.expand("<parameter>");
            }
            let is_other = !words.is_tame() && route.name.starts_with("GET page") && words.chance(10);
            let method = if is_other { "HEAD" } else { method }.to_owned();
            Content::Http { method, target, body }
        }
        Form::Grpc(method) | Form::Gateway(method, _) => {
            let json = messages::generate(&method.input(), words, 0);
            let message = messages::from_json(&method.input(), json);
            let Form::Gateway(_, path) = &route.form else {
                return Content::Grpc(method.clone(), message);
            };
            Content::Http {
                method: "POST".to_owned(),
                target: format!("/{}/{path}", words.pick(&["v3", "v3", "v3beta", "v3alpha"])),
                body: serde_json::to_string(&message).unwrap(),
            }
        }
        Form::Dns => {
            let (kind, name) = template(words);
            Content::Dns { kind, name }
        }
    }
}
