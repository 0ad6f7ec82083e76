//! Golden scripts: requests through the gateway, and their responses. `UPDATE_GOLDENFILES=1` rewrites the
//! output.
//!
//! A command is a path with fields, as in `kv/txn success.0.request_put.key=a`. Bytes are written and shown
//! as text, and `x*9` is nine letters. `as=USER` sends the user's last token. `on=NAME` keeps the call open
//! under this name, and sends further requests to it. Open calls print their responses after the command that
//! caused them.

use std::{collections::BTreeMap, convert::Infallible, error::Error, fmt::Write, fs, sync::atomic::Ordering};

use axum::body::Body;
use base64::prelude::*;
use futures::{
    FutureExt, StreamExt,
    channel::mpsc::{UnboundedSender, unbounded},
    stream::BoxStream,
};
use goldenscript::{Argument, Command, Context, Runner};
use http::Request;
use serde_json::{Value, json};
use spine_core::{LeaseId, LeaseOpen, LeaseTerms, Ttl};
use spine_fixtures::echo::Echo;
use spine_registry::Registry;
use tower::ServiceExt;

use crate::server::{TestServer, paused_runtime, settled, text};

type Outcome<T> = Result<T, Box<dyn Error>>;

const BYTES: [&str; 4] = ["key", "keys", "value", "range_end"];

#[test]
fn scripts_match_their_output() {
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts")).unwrap() {
        let runtime = paused_runtime();
        let _within = runtime.enter();
        let script = Script {
            server: runtime.block_on(TestServer::new()),
            tokens: BTreeMap::new(),
            calls: BTreeMap::new(),
        };
        goldenscript::run(&mut Echo::new(ScriptRunner(&runtime, script)), entry.unwrap().path()).unwrap();
    }
}

struct ScriptRunner<'a>(&'a tokio::runtime::Runtime, Script);

impl Runner for ScriptRunner<'_> {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Outcome<String> {
        self.0.block_on(self.1.run(command))
    }
}

struct Script {
    server: TestServer,
    tokens: BTreeMap<String, String>,
    calls: BTreeMap<String, OpenCall>,
}

struct OpenCall {
    requests: UnboundedSender<Result<String, Infallible>>,
    responses: BoxStream<'static, Value>,
}

impl Script {
    async fn run(&mut self, command: &Command) -> Outcome<String> {
        let mut args = command.consume_args();
        let (first, server) = (args.next_pos().unwrap_or_default(), &self.server);
        let mut output = String::new();
        match command.name.as_str() {
            "wait" => {
                let time = humantime::parse_duration(first)?;
                server.local.advance(Ttl(time.as_millis().try_into()?));
                tokio::time::advance(time).await;
            }
            "leaderless" => server.local.set_leaderless(first.parse()?),
            "electing" => server.host.is_electing.store(first.parse()?, Ordering::Relaxed),
            "learner" => server.host.is_learner.store(first.parse()?, Ordering::Relaxed),
            "join" => {
                server.join(first.parse()?, args.next_pos() == Some("voter")).await;
            }
            "quota" => server.apply(spine_core::Command::QuotaSet(first.parse()?)).await,
            "lease_with_delay" => {
                let terms = LeaseTerms { lock_delay: Ttl::seconds(30), ..LeaseTerms::default() };
                let open = LeaseOpen { id: LeaseId(first.parse()?), ttl: Some(Ttl::seconds(2)), terms };
                server.apply(spine_core::Command::LeaseOpen(open.into())).await;
            }
            "stop" => server.local.hub().close(),
            "close" => drop(self.calls.remove(first)),
            "GET" => {
                let response =
                    server.router.clone().oneshot(Request::get(first).body(Body::empty())?).await?;
                writeln!(output, "{} {}", response.status().as_u16(), text(response).await.trim())?;
            }
            _ => output = self.call(command).await?,
        }
        settled(std::future::pending::<()>()).await;
        for (name, call) in &mut self.calls {
            while let Some(Some(response)) = settled(call.responses.next()).await {
                writeln!(output, "{name}: {}", show_response(&response))?;
            }
        }
        Ok(output)
    }

    async fn call(&mut self, command: &Command) -> Outcome<String> {
        let path = &command.name;
        let (mut request, mut message, mut name) = (Request::post(format!("/v3/{path}")), json!({}), None);
        for argument in &command.args {
            let Argument::KeyValue(field, value) = argument else {
                return Err("expected FIELD=VALUE".into());
            };
            match field.as_str() {
                "on" => name = Some(value.clone()),
                "as" => request = request.header("authorization", self.tokens.get(value).unwrap_or(value)),
                "hasleader" => request = request.header("hasleader", value),
                "name" if !path.starts_with("auth") => message["name"] = BASE64_STANDARD.encode(value).into(),
                _ => set(&mut message, field, value),
            }
        }
        let open = name.as_ref().and_then(|name| self.calls.remove(name));
        let mut call = open.unwrap_or_else(|| self.open(request));
        call.requests.unbounded_send(Ok(message.to_string()))?;
        if !["watch", "lease/keepalive"].contains(&path.as_str()) {
            call.requests.close_channel();
        }
        if let Some(name) = name {
            self.calls.insert(name, call);
            return Ok(String::new());
        }
        let response = call.responses.next().await.ok_or("no response")?;
        if let (Some(user), Some(token)) = (message["name"].as_str(), response["token"].as_str()) {
            self.tokens.insert(user.into(), token.into());
        }
        Ok(show_response(&response) + "\n")
    }

    fn open(&self, request: http::request::Builder) -> OpenCall {
        let (requests, body) = unbounded();
        let response = self.server.router.clone().oneshot(request.body(Body::from_stream(body)).unwrap());
        let lines =
            response.map(|response| response.unwrap().into_body().into_data_stream()).flatten_stream();
        let responses = lines.map(|line| serde_json::from_slice(&line.unwrap()).unwrap()).fuse().boxed();
        OpenCall { requests, responses }
    }
}

/// Sets the field with a dotted path.
fn set(message: &mut Value, path: &str, text: &str) {
    let field = path.split('.').fold(message, |value, name| {
        let Ok(position) = name.parse::<usize>() else {
            return &mut value[name];
        };
        let mut items = value.as_array().cloned().unwrap_or_default();
        items.resize(items.len().max(position + 1), json!({}));
        *value = items.into();
        &mut value[position]
    });
    *field = if BYTES.contains(&path.rsplit('.').next().unwrap()) && text != "true" {
        let (part, times) = text.split_once('*').unwrap_or((text, "1"));
        BASE64_STANDARD.encode(part.repeat(times.parse().unwrap())).into()
    } else {
        serde_json::from_str(text).unwrap_or_else(|_| text.into())
    };
}

fn show_response(response: &Value) -> String {
    let inner = ["result", "error"].iter().map(|name| &response[name]).find(|inner| inner.is_object());
    let response = inner.unwrap_or(response);
    match response["message"].as_str() {
        Some(message) => format!("error {}: {message}", response["code"]),
        None => show("", response),
    }
}

fn show(name: &str, value: &Value) -> String {
    match value {
        Value::Object(_) if name == "header" => show("", &value["revision"]),
        Value::Object(fields) => {
            let fields: Vec<_> =
                fields.iter().map(|(name, value)| format!("{name}={}", show(name, value))).collect();
            format!("{{{}}}", fields.join(" "))
        }
        Value::Array(items) => {
            format!("[{}]", items.iter().map(|item| show(name, item)).collect::<Vec<_>>().join(" "))
        }
        Value::String(text) if BYTES.contains(&name) => match BASE64_STANDARD.decode(text).unwrap() {
            long if long.len() > 32 => format!("{}*{}", char::from(long[0]), long.len()),
            short => short.escape_ascii().to_string(),
        },
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
