//! Fields of an accepted object that change nothing, which its author is told.

use std::fmt;

use crate::{Error, ErrorKind, FieldPath, limits::IGNORED_FIELDS_MAX};

/// Fields that are unknown or have no effect. `Display` lists their paths and never a value:
/// `Tgas, Check.Method`. That text is short and in ASCII, so it fits a header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ignored {
    fields: Vec<Error>,
    /// Number of the fields beyond [`IGNORED_FIELDS_MAX`].
    further: usize,
}

impl Ignored {
    /// True if every field has its effect.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// The first fields, each with the error that a strict reader would give.
    pub fn fields(&self) -> &[Error] {
        &self.fields
    }

    /// Adds a known field that has no effect, by its path.
    pub fn add(&mut self, path: &str) {
        self.add_with(|| Error { path: path.into(), ..Error::new(ErrorKind::NoEffect) });
    }

    /// Runs the conversion of a nested object, and adds the fields that it ignores.
    pub fn below<T>(&mut self, path: impl Fn() -> String, convert: impl FnOnce(&mut Self) -> T) -> T {
        let mut nested = Self::default();
        let converted = convert(&mut nested);
        self.add_below(path, nested);
        converted
    }

    /// Adds the fields of a nested object, whose own path is asked for only if it has any.
    pub fn add_below(&mut self, path: impl Fn() -> String, nested: Self) {
        self.further += nested.further;
        for mut field in nested.fields {
            field.path.0.splice(..0, FieldPath::from(path().as_str()).0);
            self.add_with(|| field);
        }
    }

    pub(crate) fn add_with(&mut self, field: impl FnOnce() -> Error) {
        if self.fields.len() < IGNORED_FIELDS_MAX {
            self.fields.push(field());
        } else {
            self.further += 1;
        }
    }
}

impl fmt::Display for Ignored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let paths: Vec<_> = self.fields.iter().map(|field| field.path.shown()).collect();
        f.write_str(&paths.join(", "))?;
        if self.further > 0 { write!(f, ", and {} more", self.further) } else { Ok(()) }
    }
}
