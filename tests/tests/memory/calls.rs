//! Requests that list or stream, for each route of each API.
//!
//! Each `GET` and each question of DNS is sent with all its templates in `tenants/requests.toml`, whose words
//! here name the largest things in the state. `calls.toml` has further requests, and those of gRPC. A method
//! whose response streams or has a list must be in that file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs,
    sync::LazyLock,
};

use prost_reflect::{Kind, MessageDescriptor};
use serde::Deserialize;
use serde_json::Value;

use crate::{
    leases::{ETCD_LEASE, NATIVE_LEASE},
    ledger::{BIG_NODE, BIG_SERVICE, MARK},
    messages::{self, METHODS, path_of},
    routes::{Form, Port, ROUTES, Route},
    wire::Request,
    words::{Facts, GRAMMAR, Words},
};

/// Content of `calls.toml`, which describes each part.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    setup: Vec<String>,
    endless: BTreeSet<String>,
    varying: BTreeSet<String>,
    whole_messages: BTreeSet<String>,
    left_out: BTreeSet<String>,
    facts: Facts,
    requests: BTreeMap<String, Vec<String>>,
    all_keys: BTreeMap<String, Vec<String>>,
}

static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let text = fs::read_to_string("tests/memory/calls.toml").unwrap();
    toml::from_str(&text).unwrap_or_else(|error| panic!("calls.toml: {error}"))
});

/// One template of one route.
#[derive(Clone, Copy)]
pub(crate) struct Call {
    pub(crate) route: &'static Route,
    pub(crate) template: &'static str,
    pub(crate) is_at_agent: bool,
    pub(crate) expected: Expected,
}

/// Response that a call gets from a server with room for it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expected {
    /// Any: the thing that it names may not exist.
    Anything,
    Success,
    AllKeys,
}

/// Calls of the routes whose names have one of these parts. Each group has the ways in which one request can
/// be sent: to a server, to the agent, and through etcd's gateway.
pub(crate) fn groups(parts: &[String]) -> Vec<Vec<Call>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for route in ROUTES.iter().filter(|route| parts.iter().any(|part| route.name.contains(part))) {
        let is_read = route.name.starts_with("GET ") || matches!(route.form, Form::Dns);
        let sources = [
            (is_read.then(|| &GRAMMAR.routes[&route.name]), Expected::Anything),
            (TABLE.requests.get(&route.name), Expected::Success),
            (TABLE.all_keys.get(&route.name), Expected::AllKeys),
        ];
        for (templates, expected) in sources {
            for template in templates.into_iter().flatten() {
                let call = Call { route, template, is_at_agent: route.is_of_agent, expected };
                let group = groups.entry((&route.name, template)).or_default();
                group.retain(|other: &Call| !std::ptr::eq(other.route, route));
                group.push(call);
                // The agent passes the native API and xDS through.
                group.extend((route.port == Port::Grpc).then_some(Call { is_at_agent: true, ..call }));
            }
        }
    }
    groups.into_values().collect()
}

/// Values of the words in templates. `old-index` and `old-revision` are left to the caller.
pub(crate) fn facts() -> Facts {
    let (key, prefix, instance) =
        (format!("{MARK}/00000000"), format!("{MARK}/"), format!("{MARK}-00000000"));
    let of_the_state = [
        ("key", &*key),
        ("prefix", &prefix),
        ("range-end", &format!("{MARK}0")),
        ("instance", &instance),
        ("alias", &instance),
        ("service", BIG_SERVICE),
        ("node", BIG_NODE),
        ("alias-node", BIG_NODE),
        ("lease", NATIVE_LEASE),
        ("etcd-lease", &ETCD_LEASE.to_string()),
    ];
    let mut facts = TABLE.facts.clone();
    facts.extend(of_the_state.map(|(word, value)| (word.to_owned(), value.to_owned())));
    facts
}

/// Writes that create the other things which the calls name.
pub(crate) fn setup() -> impl Iterator<Item = Request> {
    TABLE.setup.iter().map(|template| {
        let text = Words::new(&facts(), 0, 0).expand(template);
        let (method, rest) = text.split_once(' ').unwrap();
        let (target, body) = rest.split_once(' ').unwrap();
        Request::http(method, target, body.to_owned())
    })
}

impl Call {
    pub(crate) fn request(&self, facts: &Facts) -> Request {
        let text = Words::new(facts, 0, 0).expand(self.template);
        let (first, second) = text.split_once(' ').unwrap_or((&text, ""));
        let json = || serde_json::from_str(&text).unwrap_or_else(|error| panic!("{self}: {error}"));
        match &self.route.form {
            Form::Http(method, path) => Request::http(method, &format!("{path}{first}"), second.to_owned()),
            Form::Grpc(method) => {
                let all = match json() {
                    Value::Array(all) => all,
                    one => vec![one],
                };
                let all: Vec<_> =
                    all.into_iter().map(|one| messages::from_json(&method.input(), one)).collect();
                Request::grpc(&self.route.name, &all)
            }
            Form::Gateway(method, path) => {
                let message = messages::from_json(&method.input(), json());
                Request::http("POST", &format!("/v3/{path}"), serde_json::to_string(&message).unwrap())
            }
            Form::Dns => Request::Dns { kind: first.to_owned(), name: second.to_owned() },
        }
    }

    /// True if the response doesn't end by itself.
    pub(crate) fn is_endless(&self) -> bool {
        TABLE.endless.contains(&self.route.name)
    }

    /// True if the response is one message, which may be too large for a server.
    pub(crate) fn needs_whole_message(&self) -> bool {
        let name = &self.route.name;
        TABLE.whole_messages.contains(name)
            || matches!(self.route.form, Form::Gateway(..)) && name.starts_with("etcdserverpb.KV/")
    }

    /// True if overwrites don't change the number of rows in the response.
    pub(crate) fn has_steady_rows(&self) -> bool {
        !self.is_endless() && !TABLE.varying.contains(&self.route.name)
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let agent = if self.is_at_agent && !self.route.is_of_agent { "agent " } else { "" };
        write!(f, "{agent}{} {}", self.route.label(), self.template)
    }
}

/// True if a message has a repeated field, at any depth.
fn has_list(message: &MessageDescriptor, seen: &mut BTreeSet<String>) -> bool {
    seen.insert(message.full_name().to_owned())
        && message.fields().any(|field| {
            field.is_list()
                || field.is_map()
                || matches!(field.kind(), Kind::Message(inner) if has_list(&inner, seen))
        })
}

#[test]
fn each_method_that_lists_or_streams_is_called() {
    let lists = METHODS
        .iter()
        .filter(|method| method.is_server_streaming() || has_list(&method.output(), &mut BTreeSet::new()));
    let called: BTreeSet<_> = TABLE.requests.keys().chain(TABLE.all_keys.keys()).collect();
    let missing: Vec<_> =
        lists.map(path_of).filter(|name| !called.contains(name) && !TABLE.left_out.contains(name)).collect();
    assert!(missing.is_empty(), "calls.toml needs a request for each of {missing:#?}");

    let named = called.into_iter().chain(&TABLE.endless).chain(&TABLE.varying).chain(&TABLE.left_out);
    let named = named.chain(&TABLE.whole_messages);
    let unknown: Vec<_> = named.filter(|name| ROUTES.iter().all(|route| route.name != **name)).collect();
    assert!(unknown.is_empty(), "calls.toml names routes that don't exist: {unknown:#?}");

    let mut facts = facts();
    facts.extend(["old-index", "old-revision"].map(|word| (word.to_owned(), "1".to_owned())));
    for call in groups(&[String::new()]).concat() {
        call.request(&facts);
    }
}
