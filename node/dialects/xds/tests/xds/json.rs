//! Resources as JSON with Envoy's field names.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, ReflectMessage, Value as Field,
};
use serde_json::Value;
use spine_xds::envoy::{Any, FILE_DESCRIPTOR_SET};

/// Length up to which an object or a list is printed on one line.
const LINE_BYTES: usize = 110;

/// Messages by their names in Envoy, which are their comments.
static MESSAGES: LazyLock<BTreeMap<String, MessageDescriptor>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    let named = pool.all_messages().filter_map(|message| {
        let locations = &message.parent_file_descriptor_proto().source_code_info.as_ref()?.location;
        let location = locations.iter().find(|location| location.path == message.path())?;
        Some((location.leading_comments().trim().to_owned(), message.clone()))
    });
    named.collect()
});

pub(crate) fn unpack(any: &Any) -> Value {
    let Some((_, name)) = any.type_url.split_once('/') else {
        return serde_json::json!({});
    };
    let mut value = message(&DynamicMessage::decode(MESSAGES[name].clone(), any.value.clone()).unwrap());
    value["@type"] = name.into();
    value
}

fn message(message: &DynamicMessage) -> Value {
    let descriptor = message.descriptor();
    if descriptor.name() == "Any" {
        return unpack(&message.transcode_to().unwrap());
    }
    if descriptor.name() == "Duration" {
        return message.transcode_to::<prost_types::Duration>().unwrap().to_string().into();
    }
    if descriptor.package_name() == "google.protobuf" {
        let wrapped = descriptor.get_field(1).unwrap();
        return field(&message.get_field(&wrapped), &wrapped.kind());
    }
    message.fields().map(|(it, value)| (it.name().to_owned(), field(value, &it.kind()))).collect()
}

fn field(value: &Field, kind: &Kind) -> Value {
    match value {
        Field::Bool(value) => (*value).into(),
        Field::U32(value) => (*value).into(),
        Field::U64(value) => (*value).into(),
        Field::F64(value) => (*value).into(),
        Field::I32(value) => (*value).into(),
        Field::I64(value) => (*value).into(),
        // Keys are random, so only the labels of their blocks are shown.
        Field::String(pem) if pem.starts_with("-----") => {
            pem.lines().filter_map(|line| line.trim_matches('-').strip_prefix("BEGIN ")).collect()
        }
        Field::String(text) => text.as_str().into(),
        Field::EnumNumber(number) => kind.as_enum().unwrap().get_value(*number).unwrap().name().into(),
        Field::Message(value) => message(value),
        Field::List(values) => values.iter().map(|value| field(value, kind)).collect(),
        Field::Map(values) => {
            values.iter().map(|(key, value)| (key.as_str().unwrap(), field(value, kind))).collect()
        }
        other => panic!("no resource has {other:?}"),
    }
}

/// Values at the end of a path of field names. The path may begin at any depth, and passes through lists.
pub(crate) fn find<'a>(value: &'a Value, path: &[&str]) -> Vec<&'a Value> {
    match (value, path) {
        (_, []) => vec![value],
        (Value::Array(values), _) => values.iter().flat_map(|value| find(value, path)).collect(),
        (Value::Object(fields), [first, rest @ ..]) => fields
            .iter()
            .flat_map(|(name, value)| find(value, if name == first { rest } else { path }))
            .collect(),
        _ => Vec::new(),
    }
}

/// Texts at the ends of several such paths.
pub(crate) fn texts(value: &Value, paths: &[&[&str]]) -> BTreeSet<String> {
    let found = paths.iter().flat_map(|path| find(value, path));
    found.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Prints a value as YAML, with sorted fields and with short parts on one line.
pub(crate) fn print(value: &Value) -> String {
    let mut value = value.clone();
    value.sort_all_objects();
    let line = value.to_string();
    let nested = |value| print(value).replace('\n', "\n  ");
    let lines: Vec<_> = match &value {
        Value::Array(values) if line.len() > LINE_BYTES => {
            values.iter().map(|value| format!("\n- {}", nested(value).trim_start())).collect()
        }
        Value::Object(fields) if line.len() > LINE_BYTES => {
            fields.iter().map(|(name, value)| format!("\n{name}:{}", nested(value))).collect()
        }
        _ => return format!(" {line}"),
    };
    lines.concat()
}
