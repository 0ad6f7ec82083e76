//! `spine kv export` and `spine kv import`: keys in the JSON format of `consul kv export`.

use std::{fs, io::Read};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use spine_client::{Client, KeyRange, proto as v1};
use spine_model::{
    encoding,
    names::{folded, nearest, shown},
};

use super::{Streams, exit::Failure, progress};

/// Size limit of an import in bytes. No export is larger.
const IMPORT_BYTES_MAX: u64 = 1 << 30;

/// Fields of an export.
const FIELDS: [&str; 3] = ["key", "flags", "value"];
/// Further fields of Consul's exports and of `GET /v1/kv/?recurse`, which an import ignores.
const IGNORED_FIELDS: [&str; 6] =
    ["lockindex", "session", "createindex", "modifyindex", "namespace", "partition"];

/// A key in Consul's export format. Other tools omit `flags` and empty values, or write `null`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(try_from = "Map<String, Value>")]
struct ExportedKey {
    key: String,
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
            if !FIELDS.contains(&name.as_str()) && !IGNORED_FIELDS.contains(&name.as_str()) {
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
        if key.is_empty() {
            return Err("missing field `key`".to_owned());
        }
        let flags = fields.get("flags").map_or(Some(0), Value::as_u64);
        Ok(Self { key, flags: flags.ok_or("the field `flags` must be a whole number")?, value })
    }
}

/// Prints all keys with a prefix.
pub(super) async fn export(
    client: &Client,
    streams: &mut Streams<'_>,
    prefix: String,
) -> Result<(), Failure> {
    let found =
        progress::during(streams, "reading keys", client.kv.list(KeyRange::Prefix(prefix.into()))).await?;
    let exported = found.into_iter().map(|kv| {
        let key = String::from_utf8(kv.key.to_vec()).map_err(|error| {
            let key = String::from_utf8_lossy(error.as_bytes()).into_owned();
            Failure::Other(format!(
                "the key {key:?} is not text, and this format can't contain it; use spine snapshot save"
            ))
        })?;
        Ok(ExportedKey { key, flags: kv.flags, value: BASE64_STANDARD.encode(&kv.value) })
    });
    let exported: Vec<_> = exported.collect::<Result<_, Failure>>()?;
    // Indented with tabs, like Consul's output.
    let indented = serde_json::ser::PrettyFormatter::with_indent(b"\t");
    let mut writer = serde_json::Serializer::with_formatter(&mut *streams.out, indented);
    exported.serialize(&mut writer).map_err(std::io::Error::from)?;
    Ok(writeln!(streams.out)?)
}

/// Stores all keys of an export. `from` is `-` for the standard input, a file name, or the JSON text itself.
pub(super) async fn import(client: &Client, streams: &mut Streams<'_>, from: &str) -> Result<(), Failure> {
    let text = read(streams, from)?;
    let text = text.trim_start_matches('\u{feff}');
    let keys: Vec<ExportedKey> = serde_json::from_str(text).map_err(|error| {
        Failure::Other(format!("this is no export of keys: {error}; see spine kv export"))
    })?;
    // All values are decoded before the first one is written.
    let requests = keys.into_iter().map(|exported| {
        let value = BASE64_STANDARD.decode(exported.value.replace(['\r', '\n'], ""));
        let value = value.map_err(|error| {
            Failure::Other(format!("the value of {:?} is not base64: {error}", exported.key))
        })?;
        Ok(v1::PutRequest {
            key: exported.key.into(),
            value: value.into(),
            flags: exported.flags,
            ..v1::PutRequest::default()
        })
    });
    let requests: Vec<_> = requests.collect::<Result<_, Failure>>()?;
    let count = requests.len();
    let bar = progress::steps(streams, "importing", count);
    for (done, request) in requests.into_iter().enumerate() {
        let key = String::from_utf8_lossy(&request.key).into_owned();
        if let Err(error) = client.kv.put_with(request).await {
            drop(bar);
            writeln!(streams.err, "{done} of {count} keys are imported; {key:?} is not")?;
            return Err(error.into());
        }
        bar.inc(1);
    }
    drop(bar);
    let keys = if count == 1 { "key" } else { "keys" };
    Ok(writeln!(streams.out, "{count} {keys} imported")?)
}

#[expect(clippy::disallowed_methods, reason = "a file of the user's")]
fn read(streams: &mut Streams<'_>, from: &str) -> Result<String, Failure> {
    if from.trim_start_matches('\u{feff}').trim_start().starts_with('[') {
        return Ok(from.to_owned());
    }
    let decode = |source: &mut dyn Read| {
        let mut bytes = Vec::new();
        source.take(IMPORT_BYTES_MAX).read_to_end(&mut bytes)?;
        encoding::decode(bytes)
    };
    if from == "-" {
        return decode(streams.input)
            .map_err(|error| Failure::Other(format!("can't read the input: {error}")));
    }
    // Consul's syntax for a file name.
    let path = from.strip_prefix('@').unwrap_or(from);
    let text = fs::File::open(path).and_then(|mut file| decode(&mut file));
    text.map_err(|error| Failure::Other(format!("can't read {path}: {error}")))
}
