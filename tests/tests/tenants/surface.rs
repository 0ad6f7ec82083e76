//! Checks that `requests.toml` has all routes, headers and parameters of all APIs.

use std::{collections::BTreeSet, fs};

use crate::{
    messages::{self, METHODS, path_of},
    routes::{Form, Port, ROUTES, Route, matches, source},
    words::GRAMMAR,
};

/// Sources that may read a client's request, below `node/`.
const READERS: [&str; 12] = [
    "registry/src",
    "dialects/consul/src",
    "dialects/dns/src",
    "dialects/etcd/src",
    "dialects/native/src",
    "dialects/ui/src",
    "dialects/xds/src",
    "agent/src",
    "server/src/server",
    "server/src/server.rs",
    "server/src/telemetry",
    "server/src/telemetry.rs",
];

impl Route {
    /// True if the route must refuse all of A's requests in this mode.
    pub(crate) fn is_closed(&self, mode: &str) -> bool {
        let mut names = GRAMMAR.closed["always"].iter().chain(&GRAMMAR.closed[mode]);
        let (label, on_server) = (self.label(), format!("server {}", self.label()));
        names.any(|name| [&self.name, &label, &on_server].contains(&name))
    }
}

/// Names of the headers and fields of metadata that a source mentions.
fn headers_in(text: &str) -> BTreeSet<String> {
    let literals = [
        r#"HeaderName::from_static\(\s*"([^"]+)""#,
        r#""((?i:x|grpc|sec)-[A-Za-z-]+)""#,
        r#"&str = "(spine-[a-z-]+)""#,
        r#"(?:headers|metadata)(?:_mut)?(?:\(\))?\s*\.(?:get|get_all|get_bin|contains_key|remove)\("([^"]+)""#,
        r#"(?:headers, |\bheader\()"([a-z-]+)""#,
    ];
    let mut names: Vec<_> = literals.iter().flat_map(|pattern| matches(text, pattern)).collect();
    for constants in matches(text, r"\bheader::([A-Z_]{2,}\b|\{[^}]*\})") {
        names.extend(matches(&constants, r"\b([A-Z_]{2,})\b"));
    }
    let names = names.iter().map(|name| name.to_lowercase().replace('_', "-"));
    names.collect()
}

#[test]
fn headers_are_found_in_each_form_that_the_source_has() {
    let text = r#"
        use http::header::{ACCEPT, IF_MATCH, HeaderName};
        const A: HeaderName = HeaderName::from_static("one");
        const B: &str = "spine-two";
        request.headers()
            .get("three"); metadata.get_bin("four-bin"); text(&headers, "five"); header("six"); f("X-Seven");
        headers.get(header::COOKIE); fields.get("other");"#;
    let names = "accept cookie five four-bin if-match one six spine-two three x-seven";
    assert_eq!(Vec::from_iter(headers_in(text)).join(" "), names);
}

#[test]
fn each_route_field_header_and_parameter_has_its_template() {
    let mut missing = Vec::new();
    for route in ROUTES.iter() {
        if matches!(route.form, Form::Http(..) | Form::Dns) && !GRAMMAR.routes.contains_key(&route.name) {
            missing.push(format!("[routes] {}", route.name));
        }
    }
    let of_etcd = METHODS.iter().filter(|method| Port::of(method) == Port::Etcd);
    for path in of_etcd.map(path_of) {
        assert!(ROUTES.iter().any(|route| route.name == path), "{path} is in no table");
    }
    let fields = messages::fields_without_template().into_iter();
    missing.extend(fields.map(|field| format!("[fields] {field}")));

    let text = READERS.map(source).concat();
    for name in headers_in(&text) {
        if !GRAMMAR.headers.contains_key(&name) && !GRAMMAR.response_headers.contains(&name) {
            missing.push(format!("[headers] or response_headers: {name}"));
        }
    }
    let templates = fs::read_to_string("tests/tenants/requests.toml").unwrap();
    let sent = matches(&templates, r"['?& ]([a-z_-]+)=");
    let read = matches(&text, r#"(?:params|parameters|visit)\s*\.\w+\(\s*"([a-z_-]+)""#);
    missing.extend(read.difference(&sent).map(|name| format!("the parameter {name}")));
    assert!(missing.is_empty(), "requests.toml lacks:\n{}", missing.join("\n"));
}

#[test]
fn each_route_that_the_lists_name_exists() {
    let names = |route: &Route| [route.name.clone(), route.label(), format!("server {}", route.label())];
    let known: BTreeSet<_> = ROUTES.iter().flat_map(names).collect();
    let listed = GRAMMAR.routes.keys().chain(GRAMMAR.weights.keys());
    let listed = listed.chain(GRAMMAR.closed.values().flatten());
    let unknown: Vec<_> = listed.filter(|name| !known.contains(*name)).collect();
    assert!(unknown.is_empty(), "requests.toml names routes that don't exist: {unknown:#?}");
}
