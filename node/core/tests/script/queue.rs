//! Questions about queues of keys.

use std::error::Error;

use goldenscript::ArgumentConsumer;
use spine_core::{
    FirstInQueue, HolderOfQueue, KeyQueue, NoDataKeyAhead, PlaceInQueue, Query, QueuePlace, Revision,
    RoomInQueue, State,
};

use super::{
    parse::pos,
    show::{self, text},
};

fn queue(prefix: &str, limit: Option<usize>) -> KeyQueue {
    KeyQueue {
        includes_deeper: false,
        prefix: prefix.to_owned().into(),
        places_max: limit.unwrap_or(usize::MAX),
    }
}

/// `queue PREFIX [limit=PLACES]`: the first place, and whether there is room for another.
pub(crate) fn front(
    state: &State,
    args: &mut ArgumentConsumer<'_>,
    limit: Option<usize>,
) -> Result<String, Box<dyn Error>> {
    let queue = queue(pos(args)?, limit);
    let room = match RoomInQueue(queue.clone()).ask(state).value {
        Ok(()) => "room for another".to_owned(),
        Err(rejection) => rejection.to_string(),
    };
    let front = show::answer(&FirstInQueue(queue).ask(state), |front| match front {
        Ok(front) => {
            let place = |place: &QueuePlace| format!("{} = {}", text(&place.key), show::kv(&place.row));
            format!(
                "first {}, {} behind it",
                front.first.as_ref().map_or("none".into(), place),
                front.waiting
            )
        }
        Err(rejection) => rejection.to_string(),
    });
    Ok(format!("{front}\n{room}"))
}

/// `place PREFIX KEY [created=REVISION] [limit=PLACES]`: the position of a place, by default of the present
/// one.
pub(crate) fn position(
    state: &State,
    args: &mut ArgumentConsumer<'_>,
    limit: Option<usize>,
) -> Result<String, Box<dyn Error>> {
    let queue = queue(pos(args)?, limit);
    let key = pos(args)?.to_owned().into();
    let present = state.kv().get(&key).map(|row| row.create_revision);
    let created = args.take_key("created").map(str::parse).transpose()?.map(Revision);
    let query = PlaceInQueue { queue, key, created: created.or(present).unwrap_or_default() };
    Ok(show::answer(&query.ask(state), |position| match position {
        Ok(Some(position)) => format!(
            "behind {}, {} ahead",
            position.before.as_ref().map_or("none".into(), text),
            position.ahead
        ),
        Ok(None) => "no such place".into(),
        Err(rejection) => rejection.to_string(),
    }))
}

/// `holder PREFIX`: the holder of the lock.
pub(crate) fn holder(state: &State, args: &mut ArgumentConsumer<'_>) -> Result<String, Box<dyn Error>> {
    Ok(match HolderOfQueue(queue(pos(args)?, None)).ask(state).value {
        Ok(front) => {
            let holder = front.first.map_or("nobody".into(), |place| text(&place.key));
            format!("{holder} holds, {} waiting", front.waiting)
        }
        Err(rejection) => rejection.to_string(),
    })
}

/// `data_key PREFIX KEY`: the data key before a place.
pub(crate) fn data_key(state: &State, args: &mut ArgumentConsumer<'_>) -> Result<String, Box<dyn Error>> {
    let queue = queue(pos(args)?, None);
    let key = pos(args)?.to_owned().into();
    let row = state.kv().get(&key).ok_or("no such place")?;
    let checked = NoDataKeyAhead { queue, place: QueuePlace { key, row } }.ask(state).value;
    Ok(checked.map_or_else(|rejection| rejection.to_string(), |()| "no data key ahead".into()))
}
