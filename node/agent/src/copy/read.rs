//! Consul's requests for the instances of a service, answered from the copy.

use std::{io, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use parking_lot::Mutex;
use spine_consul::{
    host::{RIGHTS, Statement},
    instances::{CopyFacts, CopyRequest, CostlyFilter},
};
use spine_core::{Endpoint, Index, WallTime};
use tokio::time::{Instant, timeout_at};

use super::{
    CopyKey,
    last::{LastList, ListFacts, ListId},
    table::{Availability, Lookup, Snapshot},
};
use crate::{
    cache::Cache,
    host::Host,
    limits::{AGENT_COPY_BODIES_BYTES_MAX, AGENT_COPY_IDLE_MAX},
    read::{Question, Read},
    room::{Buffer, Room},
    servers::Answer,
    tokens::Token,
};

/// Response header of an answer from the copy: the most milliseconds by which it may lag.
const COPY_AGE: HeaderName = HeaderName::from_static("x-spine-copy-age");

/// Read that the copy may answer.
pub(crate) struct CopyRead<'a> {
    host: &'a Host,
    read: &'a Read,
    request: CopyRequest,
    key: CopyKey,
    began: Instant,
    written: Option<Instant>,
}

/// Result of a [`CopyRead`].
pub(crate) enum ListSource<T> {
    InCopy(Snapshot),
    AtServer(T),
}

/// Encoded lists. The watchers that one change wakes share one body.
pub(crate) struct Bodies {
    room: Room,
    recent: Mutex<Cache<Question, RecentBody>>,
}

struct RecentBody {
    body: Bytes,
    list_version: u64,
    used: Instant,
}

struct BodyWriter(Buffer);

impl<'a> CopyRead<'a> {
    /// `None` if only a server can answer.
    pub(crate) fn of(
        host: &'a Host,
        read: &'a Read,
        headers: &HeaderMap,
        token: Option<Token>,
    ) -> Option<Self> {
        let request = CopyRequest::of(&read.target, headers).filter(|_| host.keeps_copies)?;
        let key = CopyKey::new(&request.service, token);
        let written = host.servers.copies.table().written();
        Some(Self { host, read, request, key, began: Instant::now(), written })
    }

    /// Waits for the result. While the copy can't be used, `forward` asks a server. A blocking query returns from
    /// there as soon as the copy can take over.
    pub(crate) async fn find<F: Future>(&self, forward: impl Fn(Read) -> F) -> ListSource<F::Output> {
        loop {
            if let Some(snapshot) = self.wait().await {
                return ListSource::InCopy(snapshot);
            }
            tokio::select! {
                outcome = Box::pin(forward(self.rest())) => return ListSource::AtServer(outcome),
                () = self.until_usable(), if self.is_watch() => {}
            }
        }
    }

    /// The read with the part of its wait that is left.
    pub(crate) fn rest(&self) -> Read {
        let passed = self.began.elapsed();
        match self.request.wait {
            // Equal reads share a request only if their targets are equal, so those are rounded.
            Some((_, wait)) if passed > wait / 16 => {
                let left = wait.saturating_sub(passed);
                let left = if left.as_secs() > 16 { Duration::from_secs(left.as_secs() + 1) } else { left };
                self.read.clone().waiting(left)
            }
            Some(_) | None => self.read.clone(),
        }
    }

    /// Response with a list. `None` if there is no room for it, or its filter takes too long.
    pub(crate) fn answer(&self, snapshot: &Snapshot, bodies: &Bodies) -> Option<Answer> {
        let question = &self.read.question;
        let now = Instant::now();
        let body = if let Some(body) = bodies.find(question, snapshot.version, now) {
            body
        } else {
            let body = bodies.encode(&self.request, &snapshot.endpoints, &snapshot.datacenter)?;
            bodies.keep(question, snapshot.version, body.clone(), now);
            body
        };
        let facts = CopyFacts {
            index: Index(snapshot.index),
            last_contact: snapshot.promise.last_contact,
            is_restricted: snapshot.is_restricted,
            allows_by_default: snapshot.promise.allows_by_default,
        };
        let mut answer = response(&self.request, facts, snapshot.credential_expires, body)?;
        // It is older than the list, and would return once that is dropped.
        self.host.memory.forget_answer(question);
        let age = u64::try_from(snapshot.age.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
        answer.headers.insert(COPY_AGE, age.into());
        self.host.servers.copies.table().http_answers += 1;
        Some(answer)
    }

    /// True until the wait of a blocking query is over.
    fn is_watch(&self) -> bool {
        self.request.wait.is_some_and(|(_, wait)| self.began.elapsed() < wait)
    }

    fn look(&self, is_watch: bool, has_waited: bool) -> Availability {
        let seen = self.request.wait.map_or(0, |(seen, _)| seen.0);
        if self.host.servers.copies.table().datacenter().is_some_and(|name| !self.request.is_for(name)) {
            return Availability::Missing;
        }
        self.host.find_copy(&self.key, Lookup { seen, written: self.written, is_watch, has_waited })
    }

    /// Waits as a server would. `None` if the copy can't be used.
    async fn wait(&self) -> Option<Snapshot> {
        let end = self.began + self.request.wait.map_or(Duration::ZERO, |(_, wait)| wait);
        let (mut expected_since, mut has_waited) = (None, false);
        loop {
            let changed = pin!(self.host.servers.copies.table().changes(&self.key));
            let now = Instant::now();
            let until = match self.look(now < end, has_waited) {
                Availability::Ready(snapshot) => return Some(snapshot),
                Availability::Missing => return None,
                Availability::Quiet { until } => {
                    (expected_since, has_waited) = (None, true);
                    until
                }
                Availability::Expected { within, returns_by } => {
                    has_waited |= returns_by.is_some();
                    let answered_by = *expected_since.get_or_insert(now) + within;
                    let until = returns_by.map_or(answered_by, |returns_by| returns_by.max(answered_by));
                    if now >= until.min(end) {
                        return None;
                    }
                    until
                }
            };
            // Either way the next look decides.
            let _ = timeout_at(until.min(end), changed).await;
        }
    }

    async fn until_usable(&self) {
        loop {
            let changed = self.host.servers.copies.table().changes(&self.key);
            match self.look(true, false) {
                Availability::Ready(_) | Availability::Quiet { .. } => return,
                Availability::Expected { .. } | Availability::Missing => changed.await,
            }
        }
    }
}

impl Host {
    /// Brings the kept response to a lookup up to the service's last list, whichever form of lookup has brought that.
    pub(crate) fn renew_from_last_list(&self, question: &Question, bodies: &Bodies) {
        // Only a filter that a server has accepted from this client is worth the agent's time.
        let costly =
            if self.memory.has_answer(question) { CostlyFilter::Evaluated } else { CostlyFilter::Refused };
        let Some(request) = CopyRequest::of_any_age(&question.content, costly) else { return };
        let id = ListId::new(&request.service, question.credential.clone());
        let Some(LastList { endpoints, facts, age, .. }) = self.last_list(&id) else { return };
        let ListFacts { index, is_restricted, credential_expires, datacenter, allows_by_default, .. } = facts;
        let shown =
            CopyFacts { index: Index(index), last_contact: Duration::ZERO, is_restricted, allows_by_default };
        let make = || {
            response(&request, shown, credential_expires, bodies.encode(&request, &endpoints, &datacenter)?)
        };
        if request.is_for(&datacenter) {
            self.memory.keep_if_newer(question, index, age, make);
        }
    }
}

fn response(
    request: &CopyRequest,
    facts: CopyFacts,
    expires: Option<WallTime>,
    body: Bytes,
) -> Option<Answer> {
    let mut headers = request.headers(facts);
    if expires.is_some() {
        // A kept response ends with its credential.
        let statement = serde_json::to_vec(&Statement { expires, ..Statement::default() }).ok()?;
        headers.insert(RIGHTS, HeaderValue::from_bytes(&statement).ok()?);
    }
    Some(Answer { status: StatusCode::OK, headers, body })
}

impl Bodies {
    pub(crate) fn new() -> Self {
        Self {
            room: Room::new(AGENT_COPY_BODIES_BYTES_MAX),
            recent: Cache::new(AGENT_COPY_BODIES_BYTES_MAX / 4).into(),
        }
    }

    /// `None` if there is no room for the body, or the request's filter takes too long.
    fn encode(&self, request: &CopyRequest, endpoints: &[Arc<Endpoint>], datacenter: &str) -> Option<Bytes> {
        let mut writer = BodyWriter(self.room.buffer());
        request.write(endpoints, datacenter, &mut writer).ok()?;
        Some(writer.0.into_bytes())
    }

    fn find(&self, question: &Question, list_version: u64, now: Instant) -> Option<Bytes> {
        let mut recent = self.recent.lock();
        let known = recent.get(question)?;
        known.used = now;
        (known.list_version == list_version).then(|| known.body.clone())
    }

    fn keep(&self, question: &Question, list_version: u64, body: Bytes, now: Instant) {
        let mut recent = self.recent.lock();
        // Otherwise the bodies of dropped lists would pile up for hours, until the cache is full.
        recent.drop_oldest_while(|old| now - old.used >= AGENT_COPY_IDLE_MAX);
        let bytes = 512 + 2 * question.content.len() + body.len();
        recent.insert(question.clone(), RecentBody { body, list_version, used: now }, bytes);
    }
}

impl io::Write for BodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let needed = self.0.len() + bytes.len();
        if needed > self.0.capacity() && !self.0.try_grow(needed.next_power_of_two()) {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.0.push(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::limits::AGENT_COPY_BODIES_BYTES_MAX;

    #[test]
    fn a_body_that_nobody_asks_for_is_dropped() {
        let (bodies, start) = (Bodies::new(), Instant::now());
        let [used, idle, new] = ["/used", "/idle", "/new"]
            .map(|path| Read::of(&path.parse().unwrap(), &HeaderMap::new()).question);
        bodies.keep(&used, 1, "a".into(), start);
        bodies.keep(&idle, 1, "b".into(), start);
        let later = start + AGENT_COPY_IDLE_MAX;
        bodies.find(&used, 1, later);
        bodies.keep(&new, 1, "c".into(), later);
        let found = [used, idle, new].map(|question| bodies.find(&question, 1, later));
        assert_eq!(found, [Some("a".into()), None, Some("c".into())]);
    }

    #[test]
    fn bodies_that_are_still_being_sent_leave_no_room_for_another() {
        let bodies = Bodies::new();
        let piece = vec![0; AGENT_COPY_BODIES_BYTES_MAX / 4];
        let encode = || {
            let mut writer = BodyWriter(bodies.room.buffer());
            writer.write_all(&piece).ok().map(|()| writer.0.into_bytes())
        };
        let mut held: Vec<_> = std::iter::from_fn(encode).take(5).collect();
        assert_eq!(held.len(), 3);
        held.pop();
        assert!(encode().is_some());
    }
}
