//! Helper for the tests of this folder that applies commands to a state.

use spine_core::{Command, Entry, Request, State, Time, WallTime};

/// Applies a command that must not be refused.
pub(super) fn apply(state: &mut State, command: Command) {
    let batch =
        state.apply(&Entry { time: Time(0), wall: WallTime(0), requests: vec![Request::internal(command)] });
    let result = &batch.applied[0].result;
    assert!(result.is_ok(), "{result:?}");
}
