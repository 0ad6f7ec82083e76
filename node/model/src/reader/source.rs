//! The `Deserializer` behind every reader. It knows the marker types of [`super`] by their names, which is all
//! that serde tells it. Its methods are compiled for each type that is read, so they leave their work to plain ones.

use std::{cell::RefCell, iter, ptr, slice};

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IntoDeserializer, Unexpected, Visitor,
};
use serde_json::Value;

use super::{Reader, Strictness};
use crate::{
    Error, ErrorKind, FieldPath, Ignored, Segment,
    names::is_same,
    syntax::{Member, Node, Object},
};

/// Fields that the cluster assigns. They are accepted everywhere, so that a response can be written back.
const ASSIGNED: [&str; 3] = ["CreateIndex", "ModifyIndex", "Hash"];
/// Fields of Consul Enterprise. They are accepted everywhere with the only value that they can have.
const TENANCY: [&str; 5] =
    ["Namespace", "Partition", "SourcePartition", "DestinationNamespace", "DestinationPartition"];

/// One pass over a value.
pub(super) struct Reading<'a> {
    pub(super) reader: Reader,
    /// Values of fields that count as missing, by their addresses.
    pub(super) skipped: &'a [*const Node],
    pub(super) findings: RefCell<Findings>,
}

/// Results of a pass beside its value.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) ignored: Ignored,
    /// Unknown fields. `None` if the first one that is an error ends the pass.
    pub(super) unknown: Option<Vec<Error>>,
    /// Values of the innermost field with the error that has ended the pass.
    pub(super) wrong: Vec<*const Node>,
}

impl Reading<'_> {
    pub(super) fn read<T: DeserializeOwned>(&self, node: &Node) -> Result<T, Error> {
        let line = if let Node::Object(object) = node { object.line } else { 0 };
        let entries = &[Entry { name: "", key: "", line, node }];
        let source = Source { reading: self, parent: None, index: None, entries, takes_any_field: false };
        T::deserialize(source).map_err(|error| source.locate(error))
    }
}

/// Value with the key under which it stands.
#[derive(Clone, Copy)]
struct Entry<'a> {
    /// Name of the declared field, or the key of a map.
    name: &'a str,
    /// Key as it is written.
    key: &'a str,
    line: usize,
    node: &'a Node,
}

impl<'a> Entry<'a> {
    fn new(name: &'a str, member: &'a Member) -> Self {
        Self { name, key: &member.key, line: member.line, node: &member.value }
    }
}

/// Value that serde reads next.
#[derive(Clone, Copy)]
struct Source<'a> {
    reading: &'a Reading<'a>,
    parent: Option<&'a Source<'a>>,
    /// Position in a list.
    index: Option<usize>,
    /// Never empty. A file has several if it repeats a key.
    entries: &'a [Entry<'a>],
    /// True if it is read by [`with_any_fields`](super::with_any_fields).
    takes_any_field: bool,
}

impl<'a> Source<'a> {
    fn last(&self) -> Entry<'a> {
        *self.entries.last().expect("a source has an entry")
    }

    fn child<'b>(&'b self, index: Option<usize>, entries: &'b [Entry<'b>]) -> Source<'b> {
        Source { reading: self.reading, parent: Some(self), index, entries, takes_any_field: false }
    }

    /// True if a list of objects stands for one, and one for a list.
    fn has_blocks(&self) -> bool {
        self.reading.reader.has_blocks || self.reading.reader.is_weak
    }

    /// Gives an error this place, unless it has one further down.
    fn locate(&self, mut error: Error) -> Error {
        if !error.path.0.is_empty() {
            return error;
        }
        let sources = iter::successors(Some(self), |source| source.parent);
        let segments = sources.filter_map(|source| match (source.index, source.last().key) {
            (Some(index), _) => Some(Segment::Index(index)),
            (None, "") => None,
            (None, key) => Some(Segment::Name(key.to_owned())),
        });
        error.path = FieldPath(segments.collect());
        error.path.0.reverse();
        error.line = Some(self.last().line).filter(|line| *line > 0);
        // Serde's interface gives a type no other way than its message to name a wrong text.
        if let (ErrorKind::Invalid(problem), Node::Scalar(Value::String(text))) =
            (&mut error.kind, self.last().node)
            && let Some(length) = problem.strip_suffix(&format!(" {text:?}")).map(str::len)
        {
            problem.truncate(length);
            error.value = Some(format!("{text:?}"));
        }
        error
    }

    fn mismatch(&self, node: &Node, expected: &dyn de::Expected) -> Error {
        let expected = if self.reading.reader.has_blocks { &"a block or a list of blocks" } else { expected };
        match node {
            Node::List(_) => Error::invalid_type(Unexpected::Seq, expected),
            Node::Object(_) => Error::invalid_type(Unexpected::Map, expected),
            Node::Scalar(value) => Error::invalid_type(unexpected(value), expected),
        }
    }

    /// Members of the objects that together are a structure or a map.
    fn members(&self, expected: &dyn de::Expected) -> Result<Vec<&'a Member>, Error> {
        let mut members = Vec::new();
        for Entry { node, .. } in self.entries {
            if let Node::Object(object) = node {
                members.extend(&object.members);
                continue;
            }
            let objects = node.objects().filter(|_| self.has_blocks());
            let objects = objects.ok_or_else(|| self.mismatch(node, expected))?;
            members.extend(objects.into_iter().flat_map(|object| &object.members));
        }
        members.retain(|member| !self.reading.skipped.contains(&ptr::from_ref(&member.value)));
        Ok(members)
    }

    /// Deals with a member for which the structure has no field.
    fn leave_out(&self, member: &Member, known: &'static [&'static str]) -> Result<(), Error> {
        let is_among = |names: &[&str]| names.iter().any(|name| is_same(name, &member.key));
        let reader = self.reading.reader;
        if is_among(&ASSIGNED) || (!reader.is_strict() && member.value.says_nothing()) {
            return Ok(());
        }
        let is_refused = match reader.strictness {
            Strictness::Lenient => false,
            Strictness::Request => !self.takes_any_field,
            Strictness::Strict => true,
        };
        let kind = match &member.value {
            value if !is_among(&TENANCY) => ErrorKind::Unknown { known, is_block: value.objects().is_some() },
            Node::Scalar(name) if name.is_null() || name == "" || name == "default" => return Ok(()),
            _ => ErrorKind::Tenancy,
        };
        let error = || self.child(None, &[Entry::new("", member)]).locate(Error::new(kind));
        match &mut *self.reading.findings.borrow_mut() {
            Findings { unknown: Some(unknown), .. } => unknown.push(error()),
            Findings { .. } if is_refused => return Err(error()),
            Findings { ignored, .. } => ignored.add_with(error),
        }
        Ok(())
    }

    /// Members of a structure with the fields `known`, sorted by their names.
    fn fields(
        &self,
        known: &'static [&'static str],
        expected: &dyn de::Expected,
    ) -> Result<Vec<Entry<'a>>, Error> {
        let (is_strict, has_blocks) = (self.reading.reader.is_strict(), self.reading.reader.has_blocks);
        let members = match self.members(expected) {
            Err(_) if !is_strict && self.last().node.says_nothing() => Vec::new(),
            members => members?,
        };
        let mut entries: Vec<Entry<'_>> = Vec::with_capacity(members.len());
        for member in members {
            let Some(name) = known.iter().find(|name| is_same(name, &member.key)) else {
                self.leave_out(member, known)?;
                continue;
            };
            let entry = Entry::new(name, member);
            if is_strict && !has_blocks && entries.iter().any(|before| before.name == *name) {
                return Err(self
                    .child(None, &[Entry { key: name, ..entry }])
                    .locate(Error::new(ErrorKind::Repeated)));
            }
            if !matches!(member.value, Node::Scalar(Value::Null)) {
                entries.push(entry);
            }
        }
        Ok(self.sorted(entries))
    }

    /// Members of a map, sorted by their keys.
    fn map_entries(&self, expected: &dyn de::Expected) -> Result<Vec<Entry<'a>>, Error> {
        let entries = self.members(expected)?.into_iter().map(|member| Entry::new(&member.key, member));
        Ok(self.sorted(entries.collect()))
    }

    fn sorted(&self, mut entries: Vec<Entry<'a>>) -> Vec<Entry<'a>> {
        // Of several spellings in a request, the last one in the order of their bytes counts.
        let has_blocks = self.reading.reader.has_blocks;
        entries.sort_by_key(|entry| (entry.name, if has_blocks { "" } else { entry.key }));
        entries
    }

    /// Elements of the lists. With `may_be_lone`, another value is an element itself.
    fn elements(&self, may_be_lone: &dyn Fn(&Node) -> bool) -> Option<Elements<'_>> {
        let mut elements = Vec::new();
        for entry in self.entries {
            let list = match entry.node {
                Node::List(list) => list,
                lone if may_be_lone(lone) => slice::from_ref(lone),
                Node::Object(_) | Node::Scalar(_) => return None,
            };
            elements.extend(list.iter().map(|node| match node {
                Node::Object(Object { line, .. }) => Entry { key: "", line: *line, node, ..*entry },
                Node::List(_) | Node::Scalar(_) => Entry { key: "", node, ..*entry },
            }));
        }
        let is_lone = matches!(self.entries, [Entry { node: Node::Object(_) | Node::Scalar(_), .. }]);
        Some(Elements { source: self, rest: elements.into_iter().enumerate(), is_lone })
    }

    /// Plain value, if it may be converted.
    fn weak(&self) -> Option<&'a Value> {
        match self.last().node {
            Node::Scalar(value) if self.reading.reader.is_weak => Some(value),
            Node::Scalar(_) | Node::List(_) | Node::Object(_) => None,
        }
    }

    fn whole_number<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let converted = match self.weak() {
            Some(Value::String(text)) => parse_with_base(text),
            // The text of a float has no fraction if it is whole.
            Some(Value::Number(number)) if number.is_f64() => {
                number.as_f64().and_then(|it| it.to_string().parse().ok())
            }
            _ => None,
        };
        match converted {
            Some(number) => visitor.visit_u64(number),
            None => self.number(visitor),
        }
    }

    fn number<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.weak() {
            Some(Value::Bool(flag)) => visitor.visit_u64((*flag).into()),
            Some(Value::String(text)) if text.is_empty() => visitor.visit_u64(0),
            Some(Value::String(text)) => match text.parse() {
                Ok(number) => visit_scalar(&Value::Number(number), visitor),
                Err(_) => visitor.visit_str(text),
            },
            _ => self.deserialize_any(visitor),
        }
    }
}

/// Parses a whole number as Go does: `0x` begins a hexadecimal one, `0b` a binary one, `0o` or `0` an octal one.
fn parse_with_base(text: &str) -> Option<u64> {
    let bases = [("0x", 16), ("0X", 16), ("0b", 2), ("0o", 8), ("0", 8), ("+", 10)];
    bases.iter().find_map(|(prefix, base)| u64::from_str_radix(text.strip_prefix(prefix)?, *base).ok())
}

fn unexpected(value: &Value) -> Unexpected<'_> {
    match value {
        Value::Bool(flag) => Unexpected::Bool(*flag),
        Value::String(text) => Unexpected::Str(text),
        Value::Number(number) => match (number.as_u64(), number.as_i64()) {
            (Some(number), _) => Unexpected::Unsigned(number),
            (None, Some(number)) => Unexpected::Signed(number),
            (None, None) => Unexpected::Float(number.as_f64().unwrap_or_default()),
        },
        Value::Null | Value::Array(_) | Value::Object(_) => Unexpected::Unit,
    }
}

fn visit_scalar<'de, V: Visitor<'de>>(value: &Value, visitor: V) -> Result<V::Value, Error> {
    match unexpected(value) {
        Unexpected::Bool(flag) => visitor.visit_bool(flag),
        Unexpected::Str(text) => visitor.visit_str(text),
        Unexpected::Unsigned(number) => visitor.visit_u64(number),
        Unexpected::Signed(number) => visitor.visit_i64(number),
        Unexpected::Float(number) => visitor.visit_f64(number),
        _ => visitor.visit_unit(),
    }
}

macro_rules! forward {
    ($target:ident: $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.$target(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Source<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // Of repeated keys, only those after the last change of the type are joined.
        let kind = std::mem::discriminant(self.last().node);
        let mut runs = self.entries.rsplit(|entry| std::mem::discriminant(entry.node) != kind);
        let source = Source { entries: runs.next().unwrap_or(self.entries), ..self };
        match self.last().node {
            Node::Scalar(value) => visit_scalar(value, visitor),
            Node::List(_) => source.deserialize_seq(visitor),
            Node::Object(_) => source.deserialize_map(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        known: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let entries = self.fields(known, &visitor)?;
        visitor.visit_map(Fields { source: &self, rest: &entries, next: &[] })
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let entries = self.map_entries(&visitor)?;
        visitor.visit_map(Fields { source: &self, rest: &entries, next: &[] })
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Reader { has_blocks, is_weak, .. } = self.reading.reader;
        match self.elements(&|lone| is_weak || (has_blocks && matches!(lone, Node::Object(_)))) {
            Some(elements) => visitor.visit_seq(elements),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let is_blank = |node: &Node| !matches!(node, Node::Object(_)) && node.says_nothing();
        if name == "UnlessEmpty" && !self.reading.reader.is_strict() && is_blank(self.last().node) {
            return visitor.visit_newtype_struct(().into_deserializer());
        }
        let elements = match name {
            "OneOrMany" => self.elements(&|_| true),
            "Repeatable" if !self.reading.reader.has_blocks => {
                let rest = vec![Entry { key: "", ..self.last() }].into_iter().enumerate();
                Some(Elements { source: &self, rest, is_lone: true })
            }
            _ => None,
        };
        match elements {
            Some(elements) => visitor.visit_newtype_struct(de::value::SeqAccessDeserializer::new(elements)),
            None => visitor.visit_newtype_struct(Source { takes_any_field: name == "AnyFields", ..self }),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if (name == "NoEffect" || self.reading.reader.has_blocks) && !self.last().node.says_nothing() {
            let ignored = &mut self.reading.findings.borrow_mut().ignored;
            ignored.add_with(|| self.locate(Error::new(ErrorKind::NoEffect)));
        }
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.last().node {
            Node::Scalar(Value::Null) => visitor.visit_none(),
            Node::Scalar(_) | Node::List(_) | Node::Object(_) => visitor.visit_some(self),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.last().node {
            Node::Scalar(Value::String(word)) => visitor.visit_enum(word.as_str().into_deserializer()),
            Node::Scalar(_) | Node::List(_) | Node::Object(_) => self.deserialize_any(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.weak() {
            Some(Value::Number(number)) => visitor.visit_bool(number.as_f64() != Some(0.0)),
            Some(Value::String(word)) => match word.as_str() {
                "1" | "t" | "T" | "true" | "True" | "TRUE" => visitor.visit_bool(true),
                "" | "0" | "f" | "F" | "false" | "False" | "FALSE" => visitor.visit_bool(false),
                other => visitor.visit_str(other),
            },
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    forward!(whole_number: deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);
    forward!(whole_number: deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);
    forward!(number: deserialize_f32 deserialize_f64);
    serde::forward_to_deserialize_any!(char str string bytes byte_buf unit tuple tuple_struct identifier);
}

/// Fields of a structure or entries of a map, sorted by their names.
struct Fields<'a> {
    source: &'a Source<'a>,
    rest: &'a [Entry<'a>],
    /// Values of the key that was read last.
    next: &'a [Entry<'a>],
}

impl<'a> Fields<'a> {
    fn next_name(&mut self) -> Option<&'a str> {
        let first = self.rest.first()?;
        let count = self.rest.iter().take_while(|entry| entry.name == first.name).count();
        (self.next, self.rest) = self.rest.split_at(count);
        if !self.source.reading.reader.has_blocks {
            self.next = &self.next[count - 1..];
        }
        Some(first.name)
    }

    /// Records that the values of the last key are wrong, unless a field within them is.
    fn blame(&self, error: Error) -> Error {
        let wrong = &mut self.source.reading.findings.borrow_mut().wrong;
        if wrong.is_empty() {
            wrong.extend(self.next.iter().map(|entry| ptr::from_ref(entry.node)));
        }
        self.source.child(None, self.next).locate(error)
    }
}

impl<'de> de::MapAccess<'de> for Fields<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let Some(name) = self.next_name() else { return Ok(None) };
        seed.deserialize(name.into_deserializer()).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(self.source.child(None, self.next)).map_err(|error| self.blame(error))
    }
}

/// Elements of a list.
struct Elements<'a> {
    source: &'a Source<'a>,
    rest: iter::Enumerate<std::vec::IntoIter<Entry<'a>>>,
    /// True if the author wrote no list, so that paths have no position.
    is_lone: bool,
}

impl<'de> de::SeqAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some((index, entry)) = self.rest.next() else { return Ok(None) };
        let source = self.source.child((!self.is_lone).then_some(index), slice::from_ref(&entry));
        seed.deserialize(source).map(Some).map_err(|error| source.locate(error))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }
}
