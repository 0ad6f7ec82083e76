//! Keys in the JSON format of `consul kv export`, and `spine kv export`.

use std::io;

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use spine_client::{Client, proto as v1};
use spine_core::{Command, Guard, Put, Repeat};
use spine_model::names::{folded, nearest, shown};

use super::listing::Listing;
use crate::{Streams, exit::Failure, print::JsonList};

/// Fields of an export.
const FIELDS: [&str; 3] = ["key", "flags", "value"];
/// Field `key_base64` of the mirror's exports, as it is compared.
const EXACT_KEY: &str = "keybase64";
/// Further fields of Consul's exports and of `GET /v1/kv/?recurse`, which an import ignores.
const IGNORED_FIELDS: [&str; 6] =
    ["lockindex", "session", "createindex", "modifyindex", "namespace", "partition"];

/// A key in Consul's export format. Other tools omit `flags` and empty values, or write `null`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(try_from = "Map<String, Value>")]
pub(super) struct ExportedKey {
    key: String,
    /// Name of a key that isn't text. It takes precedence over `key`.
    #[serde(skip)]
    exact_key: Option<Vec<u8>>,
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
            if name != EXACT_KEY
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
        let exact_key = BASE64_STANDARD.decode(text(EXACT_KEY)?);
        let exact_key =
            exact_key.map_err(|error| format!("the field `key_base64` is not base64: {error}"))?;
        let exact_key = Some(exact_key).filter(|key| !key.is_empty());
        if key.is_empty() {
            return Err("missing field `key`".to_owned());
        }
        let flags = fields.get("flags").map_or(Some(0), Value::as_u64);
        Ok(Self { key, exact_key, flags: flags.ok_or("the field `flags` must be a whole number")?, value })
    }
}

impl ExportedKey {
    fn new(kv: &v1::KeyValue) -> Result<Self, Failure> {
        Ok(Self {
            key: text_of(&kv.key)?.to_owned(),
            exact_key: None,
            flags: kv.flags,
            value: BASE64_STANDARD.encode(&kv.value),
        })
    }

    /// Request that stores the key. Fails if a server would refuse it for its form or its size.
    pub(super) fn into_request(self) -> Result<v1::PutRequest, Failure> {
        let Self { key, exact_key, flags, value } = self;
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
        Ok(request)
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
    listing.held().try_for_each(|kv| text_of(&kv.key).map(drop))?;
    let mut list = JsonList::default();
    let printing = listing.print_pages(streams, |streams, page| {
        let exported: Vec<_> = page.iter().map(ExportedKey::new).collect::<Result<_, _>>()?;
        // Indented with tabs, like Consul's output.
        let indented = serde_json::ser::PrettyFormatter::with_indent(b"\t");
        let mut writer = serde_json::Serializer::with_formatter(Vec::new(), indented);
        exported.serialize(&mut writer).map_err(io::Error::from)?;
        Ok(list.extend(streams, &String::from_utf8_lossy(&writer.into_inner()))?)
    });
    printing.await?;
    Ok(list.finish(streams)?)
}
