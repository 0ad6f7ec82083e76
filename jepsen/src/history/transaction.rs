//! Transactions on lists, as the `append` workload sends them.

use serde::{Deserialize, Serialize};

/// Steps that take effect together, or not at all.
///
/// A key holds a list of numbers, separated by spaces. No number is appended twice in a run. So a list shows
/// which transactions had written to it when it was read, and in which order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// The steps, in order. At most one step appends to a key.
    pub steps: Vec<Step>,
    /// Method that detects a change of a list between its read and the append.
    pub expecting: ConflictCheck,
}

/// Step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Read a list, including the elements that earlier steps have appended.
    Read {
        /// Key of the list.
        key: String,
    },
    /// Append to a list.
    Append {
        /// Key of the list.
        key: String,
        /// The elements, in this order. A read must never return only a part of them.
        elements: Vec<u64>,
    },
}

/// Method that detects a concurrent change of a list, which makes the transaction fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConflictCheck {
    /// Condition of the transaction on the index of the list's last change.
    Index,
    /// Condition of the transaction on the value of the list.
    Value,
    /// Guard of the operation that stores the list.
    Guard,
}

impl Transaction {
    /// Returns whether the transaction changes nothing.
    pub fn is_read(&self) -> bool {
        self.appends().next().is_none()
    }

    /// Returns the keys that it appends to, with the new elements.
    pub fn appends(&self) -> impl Iterator<Item = (&str, &[u64])> {
        self.steps.iter().filter_map(|step| match step {
            Step::Append { key, elements } => Some((key.as_str(), elements.as_slice())),
            Step::Read { .. } => None,
        })
    }

    /// Returns the keys that it reads, in order.
    pub fn reads(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().filter_map(|step| match step {
            Step::Read { key } => Some(key.as_str()),
            Step::Append { .. } => None,
        })
    }
}

/// Formats a list as it is stored.
pub(crate) fn list_text(list: &[u64]) -> String {
    let elements: Vec<String> = list.iter().map(u64::to_string).collect();
    elements.join(" ")
}

/// Parses a stored list. A word that is no number was not written by the harness. It becomes `u64::MAX`,
/// which no client appends.
pub(crate) fn list_of(value: &str) -> Vec<u64> {
    let elements = value.split_whitespace();
    elements.map(|element| element.parse().unwrap_or(u64::MAX)).collect()
}

#[cfg(test)]
mod tests {
    use super::{list_of, list_text};

    #[test]
    fn a_list_is_read_as_it_was_written() {
        for list in [vec![], vec![7], vec![3, 1, 2]] {
            assert_eq!(list_of(&list_text(&list)), list);
        }
        assert_eq!(list_of("1 x"), [1, u64::MAX]);
    }
}
