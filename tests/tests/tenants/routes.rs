//! Routes of all APIs. They come from the route tables and the protobuf definitions. Where a table is private,
//! they come from its source. The test of memory uses them too.

use std::{collections::BTreeSet, fs, path::Path, sync::LazyLock};

use prost_reflect::MethodDescriptor;
use regex::Regex;

use crate::messages::{self, METHODS, path_of};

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
        let consul = spine_consul::routes().map(|(method, path)| Route::http(Port::Http, method, path));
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
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    Http,
    Grpc,
    Etcd,
    Dns,
}

impl Port {
    pub(crate) fn of(method: &MethodDescriptor) -> Self {
        let is_of_etcd = method.parent_service().package_name().ends_with("pb");
        if is_of_etcd { Self::Etcd } else { Self::Grpc }
    }
}

/// Source of a file, or of all files in a directory, without their tests.
pub(crate) fn source(path: impl AsRef<Path>) -> String {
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
pub(crate) fn matches(text: &str, pattern: &str) -> BTreeSet<String> {
    let pattern = Regex::new(pattern).unwrap();
    pattern.captures_iter(text).map(|found| found[1].to_owned()).collect()
}

/// The same in a source file that must have some.
fn found(path: &str, pattern: &str) -> BTreeSet<String> {
    let all = matches(&source(path), pattern);
    assert!(!all.is_empty(), "nothing in {path} matches {pattern} any more");
    all
}
