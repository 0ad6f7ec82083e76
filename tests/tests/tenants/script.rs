//! Fixed requests: those of the operator, B's workload, and those that restore A's own things. `scripts.toml`
//! has them.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    sync::{LazyLock, Mutex},
    time::Duration,
};

use regex::{Captures, Regex};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    messages,
    routes::Port,
    site::{SERVER_NAMES, Site},
    wire::{Answer, Content, Request},
    words::{Facts, Words, read_toml},
};

/// Time limit for an answer, or for a change that a step waits for, on a loaded machine.
const SOON: Duration = Duration::from_secs(30);

/// Content of `scripts.toml`, which describes each part.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scripts {
    pub(crate) facts: Facts,
    pub(crate) marked_facts: Facts,
    pub(crate) aims: Vec<Facts>,
    pub(crate) never_shown: Vec<String>,
    indexes: Vec<String>,
    #[serde(rename = "scripts")]
    by_name: BTreeMap<String, Script>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Script {
    token: String,
    steps: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Entry {
    Plain(String),
    Detailed(Step),
}

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Step {
    ask: String,
    token: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    until: Option<String>,
    keep: Option<(String, String)>,
    #[serde(default)]
    may_fail: bool,
}

pub(crate) static SCRIPTS: LazyLock<Scripts> = LazyLock::new(|| read_toml("scripts.toml"));

/// A step, and its answer without the parts that differ between equal runs.
pub(crate) struct Observation {
    pub(crate) step: String,
    pub(crate) answer: String,
    /// True if the step was refused or its wait has timed out, and the script doesn't allow that.
    pub(crate) has_failed: bool,
}

/// Runs a script. What its steps keep is added to the facts.
pub(crate) async fn run(name: &str, site: &Site, facts: &mut Facts) -> Vec<Observation> {
    let script = &SCRIPTS.by_name[name];
    let mut seen = Vec::new();
    for entry in &script.steps {
        let step = match entry {
            Entry::Detailed(step) => step.clone(),
            Entry::Plain(ask) => Step { ask: ask.clone(), ..Step::default() },
        };
        let request = step.request(&script.token, site, facts);
        let (answer, is_as_wanted) = step.send(&request).await;
        if let Some((fact, pattern)) = &step.keep {
            let text = format!("{} {}", answer.head, answer.text());
            if let Some(found) = Regex::new(pattern).unwrap().captures(&text) {
                facts.insert(fact.clone(), found[1].to_owned());
            }
        }
        seen.push(Observation {
            step: format!("{name}: {}", step.ask),
            answer: comparable(&answer, facts),
            has_failed: !is_as_wanted && !step.may_fail,
        });
    }
    seen
}

/// The same for a script of which each step must succeed.
pub(crate) async fn must_run(name: &str, site: &Site, facts: &mut Facts) -> Vec<Observation> {
    let seen = run(name, site, facts).await;
    let failed = seen.iter().filter(|seen| seen.has_failed);
    let failed: Vec<_> = failed.map(|seen| format!("{}\n  {}", seen.step, seen.answer)).collect();
    assert!(failed.is_empty(), "without A:\n{}", failed.join("\n"));
    seen
}

impl Step {
    fn request(&self, token: &str, site: &Site, facts: &Facts) -> Request {
        let mut words = Words::new(facts, 0, 0);
        let line = words.expand(&self.ask);
        let mut parts = line.splitn(4, ' ').map(str::to_owned);
        let [receiver, method, target, body] = std::array::from_fn(|_| parts.next().unwrap_or_default());
        let mut receivers = SERVER_NAMES.into_iter().chain(["agent"]);
        let receiver = receivers.find(|name| *name == receiver).unwrap();
        let (port, content) = match method.as_str() {
            "DNS" => (Port::Dns, Content::Dns { kind: target, name: body }),
            "gRPC" => {
                let method = messages::method(&target);
                let json = serde_json::from_str(&body).unwrap_or_else(|error| panic!("{body}: {error}"));
                let message = messages::from_json(&method.input(), json);
                (Port::of(&method), Content::Grpc(method, message))
            }
            _ if target.starts_with("/v3/") => (Port::Etcd, Content::Http { method, target, body }),
            _ => (Port::Http, Content::Http { method, target, body }),
        };
        let token = words.expand(self.token.as_deref().unwrap_or(token));
        let mut headers = Vec::new();
        headers.extend((!token.is_empty()).then(|| ("authorization".to_owned(), format!("Bearer {token}"))));
        for (name, value) in &self.headers {
            headers.push((name.clone(), words.expand(value)));
        }
        site.request(receiver, Ipv4Addr::LOCALHOST, port, headers, content)
    }

    /// Returns the answer, and whether it is the wanted one. Only a step that waits is repeated.
    async fn send(&self, request: &Request) -> (Answer, bool) {
        let wanted = self.until.as_ref().map(|pattern| Regex::new(pattern).unwrap());
        let deadline = Instant::now() + SOON;
        loop {
            let answer = Mutex::default();
            // An answer that doesn't arrive in time stays empty.
            let _ = timeout(SOON, request.send(&answer)).await;
            let answer: Answer = answer.into_inner().unwrap();
            let is_wanted =
                answer.is_accepted && wanted.as_ref().is_none_or(|wanted| wanted.is_match(&answer.text()));
            if is_wanted || wanted.is_none() || Instant::now() > deadline {
                return (answer, is_wanted);
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Status and body without indexes, and with names in place of ports and random ids.
fn comparable(answer: &Answer, facts: &Facts) -> String {
    static UUID: LazyLock<Regex> =
        LazyLock::new(|| Regex::new("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}").unwrap());
    let mut text = answer.text();
    if let Ok(mut json) = serde_json::from_str(&text) {
        remove_indexes(&mut json);
        text = json.to_string();
    }
    for name in ["listener", "host-listener"] {
        text = text.replace(&facts[name], name);
    }
    let text = UUID.replace_all(&text, |id: &Captures<'_>| {
        let known = facts.iter().find(|(_, value)| **value == id[0]);
        known.map_or("an-id", |(name, _)| name).to_owned()
    });
    format!("{} {text}", answer.status)
}

fn remove_indexes(json: &mut Value) {
    match json {
        Value::Array(elements) => elements.iter_mut().for_each(remove_indexes),
        Value::Object(fields) => {
            fields.retain(|name, _| !SCRIPTS.indexes.contains(name));
            // Beside the granted time of etcd's lease, this is the remaining one.
            if fields.contains_key("grantedTTL") {
                fields.remove("TTL");
            }
            fields.values_mut().for_each(remove_indexes);
        }
        _ => {}
    }
}
