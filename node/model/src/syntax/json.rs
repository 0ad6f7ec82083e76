//! Values from `serde_json`, which is faster than the parser of files and counts no lines.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error, MapAccess, SeqAccess, Unexpected, Visitor},
};
use serde_json::Value;

use super::{Member, Node, Object};

/// Nesting that `serde_json` accepts.
const BODY_DEPTH_MAX: usize = 127;

/// Parses a body, also after the byte order mark that some editors write.
pub fn from_json<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)).map_err(with_depth_limit)
}

/// Adds the limit to serde's error about nesting, which names none.
fn with_depth_limit(error: serde_json::Error) -> serde_json::Error {
    match error.to_string().strip_prefix("recursion limit exceeded") {
        Some(place) => {
            Error::custom(format!("the values are nested more than {BODY_DEPTH_MAX} levels deep{place}"))
        }
        None => error,
    }
}

/// Checks that a text is JSON, and keeps nothing of it.
pub(super) fn validate(text: &str) -> serde_json::Result<()> {
    serde_json::from_str(text).map(|Discarded| ())
}

impl From<Value> for Node {
    fn from(value: Value) -> Self {
        match value {
            Value::Array(list) => Self::List(list.into_iter().map(Self::from).collect()),
            Value::Object(fields) => {
                let members =
                    fields.into_iter().map(|(key, value)| Member { key, line: 0, value: value.into() });
                Self::Object(Object { line: 0, members: members.collect() })
            }
            scalar => Self::Scalar(scalar),
        }
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor { expected: "any value" })
    }
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match deserializer.deserialize_map(NodeVisitor { expected: "a map" })? {
            Node::Object(object) => Ok(object),
            Node::Scalar(_) | Node::List(_) => Err(Error::invalid_type(Unexpected::Other("value"), &"a map")),
        }
    }
}

struct NodeVisitor {
    expected: &'static str,
}

macro_rules! visit_scalars {
    ($($method:ident: $type:ty),*) => {$(
        fn $method<E>(self, value: $type) -> Result<Node, E> {
            Ok(Node::Scalar(value.into()))
        }
    )*};
}

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    visit_scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Scalar(Value::Null))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Node, A::Error> {
        let mut list = Vec::new();
        while let Some(element) = elements.next_element()? {
            list.push(element);
        }
        Ok(Node::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Node, A::Error> {
        let mut members = Vec::new();
        while let Some((key, value)) = entries.next_entry()? {
            members.push(Member { key, line: 0, value });
        }
        Ok(Node::Object(Object { line: 0, members }))
    }
}

/// Value that is parsed and dropped. Serde's `IgnoredAny` checks less, and has vaguer errors.
struct Discarded;

impl<'de> Deserialize<'de> for Discarded {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

macro_rules! discard_scalars {
    ($($method:ident: $type:ty),*) => {$(
        fn $method<E>(self, _: $type) -> Result<Self, E> {
            Ok(self)
        }
    )*};
}

impl<'de> Visitor<'de> for Discarded {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    discard_scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self, A::Error> {
        while elements.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self, A::Error> {
        while entries.next_entry::<Self, Self>()?.is_some() {}
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_that_is_nested_too_deeply_is_told_the_limit() {
        let nested = |depth| from_json::<Node>(("[".repeat(depth) + &"]".repeat(depth)).as_bytes());
        assert!(nested(BODY_DEPTH_MAX).is_ok());
        let error = nested(BODY_DEPTH_MAX + 1).unwrap_err().to_string();
        assert_eq!(error, "the values are nested more than 127 levels deep at line 1 column 128");
    }
}
