//! Model of a single key, written from the documented promises and not from the server's code.

use super::linearizable::Model;

/// Register that holds one value. A value is a number; 0 means that the key is absent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Register;

/// Number that stands for a value.
pub type Value = u32;

/// Operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Read the key.
    Read,
    /// Store a value.
    Write(Value),
    /// Store the second value if the key still holds the first. No value is stored twice, so comparing the
    /// value is the same as comparing its version.
    Cas(Value, Value),
    /// Delete the key.
    Delete,
}

/// Response to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// The value that was read.
    Value(Value),
    /// The value was written, or the key deleted.
    Done,
    /// True if the compare-and-set was made, or if the deletion found a value.
    Applied(bool),
}

impl Model for Register {
    type State = Value;
    type Input = Input;
    type Output = Output;

    fn initial(&self) -> Value {
        0
    }

    fn step(&self, state: &Value, input: &Input, output: Option<&Output>) -> Option<Value> {
        let (answer, after) = match *input {
            Input::Read => (Output::Value(*state), *state),
            Input::Write(value) => (Output::Done, value),
            Input::Cas(expected, value) if *state == expected => (Output::Applied(true), value),
            Input::Cas(..) => (Output::Applied(false), *state),
            Input::Delete => (Output::Applied(*state != 0), 0),
        };
        // Consul's API doesn't say whether a deletion found something.
        let is_untold = *input == Input::Delete && output == Some(&Output::Done);
        (is_untold || output.is_none_or(|output| *output == answer)).then_some(after)
    }
}
