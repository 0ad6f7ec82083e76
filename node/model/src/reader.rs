//! Readers of declared types. The [crate's documentation](crate) has an example.

mod source;
#[cfg(test)]
mod tests;

use std::{cell::RefCell, ops::Deref};

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{DeserializeOwned, Error as _},
};
use serde_json::Value;

use self::source::{Findings, Reading};
use crate::{
    Error, Ignored, limits,
    syntax::{self, Node},
};

/// Way to read a type from a parsed value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reader {
    strictness: Strictness,
    /// True if repeated keys are joined, and a list of blocks stands for one block, or one for a list.
    has_blocks: bool,
    is_weak: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Strictness {
    Lenient,
    Request,
    Strict,
}

impl Reader {
    /// Reader of the bodies of Consul's API. An unknown field is an error unless it is empty: clients send such
    /// fields unasked. An empty value of any type stands for an empty structure.
    pub const REQUEST: Self = Self { strictness: Strictness::Request, has_blocks: false, is_weak: false };

    /// Like [`REQUEST`](Self::REQUEST), but unknown fields are [`Ignored`]. It is for what another release has
    /// written, and for the few bodies in which Consul accepts any field.
    pub const LENIENT: Self = Self { strictness: Strictness::Lenient, ..Self::REQUEST };

    /// Reader of JSON that people write. An unknown or repeated field is an error.
    pub const STRICT: Self = Self { strictness: Strictness::Strict, ..Self::REQUEST };

    /// Reader of files. An unknown field is an error. As in HCL, repeated blocks are the elements of a list or
    /// the parts of one structure, repeated lists are joined, and of other values the last one counts.
    pub const FILE: Self = Self { has_blocks: true, ..Self::STRICT };

    /// Also converts values as Go's `mapstructure` does with weak typing: `"3"` to a number, `"True"` and `1` to
    /// a boolean, one value to a list, and a list of objects to one object. Nothing becomes a text.
    pub const fn weak(self) -> Self {
        Self { is_weak: true, ..self }
    }

    fn is_strict(self) -> bool {
        self.strictness == Strictness::Strict
    }

    /// Reads a JSON object, also after the byte order mark that some editors write.
    pub fn read_json<T: DeserializeOwned>(self, json: &[u8]) -> Result<(T, Ignored), Error> {
        match syntax::from_json(json).map_err(Error::custom)? {
            object @ Node::Object(_) => self.read(&object),
            Node::Scalar(_) | Node::List(_) => Err(Error::custom("the body is not a JSON object")),
        }
    }

    /// Reads a parsed value, up to its first error. `Node::from` converts a `serde_json::Value`.
    pub fn read<T: DeserializeOwned>(self, node: &Node) -> Result<(T, Ignored), Error> {
        let reading = Reading { reader: self, skipped: &[], findings: RefCell::default() };
        let value = reading.read(node)?;
        Ok((value, reading.findings.into_inner().ignored))
    }

    /// Reads a parsed value without its wrong fields, and returns an error for each, in the order of the lines.
    /// The value is `None` if it can't do without one of them.
    pub fn read_all<T: DeserializeOwned>(self, node: &Node) -> (Option<(T, Ignored)>, Vec<Error>) {
        let mut value = None;
        let (ignored, errors) =
            self.read_in_passes(&mut |reading| reading.read(node).map(|it| value = Some(it)));
        (value.zip(ignored), errors)
    }

    fn read_in_passes(
        self,
        pass: &mut dyn FnMut(&Reading<'_>) -> Result<(), Error>,
    ) -> (Option<Ignored>, Vec<Error>) {
        let mut errors = Vec::new();
        let mut skipped = Vec::new();
        // Serde gives up at the first wrong value. So each one costs another pass, which skips it.
        let (ignored, unknown) = loop {
            let findings = RefCell::new(Findings { unknown: Some(Vec::new()), ..Findings::default() });
            let reading = Reading { reader: self, skipped: &skipped, findings };
            let result = pass(&reading);
            let Findings { ignored, unknown, wrong } = reading.findings.into_inner();
            match result {
                Ok(()) => break (Some(ignored), unknown),
                Err(error) => errors.push(error),
            }
            if wrong.is_empty() || errors.len() == limits::WRONG_VALUES_MAX {
                break (None, unknown);
            }
            skipped.extend(wrong);
        };
        errors.extend(unknown.into_iter().flatten());
        errors.sort_by_key(|error| error.line);
        (ignored, errors)
    }
}

/// List that every reader also accepts as its only element.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OneOrMany<T>(pub Vec<T>);

impl<T> Default for OneOrMany<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Deref for OneOrMany<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

/// Field of responses, which clients send back. Its value is dropped, and reported only in a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unread;

/// Field of Consul that has no effect in Spine. Its value is dropped, and reported unless it is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoEffect;

/// Reads a structure in which Consul accepts any field, so that a request's unknown ones are [`Ignored`]. That
/// doesn't extend to the structures within it.
pub fn with_any_fields<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    #[derive(Deserialize)]
    struct AnyFields<T>(T);
    Ok(AnyFields::deserialize(deserializer)?.0)
}

/// Reads a field for which a request may have an empty value of another type, such as `[]`, as if it were missing.
pub(crate) fn unless_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    #[derive(Deserialize)]
    struct UnlessEmpty<T>(Option<T>);
    Ok(UnlessEmpty::deserialize(deserializer)?.0.unwrap_or_default())
}

/// Reads a field that has one value in JSON, and that a file may repeat.
pub(crate) fn repeatable<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    #[derive(Deserialize)]
    struct Repeatable<T>(Vec<T>);
    Ok(Repeatable::deserialize(deserializer)?.0)
}

/// Returns true for an empty value. Clients send back what they have read, and there a missing proxy is a
/// structure of empty fields.
pub fn says_nothing(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) => false,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.iter().all(says_nothing),
        Value::Object(fields) => fields.values().all(says_nothing),
    }
}
