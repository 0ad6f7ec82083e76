//! Fields that the objects of operators may have. Consul's API ignores other fields; where people write the
//! objects by hand, they are errors, because a misspelt field would silently be left empty.

use serde_json::{Map, Value};

use crate::{body::says_nothing, error::Failure, field_names::is_same};

/// Least similarity, from 0 to 1, of a name that is suggested for an unknown one.
const SIMILARITY_MIN: f64 = 0.8;
/// Characters of an unknown name that an error repeats.
const SHOWN_CHARS: usize = 64;

/// Fields of a JSON object. Names are as Consul writes them, with spaces between them.
pub(crate) struct Shape {
    /// Fields that a client sets.
    names: &'static str,
    /// Fields that responses have. They are ignored, so that a response can be written back.
    read_only: &'static str,
    /// Fields that hold an object or a list of objects. The content of other fields isn't checked here.
    nested: &'static [(&'static str, &'static Shape)],
}

const fn flat(names: &'static str) -> Shape {
    Shape { names, read_only: "", nested: &[] }
}

/// Check within a service.
pub(crate) const CHECK: Shape = flat(
    "ID CheckID Name Notes Status ServiceID TTL HTTP TCP GRPC UDP H2PING OSService DockerContainerID Shell \
    AliasNode AliasService Args ScriptArgs Script Interval Timeout Method Header Body TLSServerName TLSSkipVerify \
    DisableRedirects TCPUseTLS GRPCUseTLS H2PingUseTLS DeregisterCriticalServiceAfter SuccessBeforePassing \
    FailuresBeforeWarning FailuresBeforeCritical OutputMaxSize",
);

/// Operation on a key in a transaction.
pub(crate) const KEY_OPERATION: Shape = Shape {
    names: "Verb Key Value Flags Index Session",
    read_only: "LockIndex CreateIndex ModifyIndex",
    nested: &[],
};

/// Parses a JSON object, also after a byte order mark.
pub(crate) fn parse(body: &[u8]) -> Result<Map<String, Value>, Failure> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    serde_json::from_slice(body).map_err(|error| Failure::Decode(error.to_string()))
}

impl Shape {
    /// Checks that an object has no unknown field. This is for an object in which an important field is
    /// missing, and so may be misspelt. Empty fields pass, and so do those of Consul Enterprise.
    ///
    /// # Errors
    /// Text about the first unknown field.
    pub(crate) fn check_no_stray_field(
        &self,
        path: &str,
        mut fields: Map<String, Value>,
    ) -> Result<(), String> {
        fields.retain(|name, value| {
            !says_nothing(value)
                && ["namespace", "partition"].iter().all(|word| !name.eq_ignore_ascii_case(word))
        });
        self.normalized_at(path, fields).map(drop)
    }

    fn normalized_at(&self, path: &str, fields: Map<String, Value>) -> Result<Map<String, Value>, String> {
        let mut normalized = Map::new();
        for (written, value) in fields {
            let mut known =
                self.names.split_ascii_whitespace().chain(self.read_only.split_ascii_whitespace());
            let name =
                known.find(|known| is_same(known, &written)).ok_or_else(|| self.unknown(path, &written))?;
            let value = match self.nested.iter().find(|(nested, _)| *nested == name) {
                Some((_, shape)) => shape.normalized_value(&format!("{path}{name}."), value)?,
                None => value,
            };
            if normalized.insert(name.to_owned(), value).is_some() {
                return Err(format!("the field {path}{name} is there twice"));
            }
        }
        Ok(normalized)
    }

    fn normalized_value(&self, path: &str, value: Value) -> Result<Value, String> {
        match value {
            Value::Object(fields) => self.normalized_at(path, fields).map(Value::Object),
            Value::Array(list) => list.into_iter().map(|value| self.normalized_value(path, value)).collect(),
            other => Ok(other),
        }
    }

    fn unknown(&self, path: &str, written: &str) -> String {
        let written: String = written.chars().take(SHOWN_CHARS).collect();
        let folded = written.replace('_', "").to_ascii_lowercase();
        let names: Vec<_> = self.names.split_ascii_whitespace().collect();
        let similarities =
            names.iter().map(|name| (strsim::jaro_winkler(&name.to_ascii_lowercase(), &folded), name));
        let advice = match similarities.max_by(|one, other| one.0.total_cmp(&other.0)) {
            Some((similarity, name)) if similarity >= SIMILARITY_MIN => format!("did you mean {name}?"),
            _ => format!("known are {}", names.join(", ")),
        };
        format!("unknown field {:?} ({advice})", format!("{path}{written}"))
    }
}
