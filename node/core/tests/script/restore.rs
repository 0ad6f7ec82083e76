//! Restores as a server plans them.

use spine_core::{
    Command, Entry, Rejection, Request, State, WallTime,
    state::restore_plan::{PlanError, Planner, Survey},
};

/// Steps that restore `saved` into `state` while no client writes.
pub(crate) fn steps(state: &State, saved: &State) -> Result<Vec<Vec<Command>>, Rejection> {
    let mut rows = Survey::new(state, None).of_state(saved).expect("valid rows");
    let mut planner = Planner::begin(state, &mut rows, None).map_err(|error| match error {
        PlanError::Refused(rejection) => rejection,
        PlanError::Unreadable(why) => panic!("{why}"),
    })?;
    let (mut state, mut steps) = (state.clone(), Vec::new());
    while let Some(step) = planner.next_step(&state, &mut rows).expect("valid rows") {
        for command in &step {
            let requests = vec![Request::internal(command.clone())];
            let entry = Entry { time: state.time(), wall: WallTime(0), requests };
            state.apply(&entry).applied.remove(0).result.expect("a restore that has begun isn't refused");
        }
        steps.push(step);
    }
    Ok(steps)
}
