//! Lists of obstacles and warnings.

use crate::limits;

/// Bytes of a name that a remark shows.
const NAME_BYTES_SHOWN: usize = 200;

/// Sentences about single rows. The first ones are kept, and the rest is counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remarks {
    first: Vec<String>,
    further: u64,
}

impl Remarks {
    /// True if there is no remark.
    pub fn is_empty(&self) -> bool {
        self.first.is_empty()
    }

    /// The first remarks, and a line with the number of the others.
    pub fn lines(&self) -> Vec<String> {
        let further = (self.further > 0).then(|| format!("and {} more", self.further));
        self.first.iter().cloned().chain(further).collect()
    }

    pub(super) fn add(&mut self, text: impl FnOnce() -> String) {
        if self.first.len() < limits::IMPORT_REMARKS_MAX {
            self.first.push(text());
        } else {
            self.further += 1;
        }
    }
}

/// A name in a form that is safe for a terminal. A long one is cut.
pub fn quoted(name: &[u8]) -> String {
    let (shown, rest) = name.split_at(name.len().min(NAME_BYTES_SHOWN));
    format!("\"{}\"{}", shown.escape_ascii(), if rest.is_empty() { "" } else { "…" })
}
