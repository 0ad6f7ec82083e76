//! Evaluation of a filter on an element.

use serde_json::Value;

use super::{Expr, Match, Scalar, Test};

/// Steps for looking up a field or an element.
const LOOKUP_STEPS: usize = 8;

/// Evaluation with a limited number of steps. Its result means nothing once they are used up.
pub(super) struct Evaluation {
    pub(super) steps_left: usize,
}

impl Evaluation {
    /// Returns true if an expression is true for an element.
    pub(super) fn holds(&mut self, expr: &Expr, element: &Value) -> bool {
        match expr {
            Expr::Any(parts) => parts.iter().any(|part| self.holds(part, element)),
            Expr::All(parts) => parts.iter().all(|part| self.holds(part, element)),
            Expr::Not(inner) => self.take(1) && !self.holds(inner, element),
            Expr::Match(comparison) => self.compare(comparison, &comparison.path, element),
        }
    }

    /// Evaluates a comparison at a path. If the path crosses a list, one matching element is enough.
    pub(super) fn compare(&mut self, comparison: &Match, path: &[String], value: &Value) -> bool {
        if !self.take(LOOKUP_STEPS) {
            return false;
        }
        match (path.split_first(), value) {
            (None, value) => {
                self.take(steps(&comparison.test, value))
                    && passes(&comparison.test, value) != comparison.negated
            }
            (Some(_), Value::Array(elements)) => {
                elements.iter().any(|element| self.compare(comparison, path, element))
            }
            (Some((name, rest)), Value::Object(fields)) => match fields.get(name) {
                Some(value) => self.compare(comparison, rest, value),
                None => absent(comparison),
            },
            (Some(_), _) => absent(comparison),
        }
    }

    /// Takes steps before they are done. Returns false if there aren't enough.
    fn take(&mut self, steps: usize) -> bool {
        self.steps_left = self.steps_left.saturating_sub(steps);
        self.steps_left > 0
    }
}

/// Steps that a test of a value takes at most.
fn steps(test: &Test, value: &Value) -> usize {
    match (test, value) {
        (Test::Matches(pattern), Value::String(text)) => pattern.steps_per_byte.saturating_mul(text.len()),
        (Test::Contains(_), Value::String(text)) => text.len(),
        (Test::Contains(_), Value::Array(list)) => list.len(),
        _ => 0,
    }
}

/// Result of a comparison with a missing field. A map may lack the key, and empty fields are omitted.
fn absent(comparison: &Match) -> bool {
    let holds = match &comparison.test {
        Test::Empty => true,
        Test::Equal(_) | Test::Contains(_) | Test::Matches(_) => false,
    };
    holds != comparison.negated
}

/// Returns true if a value passes a test.
fn passes(test: &Test, value: &Value) -> bool {
    match test {
        Test::Equal(Scalar::Text(text)) => value.as_str() == Some(text),
        Test::Equal(Scalar::Number(number)) => value.as_i64() == Some(*number),
        Test::Equal(Scalar::Bool(bool)) => value.as_bool() == Some(*bool),
        Test::Empty => match value {
            Value::Null => true,
            Value::String(text) => text.is_empty(),
            Value::Array(list) => list.is_empty(),
            Value::Object(map) => map.is_empty(),
            Value::Bool(_) | Value::Number(_) => false,
        },
        Test::Contains(wanted) => match value {
            Value::String(text) => text.contains(wanted.as_str()),
            Value::Array(list) => list.iter().any(|element| element.as_str() == Some(wanted)),
            Value::Object(map) => map.contains_key(wanted),
            Value::Null | Value::Bool(_) | Value::Number(_) => false,
        },
        Test::Matches(pattern) => value.as_str().is_some_and(|text| pattern.regex.is_match(text)),
    }
}
