//! Serde's view of keys: a folder is a struct or a map, and a value is JSON or plain text.
//!
//! The wanted type decides between JSON and text, so `8080` is a good `u16` and a good `String`.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use serde::{
    de::{
        self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, Visitor,
        value::StrDeserializer,
    },
    forward_to_deserialize_any,
};

use super::{Problem, value::Keys};
use crate::limits::FOLDER_DEPTH_MAX;

/// Decodes the value of one key.
pub(super) fn key<T: DeserializeOwned>(key: &Bytes, value: Option<&Bytes>) -> Result<T, Problem> {
    match value {
        Some(bytes) => T::deserialize(Text { bytes, role: Role::Document }).map_err(|error| error.at(key)),
        None => T::deserialize(Absent).map_err(|_| Problem::Missing { key: key.clone() }),
    }
}

/// Decodes the keys below a prefix.
pub(super) fn folder<T: DeserializeOwned>(prefix: &[u8], keys: &Keys) -> Result<T, Problem> {
    let is_marker = |key: &[u8], value: &[u8]| key.ends_with(b"/") && value.is_empty();
    let keys = keys.iter().map(|(key, value)| (&key[..], &value[..]));
    let keys = keys.filter(|(key, value)| !is_marker(key, value)).collect();
    T::deserialize(Folder { prefix, keys, depth: 0, has_value: false }).map_err(|error| error.at(prefix))
}

#[derive(Debug, thiserror::Error)]
enum DecodeError {
    #[error("{0}")]
    Invalid(String),
    #[error("missing field `{0}`")]
    MissingField(&'static str),
    /// Error whose key is known.
    #[error(transparent)]
    Located(Problem),
}

impl DecodeError {
    /// Names the key or folder in which the error arose, unless one within it is named already.
    fn at(self, key: &[u8]) -> Problem {
        match self {
            Self::Located(problem) => problem,
            Self::MissingField(field) if key.is_empty() || key.ends_with(b"/") => {
                Problem::Missing { key: [key, field.as_bytes()].concat().into() }
            }
            Self::Invalid(_) | Self::MissingField(_) => Problem::invalid(key, self),
        }
    }
}

impl de::Error for DecodeError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::Invalid(message.to_string())
    }

    fn missing_field(field: &'static str) -> Self {
        Self::MissingField(field)
    }
}

/// Key that doesn't exist. Only an `Option` accepts it.
struct Absent;

impl<'de> Deserializer<'de> for Absent {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, DecodeError> {
        Err(de::Error::custom("the key doesn't exist"))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_none()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq
        tuple tuple_struct map struct enum identifier ignored_any
    }
}

/// Keys that begin with a prefix, with their values.
struct Folder<'de> {
    prefix: &'de [u8],
    keys: Vec<(&'de [u8], &'de [u8])>,
    depth: usize,
    /// Set if the folder's name is also a key with a value.
    has_value: bool,
}

/// Value and keys that share a name in a folder.
#[derive(Default)]
struct Entry<'de> {
    /// Full name, without a final slash.
    key: &'de [u8],
    value: &'de [u8],
    below: Vec<(&'de [u8], &'de [u8])>,
}

impl<'de> Deserializer<'de> for Folder<'de> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        if self.has_value {
            return Err(de::Error::custom("it is both a key with a value and a folder; delete one of them"));
        }
        if self.depth > FOLDER_DEPTH_MAX {
            return Err(de::Error::custom(format!("folders are nested more than {FOLDER_DEPTH_MAX} deep")));
        }
        let mut entries = BTreeMap::<_, Entry<'_>>::new();
        for (key, value) in self.keys {
            let name = key[self.prefix.len()..].split(|&byte| byte == b'/').next().unwrap_or_default();
            let entry = entries.entry(name).or_default();
            entry.key = &key[..self.prefix.len() + name.len()];
            if entry.key == key {
                entry.value = value;
            } else {
                entry.below.push((key, value));
            }
        }
        visitor.visit_map(Entries { rest: entries.into_iter(), current: Entry::default(), depth: self.depth })
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        if self.keys.is_empty() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq
        tuple tuple_struct map struct enum identifier
    }
}

struct Entries<'de> {
    rest: std::collections::btree_map::IntoIter<&'de [u8], Entry<'de>>,
    current: Entry<'de>,
    depth: usize,
}

impl<'de> MapAccess<'de> for Entries<'de> {
    type Error = DecodeError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, DecodeError> {
        let Some((bytes, entry)) = self.rest.next() else { return Ok(None) };
        self.current = entry;
        let name = seed.deserialize(Text { bytes, role: Role::Name });
        name.map(Some).map_err(|error| DecodeError::Located(error.at(self.current.key)))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, DecodeError> {
        let Entry { key, value, below } = std::mem::take(&mut self.current);
        let Some((first, _)) = below.first() else {
            let value = seed.deserialize(Text { bytes: value, role: Role::Field });
            return value.map_err(|error| DecodeError::Located(error.at(key)));
        };
        let prefix = &first[..=key.len()];
        let folder = Folder { prefix, keys: below, depth: self.depth + 1, has_value: !value.is_empty() };
        seed.deserialize(folder).map_err(|error| DecodeError::Located(error.at(prefix)))
    }
}

/// Value or name of a key.
#[derive(Clone, Copy)]
struct Text<'de> {
    bytes: &'de [u8],
    role: Role,
}

/// Place of a text. It decides what a type gets that accepts anything, such as `serde_json::Value`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// Value of a followed key: JSON.
    Document,
    /// Value in a folder: JSON if it is valid or begins like a string, a list or an object, otherwise text.
    Field,
    /// Name in a folder: text.
    Name,
}

type Json<'de> = serde_json::Deserializer<serde_json::de::SliceRead<'de>>;

impl<'de> Text<'de> {
    /// Content without what editors and shells add: a byte order mark, and a final line break.
    fn content(self) -> &'de [u8] {
        if self.role == Role::Name {
            return self.bytes;
        }
        let bytes = self.bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(self.bytes);
        bytes.strip_suffix(b"\r\n").or_else(|| bytes.strip_suffix(b"\n")).unwrap_or(bytes)
    }

    fn begins_like_json(self) -> bool {
        self.role != Role::Name && matches!(self.content().trim_ascii_start(), [b'{' | b'[' | b'"', ..])
    }

    fn json<T>(self, read: impl FnOnce(&mut Json<'de>) -> serde_json::Result<T>) -> Result<T, DecodeError> {
        let mut json = Json::from_slice(self.content());
        read(&mut json).and_then(|value| json.end().map(|()| value)).map_err(|error| {
            DecodeError::Invalid(format!(
                "{error}; it must be JSON of the type {}",
                std::any::type_name::<T>()
            ))
        })
    }
}

/// Implements methods for types that only JSON can express.
macro_rules! as_json {
    ($($method:ident($($argument:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, DecodeError> {
            self.json(|json| json.$method($($argument,)* visitor))
        }
    )*};
}

/// Implements methods by another one.
macro_rules! same_as {
    ($other:ident: $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
            self.$other(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Text<'de> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let is_json = match self.role {
            Role::Document => true,
            Role::Field => {
                self.begins_like_json() || serde_json::from_slice::<de::IgnoredAny>(self.content()).is_ok()
            }
            Role::Name => false,
        };
        if is_json { self.json(|json| json.deserialize_any(visitor)) } else { self.deserialize_str(visitor) }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        if self.begins_like_json()
            && let Ok(quoted) = serde_json::from_slice(self.content())
        {
            return visitor.visit_string(quoted);
        }
        match str::from_utf8(self.content()) {
            Ok(text) => visitor.visit_borrowed_str(text),
            Err(_) => visitor.visit_borrowed_bytes(self.bytes),
        }
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_borrowed_bytes(self.bytes)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        if self.content().trim_ascii() == b"null" { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        // `RawValue` has such a name, and only its own crate can make one.
        if name.starts_with("$serde_json") {
            return self.json(|json| json.deserialize_newtype_struct(name, visitor));
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        if self.begins_like_json() {
            return self.json(|json| json.deserialize_enum(name, variants, visitor));
        }
        let variant =
            str::from_utf8(self.content().trim_ascii()).map_err(<DecodeError as de::Error>::custom)?;
        let variant: StrDeserializer<'_, DecodeError> = variant.into_deserializer();
        visitor.visit_enum(variant)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_unit()
    }

    same_as!(deserialize_str: deserialize_string deserialize_char deserialize_identifier);
    same_as!(deserialize_bytes: deserialize_byte_buf);
    as_json! {
        deserialize_bool() deserialize_f32() deserialize_f64() deserialize_unit() deserialize_seq() deserialize_map()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_unit_struct(name: &'static str)
        deserialize_tuple(length: usize)
        deserialize_tuple_struct(name: &'static str, length: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;

    #[derive(Debug, Deserialize, PartialEq)]
    #[serde(rename_all = "lowercase")]
    enum Level {
        Debug,
        Above(u8),
    }

    #[derive(Debug, Deserialize, PartialEq)]
    struct App {
        name: String,
        level: Option<Level>,
        db: Database,
    }

    #[derive(Debug, Deserialize, PartialEq)]
    struct Database {
        port: u16,
    }

    fn one<T: DeserializeOwned>(value: &'static str) -> Option<T> {
        key(&"k".into(), Some(&value.into())).ok()
    }

    fn below<T: DeserializeOwned>(keys: &[(&str, &'static str)]) -> Result<T, String> {
        let keys = keys.iter().map(|&(key, value)| (format!("app/{key}").into(), value.into()));
        folder(b"app/", &keys.collect()).map_err(|problem| problem.to_string())
    }

    #[test]
    fn a_value_is_read_as_people_store_it() {
        for stored in ["blue", "blue\n", "\u{feff}blue\r\n", "\"blue\"\n"] {
            assert_eq!(one::<String>(stored).unwrap(), "blue");
        }
        for text in ["8080", "", " a b ", "{\"a\":1}", "\"a\" or \"b\""] {
            assert_eq!(one::<String>(text).unwrap(), text);
        }
        assert_eq!(one("\u{feff} {\"port\": 1}\n\n"), Some(Database { port: 1 }));
        assert_eq!(one("10.0.0.1:80\n"), Some(SocketAddr::from(([10, 0, 0, 1], 80))));
        assert_eq!([one("debug\n"), one("{\"above\":3}")], [Some(Level::Debug), Some(Level::Above(3))]);
        assert_eq!([one("null"), one("7"), one(""), one("7 8")], [Some(None), Some(Some(7_u8)), None, None]);
        assert_eq!(one::<Bytes>("raw\n").unwrap(), "raw\n");
        assert_eq!(one::<Value>("not JSON"), None);
        assert!(key::<String>(&"k".into(), Some(&Bytes::from_static(b"\xff"))).is_err());
    }

    #[test]
    fn only_an_option_accepts_a_missing_key() {
        assert_eq!(key::<Option<u8>>(&"k".into(), None), Ok(None));
        assert_eq!(key::<Value>(&"k".into(), None), Err(Problem::Missing { key: "k".into() }));
        assert_eq!(below::<Option<App>>(&[("", "")]), Ok(None));
    }

    #[test]
    fn folders_are_structs_and_maps() {
        let app = Ok(App { name: "7".to_owned(), level: None, db: Database { port: 1 } });
        let others = [("db-old", "{"), ("db/", ""), ("x", "1"), ("x/y", "2")];
        assert_eq!(below(&[&[("name", "7"), ("db/port", "1\n")], &others[..]].concat()), app);
        assert_eq!(below(&[("name", "7"), ("db", "{\"port\":1}")]), app);
        assert_eq!(below(&[("1", "true")]), Ok(BTreeMap::from([(1_u8, true)])));
        assert_eq!(below(&[("1", "a b"), ("c/d", "[1]")]), Ok(json!({"1": "a b", "c": {"d": [1]}})));
    }

    #[test]
    fn a_problem_names_its_key() {
        let problem = |keys| below::<App>(keys).unwrap_err();
        assert_eq!(problem(&[("db/port", "1")]), "the key \"app/name\" doesn't exist");
        assert_eq!(problem(&[("db/host", "a")]), "the key \"app/db/port\" doesn't exist");
        assert!(problem(&[("db/port", "-1")]).starts_with("the value of \"app/db/port\" is invalid"));
        assert!(problem(&[("db", "{}")]).starts_with("the value of \"app/db\" is invalid: missing field"));
        assert!(problem(&[("db", "{}"), ("db/port", "1")]).contains("both a key with a value and a folder"));
    }

    #[test]
    fn a_problem_names_json_and_the_type() {
        let problem = key::<bool>(&"k".into(), Some(&"True".into())).unwrap_err().to_string();
        assert!(problem.ends_with("it must be JSON of the type bool"), "{problem}");
    }

    #[test]
    fn the_depth_of_folders_is_limited() {
        let nested = |depth| below::<Value>(&[(&format!("{}k", "a/".repeat(depth)), "1")]);
        assert!(nested(FOLDER_DEPTH_MAX).is_ok());
        assert!(nested(FOLDER_DEPTH_MAX + 1).unwrap_err().contains("nested more than"));
    }
}
