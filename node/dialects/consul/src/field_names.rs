//! Field names of definitions that clients store and read back. They are matched without case and
//! underscores, and returned as Consul writes them.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{body::says_nothing, error::Failure};

/// Field names of one kind of definition.
pub(crate) struct FieldNames {
    /// All names, as Consul writes them, with spaces between them.
    pub(crate) names: &'static str,
    /// Fields whose content belongs to the client, such as metadata. It stays as it is.
    pub(crate) opaque: &'static [&'static str],
    /// Fields with a map whose keys belong to the client, and whose values have field names again.
    pub(crate) keyed: &'static [&'static str],
}

impl FieldNames {
    /// Parses an object, and writes its field names as Consul does. Unknown names stay as they are, and a
    /// `null` counts as a missing field.
    pub(crate) fn parse(&self, body: &[u8]) -> Result<Map<String, Value>, Failure> {
        let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
        let object = serde_json::from_slice(body).map_err(|error| Failure::Decode(error.to_string()))?;
        Ok(self.written_fields(object))
    }

    /// Reads a structure from an object with names as Consul writes them.
    pub(crate) fn read<T: DeserializeOwned>(object: Map<String, Value>) -> Result<T, Failure> {
        serde_path_to_error::deserialize(Value::Object(object))
            .map_err(|error| Failure::Decode(format!("{}: {}", error.path(), error.inner())))
    }

    /// Finds a field with an unknown name in a parsed object. Empty fields don't count, because newer clients
    /// send them unasked.
    pub(crate) fn unknown<'a>(&self, fields: &'a Map<String, Value>) -> Option<&'a str> {
        let below = |value: &'a Value| self.unknown(value.as_object()?);
        fields.iter().find_map(|(name, value)| match value {
            _ if self.opaque.contains(&name.as_str()) || says_nothing(value) => None,
            _ if self.names.split_ascii_whitespace().all(|known| known != name) => Some(name.as_str()),
            Value::Object(entries) if self.keyed.contains(&name.as_str()) => entries.values().find_map(below),
            Value::Array(elements) => elements.iter().find_map(below),
            _ => below(value),
        })
    }

    fn written_fields(&self, fields: Map<String, Value>) -> Map<String, Value> {
        let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
        let fields = fields.map(|(name, value)| {
            let known = self.names.split_ascii_whitespace().find(|known| is_same(known, &name));
            let name = known.map_or(name, str::to_owned);
            let value = match value {
                value if self.opaque.contains(&name.as_str()) => value,
                Value::Object(entries) if self.keyed.contains(&name.as_str()) => {
                    let entries = entries.into_iter().map(|(key, value)| (key, self.written(value)));
                    Value::Object(entries.collect())
                }
                value => self.written(value),
            };
            (name, value)
        });
        fields.collect()
    }

    fn written(&self, value: Value) -> Value {
        match value {
            Value::Object(fields) => Value::Object(self.written_fields(fields)),
            Value::Array(elements) => elements.into_iter().map(|element| self.written(element)).collect(),
            other => other,
        }
    }
}

/// Compares two field names without case and underscores.
pub(crate) fn is_same(known: &str, name: &str) -> bool {
    let letters = |name: &str| {
        let letters = name.bytes().filter(|byte| *byte != b'_');
        letters.map(|byte| byte.to_ascii_lowercase()).collect::<Vec<_>>()
    };
    name.len() >= known.len() && letters(known) == letters(name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NAMES: FieldNames = FieldNames {
        names: "ConnectTimeout Meta Subsets OnlyPassing",
        opaque: &["Meta"],
        keyed: &["Subsets"],
    };

    #[test]
    fn names_are_written_as_consul_writes_them() {
        let body = json!({
            "connect_timeout": "1s", "META": {"only_passing": null, "a_B": 1}, "other_field": [{"onlypassing": true}],
            "subsets": {"only_passing": {"only_passing": false, "Meta": null}}
        });
        let written = NAMES.parse(body.to_string().as_bytes()).unwrap();
        let expected = json!({
            "ConnectTimeout": "1s", "Meta": {"only_passing": null, "a_B": 1}, "other_field": [{"OnlyPassing": true}],
            "Subsets": {"only_passing": {"OnlyPassing": false}}
        });
        assert_eq!(Value::Object(written), expected);
    }

    #[test]
    fn an_error_names_the_field() {
        #[derive(Debug, serde::Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Body {
            #[expect(dead_code, reason = "only its type matters")]
            only_passing: bool,
        }
        let body = NAMES.parse(br#"{"only_passing":"yes"}"#).unwrap();
        let error = FieldNames::read::<Body>(body).unwrap_err();
        let text = "Request decode failed: OnlyPassing: invalid type: string \"yes\", expected a boolean";
        assert_eq!(error.to_string(), text);
        assert!(NAMES.parse(b"[]").is_err() && NAMES.parse(b"").is_err());
    }
}
