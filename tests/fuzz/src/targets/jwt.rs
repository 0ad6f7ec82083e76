//! Logins with JWTs. The parts of the input are a header, claims, and a forged signature.

use std::sync::{Arc, LazyLock};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use futures::FutureExt;
use serde_json::{Value, json};
use spine_core::{
    Command, GovernanceChange, GovernanceUpdate, RULES_KNOWN, State,
    access::{AuthMethod, BindingRule, BoundIdentity},
};
use spine_registry::{access::ExternalIdentities, login::Identities};

use crate::{
    input::{joined, parts},
    issuer::{Issuer, TestLoginHost},
    state,
};

/// Seconds of the test host's clock, and the difference of clocks that an auth method allows.
const NOW: f64 = 1_700_000_000.0;
const SKEW: f64 = 60.0;

static ISSUER: LazyLock<Issuer> = LazyLock::new(|| Issuer::new(1));

static IDENTITIES: LazyLock<Identities> =
    LazyLock::new(|| Identities::new("dc1".into(), Arc::<TestLoginHost>::default(), spine_consul::NOTATION));

/// State with one auth method, which gives the members of a group the service of their team.
static STATE: LazyLock<State> = LazyLock::new(|| {
    let config = json!({
        "JWTValidationPubKeys": [ISSUER.pem()],
        "BoundIssuer": "idp",
        "BoundAudiences": ["spine"],
        "ClaimMappings": {"/org/team": "team"},
        "ListClaimMappings": {"groups": "groups"},
    });
    let mut method = AuthMethod::default();
    method.name = "idp".into();
    method.config = config.to_string().into();
    let mut rule = BindingRule::default();
    rule.id = "rule".into();
    rule.method = "idp".into();
    rule.selector = "staff in list.groups".into();
    rule.name = "${value.team}".into();
    let changes = [GovernanceChange::SetAuthMethod(method), GovernanceChange::SetBindingRule(rule)];
    let changes = changes.map(|change| Command::Governance(GovernanceUpdate::always(change).into()));
    let mut state = State::new();
    state.apply(&state::entry([Command::RulesRaise(RULES_KNOWN)].into_iter().chain(changes)));
    state
});

pub(crate) fn run(input: &[u8]) -> bool {
    assert_eq!(log_in(&String::from_utf8_lossy(input)), None, "a token that nobody has signed");
    let [header, claims, forged] = parts(input)[..] else { return false };
    let message = |claims: &[u8]| format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let log_in_with =
        |claims, signature: &[u8]| log_in(&format!("{}.{}", message(claims), BASE64.encode(signature)));

    let signature = ISSUER.signature(message(claims).as_bytes());
    let Some(holder) = log_in_with(claims, &signature) else { return false };
    assert!(forged == signature || log_in_with(claims, forged).is_none(), "a forged signature");
    assert_eq!(log_in_with(&[claims, b" "].concat(), &signature), None, "changed claims");

    // A login skips unknown fields of the header, so it accepts some headers that `Value` can't hold.
    if let Ok(header) = serde_json::from_slice::<Value>(header) {
        assert!(header["alg"] == "EdDSA" && header["crit"].is_null(), "{header}");
    }
    check_claims(&serde_json::from_slice(claims).unwrap(), &holder);
    true
}

fn log_in(token: &str) -> Option<BoundIdentity> {
    let holder = IDENTITIES.log_in(STATE.governance(), "idp", token).now_or_never();
    let holder = holder.expect("the keys are in the auth method").ok();
    assert!(holder.is_some() || IDENTITIES.identify(STATE.governance(), token).is_err());
    holder
}

/// Checks that the claims of an accepted token meet the auth method and the binding rule.
fn check_claims(claims: &Value, holder: &BoundIdentity) {
    let has = |claim: &str, wanted: &str| match &claims[claim] {
        Value::Array(list) => list.iter().any(|element| element == wanted),
        one => one == wanted,
    };
    assert!(claims["iss"] == "idp" && has("aud", "spine") && has("groups", "staff"));
    assert!(claims["exp"].as_f64().is_none_or(|expires| NOW < expires + SKEW));
    for start in ["nbf", "iat"] {
        assert!(claims[start].as_f64().is_none_or(|start| start < NOW + SKEW + 1.0));
    }
    assert_eq!(*holder.origin.subject, *claims["sub"].as_str().unwrap_or_default());
    assert_eq!(holder.links.services.len(), 1);
    let service = &holder.links.services[0].service;
    assert!(claims["org"]["team"].as_str().is_none_or(|team| team.eq_ignore_ascii_case(service)));
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let seed = |header: &str, claims: &str, forged: &str| {
        joined([header, &format!(r#"{{"iss":"idp","sub":"ada",{claims}}}"#), forged])
    };
    vec![
        seed(
            r#"{"alg":"EdDSA","typ":"JWT","kid":"key-1"}"#,
            r#""aud":"spine","iat":1700000000,"exp":1.8e9,"org":{"team":"web"},"groups":["staff",7,true]"#,
            "",
        ),
        seed(
            r#"{"alg":"EdDSA","crit":null}"#,
            r#""aud":["other","spine"],"nbf":1699999990,"org":{"team":1.5},"groups":"staff""#,
            &"s".repeat(64),
        ),
    ]
}
