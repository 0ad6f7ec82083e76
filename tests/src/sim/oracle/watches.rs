//! Checks of watches: changes arrive in order, without gaps and without repetition, and all of them are real.

use crate::{
    audit::KeyHistory,
    history::{KeyChange, WatchRecord},
};

/// Checks that each watch received exactly the changes of its keys between its beginning and its end.
pub(super) fn judge(streams: &[WatchRecord], truth: &KeyHistory) -> Result<(), String> {
    for (number, stream) in streams.iter().enumerate() {
        let happened = truth.changes.iter().filter(|change| {
            change.index > stream.from
                && change.index <= stream.through
                && change.key.starts_with(&stream.prefix)
        });
        let happened: Vec<&KeyChange> = happened.collect();
        let received: Vec<&KeyChange> = stream.changes.iter().collect();
        if happened != received {
            let place = happened.iter().zip(&received).take_while(|(a, b)| a == b).count();
            return Err(format!(
                "stream {number} of n{} over {:?} from {} through {}: at {place} {:?} happened, and {:?} was received",
                stream.node,
                stream.prefix,
                stream.from,
                stream.through,
                happened.get(place),
                received.get(place)
            ));
        }
    }
    Ok(())
}
