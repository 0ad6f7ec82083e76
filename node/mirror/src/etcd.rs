//! etcd as the old registry, through the JSON gateway of its v3 API.

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use reqwest::{Method, Response, StatusCode};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use spine_core::{Key, KeyRange, Revision, mirror::OldPosition};
use tokio::time::timeout;

use crate::{
    Error, Result,
    http::{self, Http, WATCH_TIME, from_base64, to_base64},
    identity::Identity,
    keys::{Content, Entry, KeyStore, Keys, Listing, OldKeyStore, Update, Write, probe, quoted, rule_name},
};

/// Keys in one page of a list. etcd counts all remaining keys for each page, so small pages are slow.
const PAGE_KEYS: usize = 5_000;

/// Client of etcd.
pub(crate) struct Etcd {
    http: Http,
    /// Request for a token, if there is a user.
    login: Option<Value>,
    token: Mutex<Option<String>>,
}

impl Etcd {
    pub(crate) fn new(http: Http, user: Option<&str>) -> Result<Self> {
        let login = user.map(|user| match user.split_once(':') {
            Some((name, password)) => Ok(json!({"name": name, "password": password})),
            None => Err(Error::Usage("the user of etcd must be NAME:PASSWORD".into())),
        });
        Ok(Self { http, login: login.transpose()?, token: Mutex::default() })
    }

    /// Sends a request. Tokens expire, and so a refused request is sent once more with a new one.
    async fn post(&self, path: &str, body: &Value) -> Result<Response> {
        let Some(login) = &self.login else {
            return self.send(path, body, None).await;
        };
        let known = self.token.lock().clone();
        if known.is_some() {
            match self.send(path, body, known).await {
                Err(Error::Refused { status, .. }) if status.is_client_error() => {}
                // So older releases report a token from before a change of the roles.
                Err(Error::Refused { text, .. }) if text.contains("revision") => {}
                sent => return sent,
            }
        }
        let answer: Value = http::json(self.send("/v3/auth/authenticate", login, None).await?).await?;
        let token = answer["token"].as_str().map(str::to_owned);
        self.token.lock().clone_from(&token);
        self.send(path, body, token).await
    }

    async fn send(&self, path: &str, body: &Value, token: Option<String>) -> Result<Response> {
        // Without this header, a member that is cut off keeps its watches open.
        let mut request = self.http.request(Method::POST, path).header("grpc-metadata-hasleader", "true");
        if let Some(token) = token {
            request = request.header("authorization", token);
        }
        http::successful(request.body(body.to_string()).send().await?).await
    }

    async fn call(&self, path: &str, body: &Value) -> Result<Value> {
        http::json(self.post(path, body).await?).await
    }

    async fn range(&self, request: &Value) -> Result<RangeWire> {
        http::json(self.post("/v3/kv/range", request).await?).await
    }

    /// True if a client without a credential may read a key or an interval.
    async fn anybody_reads(&self, range: Value) -> Result<bool> {
        let body = rights_check(&range).to_string();
        let Some(response) =
            self.http.send_anonymously(Method::POST, "/v3/kv/txn", |it| it.body(body)).await?
        else {
            return Ok(false);
        };
        match http::json::<Value>(response).await {
            // etcd's answer to a request without a user, and a proxy's to one without a certificate.
            Err(Error::Refused { status: StatusCode::BAD_REQUEST, .. }) => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    /// Changes the permission for a prefix in its role, if the role has one.
    async fn switch_role(&self, prefix: &Key, is_allowed: bool) -> Result<bool> {
        let name = rule_name(prefix);
        let mut wanted = interval(prefix);
        let role = self.call("/v3/auth/role/get", &json!({"role": name})).await?;
        let is_same =
            |present: &&Value| ["key", "range_end"].iter().all(|part| present[part] == wanted[part]);
        let Some(present) = role["perm"].as_array().into_iter().flatten().find(is_same) else {
            return Ok(false);
        };
        let access = if is_allowed { "READWRITE" } else { "READ" };
        if present["permType"].as_str().unwrap_or("READ") != access {
            wanted["permType"] = access.into();
            self.call("/v3/auth/role/grant", &json!({"name": name, "perm": wanted})).await?;
        }
        Ok(true)
    }
}

#[async_trait]
impl KeyStore for Etcd {
    async fn list(&self, prefix: &Key) -> Result<Listing> {
        let mut keys = Keys::new();
        let mut revision = None;
        let mut request = interval(prefix);
        request["limit"] = PAGE_KEYS.into();
        loop {
            let page = self.range(&request).await?;
            let position = *revision.get_or_insert(page.header.revision);
            let next = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], b"\0"].concat());
            keys.extend(page.kvs.into_iter().map(KeyWire::decode));
            let Some(next) = next else {
                return Ok(Listing { keys, position });
            };
            request["key"] = to_base64(&next).into();
            request["revision"] = position.into();
        }
    }

    async fn check_reads(&self, prefixes: &[Key]) -> Result<()> {
        for prefix in prefixes {
            match self.call("/v3/kv/txn", &rights_check(&interval(prefix))).await {
                Err(Error::Refused { status, .. }) if status == StatusCode::FORBIDDEN => {
                    return Err(Error::Unusable(format!(
                        "the user may not read all keys under {}; give it that right. At the first start, \
                         --prefix can select fewer keys",
                        quoted(prefix)
                    )));
                }
                checked => checked?,
            };
        }
        Ok(())
    }

    async fn get(&self, key: &Key) -> Result<Option<Entry>> {
        let mut found = self.range(&json!({"key": to_base64(key)})).await?;
        Ok(found.kvs.pop().map(|row| row.decode().1))
    }

    async fn is_public(&self, key: &Key) -> Result<bool> {
        self.anybody_reads(json!({"key": to_base64(key)})).await
    }

    fn follow<'a>(&'a self, prefix: &'a Key, position: u64) -> BoxStream<'a, Result<Update>> {
        let progress = Progress::at(position);
        let watch = Watch { etcd: self, prefix, progress, response: None, buffer: Vec::new() };
        stream::try_unfold(watch, |mut watch| async move { Ok(Some((watch.next().await?, watch))) }).boxed()
    }

    fn objection(&self, _key: &Key, content: &Content) -> Option<&'static str> {
        (content.flags != 0).then_some("etcd's keys have no flags")
    }

    async fn write(&self, batch: &[Write]) -> Result<()> {
        let ops: Value = batch.iter().map(operation).collect();
        self.call("/v3/kv/txn", &json!({"success": ops})).await.map(drop)
    }
}

#[async_trait]
impl OldKeyStore for Etcd {
    async fn without_public(&self, prefix: &Key, keys: Vec<Key>) -> Result<Vec<Key>> {
        Ok(if self.anybody_reads(interval(prefix)).await? { Vec::new() } else { keys })
    }

    async fn write_if(&self, write: &Write, expected: Option<&Entry>) -> Result<bool> {
        let key = to_base64(&write.0);
        let row = self.range(&json!({"key": key})).await?.kvs.pop();
        // The revision 0 stands for an absent key.
        let revision = row.as_ref().map_or(0, |row| row.mod_revision);
        if row.map(|row| row.decode().1).as_ref() != expected {
            return Ok(false);
        }
        let compare = json!({"key": key, "target": "MOD", "result": "EQUAL", "mod_revision": revision});
        let answer =
            self.call("/v3/kv/txn", &json!({"compare": [compare], "success": [operation(write)]})).await?;
        Ok(answer["succeeded"] == true)
    }

    async fn identity(&self) -> Result<Identity> {
        let answer = self.call("/v3/kv/txn", &json!({})).await?;
        let id = answer["header"]["cluster_id"].as_str().map(str::to_owned);
        Ok(Identity { id: id.into_iter().collect(), ..Identity::default() })
    }

    async fn position(&self, prefix: &Key) -> Result<u64> {
        let found = self.range(&json!({"key": to_base64(&probe(prefix))})).await?;
        Ok(found.header.revision)
    }

    async fn newest(&self, _: &[Key]) -> Result<OldPosition> {
        let answer: RangeWire = http::json(self.post("/v3/kv/txn", &json!({})).await?).await?;
        Ok(OldPosition::Revision(Revision(answer.header.revision)))
    }

    async fn allow_writes(&self, prefix: &Key, is_allowed: bool) -> Result<bool> {
        if self.login.is_none() {
            return Ok(false);
        }
        match self.switch_role(prefix, is_allowed).await {
            // There is no such role, or the user may not manage roles.
            Err(Error::Refused { status, .. })
                if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS =>
            {
                Ok(false)
            }
            switched => switched,
        }
    }

    fn rule_advice(&self, prefix: &Key) -> String {
        let name = rule_name(prefix);
        let prefix = quoted(prefix);
        format!(
            "run `etcdctl role add {name}` and `etcdctl role grant-permission {name} --prefix read {prefix}`, and give that role \
             to the clients in the place of their own permissions for this prefix. If it exists already, check its \
             prefix, and that the mirror's user has the role root"
        )
    }

    async fn sessions(&self) -> Result<Vec<String>> {
        let answer = self.call("/v3/lease/leases", &json!({})).await?;
        let leases = answer["leases"].as_array().into_iter().flatten();
        let ids = leases.filter_map(|lease| lease["ID"].as_str()?.parse::<i64>().ok());
        Ok(ids.map(|id| format!("lease {id:016x}")).collect())
    }
}

/// Watch of a prefix. Its response has one JSON message on each line.
struct Watch<'a> {
    etcd: &'a Etcd,
    prefix: &'a Key,
    progress: Progress,
    response: Option<Response>,
    /// Beginning of the next line.
    buffer: Vec<u8>,
}

impl Watch<'_> {
    async fn next(&mut self) -> Result<Update> {
        loop {
            let Some(response) = &mut self.response else {
                let mut request = interval(self.prefix);
                request["start_revision"] = (self.progress.position + 1).into();
                self.buffer.clear();
                self.response = Some(self.etcd.post("/v3/watch", &json!({"create_request": request})).await?);
                continue;
            };
            let Ok(chunk) = timeout(WATCH_TIME, response.chunk()).await else {
                self.progress.silent(self.buffer.is_empty());
                self.response = None;
                continue;
            };
            let chunk = chunk?.ok_or_else(|| Error::Unusable("it has ended the watch".into()))?;
            self.buffer.extend(&chunk);
            if let Some(rest) = chunk.iter().rev().position(|byte| *byte == b'\n') {
                let lines: Vec<_> = self.buffer.drain(..self.buffer.len() - rest).collect();
                return match self.decode(&lines)? {
                    Some(update) => Ok(update),
                    None => self.list_again().await,
                };
            }
        }
    }

    /// Continues after a compaction that has overtaken the watch. That is no fault of either side.
    async fn list_again(&mut self) -> Result<Update> {
        tracing::debug!(
            "etcd has compacted its history, so the keys under {} are listed",
            quoted(self.prefix)
        );
        let Listing { keys, position } = self.etcd.list(self.prefix).await?;
        self.progress = Progress::at(position);
        self.response = None;
        Ok(Update::All(keys))
    }

    /// Returns `None` if the revisions that the watch needs are compacted.
    fn decode(&mut self, lines: &[u8]) -> Result<Option<Update>> {
        let mut changes = crate::keys::Changes::new();
        for message in serde_json::Deserializer::from_slice(lines).into_iter::<WatchWire>() {
            let result = match message?.result {
                Some(result) if result.compact_revision > 0 => return Ok(None),
                Some(result) if !result.canceled => result,
                ended => {
                    let reason = ended.map(|result| http::message(&result.cancel_reason));
                    let reason = reason.filter(|reason| !reason.is_empty());
                    return Err(Error::Unusable(format!(
                        "it has cancelled the watch: {}",
                        reason.as_deref().unwrap_or("it has lost its leader")
                    )));
                }
            };
            if result.created {
                self.progress.created = result.header.map(|header| header.revision);
            }
            for EventWire { kind, kv } in result.events {
                self.progress.position = kv.mod_revision;
                let (key, entry) = kv.decode();
                changes.insert(key, (kind != "DELETE").then_some(entry));
            }
        }
        Ok(Some(Update::Changed(changes)))
    }
}

/// Revision from which a watch is renewed. It must advance without changes, too, or a compaction overtakes
/// it.
///
/// etcd sends progress notices only every ten minutes, and before 3.4.25 the answer to a progress request
/// may overtake events. But it names its revision when it creates a watch, and then sends all older events
/// within a moment. So if two watches in a row have fallen silent, nothing is owed up to the revision of the
/// first. One isn't enough, because its server may have hung just after the creation.
#[derive(Debug)]
struct Progress {
    /// Revision up to which all changes were returned.
    position: u64,
    /// Revision at which the present watch was created.
    created: Option<u64>,
    /// The same for the watch before it.
    created_before: Option<u64>,
}

impl Progress {
    fn at(position: u64) -> Self {
        Self { position, created: None, created_before: None }
    }

    /// Records that the present watch has been silent for [`WATCH_TIME`]. `is_whole` is false if that began
    /// within a message.
    fn silent(&mut self, is_whole: bool) {
        let created = self.created.take().filter(|_| is_whole);
        // The second server may lag behind the first.
        if let Some((first, second)) = self.created_before.zip(created) {
            self.position = self.position.max(first.min(second));
        }
        self.created_before = created;
    }
}

fn operation((key, content): &Write) -> Value {
    match content {
        Some(content) => json!({"request_put": {"key": to_base64(key), "value": to_base64(&content.value)}}),
        None => json!({"request_delete_range": {"key": to_base64(key)}}),
    }
}

/// Transaction that needs the right to read a range. etcd checks the rights for both branches, and reads nothing
/// for the one that it doesn't take.
fn rights_check(range: &Value) -> Value {
    json!({"failure": [{"request_range": range}]})
}

/// Keys with a prefix, as etcd names them. A zero byte is the first key, and stands for no end.
fn interval(prefix: &Key) -> Value {
    let KeyRange { start, end } = KeyRange::prefix(prefix.clone());
    let bound = |key: &[u8]| to_base64(if key.is_empty() { b"\0" } else { key });
    json!({"key": bound(&start), "range_end": bound(&end.unwrap_or_default())})
}

#[derive(Deserialize)]
struct RangeWire {
    header: HeaderWire,
    #[serde(default)]
    kvs: Vec<KeyWire>,
    #[serde(default)]
    more: bool,
}

#[derive(Deserialize)]
struct HeaderWire {
    /// Missing in the message about a compaction.
    #[serde(default, deserialize_with = "number")]
    revision: u64,
}

#[derive(Deserialize)]
struct KeyWire {
    #[serde(deserialize_with = "from_base64")]
    key: Key,
    #[serde(default, deserialize_with = "from_base64")]
    value: Bytes,
    #[serde(deserialize_with = "number")]
    mod_revision: u64,
    lease: Option<String>,
}

impl KeyWire {
    fn decode(self) -> (Key, Entry) {
        (self.key, Entry::new(self.value, 0, self.lease.is_some_and(|id| id != "0")))
    }
}

#[derive(Deserialize)]
struct WatchWire {
    result: Option<WatchResultWire>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct WatchResultWire {
    header: Option<HeaderWire>,
    created: bool,
    canceled: bool,
    #[serde(deserialize_with = "number")]
    compact_revision: u64,
    cancel_reason: String,
    events: Vec<EventWire>,
}

#[derive(Deserialize)]
struct EventWire {
    #[serde(default, rename = "type")]
    kind: String,
    kv: KeyWire,
}

/// Decodes a number of 64 bits, which the gateway sends as text.
fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quiet_watch_advances_after_two_that_were_created_and_silent() {
        let mut progress = Progress::at(5);
        let mut after = |created, is_whole| {
            progress.created = created;
            progress.silent(is_whole);
            progress.position
        };
        assert_eq!([after(Some(10), true), after(Some(20), true), after(Some(30), true)], [5, 10, 20]);
        // A server hangs before the creation, and one within a message.
        assert_eq!([after(None, true), after(Some(40), true), after(Some(50), false)], [20, 20, 20]);
        // A server lags.
        assert_eq!([after(Some(70), true), after(Some(60), true)], [20, 60]);
    }
}
