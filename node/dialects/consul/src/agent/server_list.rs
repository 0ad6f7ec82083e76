//! `/v1/spine/host/servers`: tells a host agent that this server is alive, and which servers there are.
//!
//! An agent must notice a hung server within seconds. A request for that costs several times as much as one
//! byte on an open stream, and thousands of agents would send more of them than of all other requests.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::HeaderValue;
use spine_core::{Dialect as Api, Members};
use spine_registry::{
    Consistency, Context, memory::with_priority, pace::until_next_beat, read::Read, registry::Error,
};
use tokio::time::Instant;

use crate::{
    Dialect,
    call::{Call, HandlerResult},
    host::{FEED, FOLLOW, ServerEntry, ServerList, ServerNews},
    reply::Reply,
};

/// Lists the servers as this one knows them, once or as a stream. Like the members, the list is public.
pub(super) async fn answer(call: Call) -> HandlerResult {
    let beat_max = call.headers.get(FOLLOW).and_then(|ms| ms.to_str().ok()?.parse().ok());
    let beat_max = Duration::from_millis(beat_max.unwrap_or(0));
    let list = news(&call.dialect, beat_max)?;
    if !call.headers.contains_key(FOLLOW) {
        let feed = call.headers.get(FEED).map(|_| (FEED, HeaderValue::from_static("true")));
        return Ok(call.json(&list).with_all(feed.into_iter().collect()));
    }
    let first = line(&list);
    let further = stream::unfold((call.dialect, list), move |stream| next_line(stream, beat_max));
    Ok(Reply::stream("application/x-ndjson", stream::iter([first]).chain(further).map(Ok)))
}

/// Stream between two lines: the server, and the list that the agent has.
type BeatStream = (Arc<Dialect>, ServerNews);

async fn next_line((dialect, sent): BeatStream, beat_max: Duration) -> Option<(Bytes, BeatStream)> {
    if !sent.list.is_ready {
        return None;
    }
    let wall = Duration::from_millis(dialect.settings.host.wall().0);
    let beat_at = Instant::now() + until_next_beat(wall, sent.pace().beat);
    // A wait for no change counts the stream among the waiters, and fails when the server stops.
    let view = dialect.registry.newest_view(&stale());
    with_priority(true, dialect.registry.view_when(view, beat_at, &|_| Ok(Some(Vec::new())))).await.ok()?;
    let list = news(&dialect, beat_max).ok()?;
    let line = if list == sent { Bytes::from_static(b"\n") } else { line(&list) };
    Some((line, (dialect, list)))
}

fn news(dialect: &Dialect, beat_max: Duration) -> Result<ServerNews, Error> {
    let view = dialect.registry.newest_view(&stale());
    let members = view.ask(&Members)?.value;
    let servers = members.iter().map(|view| ServerEntry {
        name: view.member.name.as_str().into(),
        http: view.member.http_address.clone(),
        https: view.addresses.get("https").cloned().unwrap_or_default(),
        grpc: view.member.grpc_address.clone(),
    });
    let list = ServerList { is_ready: dialect.registry.status().ready, servers: servers.collect() };
    Ok(ServerNews::new(list, view.pace(members.len()).within(beat_max)))
}

fn stale() -> Context {
    Context { consistency: Consistency::Stale, ..Context::new(Api::Internal) }
}

fn line(list: &ServerNews) -> Bytes {
    let mut line = serde_json::to_vec(list).expect("it has only texts and numbers");
    line.push(b'\n');
    line.into()
}
