//! Messages of gRPC, made from their definitions.

use std::{collections::BTreeSet, sync::LazyLock};

use base64::{Engine, prelude::BASE64_STANDARD};
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor,
};
use serde_json::{Map, Value};

use crate::words::{GRAMMAR, Words};

/// Depth below which messages contain no further ones. etcd's transactions contain themselves.
const DEPTH_MAX: usize = 5;

/// Methods of all services that clients reach.
pub(crate) static METHODS: LazyLock<Vec<MethodDescriptor>> = LazyLock::new(|| {
    let definitions = [
        spine_proto::v1::FILE_DESCRIPTOR_SET,
        spine_etcd_proto::DESCRIPTORS,
        spine_xds::envoy::FILE_DESCRIPTOR_SET,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ];
    let mut methods = Vec::new();
    for encoded in definitions {
        for service in DescriptorPool::decode(encoded).unwrap().services() {
            methods.extend(service.methods());
        }
    }
    methods
});

/// Name of a method of gRPC, as `PACKAGE.SERVICE/METHOD`.
pub(crate) fn path_of(method: &MethodDescriptor) -> String {
    format!("{}/{}", method.parent_service().full_name(), method.name())
}

/// Finds a method by `PACKAGE.SERVICE/METHOD`.
pub(crate) fn method(path: &str) -> MethodDescriptor {
    let found = METHODS.iter().find(|method| path_of(method) == path);
    found.unwrap_or_else(|| panic!("{path} has no definition")).clone()
}

/// Message from JSON in which fields of bytes are text. A UUID stands for its 16 bytes.
pub(crate) fn from_json(definition: &MessageDescriptor, mut json: Value) -> DynamicMessage {
    encode_bytes(&Kind::Message(definition.clone()), &mut json);
    let message = DynamicMessage::deserialize(definition.clone(), &json);
    message.unwrap_or_else(|error| panic!("{} {json}: {error}", definition.name()))
}

fn encode_bytes(kind: &Kind, json: &mut Value) {
    match (kind, json) {
        (_, Value::Array(elements)) => elements.iter_mut().for_each(|json| encode_bytes(kind, json)),
        (Kind::Bytes, Value::String(text)) => {
            let uuid = hex::decode(text.replace('-', "")).ok().filter(|id| id.len() == 16);
            *text = BASE64_STANDARD.encode(uuid.as_deref().unwrap_or(text.as_bytes()));
        }
        (Kind::Message(definition), Value::Object(fields)) => {
            for (name, json) in fields {
                if let Some(field) = definition.get_field_by_name(name) {
                    encode_bytes(&field.kind(), json);
                }
            }
        }
        _ => {}
    }
}

/// Generates a message in the form that [`from_json`] takes.
pub(crate) fn generate(definition: &MessageDescriptor, words: &mut Words<'_>, depth: usize) -> Value {
    let mut fields: Vec<_> = definition.fields().filter(|field| field.containing_oneof().is_none()).collect();
    for oneof in definition.oneofs() {
        fields.push(words.pick(&oneof.fields().collect::<Vec<_>>()).clone());
    }
    let mut message = Map::new();
    for field in fields {
        let value = if field.is_list() {
            let count = *words.pick(&[0, 1, 1, 1, 2]);
            Some((0..count).filter_map(|_| value(&field, words, depth)).collect())
        } else {
            value(&field, words, depth)
        };
        message.extend(value.map(|value| (field.name().to_owned(), value)));
    }
    message.into()
}

/// Generates the value of a field. `None` leaves it out.
fn value(field: &FieldDescriptor, words: &mut Words<'_>, depth: usize) -> Option<Value> {
    if let Some(template) = template_of(field) {
        let text = Some(words.expand(template)).filter(|text| !text.is_empty())?;
        return Some(match field.kind() {
            Kind::Message(_) | Kind::Bool => serde_json::from_str(&text).unwrap(),
            _ => text.into(),
        });
    }
    // Each option that is set at random makes a request less likely to be valid.
    let is_set = words.chance(if words.is_tame() { 5 } else { 15 });
    match field.kind() {
        Kind::Message(inner) => (depth < DEPTH_MAX).then(|| generate(&inner, words, depth + 1)),
        Kind::Enum(values) => Some(words.pick(&values.values().collect::<Vec<_>>()).number().into()),
        Kind::Bool => Some(words.chance(25).into()),
        _ => is_set.then(|| words.expand("<number>").into()),
    }
}

fn template_of(field: &FieldDescriptor) -> Option<&'static String> {
    let in_message = format!("{}.{}", field.parent_message().name(), field.name());
    let names = [field.full_name(), &in_message, field.name()];
    names.into_iter().find_map(|name| GRAMMAR.fields.get(name))
}

/// Fields of requests that hold text and have no template. Any of them might be a name of B's, or an address
/// to which a server connects, so they get no default.
pub(crate) fn fields_without_template() -> BTreeSet<String> {
    let (mut seen, mut missing) = (BTreeSet::new(), BTreeSet::new());
    let mut open: Vec<_> = METHODS.iter().map(MethodDescriptor::input).collect();
    while let Some(message) = open.pop() {
        if !seen.insert(message.full_name().to_owned()) {
            continue;
        }
        for field in message.fields().filter(|field| template_of(field).is_none()) {
            match field.kind() {
                Kind::Message(inner) if !field.is_map() => open.push(inner),
                Kind::Message(_) | Kind::String | Kind::Bytes => {
                    missing.insert(field.full_name().to_owned());
                }
                _ => {}
            }
        }
    }
    missing
}
