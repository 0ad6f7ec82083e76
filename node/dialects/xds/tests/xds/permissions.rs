//! Property: the rules that a sidecar gets decide each request as a naive reading of the intentions does.

use std::collections::BTreeMap;

use proptest::{
    collection::{btree_map, vec},
    option,
    prelude::*,
    sample::{select, subsequence},
    test_runner::RngSeed,
};
use regex::Regex;
use serde_json::{Value, json};
use spine_core::access::Mode;
use spine_xds::ResourceType;

use crate::{
    client::{ClientSettings, FakeClient},
    json::find,
    server::{TestServer, sidecar_of},
};

const SOURCES: &[&str] = &["web", "Batch", "*"];

/// Actions or lists of permissions, by source.
type Sources = BTreeMap<&'static str, Value>;

#[derive(Debug)]
struct Request {
    caller: &'static str,
    method: &'static str,
    path: String,
    role: Option<String>,
}

fn action() -> impl Strategy<Value = Value> {
    select(&["allow", "deny"][..]).prop_map(Value::from)
}

fn header() -> impl Strategy<Value = Value> {
    let test = prop_oneof![
        1 => Just(json!({"Present": true})),
        1 => Just(json!({"Regex": "x+"})),
        6 => (select(&["Exact", "Prefix", "Suffix", "Contains"][..]), "[xXy]", any::<bool>())
            .prop_map(|(test, text, ignores_case)| json!({test: text, "IgnoreCase": ignores_case})),
    ];
    (test, any::<bool>()).prop_map(|(mut header, invert)| {
        header["Name"] = "X-Role".into();
        header["Invert"] = invert.into();
        header
    })
}

fn permission() -> impl Strategy<Value = Value> {
    let path = prop_oneof![
        (select(&["PathExact", "PathPrefix"][..]), "/[ab]{0,2}").prop_map(|(test, path)| json!({test: path})),
        Just(json!({"PathRegex": "/.?b"})),
        Just(json!({})),
    ];
    let parts = (action(), path, subsequence(&["GET", "put"][..], 0..=2), vec(header(), 0..=2));
    parts.prop_map(|(action, mut http, methods, headers)| {
        if http == json!({}) && methods.is_empty() && headers.is_empty() {
            http["PathPrefix"] = "/".into();
        }
        http["Methods"] = methods.into();
        http["Header"] = headers.into();
        json!({"Action": action, "HTTP": http})
    })
}

fn request() -> impl Strategy<Value = Request> {
    let callers = select(&["web", "batch", "other"][..]);
    (callers, select(&["GET", "PUT", "POST"][..]), "/[ab]{0,2}", option::of("[xXy]{1,3}"))
        .prop_map(|(caller, method, path, role)| Request { caller, method, path, role })
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Applies a test that has one of these names: for the whole text, its beginning, its end, a part, and a
/// regular expression. True if there is none.
fn text_matches(test: &Value, names: [&str; 5], ignores_case: bool, text: &str) -> bool {
    let folded = |text: &str| if ignores_case { text.to_lowercase() } else { text.to_owned() };
    let [exact, prefix, suffix, part, regex] = names.map(|name| test[name].as_str().map(folded));
    let text = folded(text);
    exact.is_none_or(|exact| text == exact)
        && prefix.is_none_or(|prefix| text.starts_with(&prefix))
        && suffix.is_none_or(|suffix| text.ends_with(&suffix))
        && part.is_none_or(|part| text.contains(&part))
        && regex.is_none_or(|regex| Regex::new(&format!("^(?:{regex})$")).unwrap().is_match(&text))
}

impl Request {
    /// Decision as Consul's documentation describes it.
    fn is_intended(&self, own: &Sources, for_all: &Sources, default: bool, is_http: bool) -> bool {
        let of = |sources: &Sources, name: &str| {
            sources.iter().find(|(source, _)| source.eq_ignore_ascii_case(name)).map(|(_, it)| it.clone())
        };
        let by_precedence = [of(own, self.caller), of(own, "*"), of(for_all, self.caller), of(for_all, "*")];
        match by_precedence.into_iter().flatten().next() {
            None => default,
            Some(Value::Array(permissions)) => {
                let first = permissions.iter().find(|permission| self.meets(&permission["HTTP"]));
                is_http && first.map_or(default, |permission| permission["Action"] == "allow")
            }
            Some(action) => action == "allow",
        }
    }

    fn meets(&self, http: &Value) -> bool {
        let has_header = |test: &Value| match &self.role {
            None => test["Present"] == true && test["Invert"] == true,
            Some(role) => {
                let names = ["Exact", "Prefix", "Suffix", "Contains", "Regex"];
                text_matches(test, names, test["IgnoreCase"] == true, role) != test["Invert"]
            }
        };
        let is_method = |method: &Value| method.as_str().unwrap().eq_ignore_ascii_case(self.method);
        text_matches(http, ["PathExact", "PathPrefix", "", "", "PathRegex"], false, &self.path)
            && (http["Methods"] == json!([]) || list(&http["Methods"]).any(is_method))
            && list(&http["Header"]).all(has_header)
    }

    /// Decision of Envoy's access control.
    fn is_admitted(&self, rules: &Value) -> bool {
        let mut policies = rules["policies"].as_object().into_iter().flat_map(|all| all.values());
        policies.any(|policy| ["principals", "permissions"].iter().all(|part| self.holds_any(&policy[part])))
    }

    fn holds_any(&self, conditions: &Value) -> bool {
        assert_ne!(list(conditions).count(), 0, "Envoy rejects an empty list");
        list(conditions).any(|condition| self.holds(condition))
    }

    /// Evaluates a principal or a permission of Envoy.
    fn holds(&self, condition: &Value) -> bool {
        let matches = |matcher: &Value, text: &str| {
            let mut matcher = matcher.clone();
            matcher["regex"] = matcher["safe_regex"]["regex"].clone();
            let names = ["exact", "prefix", "suffix", "contains", "regex"];
            assert_eq!(names.iter().filter(|name| matcher[name].is_string()).count(), 1);
            text_matches(&matcher, names, matcher["ignore_case"] == true, text)
        };
        let [(kind, inner)] = Vec::from_iter(condition.as_object().unwrap())[..] else {
            panic!("Envoy takes one of {condition}");
        };
        match kind.as_str() {
            "any" => true,
            "not_id" | "not_rule" => !self.holds(inner),
            "or_ids" => self.holds_any(&inner["ids"]),
            "or_rules" => self.holds_any(&inner["rules"]),
            "and_rules" => list(&inner["rules"]).all(|rule| self.holds(rule)),
            "url_path" => matches(&inner["path"], &self.path),
            "authenticated" => {
                let id = format!("spiffe://test.consul/ns/default/dc/dc1/svc/{}", self.caller);
                matches(&inner["principal_name"], &id)
            }
            "header" => {
                let headers =
                    BTreeMap::from([(":method", Some(self.method)), ("x-role", self.role.as_deref())]);
                // These paths have one reading. The tests with Envoy have the others.
                let name = inner["name"].as_str().unwrap();
                let value = if name.starts_with("x-spine-path-") { None } else { headers[name] };
                let inverts = inner["invert_match"] == true;
                if inner["present_match"] == true {
                    return value.is_some() != inverts;
                }
                value.is_some_and(|value| matches(&inner["string_match"], value) != inverts)
            }
            other => panic!("unknown condition {other}"),
        }
    }
}

fn store(server: &TestServer, destination: &str, sources: &Sources) {
    let source = |(name, decision): (&&str, &Value)| json!({"Name": name, (if decision.is_array() { "Permissions" } else { "Action" }): decision});
    if !sources.is_empty() {
        let sources: Value = sources.iter().map(source).collect();
        server
            .configure(&json!({"Kind": "service-intentions", "Name": destination, "Sources": sources}))
            .unwrap();
    }
}

#[test]
fn a_denial_matches_each_spelling_and_an_allowance_only_its_own() {
    let server = TestServer::new();
    server.register("api-1", &[]);
    server.configure(&json!({"Kind": "service-defaults", "Name": "api", "Protocol": "http"})).unwrap();
    let permissions = json!([
        {"Action": "deny", "HTTP": {"PathPrefix": "/v1.0/users:purge"}},
        {"Action": "deny", "HTTP": {"PathExact": "/caf%C3%A9%40"}},
        {"Action": "deny", "HTTP": {"PathExact": "/users", "Methods": ["DELETE"]}},
        {"Action": "allow", "HTTP": {"PathExact": "/closed/@me", "Methods": ["GET"]}},
        {"Action": "deny", "HTTP": {"PathPrefix": "/closed"}},
    ]);
    store(&server, "api", &[("web", permissions)].into());
    let mut client = FakeClient::connect(&server, ClientSettings::new(sidecar_of("api-1"), true));
    client.catch_up(&server);
    let resources = client.resources(ResourceType::Routes);
    let rules: Vec<_> = resources.values().flat_map(|resource| find(resource, &["rules"])).collect();
    for (method, path, expected) in [
        ("GET", "/v1.0/users:purge", false),
        ("GET", "/v1.0/users%3Apurge", false),
        ("GET", "/v1.0/users%3apurge/all", false),
        ("GET", "/v1x0/users:purge", true),
        ("GET", "/caf%c3%A9@", false),
        ("GET", "/caf%C3%A9%40", false),
        ("GET", "/caf%C3%A9%40/menu", true),
        ("delete", "/users", false),
        ("GET", "/closed/@me", true),
        ("get", "/closed/@me", false),
        ("GET", "/closed/%40me", false),
    ] {
        let request = Request { caller: "web", method, path: path.into(), role: None };
        assert_eq!(request.is_admitted(rules[0]), expected, "{request:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(200)
    })]

    #[test]
    fn rules_decide_as_the_intentions_do(
        own in btree_map(select(SOURCES), prop_oneof![1 => action(), 3 => vec(permission(), 1..12).prop_map(Value::from)], 0..=3),
        for_all in btree_map(select(SOURCES), action(), 0..=2),
        default: bool,
        is_http in prop::bool::weighted(0.8),
        requests in vec(request(), 50),
    ) {
        let mut server = TestServer::new();
        server.register("api-1", &[]);
        let protocol = if is_http { "http" } else { "tcp" };
        server.configure(&json!({"Kind": "service-defaults", "Name": "api", "Protocol": protocol})).unwrap();
        store(&server, "api", &own);
        store(&server, "*", &for_all);
        if !default {
            server.govern(Mode::Writes);
            let token: Value = server.http("PUT", "/v1/acl/bootstrap", "").unwrap().parse().unwrap();
            server.token = token["SecretID"].as_str().unwrap().into();
        }
        let settings = ClientSettings { token: server.token.clone(), ..ClientSettings::new(sidecar_of("api-1"), true) };
        let mut client = FakeClient::connect(&server, settings);
        client.catch_up(&server);
        let resources = client.resources(if is_http { ResourceType::Routes } else { ResourceType::Listener });
        // For TCP a caller may choose any filter chain, and the first is the shared one.
        let rules: Vec<_> = resources.values().flat_map(|resource| find(resource, &["rules"])).collect();
        for request in requests {
            let expected = request.is_intended(&own, &for_all, default, is_http);
            prop_assert_eq!(request.is_admitted(rules[0]), expected, "{:?}", request);
            prop_assert!(expected || !rules.iter().any(|rules| request.is_admitted(rules)), "{:?}", request);
        }
        for caller in ["web", "batch", "other"] {
            let connection = Request { caller, method: "", path: String::new(), role: None };
            let path = format!("/v1/connect/intentions/check?source={caller}&destination=api");
            let answer: Value = server.http("GET", &path, "").unwrap().parse().unwrap();
            prop_assert_eq!(&answer["Allowed"], connection.is_intended(&own, &for_all, default, false));
        }
    }
}
