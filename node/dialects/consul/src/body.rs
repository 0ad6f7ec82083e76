//! Request bodies in the formats that Consul clients send.
//!
//! Field names are matched without case and underscores, because clients send `Name`, `name`, `ServiceID` or
//! `service_id`. So a body is first parsed as JSON, then its field names are normalized, and the structures
//! below are read from the result. Maps whose keys are chosen by the client (metadata, headers) are left
//! unchanged. A `null` counts as a missing field, and unknown fields are ignored, unless an
//! important field is missing and one of them may be its misspelling.

use std::{collections::BTreeMap, fmt::Write};

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use serde_path_to_error::{Path, Segment};
pub(crate) use spine_model::says_nothing;

use super::{duration::GoDuration, error::Failure, field_names::is_same, shape};

/// Decodes a body.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    let value: Value = parse(body).map_err(Failure::Decode)?;
    // Serde would accept a list as the fields in order.
    if !value.is_object() {
        return Err(Failure::Decode("the body is not a JSON object".into()));
    }
    read(value, &|| parse(body)).map_err(Failure::Decode)
}

/// Decodes the body of `agent/service/register`.
pub(crate) fn decode_service(body: &[u8]) -> Result<ServiceBody, Failure> {
    let service: ServiceBody = decode(body)?;
    // An empty check counts as none, and a service without checks is passing. A typo must not have that effect.
    if service.check.as_ref().is_some_and(|check| *check == CheckBody::default()) {
        let check = shape::parse(body)?.into_iter().find(|(name, _)| is_same("Check", name));
        if let Some((_, Value::Object(fields))) = check {
            shape::CHECK.check_no_stray_field("Check.", fields).map_err(Failure::Decode)?;
        }
    }
    Ok(service)
}

/// Decodes a body that is a list of objects.
pub(crate) fn decode_list<T: DeserializeOwned>(body: &[u8]) -> Result<Vec<T>, String> {
    let elements: Vec<Map<String, Value>> = parse(body)?;
    let elements = elements.into_iter().enumerate();
    elements
        .map(|(at, element)| {
            let again = || Ok(parse::<Vec<Value>>(body)?.swap_remove(at));
            read(Value::Object(element), &again).map_err(|wrong| format!("[{at}]: {wrong}"))
        })
        .collect()
}

/// Parses JSON, also after the byte order mark that some editors write.
fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    serde_json::from_slice(body).map_err(|error| error.to_string())
}

/// Reads a structure from an object. An error names the field as the client wrote it. For that, `again`
/// parses the same object once more.
fn read<T: DeserializeOwned>(object: Value, again: &dyn Fn() -> Result<Value, String>) -> Result<T, String> {
    serde_path_to_error::deserialize(fold(object)).or_else(|error| {
        Err(match field_path(&again()?, error.path()) {
            field_path if field_path.is_empty() => error.inner().to_string(),
            field_path => format!("{field_path}: {}", error.inner()),
        })
    })
}

/// Path to a value, with the field names as the client wrote them: `Checks[1].Timeout`.
fn field_path(mut value: &Value, path: &Path) -> String {
    let mut field_path = String::new();
    for segment in path {
        match segment {
            Segment::Seq { index } => {
                let _ = write!(field_path, "[{index}]");
                value = value.get(index).unwrap_or(&Value::Null);
            }
            Segment::Map { key } => {
                let mut fields = value.as_object().into_iter().flatten();
                let written = fields.find(|(name, _)| *name == key || folded((*name).clone()) == *key);
                let (name, inner) = written.unwrap_or((key, &Value::Null));
                if !field_path.is_empty() {
                    field_path.push('.');
                }
                field_path.push_str(name);
                value = inner;
            }
            Segment::Enum { .. } | Segment::Unknown => {}
        }
    }
    field_path
}

/// Fields that contain a map whose keys are chosen by the client and whose values have no field names.
const CLIENTS_MAPS: [&str; 4] = ["meta", "nodemeta", "header", "config"];
/// Field that contains a map whose keys are chosen by the client and whose values are structures.
const TAGGED_ADDRESSES: &str = "taggedaddresses";

fn fold(value: Value) -> Value {
    match value {
        Value::Object(fields) => Value::Object(fields.into_iter().filter_map(fold_field).collect()),
        Value::Array(elements) => Value::Array(elements.into_iter().map(fold).collect()),
        other => other,
    }
}

/// Normalizes a field name: removes case and underscores.
fn folded(mut name: String) -> String {
    name.retain(|letter| letter != '_');
    name.make_ascii_lowercase();
    name
}

fn fold_field((name, value): (String, Value)) -> Option<(String, Value)> {
    if value.is_null() {
        return None;
    }
    let name = folded(name);
    let value = match value {
        value if CLIENTS_MAPS.contains(&name.as_str()) => value,
        Value::Object(addresses) if name == TAGGED_ADDRESSES => {
            let folded: Map<_, _> = addresses.into_iter().map(|(key, value)| (key, fold(value))).collect();
            Value::Object(folded)
        }
        value => fold(value),
    };
    Some((name, value))
}

/// Service. Its name is in `Name` for `agent/service/register`, and in `Service` for `catalog/register`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceBody {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) service: String,
    pub(crate) kind: String,
    pub(crate) tags: Vec<String>,
    pub(crate) address: String,
    pub(crate) port: u16,
    pub(crate) ports: Vec<PortBody>,
    pub(crate) locality: LocalityBody,
    pub(crate) taggedaddresses: BTreeMap<String, AddressBody>,
    pub(crate) socketpath: String,
    pub(crate) meta: BTreeMap<String, String>,
    pub(crate) weights: Option<WeightsBody>,
    pub(crate) enabletagoverride: bool,
    pub(crate) proxy: Option<Value>,
    pub(crate) connect: Option<Value>,
    pub(crate) check: Option<CheckBody>,
    pub(crate) checks: Vec<CheckBody>,
    /// Only used in transactions.
    pub(crate) modifyindex: u64,
}

/// Address with a port.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AddressBody {
    pub(crate) address: String,
    pub(crate) port: u16,
}

/// One of several ports of a service.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PortBody {
    pub(crate) name: String,
    pub(crate) port: u16,
    pub(crate) default: bool,
}

/// Location of a node or a service.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct LocalityBody {
    pub(crate) region: String,
    pub(crate) zone: String,
}

/// Weights. A missing one is 1.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct WeightsBody {
    pub(crate) passing: Option<u16>,
    pub(crate) warning: Option<u16>,
}

/// Check that the server runs or expects reports for: from `agent/check/register`, or within a service.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "the wire's fields")]
pub(crate) struct CheckBody {
    pub(crate) id: String,
    pub(crate) checkid: String,
    pub(crate) name: String,
    pub(crate) notes: String,
    pub(crate) status: String,
    pub(crate) serviceid: String,
    pub(crate) ttl: GoDuration,
    pub(crate) http: String,
    pub(crate) tcp: String,
    pub(crate) grpc: String,
    pub(crate) udp: String,
    pub(crate) h2ping: String,
    pub(crate) osservice: String,
    pub(crate) dockercontainerid: String,
    pub(crate) shell: String,
    pub(crate) aliasnode: String,
    pub(crate) aliasservice: String,
    pub(crate) args: Vec<String>,
    pub(crate) scriptargs: Vec<String>,
    pub(crate) script: String,
    pub(crate) interval: GoDuration,
    pub(crate) timeout: GoDuration,
    pub(crate) method: String,
    pub(crate) header: BTreeMap<String, Vec<String>>,
    pub(crate) body: String,
    pub(crate) tlsservername: String,
    pub(crate) tlsskipverify: bool,
    pub(crate) disableredirects: bool,
    pub(crate) tcpusetls: bool,
    pub(crate) grpcusetls: bool,
    pub(crate) deregistercriticalserviceafter: GoDuration,
    pub(crate) successbeforepassing: u32,
    pub(crate) failuresbeforewarning: u32,
    pub(crate) failuresbeforecritical: u32,
}

/// Body of `agent/check/update`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct CheckUpdateBody {
    pub(crate) status: String,
    pub(crate) output: String,
}

/// Body of `catalog/register`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RegisterBody {
    pub(crate) datacenter: String,
    pub(crate) id: String,
    pub(crate) node: String,
    pub(crate) address: String,
    pub(crate) taggedaddresses: BTreeMap<String, String>,
    pub(crate) nodemeta: BTreeMap<String, String>,
    pub(crate) locality: LocalityBody,
    pub(crate) service: Option<ServiceBody>,
    pub(crate) check: Option<CatalogCheckBody>,
    pub(crate) checks: Vec<CatalogCheckBody>,
    pub(crate) skipnodeupdate: bool,
}

/// Check whose status an external monitor determines and registers.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct CatalogCheckBody {
    pub(crate) node: String,
    pub(crate) checkid: String,
    pub(crate) name: String,
    pub(crate) notes: String,
    pub(crate) status: String,
    pub(crate) output: String,
    pub(crate) serviceid: String,
    /// Definition that the external monitor uses.
    pub(crate) definition: CheckBody,
    #[serde(rename = "type")]
    pub(crate) kind: String,
    /// Only used in transactions.
    pub(crate) modifyindex: u64,
}

/// Body of `catalog/deregister`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DeregisterBody {
    pub(crate) datacenter: String,
    pub(crate) node: String,
    pub(crate) serviceid: String,
    pub(crate) checkid: String,
}

/// Body of requests below the mount `/hex`.
#[derive(Debug, Deserialize)]
pub(crate) struct HexBody {
    pub(crate) value: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_field_of_a_check_is_taken_for_a_typo() {
        let shown = format!("{:#?}", CheckBody::default());
        let names = shown.lines().filter_map(|line| line.split_once(':'));
        let fields: Map<_, _> = names.map(|(name, _)| (name.trim().to_owned(), Value::from("x"))).collect();
        assert!(fields.contains_key("ttl"), "{shown}");
        assert_eq!(shape::CHECK.check_no_stray_field("", fields), Ok(()));
    }

    #[test]
    fn field_names_are_matched_without_case_and_underscores() {
        for body in [
            r#"{"Name":"web","EnableTagOverride":true,"Check":{"DeregisterCriticalServiceAfter":"1m","TTL":"10s"}}"#,
            r#"{"name":"web","enabletagoverride":true,"check":{"deregistercriticalserviceafter":"1m","ttl":"10s"}}"#,
            r#"{"name":"web","enable_tag_override":true,"check":{"deregister_critical_service_after":"60s","ttl":10000000000}}"#,
        ] {
            let service: ServiceBody = decode(body.as_bytes()).unwrap();
            assert_eq!(service.name, "web");
            assert!(service.enabletagoverride);
            let check = service.check.unwrap();
            assert_eq!(check.ttl, GoDuration(10_000_000_000));
            assert_eq!(check.deregistercriticalserviceafter, GoDuration(60_000_000_000));
        }
    }

    #[test]
    fn keys_that_clients_choose_stay_unchanged() {
        let body = r#"{"Meta":{"My_Key":"A"},"Tagged_Addresses":{"LAN_v4":{"Address":"a","Port":1}},
            "Check":{"Header":{"X-My_Header":["B"]}}}"#;
        let service: ServiceBody = decode(body.as_bytes()).unwrap();
        assert_eq!(service.meta["My_Key"], "A");
        assert_eq!(service.taggedaddresses["LAN_v4"].port, 1);
        assert_eq!(service.check.unwrap().header["X-My_Header"], ["B"]);
        let register: RegisterBody =
            decode(br#"{"Node_Meta":{"A_b":"c"},"TaggedAddresses":{"Wan_v6":"::1"}}"#).unwrap();
        assert_eq!(register.nodemeta["A_b"], "c");
        assert_eq!(register.taggedaddresses["Wan_v6"], "::1");
    }

    #[test]
    fn null_is_nothing_and_unknown_fields_are_ignored() {
        let service: ServiceBody =
            decode(br#"{"Name":"web","Tags":null,"Check":null,"Proxy":null,"Whatever":{"x":[1]}}"#).unwrap();
        assert!(service.tags.is_empty() && service.check.is_none() && service.proxy.is_none());
    }

    #[test]
    fn an_error_names_the_field_as_the_client_wrote_it() {
        let cases = [
            (r#"{"Port":"80"}"#, "Port: invalid type: string \"80\", expected u16"),
            (
                r#"{"checks":[{"ttl":"10s"},{"Time_out":"5"}]}"#,
                "checks[1].Time_out: time: invalid duration \"5\"",
            ),
            (r#"{"Meta":{"a_B":2}}"#, "Meta.a_B: invalid type: integer `2`, expected a string"),
        ];
        for (body, wrong) in cases {
            let error = decode::<ServiceBody>(body.as_bytes()).unwrap_err();
            assert_eq!(error.to_string(), format!("Request decode failed: {wrong}"));
        }
        let error = decode_list::<ServiceBody>(br#"[{"Name":"a"},{"Name":3}]"#).unwrap_err();
        assert_eq!(error, "[1]: Name: invalid type: integer `3`, expected a string");
    }

    #[test]
    fn a_byte_order_mark_is_ignored() {
        let service: ServiceBody = decode("\u{feff}{\"Name\":\"bom\"}".as_bytes()).unwrap();
        assert_eq!(service.name, "bom");
        let list: Vec<ServiceBody> = decode_list("\u{feff}[{\"Name\":\"bom\"}]".as_bytes()).unwrap();
        assert_eq!(list.len(), 1);
    }

    #[test]
    fn invalid_bodies_are_rejected() {
        for body in [
            "",
            "{",
            "[]",
            "3",
            "{\"Port\":\"80\"}",
            "{\"Port\":65536}",
            "{\"Tags\":[1]}",
            "{\"Check\":{\"TTL\":\"10\"}}",
        ] {
            let error = decode::<ServiceBody>(body.as_bytes()).unwrap_err();
            assert!(error.to_string().starts_with("Request decode failed: "), "{body}: {error}");
        }
        assert!(decode::<ServiceBody>("[".repeat(100_000).as_bytes()).is_err());
    }
}
