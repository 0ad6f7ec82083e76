//! Endpoints for monitoring: `/version`, `/health`, `/livez`, `/readyz`, `/metrics`, and the health service
//! of gRPC.

use std::fmt::Write;

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use http::{Method, StatusCode, header, request::Parts};
use serde_json::json;
use spine_core::{Dialect, etcd::AlarmKind};
use spine_registry::{Consistency, Context, Read};
use tonic::Status;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus};

use crate::{
    call::{Api, Call},
    gateway, maintenance,
    messages::Outbox,
    metrics,
    status::{self, CallError},
};

const NO_LEADER: &str = "RAFT NO LEADER";

/// Check of `/livez` or `/readyz`.
#[derive(Clone, Copy)]
enum Check {
    NotCorrupt,
    Read(Consistency),
    Voter,
}

const LIVENESS: &[(&str, Check)] = &[("serializable_read", Check::Read(Consistency::Stale))];
const READINESS: &[(&str, Check)] = &[
    ("data_corruption", Check::NotCorrupt),
    LIVENESS[0],
    ("linearizable_read", Check::Read(Consistency::Linearizable)),
    ("non_learner", Check::Voter),
];

/// Parameters in a URL.
struct Parameters<'a>(&'a str);

impl Parameters<'_> {
    fn has(&self, name: &str, is_wanted: impl Fn(&str) -> bool) -> bool {
        url::form_urlencoded::parse(self.0.as_bytes()).any(|(key, value)| key == name && is_wanted(&value))
    }

    fn excludes(&self, check: &str) -> bool {
        self.has("exclude", |name| name == check)
    }
}

pub(crate) async fn answer(api: &Api, head: Parts) -> Response {
    let parameters = Parameters(head.uri.query().unwrap_or_default());
    let path = head.uri.path().trim_start_matches('/');
    match path.split_once('/').unwrap_or((path, "")) {
        ("version" | "health" | "metrics" | "livez" | "readyz", _) if head.method != Method::GET => {
            (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "GET")], "Method Not Allowed\n").into_response()
        }
        ("version", "") => {
            let server = api.settings.version;
            let cluster = api.settings.version.of_cluster();
            let text =
                format!(r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}","storage":"{cluster}"}}"#);
            ([(header::CONTENT_TYPE, "application/json")], text).into_response()
        }
        ("health", "") => {
            let checked = check_health(api, &parameters).await;
            let counters = &api.counters;
            let counter = if checked.is_ok() { &counters.healthy } else { &counters.unhealthy };
            counter.inc();
            health(checked)
        }
        ("metrics", "") => metrics::response(api),
        ("livez", only) => run_checks(api, LIVENESS, only, &parameters).await,
        ("readyz", only) => run_checks(api, READINESS, only, &parameters).await,
        _ => not_found(),
    }
}

/// Response of a server that is still starting, if the path has one of its own. The server is alive: a
/// restart wouldn't help.
pub(crate) fn while_starting(path: &str) -> Option<Response> {
    match path {
        "/livez" => Some("ok\n".into_response()),
        "/health" => Some(health(Err(NO_LEADER.into()))),
        _ => None,
    }
}

fn not_found() -> Response {
    gateway::error(&Status::not_found("Not Found"))
}

fn health(checked: Result<(), String>) -> Response {
    let code = if checked.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({"health": checked.is_ok().to_string(), "reason": checked.err().unwrap_or_default()});
    (code, Json(body)).into_response()
}

async fn check_health(api: &Api, parameters: &Parameters<'_>) -> Result<(), String> {
    let mut alarms = maintenance::alarms(api).into_iter().map(|alarm| alarm.alarm().as_str_name());
    if let Some(alarm) = alarms.find(|alarm| !parameters.excludes(alarm)) {
        return Err(format!("ALARM {alarm}"));
    }
    let consistency = if parameters.has("serializable", |value| value == "true") {
        Consistency::Stale
    } else {
        api.registry.status().leader.ok_or(NO_LEADER)?;
        Consistency::Linearizable
    };
    Check::Read(consistency).run(api).await.map_err(|error| format!("RANGE ERROR:{error}"))
}

/// Runs the check with the name `only`, or all if that is empty.
async fn run_checks(
    api: &Api,
    checks: &[(&str, Check)],
    only: &str,
    parameters: &Parameters<'_>,
) -> Response {
    let named: Vec<_> = checks.iter().filter(|(name, _)| only.is_empty() || *name == only).collect();
    if named.is_empty() {
        return not_found();
    }
    let mut lines = String::new();
    let mut passed = true;
    for (name, check) in named {
        if parameters.excludes(name) {
            continue;
        }
        let result = check.run(api).await;
        passed &= result.is_ok();
        let written = match result {
            Ok(()) => writeln!(lines, "[+]{name} ok"),
            Err(error) => writeln!(lines, "[-]{name} failed: {error}"),
        };
        written.expect("a string takes every text");
    }
    if !passed {
        (StatusCode::SERVICE_UNAVAILABLE, lines).into_response()
    } else if parameters.has("verbose", |_| true) {
        (lines + "ok\n").into_response()
    } else {
        "ok\n".into_response()
    }
}

impl Check {
    async fn run(self, api: &Api) -> Result<(), String> {
        match self {
            Self::NotCorrupt if api.store().cluster.has_alarm(AlarmKind::Corrupt) => {
                Err("alarm activated: CORRUPT".into())
            }
            Self::Voter if api.host.raft().is_learner => Err("not supported for learner".into()),
            Self::NotCorrupt | Self::Voter => Ok(()),
            Self::Read(consistency) => {
                let cx = Context { consistency, ..Context::new(Dialect::Internal) };
                let view = api.registry.consistent_view(&cx).await;
                view.map(drop).map_err(|error| CallError::from(error).0.message().into())
            }
        }
    }
}

fn serving(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

pub(crate) async fn check(call: Call, request: HealthCheckRequest) -> status::Result<HealthCheckResponse> {
    if !request.service.is_empty() {
        return Err(Status::not_found("unknown service").into());
    }
    Ok(serving(status_now(&call)))
}

fn status_now(call: &Call) -> ServingStatus {
    if call.api.host.is_stuck() { ServingStatus::NotServing } else { ServingStatus::Serving }
}

pub(crate) async fn watch(call: Call, request: HealthCheckRequest, mut out: Outbox) -> status::Result<()> {
    let first = if request.service.is_empty() { status_now(&call) } else { ServingStatus::ServiceUnknown };
    out.push(&serving(first)).await?;
    out.flush().await?;
    let error = call.interrupted().await;
    out.push(&serving(ServingStatus::NotServing)).await?;
    out.flush().await?;
    Err(error)
}
