//! `/v1/event`: user events, short messages to all clients that wait for them.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderName, HeaderValue};
use serde::Serialize;
use spine_core::{Answer, Interest, NewestUserEvents, StoredRow, stored::UserEvent};
use spine_model::Ignored;
use spine_registry::{
    read::Read,
    registry::{Consistency, Error},
    user_events,
    view::View,
};
use tokio::time::Instant;
use uuid::Uuid;

use super::{
    call::{Call, HandlerResult},
    error::Failure,
    routes::{Route, route_table},
};

pub(crate) static ROUTES: &[Route] = route_table! {
    "/v1/event/fire/" PUT fire as KEY_WRITE;
    "/v1/event/list" GET list as KEPT_READ;
};

/// User event, as clients get it.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct UserEventWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
    /// Content in base64.
    payload: Option<String>,
    node_filter: &'a str,
    service_filter: &'a str,
    tag_filter: &'a str,
    version: u32,
    /// Number that rises with each event.
    #[serde(rename = "LTime")]
    order: u64,
}

impl<'a> UserEventWire<'a> {
    fn of(event: &'a UserEvent, order: u64) -> Self {
        Self {
            id: &event.id,
            name: &event.name,
            payload: (!event.payload.is_empty()).then(|| BASE64_STANDARD.encode(&event.payload)),
            node_filter: &event.node_filter,
            service_filter: &event.service_filter,
            tag_filter: &event.tag_filter,
            version: 1,
            order,
        }
    }
}

/// Sends an event. The body is its content.
async fn fire(call: Call) -> HandlerResult {
    let name = call.name_or(Failure::bad_request("Missing name"))?;
    let mut event = UserEvent::default();
    event.name = name.into();
    event.payload = call.body.clone();
    let filter = |name| call.params.text(name).unwrap_or_default().into();
    event.node_filter = filter("node");
    event.service_filter = filter("service");
    event.tag_filter = filter("tag");
    let bits = call.settings().host.random_bits();
    event.id = uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid().to_string().into();
    let cx = call.context(Consistency::Linearizable);
    let index = user_events::fire(call.registry(), &cx, event.clone()).await?;
    // Consul's agents apply the filters. Here every server lists every event.
    let mut ignored = Ignored::default();
    for name in ["node", "service", "tag"] {
        if call.params.text(name).is_some_and(|filter| !filter.is_empty()) {
            ignored.add(name);
        }
    }
    Ok(call.json(&UserEventWire::of(&event, index.0)).with_ignored(&ignored))
}

/// Lists the newest events, with `?name` those of one name. With `?index`, waits until the newest one isn't
/// the one that the client has: the index is made from its id.
async fn list(call: Call) -> HandlerResult {
    let query = NewestUserEvents { name: call.params.text("name").unwrap_or_default().into() };
    let known: u64 = match call.params.text("index") {
        Some(text) => text.parse().map_err(|_| Failure::InvalidIndex)?,
        None => 0,
    };
    let until = Instant::now() + call.spread(call.params.wait_asked()?);
    let is_known = |view: &View| -> Result<Option<Interest>, Error> {
        let Answer { value, interest, .. } = view.ask(&query)?;
        Ok((index_of_newest(&value) == known).then_some(interest))
    };
    let registry = call.registry();
    let cx = call.context(Consistency::Stale);
    let first = registry.consistent_view(&cx).await?;
    let view = match registry.view_when(first, until, &is_known).await {
        Ok(Some(view)) => view,
        // The request gets the present events after the wait, or if the server stops.
        Ok(None) | Err(Error::ShuttingDown) => registry.newest_view(&cx),
        Err(error) => return Err(error.into()),
    };
    let found = view.ask(&query)?;
    let events = found.value.iter();
    let events: Vec<_> = events.map(|row| UserEventWire::of(&row.content, row.create_index.0)).collect();
    let index = HeaderValue::from(index_of_newest(&found.value));
    let reply = call.json(&events).with(HeaderName::from_static("x-consul-index"), index);
    Ok(reply.with_all(call.restriction(found.is_restricted)))
}

/// Index of a list of events. Clients calculate the same number from the id of an event.
fn index_of_newest(events: &[Arc<StoredRow<UserEvent>>]) -> u64 {
    let newest = events.last().and_then(|row| Uuid::try_parse(&row.content.id).ok());
    let (upper, lower) = newest.unwrap_or_default().as_u64_pair();
    (upper ^ lower).max(1)
}
