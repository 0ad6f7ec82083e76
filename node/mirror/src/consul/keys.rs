//! Keys in Consul, and the policies by which its clients write them.

use std::collections::BTreeSet;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream::BoxStream};
use reqwest::Method;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};
use spine_core::{
    Index, Key, KeyRange,
    access::{Access, NamePattern, Need},
    mirror::OldPosition,
};

use super::{Answer, Consul, escaped};
use crate::{
    Error, Result,
    http::{self, from_base64, to_base64},
    identity::Identity,
    keys::{
        Content, Entry, KeyStore, Keys, Listing, OldKeyStore, PROBE, Update, Write, probe, quoted, rule_name,
    },
};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KeyWire {
    key: String,
    #[serde(deserialize_with = "from_base64")]
    value: Bytes,
    flags: u64,
    #[serde(default)]
    session: String,
    #[serde(default)]
    modify_index: u64,
}

/// Policy or session in a list.
#[derive(Deserialize)]
struct NamedWire {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Name")]
    name: String,
}

/// Reason why Consul can't store a key. `None` if it can.
pub(crate) fn objection_to_key(key: &Key) -> Option<&'static str> {
    let is_path = |key: &str| key.split_terminator('/').all(|part| !matches!(part, "" | "." | ".."));
    (!str::from_utf8(key).is_ok_and(is_path))
        .then_some("Consul's keys are paths in UTF-8, without a leading slash, `//`, `.` and `..`")
}

#[async_trait]
impl KeyStore for Consul {
    async fn list(&self, prefix: &Key) -> Result<Listing> {
        let answer = self.read(&list_path(prefix)).await?;
        Ok(Listing { position: answer.index, keys: keys(answer)? })
    }

    async fn check_reads(&self, prefixes: &[Key]) -> Result<()> {
        let need = |prefix: &Key| Need::keys(Access::Read, &KeyRange::prefix(prefix.clone()));
        self.check_needs(&prefixes.iter().map(need).collect::<Vec<_>>()).await.map(drop)
    }

    async fn get(&self, key: &Key) -> Result<Option<Entry>> {
        let answer = self.read(&format!("/v1/kv/{}?consistent", escaped(key))).await?;
        Ok(keys(answer)?.remove(key))
    }

    async fn is_public(&self, key: &Key) -> Result<bool> {
        Ok(self.read_anonymously::<IgnoredAny>(&format!("/v1/kv/{}", escaped(key))).await?.is_some())
    }

    fn follow<'a>(&'a self, prefix: &'a Key, position: u64) -> BoxStream<'a, Result<Update>> {
        let answers = self.answers(list_path(prefix), position);
        answers.map(|answer| keys(answer?).map(Update::All)).boxed()
    }

    fn objection(&self, key: &Key, _content: &Content) -> Option<&'static str> {
        objection_to_key(key)
    }

    async fn write(&self, batch: &[Write]) -> Result<()> {
        if let [(key, Some(Content { value, flags }))] = batch {
            // The largest values don't fit into a transaction.
            return self.put(&format!("/v1/kv/{}?flags={flags}", escaped(key)), value.clone()).await;
        }
        let op = |(key, content): &Write| {
            let key = String::from_utf8_lossy(key);
            match content {
                Some(Content { value, flags }) => {
                    json!({"KV": {"Verb": "set", "Key": key, "Value": to_base64(value), "Flags": flags}})
                }
                None => json!({"KV": {"Verb": "delete", "Key": key}}),
            }
        };
        let ops: Value = batch.iter().map(op).collect();
        self.put("/v1/txn", ops.to_string()).await
    }
}

#[async_trait]
impl OldKeyStore for Consul {
    async fn without_public(&self, prefix: &Key, mut keys: Vec<Key>) -> Result<Vec<Key>> {
        let names = self.read_anonymously::<Vec<String>>(&format!("/v1/kv/{}?keys", escaped(prefix))).await?;
        let public: BTreeSet<Key> = names.into_iter().flatten().map(Key::from).collect();
        keys.retain(|key| !public.contains(key));
        Ok(keys)
    }

    async fn write_if(&self, (key, content): &Write, expected: Option<&Entry>) -> Result<bool> {
        let path = format!("/v1/kv/{}", escaped(key));
        let answer = self.read::<Vec<KeyWire>>(&format!("{path}?consistent")).await?;
        // The index 0 stands for an absent key.
        let index = answer.value.first().map_or(0, |row| row.modify_index);
        if keys(answer)?.get(key) != expected {
            return Ok(false);
        }
        let request = match content {
            Some(Content { value, flags }) => {
                self.request(Method::PUT, &format!("{path}?cas={index}&flags={flags}")).body(value.clone())
            }
            None => self.request(Method::DELETE, &format!("{path}?cas={index}")),
        };
        http::json(request.send().await?).await
    }

    async fn identity(&self) -> Result<Identity> {
        // A cluster may have no CA, and a token may not see the servers.
        let optional = |path: &'static str| async move {
            match self.fetch::<Value>(path).await {
                Err(Error::Refused { .. }) => Ok(Value::Null),
                fetched => fetched,
            }
        };
        let (roots, servers, addresses) = tokio::try_join!(
            optional("/v1/connect/ca/roots"),
            optional("/v1/catalog/service/consul"),
            self.fetch::<Option<_>>("/v1/status/peers")
        )?;
        let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        let servers = servers.as_array().into_iter().flatten();
        Ok(Identity {
            id: text(&roots["TrustDomain"]).into_iter().collect(),
            servers: servers.filter_map(|server| text(&server["ID"])).collect(),
            addresses: addresses.unwrap_or_default(),
        })
    }

    async fn position(&self, prefix: &Key) -> Result<u64> {
        // The index of a list falls when Consul drops its tombstones. That of a missing key is the index of
        // all keys.
        let path = format!("/v1/kv/{}?consistent", escaped(&probe(prefix)));
        Ok(self.read::<Vec<KeyWire>>(&path).await?.index)
    }

    async fn newest(&self, prefixes: &[Key]) -> Result<OldPosition> {
        // No answer has the index of Consul's log, and each has that of its tables. No node has this
        // metadata, so the lists are empty.
        let mut newest = 0;
        for list in ["catalog/nodes", "catalog/services", "health/state/critical"] {
            match self.read::<Value>(&format!("/v1/{list}?node-meta={PROBE}:yes")).await {
                // A proxy may pass on only requests for keys.
                Err(Error::Refused { status, .. }) if matches!(status.as_u16(), 403 | 404) => {}
                answer => newest = newest.max(answer?.index),
            }
        }
        if let Some(prefix) = prefixes.first() {
            newest = newest.max(self.position(prefix).await?);
        }
        Ok(OldPosition::Index(Index(newest)))
    }

    async fn allow_writes(&self, prefix: &Key, is_allowed: bool) -> Result<bool> {
        match self.switch_policy(prefix, is_allowed).await {
            // Consul has no access control, or the token may not manage it.
            Err(Error::Refused { status, .. }) if matches!(status.as_u16(), 401 | 403) => Ok(false),
            switched => switched,
        }
    }

    fn rule_advice(&self, prefix: &Key) -> String {
        format!(
            "run `consul acl policy create -name {} -rules '{}'`, and give that policy to the clients in the place of their own \
             rules for this prefix. If it exists already, check that it has only this rule, and that the mirror's \
             token has acl = \"write\"",
            rule_name(prefix),
            rules(prefix, false)
        )
    }

    async fn sessions(&self) -> Result<Vec<String>> {
        let sessions: Vec<NamedWire> = self.read("/v1/session/list").await?.value;
        Ok(sessions.iter().map(|NamedWire { id, name }| format!("{id} {name:?}")).collect())
    }
}

impl Consul {
    /// Changes the policy of a prefix. A policy with any further rule isn't the mirror's, and stays as it is.
    async fn switch_policy(&self, prefix: &Key, is_allowed: bool) -> Result<bool> {
        let policies: Vec<NamedWire> = self.fetch("/v1/acl/policies").await?;
        let Some(found) = policies.iter().find(|policy| policy.name == rule_name(prefix)) else {
            return Ok(false);
        };
        let path = format!("/v1/acl/policy/{}", found.id);
        let mut policy: Value = self.fetch(&path).await?;
        let present = compact(policy["Rules"].as_str().unwrap_or_default());
        if present != compact(&rules(prefix, !is_allowed)) {
            return Ok(present == compact(&rules(prefix, is_allowed)));
        }
        policy["Rules"] = rules(prefix, is_allowed).into();
        self.put(&path, policy.to_string()).await?;
        Ok(true)
    }
}

/// Rules with which a policy allows writes, if it is one that a cutover has switched to read.
pub(super) fn before_cutover(name: &str, text: &str) -> Option<String> {
    let NamePattern::Prefix(prefix) = super::policy::rules(text)?.pop()?.names else {
        return None;
    };
    let is_switched = name == rule_name(&prefix) && compact(text) == compact(&rules(&prefix, false));
    is_switched.then(|| rules(&prefix, true))
}

pub(super) fn compact(rules: &str) -> String {
    rules.split_whitespace().collect()
}

fn rules(prefix: &Key, is_allowed: bool) -> String {
    let access = if is_allowed { "write" } else { "read" };
    format!("key_prefix {} {{ policy = \"{access}\" }}", quoted(prefix))
}

fn list_path(prefix: &Key) -> String {
    format!("/v1/kv/{}?recurse&consistent", escaped(prefix))
}

/// Keys of an answer. A filtered list is an error, because the hidden keys would count as deleted.
fn keys(answer: Answer<Vec<KeyWire>>) -> Result<Keys> {
    if answer.is_filtered {
        return Err(Error::Unusable(
            "the token may not read all keys; use another one, or choose keys with --prefix".into(),
        ));
    }
    let entry = |row: KeyWire| (row.key.into(), Entry::new(row.value, row.flags, !row.session.is_empty()));
    Ok(answer.value.into_iter().map(entry).collect())
}
