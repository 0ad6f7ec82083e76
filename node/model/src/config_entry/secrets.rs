//! Secrets of config entries: the private key of an `inline-certificate`, and of a `jwt-provider` a key set
//! with a shared or private key, or a URL with a password. For public discovery, the headers that a `service-splitter`
//! sets are secrets, too.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::Value;
use spine_core::{ConfigEntry, ConfigKind, health::without_password};

/// Text in the place of a secret, as in Consul's tokens and prepared queries.
const HIDDEN: &str = "<hidden>";

/// Field that may hold a secret.
struct SecretField {
    kind: ConfigKind,
    /// JSON pointer.
    path: &'static str,
    is_secret: fn(&str) -> bool,
}

const FIELDS: [SecretField; 4] = [
    SecretField {
        kind: ConfigKind::InlineCertificate,
        path: "/PrivateKey",
        is_secret: |key| !key.is_empty(),
    },
    // Some tools keep certificate and key in one file.
    SecretField { kind: ConfigKind::InlineCertificate, path: "/Certificate", is_secret: has_private_key },
    SecretField {
        kind: ConfigKind::JwtProvider,
        path: "/JSONWebKeySet/Local/JWKS",
        is_secret: |keys| !keys.is_empty() && !has_only_public_keys(keys),
    },
    SecretField {
        kind: ConfigKind::JwtProvider,
        path: "/JSONWebKeySet/Remote/URI",
        is_secret: |url| without_password(url) != url,
    },
];

/// Text of an entry with its secrets hidden. `None` if it has none.
pub fn hidden(entry: &ConfigEntry) -> Option<String> {
    let mut fields: Value = serde_json::from_str(&entry.text).ok()?;
    let mut has_secret = hide_private_keys(&mut fields);
    for field in FIELDS.iter().filter(|field| field.kind == entry.kind) {
        // Entries of these kinds are stored with few checks, so a value may have any type.
        let is_secret = |value: &Value| value.as_str().map_or(!value.is_null(), field.is_secret);
        if let Some(value) = fields.pointer_mut(field.path).filter(|value| is_secret(value)) {
            *value = HIDDEN.into();
            has_secret = true;
        }
    }
    if entry.kind.has_headers_in_public() {
        let splits = fields.get_mut("Splits").and_then(Value::as_array_mut).into_iter().flatten();
        for split in splits.filter_map(Value::as_object_mut) {
            for name in ["RequestHeaders", "ResponseHeaders"] {
                has_secret |= split.remove(name).is_some();
            }
        }
    }
    has_secret.then(|| fields.to_string())
}

/// Hides private keys in any field, because a misspelt one is stored too. Returns true if there was a key.
fn hide_private_keys(value: &mut Value) -> bool {
    let either = |found: bool, inner: &mut Value| hide_private_keys(inner) || found;
    match value {
        Value::String(text) if has_private_key(text) => {
            HIDDEN.clone_into(text);
            true
        }
        Value::Array(elements) => elements.iter_mut().fold(false, either),
        Value::Object(fields) => fields.values_mut().fold(false, either),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}

fn has_private_key(pem: &str) -> bool {
    pem.contains("PRIVATE KEY")
}

/// Checks that an entry to be written wasn't read with its secrets hidden. It would replace them.
///
/// # Errors
/// The field and a remedy.
pub fn check_nothing_hidden(kind: ConfigKind, fields: &serde_json::Map<String, Value>) -> Result<(), String> {
    for field in FIELDS.iter().filter(|field| field.kind == kind) {
        let mut names = field.path.split('/').skip(1);
        let outer = names.next().and_then(|name| fields.get(name));
        if names.fold(outer, |value, name| value?.get(name)).is_some_and(|value| value == HIDDEN) {
            return Err(format!(
                "{} is {HIDDEN}, which stands for a secret that the reader may not see: give the real \
                 value, or read the entry with a credential that may write it",
                field.path[1..].replace('/', ".")
            ));
        }
    }
    Ok(())
}

/// True for a JWKS document in base64 without a shared key (`k`) and without a private one (`d`, `priv`).
fn has_only_public_keys(encoded: &str) -> bool {
    let document = BASE64_STANDARD.decode(encoded).unwrap_or_default();
    let document: Value = serde_json::from_slice(&document).unwrap_or_default();
    let is_public = |key: &Value| ["k", "d", "priv"].iter().all(|name| key.get(name).is_none());
    document["keys"].as_array().is_some_and(|keys| keys.iter().all(is_public))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::hide_private_keys;

    #[test]
    fn a_key_in_a_misspelt_field_is_hidden() {
        let key = "-----BEGIN EC PRIVATE KEY-----";
        let mut fields = json!({"Name": "web", "PrivatKey": key, "Meta": {"old": [key, key]}});
        assert!(hide_private_keys(&mut fields));
        assert_eq!(
            fields,
            json!({"Name": "web", "PrivatKey": "<hidden>", "Meta": {"old": ["<hidden>", "<hidden>"]}})
        );
        assert!(!hide_private_keys(&mut fields));
    }
}
