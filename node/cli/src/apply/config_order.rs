//! Order of changes of config entries. The cluster refuses each change after which a discovery chain doesn't
//! compile, so the changes are tried on a state in memory, with the cluster's own rules.

use spine_core::{
    Command, ConfigEntry, ConfigUpdate, Entry, Guard, Outcome, Request, State, StoredDone, Time, WallTime,
    stored::ConfigChange,
};

/// Orders changes so that each is valid after those before it. Of the valid ones, the earlier stays first.
///
/// # Errors
/// The changes that are valid at no point, each with its reason.
pub(crate) fn order<T>(
    existing: &[ConfigEntry],
    mut waiting: Vec<(T, ConfigChange)>,
) -> Result<Vec<T>, Vec<(T, String)>> {
    let mut state = State::new().with_newest_rules();
    for entry in existing.iter().filter(|entry| entry.kind.is_in_chains()) {
        // A restore doesn't check chains. An entry that is refused even so is left to the cluster.
        let _ = try_change(&mut state, ConfigChange::Restore(entry.clone()));
    }
    let mut ordered = Vec::new();
    loop {
        let before = ordered.len();
        let mut refused = Vec::new();
        for (tag, change) in waiting {
            match try_change(&mut state, change.clone()) {
                Ok(()) => ordered.push(tag),
                Err(reason) => refused.push((tag, change, reason)),
            }
        }
        if refused.is_empty() {
            return Ok(ordered);
        }
        if ordered.len() == before {
            return Err(refused.into_iter().map(|(tag, _, reason)| (tag, reason)).collect());
        }
        waiting = refused.into_iter().map(|(tag, change, _)| (tag, change)).collect();
    }
}

fn try_change(state: &mut State, change: ConfigChange) -> Result<(), String> {
    let command = Command::ConfigEntry(Box::new(ConfigUpdate { change, guard: Guard::Always }));
    let entry = Entry { time: Time(0), wall: WallTime(0), requests: vec![Request::internal(command)] };
    match state.apply(&entry).applied.remove(0).result {
        Ok(Outcome::Stored(StoredDone::Needed(reason))) => {
            Err(format!("other config entries need it: {reason}"))
        }
        Ok(_) => Ok(()),
        Err(rejection) => Err(rejection.to_string()),
    }
}
