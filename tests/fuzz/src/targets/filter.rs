//! Filters on instances, and selectors of binding rules. The input is an expression.

use std::sync::LazyLock;

use serde_json::json;
use spine_consul::{NOTATION, SubsetFilter};
use spine_core::{AllEndpoints, Dialect, Endpoint, access::AuthMethodKind};
use spine_registry::{Context, Read};

use crate::catalog::REGISTRY;

static ENDPOINTS: LazyLock<Vec<Endpoint>> = LazyLock::new(|| {
    let view = REGISTRY.newest_view(&Context::new(Dialect::Internal));
    let mut endpoints = view.ask(&AllEndpoints).unwrap().value;
    endpoints.retain(|endpoint| endpoint.instance.service.tags.iter().any(|tag| &**tag == "v1"));
    endpoints
});

pub(crate) fn run(input: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(input) else { return false };
    !text.is_empty() && (check(text, on_instances) | check(text, on_claims))
}

/// Checks that an expression can be evaluated if it is accepted, and that its negation gives the opposite.
fn check(text: &str, results: fn(&str) -> Result<Vec<bool>, String>) -> bool {
    let Ok(plain) = results(text) else { return false };
    match results(&format!("not ({text})")) {
        Ok(negated) => assert!(plain.iter().zip(negated).all(|(plain, negated)| *plain != negated)),
        Err(error) => assert!(error.contains("nests deeper") || error.contains("bytes long"), "{error}"),
    }
    true
}

fn on_instances(text: &str) -> Result<Vec<bool>, String> {
    let filter = SubsetFilter::compile(text)?;
    Ok(ENDPOINTS.iter().map(|endpoint| filter.matches(endpoint, "dc1")).collect())
}

fn on_claims(text: &str) -> Result<Vec<bool>, String> {
    let selector = (NOTATION.selector)(text, AuthMethodKind::Jwt)?;
    let holders =
        [json!({"value": {"team": "web"}, "list": {"groups": ["a"]}}), json!({"value": {}, "list": {}})];
    Ok(holders.iter().map(selector).collect())
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let expressions = [
        r#"Service.Service == "web" and not (Service.Port != 8001 or Service.EnableTagOverride == true)"#,
        "v1 in Service.Tags or Service.Tags not contains `v2`",
        r#"Service.Meta["a.b"] is not empty or "/Node/Meta/a~1b" is empty"#,
        r#"Service.TaggedAddresses["lan"].Port == 80 or lan not in Node.TaggedAddresses"#,
        r#"Checks.Status != critical and Node.Node matches "^w[0-9]{1,2}\w*$""#,
        "Service.Weights.Passing == 10 and Service.ID not matches `(?i)a|b`",
        r#"value.team != "" and a in list.groups or value.team matches `.*`"#,
    ];
    expressions.map(Vec::from).into()
}
