//! Keys in the JSON format of `consul kv export`, and `spine kv export`.
//!
//! The format has no leases. A copy of a locked or leased key would outlive its holder, so such keys are left out.

use std::io;

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use spine_client::{Client, proto as v1};
use spine_core::{Command, Guard, KvRow, Put, Repeat};
use spine_mirror::is_held;
use spine_model::names::{folded, nearest, shown};

use super::listing::Listing;
use crate::{Streams, exit::Failure, print::JsonList};

/// Fields of an export.
const FIELDS: [&str; 3] = ["key", "flags", "value"];
/// Field `key_base64` of the mirror's exports, as it is compared.
const EXACT_KEY: &str = "keybase64";
/// Field of `GET /v1/kv/?recurse` with the holder of a key's lock.
const SESSION: &str = "session";
/// Further fields of Consul's exports and of `GET /v1/kv/?recurse`, which an import ignores.
const IGNORED_FIELDS: [&str; 5] = ["lockindex", "createindex", "modifyindex", "namespace", "partition"];

/// A key in Consul's export format. Other tools omit `flags` and empty values, or write `null`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(try_from = "Map<String, Value>")]
pub(super) struct ExportedKey {
    key: String,
    /// Name of a key that isn't text. It takes precedence over `key`.
    #[serde(skip)]
    exact_key: Option<Vec<u8>>,
    /// True if a session held the key when it was read.
    #[serde(skip)]
    is_locked: bool,
    flags: u64,
    value: String,
}

/// Case doesn't count in the names of fields. An unknown one is an error: a misspelt `value` would empty the
/// key.
impl TryFrom<Map<String, Value>> for ExportedKey {
    type Error = String;

    fn try_from(given: Map<String, Value>) -> Result<Self, String> {
        let mut fields = Map::new();
        for (written, value) in given {
            let name = folded(&written);
            if ![EXACT_KEY, SESSION].contains(&name.as_str())
                && !FIELDS.contains(&name.as_str())
                && !IGNORED_FIELDS.contains(&name.as_str())
            {
                let hint = nearest(&name, FIELDS).map(|field| format!(" (did you mean `{field}`?)"));
                return Err(format!("unknown field `{}`{}", shown(&written), hint.unwrap_or_default()));
            }
            if !value.is_null() && fields.insert(name, value).is_some() {
                return Err(format!("the field `{written}` is given twice"));
            }
        }
        let mut text = |name: &str| match fields.remove(name) {
            None => Ok(String::new()),
            Some(Value::String(text)) => Ok(text),
            Some(_) => Err(format!("the field `{name}` must be a string")),
        };
        let (key, value) = (text("key")?, text("value")?);
        let is_locked = !text(SESSION)?.is_empty();
        let exact_key = BASE64_STANDARD.decode(text(EXACT_KEY)?);
        let exact_key =
            exact_key.map_err(|error| format!("the field `key_base64` is not base64: {error}"))?;
        let exact_key = Some(exact_key).filter(|key| !key.is_empty());
        if key.is_empty() {
            return Err("missing field `key`".to_owned());
        }
        let flags = fields.get("flags").map_or(Some(0), Value::as_u64);
        let flags = flags.ok_or("the field `flags` must be a whole number")?;
        Ok(Self { key, exact_key, is_locked, flags, value })
    }
}

impl ExportedKey {
    fn new(kv: &v1::KeyValue) -> Result<Self, Failure> {
        Ok(Self {
            key: text_of(&kv.key)?.to_owned(),
            exact_key: None,
            is_locked: false,
            flags: kv.flags,
            value: BASE64_STANDARD.encode(&kv.value),
        })
    }

    /// Decodes the key. Fails if a server would refuse it for its form or its size.
    pub(super) fn decode(self) -> Result<ImportedKey, Failure> {
        let Self { key, exact_key, is_locked, flags, value } = self;
        let value = BASE64_STANDARD.decode(value.replace(['\r', '\n'], ""));
        let value =
            value.map_err(|error| Failure::Other(format!("the value of {key:?} is not base64: {error}")))?;
        let request = v1::PutRequest {
            key: exact_key.unwrap_or_else(|| key.clone().into_bytes()).into(),
            value: value.into(),
            flags,
            ..v1::PutRequest::default()
        };
        let put = Put {
            key: request.key.clone(),
            value: request.value.clone(),
            flags,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Skip,
        };
        Command::Put(put).check_sent().map_err(|rejection| {
            Failure::GuardFailed(format!(
                "{key:.200} can't be imported: {rejection}; remove it from the input"
            ))
        })?;
        Ok(ImportedKey { request, is_locked: is_locked || flags == KvRow::DELAYED_PLACE_FLAGS })
    }
}

/// Valid key of an export.
pub(super) struct ImportedKey {
    pub(super) request: v1::PutRequest,
    /// True if a session or a lock delay held the key when it was read.
    pub(super) is_locked: bool,
}

/// Locked and leased keys that an export or an import has left out.
#[derive(Default)]
pub(super) struct LeftOut {
    count: usize,
    first: String,
}

impl LeftOut {
    pub(super) fn add(&mut self, key: &[u8]) {
        if self.count == 0 {
            self.first = String::from_utf8_lossy(key).into_owned();
        }
        self.count += 1;
    }

    pub(super) fn report(&self, streams: &mut Streams<'_>) -> io::Result<()> {
        let Self { count, first } = self;
        let keys = match count {
            0 => return Ok(()),
            1 => format!("{first:?} is"),
            _ => format!("{first:?} and {} more are", count - 1),
        };
        writeln!(streams.err, "note: {keys} left out: a locked or leased key would outlive its holder")
    }
}

fn text_of(key: &[u8]) -> Result<&str, Failure> {
    str::from_utf8(key).map_err(|_| {
        let key = String::from_utf8_lossy(key);
        Failure::Other(format!(
            "the key {key:?} is not text, and this format can't contain it; use spine snapshot save"
        ))
    })
}

/// Prints all keys with a prefix, as of one revision. After a failure the list stays open, so that no import
/// takes it for a whole one.
pub(super) async fn export(
    client: &Client,
    streams: &mut Streams<'_>,
    prefix: String,
    revision: Option<u64>,
) -> Result<(), Failure> {
    let listing = Listing::begin(client, streams, prefix, false, revision).await?;
    listing.held().filter(|kv| !is_held(kv)).try_for_each(|kv| text_of(&kv.key).map(drop))?;
    let (mut list, mut left_out) = (JsonList::default(), LeftOut::default());
    let printing = listing.print_pages(streams, |streams, page| {
        let mut exported = Vec::new();
        for kv in page {
            if is_held(kv) {
                left_out.add(&kv.key);
            } else {
                exported.push(ExportedKey::new(kv)?);
            }
        }
        // Indented with tabs, like Consul's output.
        let indented = serde_json::ser::PrettyFormatter::with_indent(b"\t");
        let mut writer = serde_json::Serializer::with_formatter(Vec::new(), indented);
        exported.serialize(&mut writer).map_err(io::Error::from)?;
        Ok(list.extend(streams, &String::from_utf8_lossy(&writer.into_inner()))?)
    });
    printing.await?;
    list.finish(streams)?;
    Ok(left_out.report(streams)?)
}
