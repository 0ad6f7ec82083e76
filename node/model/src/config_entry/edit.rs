//! Structures that a program reads from an entry, changes and writes back.
//!
//! One declaration in [`objects!`] gives a structure two ways to be read, and one to be written:
//!
//! | way | used for | unknown field | value of another type |
//! |---|---|---|---|
//! | `Deserialize` | validating a new entry, and finding its fields without effect | skipped | error |
//! | `From<Fields>` | a stored entry, which an older release may have checked less | stays in `other` | stays in `other` |
//! | `Into<Fields>` | writing it back, without its empty fields | written | written |

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::{Number, Value, json};
use spine_core::ConfigKind;

use super::{Fields, permissions::Permission};
use crate::names::is_same;

/// Content of the entries of one kind.
pub trait Editable: Default + From<Fields> + Into<Fields> {
    /// Kind of the entries.
    const KIND: ConfigKind;

    /// Reads a stored entry, whole or only its text.
    fn parse(json: &str) -> Self {
        let mut fields: Fields = serde_json::from_str(json).unwrap_or_default();
        fields.retain(|name, _| name != "Kind" && name != "Name");
        fields.into()
    }

    /// Whole entry in JSON.
    fn encode(self, name: &str) -> String {
        let mut fields = self.into();
        fields.retain(|other, _| !is_same(other, "Kind") && !is_same(other, "Name"));
        fields.extend([("Kind".into(), Self::KIND.as_str().into()), ("Name".into(), name.into())]);
        Value::Object(fields).to_string()
    }
}

/// Declares structures with the names of their fields in JSON, and the kind of those that are whole entries.
///
/// A field below `[read only]` also stays in `other`, and is written back from there, exactly as it was stored.
macro_rules! objects {
    ($($(#[$doc:meta])* $vis:vis struct $name:ident $(of $kind:ident)? {
        $($(#[$about:meta])* $field:ident: $type:ty = $key:literal,)*
        $([read only] $($(#[$about_read:meta])* $read:ident: $read_type:ty = $read_key:literal,)*)?
    })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(default, into = "Fields")]
        $vis struct $name {
            $($(#[$about])* #[serde(rename = $key)] $vis $field: $type,)*
            $($($(#[$about_read])* #[serde(rename = $read_key)] $vis $read: $read_type,)*)?
            /// All other fields.
            #[serde(skip)]
            $vis other: Fields,
        }

        impl From<Fields> for $name {
            fn from(mut other: Fields) -> Self {
                $($(let $read = edit::read_one::<Self>(&other, $read_key).$read;)*)?
                Self { $($field: edit::take(&mut other, $key),)* $($($read,)*)? other }
            }
        }

        impl From<$name> for Fields {
            fn from($name { $($field,)* mut other, .. }: $name) -> Self {
                $(edit::put(&mut other, $key, serde_json::json!($field));)*
                other
            }
        }

        impl edit::Lenient for $name {
            fn read(value: &serde_json::Value) -> Option<Self> {
                value.as_object().cloned().map(Self::from)
            }
        }

        $(impl edit::Editable for $name {
            const KIND: spine_core::ConfigKind = spine_core::ConfigKind::$kind;
        })?
    )*};
}
pub(super) use objects;

/// Type of a field. The [`objects!`] within its value keep their other fields.
pub(super) trait Lenient: DeserializeOwned {
    /// Reads a stored value. `None` if it has another type.
    fn read(value: &Value) -> Option<Self> {
        Self::deserialize(value).ok()
    }
}

impl Lenient for String {}
impl Lenient for u32 {}
impl Lenient for Number {}
impl Lenient for Fields {}
// A condition is read whole or not at all: without a part, it would match more requests.
impl Lenient for Permission {}

impl<T: Lenient> Lenient for Option<T> {
    fn read(value: &Value) -> Option<Self> {
        if value.is_null() { Some(None) } else { T::read(value).map(Some) }
    }
}

impl<T: Lenient> Lenient for Vec<T> {
    fn read(value: &Value) -> Option<Self> {
        value.as_array()?.iter().map(T::read).collect()
    }
}

impl<T: Lenient> Lenient for BTreeMap<String, T> {
    fn read(value: &Value) -> Option<Self> {
        value.as_object()?.iter().map(|(key, value)| Some((key.clone(), T::read(value)?))).collect()
    }
}

/// Parses the name of a version.
pub fn version(text: &str) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._+-".contains(c);
    if matches!(text, "" | "v") || !text.chars().all(is_plain) {
        return Err("a version consists of letters, digits and . _ + -");
    }
    Ok(text.into())
}

/// Parses a share in percent.
pub fn percent(text: &str) -> Result<f64, &'static str> {
    let percent = text.trim_end_matches('%').parse().ok().filter(|percent| (0.0..=100.0).contains(percent));
    percent.ok_or("a share is a number from 0 to 100")
}

/// Checks that shares in percent add up to 100.
pub fn check_sum(shares: impl IntoIterator<Item = f64>) -> Result<(), String> {
    let hundredths = shares.into_iter().fold(0.0, |sum, percent| sum + (percent * 100.0).round());
    if (hundredths - 10_000.0).abs() >= 1.0 {
        return Err(format!("the shares add up to {}; they must add up to 100", hundredths / 100.0));
    }
    Ok(())
}

/// Takes a field out of an object, if it has the right type.
pub(super) fn take<T: Lenient + Default>(fields: &mut Fields, name: &str) -> T {
    let value = fields.get(name).and_then(T::read);
    value.inspect(|_| drop(fields.remove(name))).unwrap_or_default()
}

/// Reads a structure from one field of an object, so that a wrong value in another one doesn't matter.
pub(super) fn read_one<T: DeserializeOwned + Default>(fields: &Fields, name: &str) -> T {
    fields.get(name).and_then(|value| T::deserialize(json!({name: value})).ok()).unwrap_or_default()
}

/// Sets a field unless the value is empty. It replaces all spellings of its name.
pub(super) fn put(fields: &mut Fields, name: &str, value: Value) {
    if ![json!(null), json!(""), json!([]), json!({})].contains(&value) {
        fields.retain(|other, _| !is_same(name, other));
        fields.insert(name.to_owned(), value);
    }
}
