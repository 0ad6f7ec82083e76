//! Reading of an item's block as the type that declares its fields.

use serde::de::DeserializeOwned;
use serde_json::Value;
use spine_model::{
    Ignored, Reader,
    names::is_same,
    syntax::{Member, Node, Object},
};

/// Reason why a block defines no item.
pub(super) enum WrongItem {
    /// Errors of single fields, which know their lines.
    Fields(Vec<spine_model::Error>),
    /// Problem with the item as a whole.
    Whole(String),
}

impl From<String> for WrongItem {
    fn from(problem: String) -> Self {
        Self::Whole(problem)
    }
}

/// Reads a block, and finds all its wrong fields.
pub(super) fn read<T: DeserializeOwned>(object: Object) -> Result<(T, Ignored), WrongItem> {
    match Reader::FILE.read_all(&Node::Object(object)) {
        (Some(read), errors) if errors.is_empty() => Ok(read),
        (_, errors) => Err(WrongItem::Fields(errors)),
    }
}

/// Takes a text out of a block: a field that only files have. Another value stays, and so is an error.
pub(super) fn take_text(object: &mut Object, name: &str) -> Option<String> {
    let is_taken = |member: &mut Member| {
        is_same(name, &member.key) && matches!(member.value, Node::Scalar(Value::String(_) | Value::Null))
    };
    let taken = object.members.extract_if(.., is_taken);
    taken.filter_map(|member| member.value.to_value().as_str().map(str::to_owned)).last()
}

/// Returns a text that must not be empty.
pub(super) fn required<'a>(name: &str, text: &'a str) -> Result<&'a str, String> {
    if text.is_empty() { Err(format!("`{name}` is missing")) } else { Ok(text) }
}
