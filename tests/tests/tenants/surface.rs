//! Routes, headers and parameters of all APIs. They come from the route tables and the protobuf definitions.
//! Where a table is private, they come from its source.

use std::{collections::BTreeSet, fs, path::Path, sync::LazyLock};

use prost_reflect::MethodDescriptor;
use regex::Regex;

use crate::{
    messages::{self, METHODS},
    site::Port,
    wire::path_of,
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

pub(crate) struct Route {
    /// Name in `requests.toml`. The agent's routes and those of etcd's gateway have the names of those that
    /// they pass on to.
    pub(crate) name: String,
    pub(crate) port: Port,
    pub(crate) is_of_agent: bool,
    pub(crate) form: Form,
}

pub(crate) enum Form {
    /// HTTP method and beginning of the path. A template has the rest.
    Http(String, String),
    Grpc(MethodDescriptor),
    /// Method of etcd's API, and its path in the gateway.
    Gateway(MethodDescriptor, String),
    Dns,
}

pub(crate) static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let mut routes = Vec::new();
    for is_of_agent in [false, true] {
        let consul = spine_api::consul::routes().map(|(method, path)| Route::http(Port::Http, method, path));
        let dns = found("dialects/dns/src/question.rs", r#"\("(\w+)", Kind::"#);
        let dns = dns.into_iter().chain(["arpa".to_owned()]);
        let dns = dns.map(|kind| Route::new(format!("DNS {kind}"), Port::Dns, Form::Dns));
        routes.extend(consul.chain(dns).map(|route| Route { is_of_agent, ..route }));
    }
    for path in found("agent/src/control.rs", r#""(/[a-z][a-z0-9/-]+)""#) {
        let is_known = |route: &Route| route.name.trim_end_matches('/').ends_with(&format!(" {path}"));
        let method = if path.starts_with("/v1/") { "PUT" } else { "GET" };
        if !routes.iter().any(is_known) {
            routes.push(Route { is_of_agent: true, ..Route::http(Port::Http, method, &path) });
        }
    }
    routes.extend(pages());
    routes.extend(etcd());
    let native = METHODS.iter().filter(|method| Port::of(method) == Port::Grpc);
    routes.extend(native.map(|method| Route::grpc(Port::Grpc, method.clone())));
    routes
});

/// Routes of the web page, and those for monitoring.
fn pages() -> Vec<Route> {
    let plain = ["dialects/ui/src/lib.rs", "server/src/server/ops.rs"]
        .map(|file| found(file, r#"\.route\(\s*"([^"{]+)""#));
    let plain = plain.iter().flatten();
    let mut routes: Vec<_> = plain.map(|path| Route::http(Port::Http, "GET", path)).collect();
    let variants = found("dialects/ui/src/path.rs", r"(?s)enum PagePath \{(.*?)\n\}");
    let with_form = found("dialects/ui/src/actions.rs", r"(?m)^ +PagePath::(\w+)(?:\(.*\))? =>");
    for page in matches(variants.first().unwrap(), r"(?m)^    ([A-Z]\w+)") {
        let has_form = with_form.contains(&page);
        for method in ["GET"].into_iter().chain(has_form.then_some("POST")) {
            let form = Form::Http(method.to_owned(), "/ui/dc1/".to_owned());
            routes.push(Route::new(format!("{method} page {page}"), Port::Http, form));
        }
    }
    routes
}

fn etcd() -> Vec<Route> {
    let mut routes = Vec::new();
    for row in found("dialects/etcd/src/methods.rs", r#"(?m)^    "/(.*\]);$"#) {
        let (path, rest) = row.split_once('"').unwrap();
        let method = messages::method(path);
        for gateway in matches(rest, r#""([^"]+)""#) {
            routes.push(Route::new(path.to_owned(), Port::Etcd, Form::Gateway(method.clone(), gateway)));
        }
        routes.push(Route::grpc(Port::Etcd, method));
    }
    let probes = found("dialects/etcd/src/probes.rs", r#"\("(\w+)"(?: \| "\w+")*, [^)]*\) =>"#);
    routes.extend(probes.iter().map(|path| Route::http(Port::Etcd, "GET", &format!("/{path}"))));
    routes
}

impl Route {
    fn new(name: String, port: Port, form: Form) -> Self {
        Self { name, port, is_of_agent: false, form }
    }

    fn http(port: Port, method: &str, path: &str) -> Self {
        let form = Form::Http(method.to_owned(), path.to_owned());
        Self::new(format!("{method} {path}"), port, form)
    }

    fn grpc(port: Port, method: MethodDescriptor) -> Self {
        Self::new(path_of(&method), port, Form::Grpc(method))
    }

    /// Name that no other route has.
    pub(crate) fn label(&self) -> String {
        match &self.form {
            _ if self.is_of_agent => format!("agent {}", self.name),
            Form::Gateway(_, path) => format!("{} as /v3/{path}", self.name),
            Form::Http(..) | Form::Grpc(_) if self.port == Port::Etcd => format!("etcd {}", self.name),
            Form::Http(..) | Form::Grpc(_) | Form::Dns => self.name.clone(),
        }
    }

    /// True if the route must refuse all of A's requests in this mode.
    pub(crate) fn is_closed(&self, mode: &str) -> bool {
        let mut names = GRAMMAR.closed["always"].iter().chain(&GRAMMAR.closed[mode]);
        let (label, on_server) = (self.label(), format!("server {}", self.label()));
        names.any(|name| [&self.name, &label, &on_server].contains(&name))
    }
}

/// Source of a file, or of all files in a directory, without their tests.
fn source(path: impl AsRef<Path>) -> String {
    let full = Path::new("../node").join(&path);
    assert!(full.exists(), "there is no {}", full.display());
    if let Ok(entries) = fs::read_dir(&full) {
        let inside = entries.map(|entry| source(path.as_ref().join(entry.unwrap().file_name())));
        return inside.collect();
    }
    if full.extension().is_none_or(|extension| extension != "rs") || full.ends_with("tests.rs") {
        return String::new();
    }
    let text = fs::read_to_string(&full).unwrap();
    text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned()
}

/// First groups of all matches.
fn matches(text: &str, pattern: &str) -> BTreeSet<String> {
    let pattern = Regex::new(pattern).unwrap();
    pattern.captures_iter(text).map(|found| found[1].to_owned()).collect()
}

/// The same in a source file that must have some.
fn found(path: &str, pattern: &str) -> BTreeSet<String> {
    let all = matches(&source(path), pattern);
    assert!(!all.is_empty(), "nothing in {path} matches {pattern} any more");
    all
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
