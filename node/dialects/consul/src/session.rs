//! `/v1/session/`: sessions, which are leases that depend on a node and its checks.

pub(crate) mod lifetime;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use spine_core::{
    AllLeases, CheckId, Command, Dialect, LeaseEnd, LeaseId, LeaseOpen, LeaseTerms, LeaseView, NodeName,
    OneLease, Outcome, Rejection, Renewal, Renewed, SpelledLeaseOpen, Ttl, TtlTexts, WithTtlTexts, limits,
};
use spine_registry::{
    draw::LEASE_ID_ATTEMPTS,
    read::Read,
    registry::{Consistency, Context},
};

use super::{
    body,
    call::{Call, HandlerResult},
    duration::GoDuration,
    error::Failure,
    list::Shape,
    wire::session_text,
};

/// Default time for which a lock can't be taken after its session was lost.
const LOCK_DELAY_DEFAULT: Ttl = Ttl::seconds(15);
/// Numbers below this are seconds, larger ones nanoseconds.
const LOCK_DELAY_SECONDS_BELOW: i64 = 1_000;
const TTL_MIN: Ttl = Ttl::seconds(10);
const TTL_MAX: Ttl = Ttl::seconds(86_400);
/// Check that a session depends on by default.
const NODE_CHECK: &str = "serfHealth";

/// Body of `session/create`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SessionBody {
    name: String,
    node: String,
    lockdelay: Option<Value>,
    behavior: String,
    ttl: String,
    nodechecks: Option<Vec<String>>,
    checks: Option<Vec<String>>,
    servicechecks: Vec<ServiceCheckBody>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ServiceCheckBody {
    id: String,
}

/// Creates a session.
pub(crate) async fn create(call: Call) -> HandlerResult {
    #[derive(Serialize)]
    #[serde(rename_all = "UPPERCASE")]
    struct Created {
        id: String,
    }
    let body: SessionBody =
        if call.body.is_empty() { SessionBody::default() } else { body::decode_leniently(&call)? };
    let ttl = ttl(&body.ttl)?.map(|given| lifetime::of(&body.name, given));
    // Only with its text can a session show another TTL than that of its lease.
    let ttl_text = (body.ttl != in_seconds(ttl)).then(|| Arc::<str>::from(body.ttl.as_str()));
    let names_node = !body.node.is_empty();
    let mut terms = terms(&call, body)?;
    if !names_node && let Some(node) = node_of_checks(&call, &terms).await? {
        terms.node = Some(node);
    }
    for _ in 0..LEASE_ID_ATTEMPTS {
        let id = call.dialect.draw_lease();
        let open = LeaseOpen { id, ttl, terms: terms.clone() };
        let command = match ttl_text.clone() {
            Some(ttl_text) => Command::SpelledLeaseOpen(Box::new(SpelledLeaseOpen { open, ttl_text })),
            None => Command::LeaseOpen(Box::new(open)),
        };
        match call.registry().propose(&call.context(Consistency::Linearizable), command).await?.result {
            Ok(_) => return Ok(call.json(&Created { id: session_text(id) })),
            Err(Rejection::LeaseExists(_)) => {}
            Err(rejection) => return Err(refused(rejection)),
        }
    }
    Err(Failure::Session("no session ID is free: try again".into()))
}

/// Checks on which the session depends that a body of `session/create` asks for.
pub fn session_checks(body: &[u8]) -> Vec<CheckId> {
    let read = spine_model::Reader::LENIENT.read_json::<SessionBody>(body);
    let body = read.map_or_default(|(body, _)| body);
    let of_services = body.servicechecks.into_iter().map(|check| check.id);
    let named = node_checks(body.nodechecks, body.checks).into_iter().chain(of_services);
    named.filter(|id| id != NODE_CHECK).filter_map(|id| CheckId::parse(&id).ok()).collect()
}

/// Node that has the checks of a session. It is that of another server if their instance was first registered
/// there.
async fn node_of_checks(call: &Call, terms: &LeaseTerms) -> Result<Option<NodeName>, Failure> {
    let mut named = terms.service_checks.iter().chain(&terms.node_checks);
    let Some(id) = named.find(|id| id.as_str() != NODE_CHECK) else {
        return Ok(None);
    };
    call.node_of_check(id.clone()).await
}

/// Converts a rejection to Consul's text with status 500.
fn refused(rejection: Rejection) -> Failure {
    match rejection {
        Rejection::UnknownNode(_) => Failure::Session("Missing node registration".into()),
        Rejection::UnknownCheck(id) => Failure::Session(format!("Missing check '{id}' registration")),
        Rejection::CheckCritical(id) => Failure::Session(format!("Check '{id}' is in critical state")),
        other => other.into(),
    }
}

fn terms(call: &Call, body: SessionBody) -> Result<LeaseTerms, Failure> {
    let node = match body.node.as_str() {
        "" => call.node()?,
        name => NodeName::parse(name)?,
    };
    let end = match body.behavior.as_str() {
        "" | "release" => LeaseEnd::Release,
        "delete" => LeaseEnd::Delete,
        other => return Err(Failure::Session(format!("Invalid Behavior setting '{other}'"))),
    };
    let node_checks = node_checks(body.nodechecks, body.checks);
    let ids = |ids: Vec<String>| ids.iter().map(|id| CheckId::parse(id)).collect::<Result<_, _>>();
    let service_checks = body.servicechecks.into_iter().map(|check| check.id).collect();
    Ok(LeaseTerms {
        name: body.name.into(),
        node: Some(node),
        node_checks: ids(node_checks)?,
        service_checks: ids(service_checks)?,
        end,
        lock_delay: lock_delay(body.lockdelay)?,
    })
}

/// Checks of the node that a session depends on. Like Consul since 1.7, it combines `NodeChecks`, which
/// defaults to the node's own check, with the older field `Checks`. An empty `Checks` means no checks.
fn node_checks(named: Option<Vec<String>>, old: Option<Vec<String>>) -> Vec<String> {
    let named = named.unwrap_or_else(|| vec![NODE_CHECK.to_owned()]);
    let old = match old {
        None => return named,
        Some(old) if old.is_empty() => return old,
        Some(old) => old,
    };
    let more: Vec<_> = old.into_iter().filter(|id| !named.contains(id)).collect();
    [named, more].concat()
}

fn ttl(text: &str) -> Result<Option<Ttl>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    let bad = || {
        let bounds = "must be between [10s=24h0m0s]";
        Failure::Session(format!("Invalid Session TTL '{text}', {bounds}"))
    };
    let span = GoDuration::parse(text).map_err(|_| bad())?;
    match span.ttl() {
        // As in Consul, zero means no TTL.
        None if span == GoDuration(0) => Ok(None),
        Some(ttl) if (TTL_MIN..=TTL_MAX).contains(&ttl) => Ok(Some(ttl)),
        _ => Err(bad()),
    }
}

/// Parses a Go duration or a number. Small numbers are seconds, others nanoseconds.
fn lock_delay(value: Option<Value>) -> Result<Ttl, Failure> {
    let bad = |what: &dyn std::fmt::Display| Failure::Decode(format!("LockDelay: {what}"));
    let span = match value {
        None => return Ok(LOCK_DELAY_DEFAULT),
        Some(Value::String(text)) if text.is_empty() => return Ok(LOCK_DELAY_DEFAULT),
        Some(Value::String(text)) => GoDuration::parse(&text).map_err(|error| bad(&error))?,
        Some(Value::Number(number)) => {
            let number = number.as_i64().ok_or_else(|| bad(&"not a whole number"))?;
            GoDuration(if number < LOCK_DELAY_SECONDS_BELOW {
                number.saturating_mul(1_000_000_000)
            } else {
                number
            })
        }
        Some(other) => return Err(bad(&format!("{other} is not a duration"))),
    };
    Ok(span.ttl().unwrap_or_default().min(limits::LOCK_DELAY_MAX))
}

/// Ends a session. Succeeds if it doesn't exist.
pub(crate) async fn destroy(call: Call) -> HandlerResult {
    let id = call.name_or(Failure::MissingSession)?;
    let Some(id) = parse(&id) else {
        return Ok(call.json(&true));
    };
    match call.propose(Command::LeaseRevoke(id)).await {
        Ok(Outcome::LeaseRevoked { .. }) | Err(Failure::Refused(Rejection::UnknownLease(_))) => {
            Ok(call.json(&true))
        }
        Ok(other) => Err(Failure::Session(format!("unexpected outcome {other:?}"))),
        Err(failure) => Err(failure),
    }
}

/// Renews a session.
pub(crate) async fn renew(call: Call) -> HandlerResult {
    let name = call.name_or(Failure::MissingSession)?;
    let gone = || Failure::NoSession(name.clone());
    let id = parse(&name).ok_or_else(gone)?;
    let cx = call.context(Consistency::Linearizable);
    match call.registry().renew(&cx, renewal(&call, id)).await? {
        Renewed::Until(_) => {}
        Renewed::NotARenewal => return Err(gone()),
        Renewed::StaleAuthorization(stale) => return Err(Rejection::StaleAuthorization(stale).into()),
    }
    // This server has applied the renewal, so its state contains the session.
    let (found, texts) = stored(&call, id)?;
    let session = found.and_then(|view| SessionWire::of(&view, &texts)).ok_or_else(gone)?;
    Ok(call.json(&[session]))
}

/// Renewal that lets a session last twice its TTL.
fn renewal(call: &Call, id: LeaseId) -> Renewal {
    // The renewal itself reports what is wrong. No session that this server doesn't know yet is short,
    // because it has applied the entry that raised the level.
    match stored(call, id) {
        Ok((Some(lease), texts)) if lifetime::is_short_session(&lease, &texts) => Renewal::DoubledLease(id),
        _ => Renewal::Lease(id),
    }
}

/// Reads a session for its renewal. Whoever may renew it needs no right to read it.
fn stored(call: &Call, id: LeaseId) -> Result<(Option<LeaseView>, TtlTexts), Failure> {
    let view = call.registry().newest_view(&Context::new(Dialect::Internal));
    Ok(view.ask(&WithTtlTexts(OneLease(id)))?.value)
}

/// Reads a session, as a list with at most one element.
pub(crate) async fn info(call: Call) -> HandlerResult {
    let name = call.name_or(Failure::MissingSession)?;
    // An invalid UUID is replaced by an unused ID, so that the result, its index and blocking queries work as
    // for a missing session.
    let id = parse(&name).unwrap_or(LeaseId(0));
    let found = call.query(&WithTtlTexts(OneLease(id))).await?;
    let (leases, texts) = &found.value;
    let sessions: Vec<_> = leases.iter().filter_map(|view| SessionWire::of(view, texts)).collect();
    Ok(call.json(&sessions).with_all(found.headers))
}

/// Lists the sessions of a node.
pub(crate) async fn node(call: Call) -> HandlerResult {
    let node = NodeName::parse(&call.name_or(Failure::MissingNodeName)?)?;
    let query = AllLeases { node: Some(node), ..AllLeases::default() };
    listed(&call, query).await
}

/// Lists all sessions.
pub(crate) async fn list(call: Call) -> HandlerResult {
    listed(&call, AllLeases::default()).await
}

async fn listed(call: &Call, query: AllLeases) -> HandlerResult {
    let found = call.query(&WithTtlTexts(query)).await?;
    let (leases, texts) = found.value;
    let reply = call.json_rows(Shape::List, leases, move |view, _, piece| {
        if let Some(session) = SessionWire::of(view, &texts) {
            piece.push(&session);
        }
    });
    Ok(reply.with_all(found.headers))
}

/// Parses the ID of a session, a UUID.
pub(crate) fn parse(text: &str) -> Option<LeaseId> {
    let id = uuid::Uuid::parse_str(text).ok()?;
    Some(LeaseId(id.as_u128()))
}

/// Consul's text for a session that doesn't exist.
pub(crate) fn invalid(id: &str) -> String {
    format!("invalid session {id:?}")
}

/// Session.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct SessionWire {
    #[serde(rename = "ID")]
    id: String,
    name: Arc<str>,
    node: String,
    /// Lock delay in nanoseconds.
    lock_delay: i64,
    behavior: &'static str,
    #[serde(rename = "TTL")]
    ttl: String,
    node_checks: Vec<CheckId>,
    service_checks: Option<Vec<ServiceCheckWire>>,
    create_index: u64,
    modify_index: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceCheckWire {
    #[serde(rename = "ID")]
    id: CheckId,
    namespace: &'static str,
}

impl SessionWire {
    /// Converts a lease; `None` if it has no node and so isn't a session.
    fn of(view: &LeaseView, texts: &TtlTexts) -> Option<Self> {
        let terms = view.terms.as_ref()?;
        let service_check = |id: &CheckId| ServiceCheckWire { id: id.clone(), namespace: "" };
        Some(Self {
            id: session_text(view.id),
            name: terms.name.clone(),
            node: terms.node.as_ref()?.to_string(),
            lock_delay: GoDuration::from(terms.lock_delay).0,
            behavior: match terms.end {
                LeaseEnd::Release => "release",
                LeaseEnd::Delete => "delete",
            },
            ttl: texts.of(view).map_or_else(|| in_seconds(view.ttl), str::to_owned),
            node_checks: terms.node_checks.clone(),
            service_checks: (!terms.service_checks.is_empty())
                .then(|| terms.service_checks.iter().map(service_check).collect()),
            create_index: view.create_index.0,
            modify_index: view.create_index.0,
        })
    }
}

/// Writes a TTL in seconds, as most clients do. Only another text is stored.
fn in_seconds(ttl: Option<Ttl>) -> String {
    ttl.map_or_default(|ttl| format!("{}s", std::time::Duration::from_millis(ttl.0).as_secs_f64()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_small_lock_delay_is_of_seconds() {
        for (value, ms) in [
            (json!("15s"), 15_000),
            (json!("0s"), 0),
            (json!(""), 15_000),
            (json!(0), 0),
            (json!(20), 20_000),
            (json!(999), 60_000),
            (json!(1_500_000), 2),
            (json!(30_000_000_000_u64), 30_000),
            (json!("2m"), 60_000),
        ] {
            assert_eq!(lock_delay(Some(value.clone())).unwrap(), Ttl(ms), "{value}");
        }
        assert_eq!(lock_delay(None).unwrap(), LOCK_DELAY_DEFAULT);
        for value in [json!("15"), json!(1.5), json!([]), json!(true)] {
            assert!(lock_delay(Some(value.clone())).is_err(), "{value}");
        }
    }

    #[test]
    fn a_ttl_is_within_consuls_limits() {
        assert_eq!(ttl("").unwrap(), None);
        assert_eq!(ttl("10s").unwrap(), Some(Ttl::seconds(10)));
        assert_eq!(ttl("24h").unwrap(), Some(Ttl::seconds(86_400)));
        for text in ["9.9s", "24h0m1s", "x", "-10s"] {
            let error = ttl(text).unwrap_err().to_string();
            assert!(error.starts_with("Invalid Session TTL '"), "{error}");
        }
    }
}
