//! The error of settings that are read from text.

/// A value that doesn't have the expected form.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{given:?} is not {wanted}")]
pub struct Malformed {
    given: String,
    wanted: &'static str,
}

impl Malformed {
    /// `wanted` names the expected form, such as `HOST:PORT`.
    pub fn new(given: &str, wanted: &'static str) -> Self {
        Self { given: given.to_owned(), wanted }
    }
}
