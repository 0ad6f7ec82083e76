//! Keys that Consul knows in a service and in a check, and the reading of a block by them.
//!
//! Keys are compared without case and underscores, as in requests. The types of plain values are left to the
//! decoder of registrations.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
pub use spine_model::names::{distance, folded, nearest, shown};

use self::Shape::{Block, Blocks, Labelled, Open, Plain, Refused, Tenancy, Text};
use super::syntax::{Member, Object, add};

/// Form of the value of a key.
#[derive(Clone, Copy)]
pub enum Shape {
    /// Any value.
    Plain,
    /// Text that no decoder sees.
    Text,
    /// Object whose keys the author chooses.
    Open,
    /// Object with these keys.
    Block(&'static Keys),
    /// List of such objects, or one.
    Blocks(&'static Keys),
    /// Such objects under names that the author chooses.
    Labelled(&'static Keys),
    /// Name of a namespace or a partition. There is only `default`.
    Tenancy,
    /// Key that is refused for this reason.
    Refused(&'static str),
}

/// Keys of a block, in groups of one shape. Spaces separate the names.
pub struct Keys(pub &'static [(&'static str, Shape)]);

pub(super) static SERVICE: Keys = Keys(&[
    ("id name kind tags address port socket_path enable_tag_override", Plain),
    ("token", Text),
    ("meta", Open),
    ("check checks", Blocks(&CHECK)),
    ("tagged_addresses", Labelled(&Keys(&[("address port", Plain)]))),
    ("ports", Blocks(&Keys(&[("name port default", Plain)]))),
    ("weights", Block(&Keys(&[("passing warning", Plain)]))),
    ("locality", Block(&Keys(&[("region zone", Plain)]))),
    ("proxy", Block(&PROXY)),
    ("connect", Block(&CONNECT)),
    ("namespace partition", Tenancy),
]);

pub(super) static CHECK: Keys = Keys(&[
    ("id check_id name notes status service_id interval timeout ttl output_max_size", Plain),
    ("http method body disable_redirects tls_server_name tls_skip_verify", Plain),
    ("tcp tcp_use_tls udp grpc grpc_use_tls h2ping h2ping_use_tls alias_node alias_service", Plain),
    ("args script_args shell docker_container_id os_service deregister_critical_service_after", Plain),
    ("success_before_passing failures_before_warning failures_before_critical", Plain),
    ("token", Text),
    ("header", Open),
    (
        "script",
        Refused("is no longer a key of Consul; write `args`, a list of the program and its arguments"),
    ),
    ("namespace partition", Tenancy),
]);

static CONNECT: Keys = Keys(&[("native", Plain), ("sidecar_service", Block(&SERVICE))]);

static PROXY: Keys = Keys(&[
    ("destination_service_name destination_service_id mode", Plain),
    ("local_service_address local_service_port local_service_socket_path envoy_extensions", Plain),
    ("config expose access_logs", Open),
    ("upstreams", Blocks(&UPSTREAM)),
    ("mesh_gateway", Block(&MESH_GATEWAY)),
    ("transparent_proxy", Block(&Keys(&[("outbound_listener_port dialed_directly", Plain)]))),
]);

static UPSTREAM: Keys = Keys(&[
    ("destination_type destination_name destination_port destination_peer datacenter", Plain),
    ("local_bind_address local_bind_port local_bind_socket_path local_bind_socket_mode", Plain),
    ("config", Open),
    ("mesh_gateway", Block(&MESH_GATEWAY)),
    ("destination_namespace destination_partition", Tenancy),
]);

static MESH_GATEWAY: Keys = Keys(&[("mode", Plain)]);

/// Block with its known keys, in Consul's spelling.
#[derive(Debug, Default)]
pub struct Body {
    /// Values by their keys.
    pub fields: Map<String, Value>,
    /// Credential, which is no field of a registration.
    pub(super) token: Option<String>,
    /// Line on which the block begins.
    pub(super) line: usize,
    lines: BTreeMap<&'static str, usize>,
    /// True if an unknown key may be a misspelt check.
    pub(super) may_lack_check: bool,
}

impl Body {
    /// Reads members by these keys. Each one that is left out adds an error.
    pub fn read<'a>(
        keys: &Keys,
        line: usize,
        members: impl IntoIterator<Item = &'a Member>,
        errors: &mut Vec<String>,
    ) -> Self {
        let mut body = Self { line, ..Self::default() };
        for member in members {
            let wanted = folded(&member.key);
            let Some((name, shape)) = keys.all().find(|(name, _)| folded(name) == wanted) else {
                let nearest = nearest(&member.key, keys.all().map(|(name, _)| name));
                errors.push(unknown_key(member, nearest));
                body.may_lack_check |= member.value.objects().is_some()
                    || nearest.is_some_and(|name| name.starts_with("check"))
                    || CHECK.all().any(|(name, _)| folded(name) == wanted);
                continue;
            };
            body.lines.insert(name, member.line);
            match value(member, shape, errors) {
                Ok(Value::Null) => {}
                Ok(Value::String(token)) if name == "token" => body.token = Some(token),
                Ok(value) => add(&mut body.fields, name, value),
                Err(problem) => errors.push(format!("line {}: `{name}` {problem}", member.line)),
            }
        }
        body
    }

    /// Line of a key, or of the block if it lacks the key.
    pub(super) fn line_of(&self, key: &str) -> usize {
        self.lines.get(key).copied().unwrap_or(self.line)
    }

    /// Text of a key, unless it is empty.
    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.fields.get(key)?.as_str().filter(|text| !text.is_empty())
    }
}

impl Keys {
    fn all(&self) -> impl Iterator<Item = (&'static str, Shape)> {
        self.0.iter().flat_map(|(names, shape)| names.split(' ').map(|name| (name, *shape)))
    }
}

pub(super) const NO_BLOCK: &str = "must be a block or a list of blocks";

fn value(member: &Member, shape: Shape, errors: &mut Vec<String>) -> Result<Value, &'static str> {
    let plain = member.value.to_value();
    let objects = || member.value.objects().ok_or(NO_BLOCK);
    let mut block = |keys, objects: &[&Object]| {
        let members = objects.iter().flat_map(|object| &object.members);
        Value::Object(Body::read(keys, member.line, members, errors).fields)
    };
    let mut fields = Map::new();
    match shape {
        _ if plain.is_null() => return Ok(plain),
        Plain => return Ok(plain),
        Text => return if plain.is_string() { Ok(plain) } else { Err("must be a text in quotes") },
        Tenancy if plain == "" || plain == "default" => return Ok(Value::Null),
        Tenancy => return Err("can only be \"default\": Spine has no namespaces and no partitions"),
        Refused(reason) => return Err(reason),
        Block(keys) => return Ok(with_one_list_of_checks(block(keys, &objects()?))),
        Blocks(keys) => return Ok(objects()?.into_iter().map(|object| block(keys, &[object])).collect()),
        Open => {
            for inner in objects()?.into_iter().flat_map(|object| &object.members) {
                add(&mut fields, &inner.key, inner.value.to_value());
            }
        }
        Labelled(keys) => {
            for inner in objects()?.into_iter().flat_map(|object| &object.members) {
                let objects = inner.value.objects().ok_or("must have a block for each name")?;
                add(&mut fields, &inner.key, block(keys, &objects));
            }
        }
    }
    Ok(Value::Object(fields))
}

/// A file may repeat `check` in a nested service, but a registration has only one. So all go into `checks`.
fn with_one_list_of_checks(mut block: Value) -> Value {
    if let Value::Object(fields) = &mut block
        && let Some(Value::Array(mut checks)) = fields.remove("check")
    {
        if let Some(Value::Array(more)) = fields.remove("checks") {
            checks.extend(more);
        }
        checks.retain(|check| check.as_object().is_some_and(|check| !check.is_empty()));
        fields.insert("checks".to_owned(), checks.into());
    }
    block
}

pub(super) fn unknown_key(member: &Member, nearest: Option<&str>) -> String {
    let hint = nearest.map(|nearest| format!("; the nearest known key is `{nearest}`")).unwrap_or_default();
    format!("line {}: unknown key `{}`{hint}", member.line, shown(&member.key))
}
