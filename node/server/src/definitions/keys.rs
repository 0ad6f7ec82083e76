//! Keys that Consul knows in a service and in a check, and the reading of a block by them.
//!
//! Keys are compared without case and underscores, as in requests. The types of plain values are left to the
//! decoder of registrations.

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

/// Block with its known keys, in Consul's spelling.
#[derive(Debug, Default)]
pub struct Body {
    /// Values by their keys.
    pub fields: Map<String, Value>,
}

impl Body {
    /// Reads members by these keys. Each one that is left out adds an error.
    pub fn read<'a>(
        keys: &Keys,
        _line: usize,
        members: impl IntoIterator<Item = &'a Member>,
        errors: &mut Vec<String>,
    ) -> Self {
        let mut body = Self::default();
        for member in members {
            let wanted = folded(&member.key);
            let Some((name, shape)) = keys.all().find(|(name, _)| folded(name) == wanted) else {
                let nearest = nearest(&member.key, keys.all().map(|(name, _)| name));
                errors.push(unknown_key(member, nearest));
                continue;
            };
            match value(member, shape, errors) {
                Ok(Value::Null) => {}
                Ok(value) => add(&mut body.fields, name, value),
                Err(problem) => errors.push(format!("line {}: `{name}` {problem}", member.line)),
            }
        }
        body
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
