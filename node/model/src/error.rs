//! Errors of a reader. Place, kind and value are apart, so that a message can leave the value out.

use std::fmt::{self, Display, Write};

use serde::de::{self, Expected, Unexpected};

use crate::{limits::SHOWN_PATH_CHARS_MAX, names};

/// Problem with a field. `Display` quotes the value, for its sender. A log gets [`Error::without_value`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// Field, as its author wrote it. Empty for the object as a whole.
    pub path: FieldPath,
    /// Line of the field, if it is from a file.
    pub line: Option<usize>,
    /// Problem. It holds no value.
    pub kind: ErrorKind,
    /// Wrong value, within its quotes. It may be a secret.
    pub value: Option<String>,
}

/// Kind of an [`Error`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The value has another type or range than the field.
    Mismatch {
        /// Description of the value, such as `invalid type: string`.
        found: String,
        /// Description of the right values.
        expected: String,
    },
    /// The type has no such field.
    Unknown {
        /// Fields of the type.
        known: &'static [&'static str],
        /// True if the value is a block, or a list of blocks.
        is_block: bool,
    },
    /// The field is given twice.
    Repeated,
    /// The field names a namespace or a partition other than `default`.
    Tenancy,
    /// The field is known, but has no effect in this object.
    NoEffect,
    /// Any other problem, as the text says.
    Invalid(String),
}

/// Way from an object to one of its fields: `Checks[1].Timeout`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldPath(pub Vec<Segment>);

/// Step of a [`FieldPath`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Segment {
    /// Name of a field, or key of a map.
    Name(String),
    /// Position in a list.
    Index(usize),
}

impl Error {
    /// Creates an error about the object as a whole.
    pub fn new(kind: ErrorKind) -> Self {
        Self { path: FieldPath::default(), line: None, kind, value: None }
    }

    /// Message with `...` in the place of the value, and of any name that may be one.
    pub fn without_value(&self) -> String {
        let hidden = |value: &String| if value.starts_with('"') { "\"...\"" } else { "`...`" };
        self.message(&self.path.shown(), self.value.as_ref().map(hidden))
    }

    /// Message for the author of a file: with the line, and without the value.
    pub fn in_file(&self) -> String {
        let name = names::shown(self.path.name());
        let problem = match &self.kind {
            ErrorKind::Unknown { known, .. } => match names::nearest(self.path.name(), known.iter().copied())
            {
                // The suggestion is in the style of the author.
                Some(nearest) if name.contains(char::is_uppercase) => {
                    format!("unknown key `{name}`; the nearest known key is `{nearest}`")
                }
                Some(nearest) => {
                    format!("unknown key `{name}`; the nearest known key is `{}`", names::snake_case(nearest))
                }
                None => format!("unknown key `{name}`"),
            },
            ErrorKind::Tenancy => format!("`{name}` {ONLY_DEFAULT}"),
            ErrorKind::Mismatch { expected, .. } if expected == "a string" && !name.is_empty() => {
                format!("`{}` must be a text in quotes", self.path.shown())
            }
            ErrorKind::Mismatch { .. }
            | ErrorKind::Repeated
            | ErrorKind::NoEffect
            | ErrorKind::Invalid(_) => self.without_value(),
        };
        self.line.map_or_else(|| problem.clone(), |line| format!("line {line}: {problem}"))
    }

    fn message(&self, path: &str, value: Option<&str>) -> String {
        let place = if path.is_empty() { String::new() } else { format!("{path}: ") };
        let value = value.map_or_default(|value| format!(" {value}"));
        match &self.kind {
            ErrorKind::Mismatch { found, expected } => format!("{place}{found}{value}, expected {expected}"),
            ErrorKind::Unknown { known, .. } => match names::meant(&cut(self.path.name()), known) {
                Some(meant) => format!("unknown field {:?} (did you mean {meant}?)", cut(path)),
                None => format!("unknown field {:?} (known are {})", cut(path), known.join(", ")),
            },
            ErrorKind::Repeated => format!("the field {path} is there twice"),
            ErrorKind::Tenancy => format!("{path} {ONLY_DEFAULT}"),
            ErrorKind::NoEffect => format!("{path} has no effect here"),
            ErrorKind::Invalid(problem) => format!("{place}{problem}{value}"),
        }
    }

    fn mismatch(problem: &str, found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let (noun, value) = match found {
            Unexpected::Str(text) => ("string".to_owned(), Some(format!("{text:?}"))),
            Unexpected::Unit => ("null".to_owned(), None),
            // Serde writes the other values in backticks.
            other => match other.to_string().split_once(" `") {
                Some((noun, value)) => (noun.to_owned(), Some(format!("`{value}"))),
                None => (other.to_string(), None),
            },
        };
        let kind =
            ErrorKind::Mismatch { found: format!("{problem}: {noun}"), expected: expected.to_string() };
        Self { value, ..Self::new(kind) }
    }
}

const ONLY_DEFAULT: &str = "can only be \"default\": Spine has no namespaces and no partitions";

fn cut(text: &str) -> String {
    text.chars().take(SHOWN_PATH_CHARS_MAX).collect()
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message(&self.path.to_string(), self.value.as_deref()))
    }
}

impl std::error::Error for Error {}

impl de::Error for Error {
    fn custom<T: Display>(problem: T) -> Self {
        Self::new(ErrorKind::Invalid(problem.to_string()))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::mismatch("invalid type", found, expected)
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::mismatch("invalid value", found, expected)
    }

    fn unknown_variant(variant: &str, known: &'static [&'static str]) -> Self {
        let expected = match known {
            [only] => format!("`{only}`"),
            [one, other] => format!("`{one}` or `{other}`"),
            _ => format!("one of `{}`", known.join("`, `")),
        };
        let kind = ErrorKind::Mismatch { found: "unknown variant".to_owned(), expected };
        Self { value: Some(format!("`{variant}`")), ..Self::new(kind) }
    }
}

impl FieldPath {
    /// Last name of the path. Empty if there is none.
    pub fn name(&self) -> &str {
        self.names().next_back().unwrap_or_default()
    }

    /// Names of the path, without the positions in lists.
    pub fn names(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0.iter().filter_map(|segment| match segment {
            Segment::Name(name) => Some(name.as_str()),
            Segment::Index(_) => None,
        })
    }

    /// Path for a log or a header: short, in ASCII, and without any name that may be a value.
    pub fn shown(&self) -> String {
        cut(&self.joined(names::shown))
    }

    fn joined(&self, form: fn(&str) -> &str) -> String {
        let mut path = String::new();
        for segment in &self.0 {
            let _ = match segment {
                Segment::Name(name) if path.is_empty() => write!(path, "{}", form(name)),
                Segment::Name(name) => write!(path, ".{}", form(name)),
                Segment::Index(index) => write!(path, "[{index}]"),
            };
        }
        path
    }
}

/// Parses a path as it is displayed.
impl From<&str> for FieldPath {
    fn from(path: &str) -> Self {
        let segment = |part: &str| match part.strip_suffix(']').and_then(|index| index.parse().ok()) {
            Some(index) => Segment::Index(index),
            None => Segment::Name(part.to_owned()),
        };
        Self(path.split(['.', '[']).filter(|part| !part.is_empty()).map(segment).collect())
    }
}

impl Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.joined(|name| name))
    }
}
