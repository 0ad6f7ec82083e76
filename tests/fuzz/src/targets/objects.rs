//! Objects that users write, from their bytes to the core's types. The input is a file or a body, in any encoding.

use std::io::Read;

use serde::de::DeserializeOwned;
use spine_model::{
    Ignored, Reader,
    catalog::{CheckBody, RegisterBody, ServiceBody},
    config_entry,
    objects::{AuthMethod, PreparedQuery, Token},
    syntax::{self, Node},
};

use crate::seeds;

pub(crate) fn run(input: &[u8]) -> bool {
    let mut streamed = Vec::new();
    let is_streamed = spine_file::decoding(input).read_to_end(&mut streamed).is_ok();
    let Ok(text) = spine_file::decode(input) else { return false };
    assert!(is_streamed);
    // A stream may drop a second byte-order mark.
    assert!(text.contains('\u{feff}') || streamed == text.as_bytes());

    let _ = Reader::REQUEST.read_json::<ServiceBody>(text.as_bytes());
    let Ok(node) = syntax::parse_any(&text) else { return false };
    let ignored = &mut Ignored::default();
    read::<Token>(&node, drop);
    read::<AuthMethod>(&node, drop);
    read::<PreparedQuery>(&node, drop);
    read::<CheckBody>(&node, |check| drop(check.convert(ignored)));
    read::<ServiceBody>(&node, |service| drop(service.for_catalog(ignored)));
    read::<RegisterBody>(&node, |body| drop(body.convert(ignored)));
    check_config_entry(&node);
    true
}

/// Passes on what each reader makes of a value. The list of all errors misses no refusal. It may have more:
/// it also names the fields that a lenient reader ignores.
fn read<T: DeserializeOwned>(node: &Node, mut convert: impl FnMut(T)) {
    for reader in [Reader::LENIENT, Reader::REQUEST, Reader::STRICT, Reader::FILE, Reader::FILE.weak()] {
        let (value, errors) = reader.read_all::<T>(node);
        assert!(reader.read::<T>(node).is_ok() || !errors.is_empty());
        assert!(errors.iter().all(|error| !error.in_file().is_empty()));
        if let Some((value, _)) = value {
            convert(value);
        }
    }
}

/// Clients write back the entries that they have read.
fn check_config_entry(node: &Node) {
    let Ok(entry) = config_entry::decode(node.to_value().to_string().as_bytes()) else { return };
    config_entry::ignored_fields(&entry);
    let again = config_entry::decode(config_entry::encode(&entry).as_bytes()).unwrap();
    assert_eq!((again.key(), again.part, again.intentions), (entry.key(), entry.part, entry.intentions));
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let bodies = [
        r#"{"Node": "n", "Address": "h", "Service": {"Service": "a", "Port": 80, "Weights": {"Passing": 2}}, "Checks": [{"Name": "c"}]}"#,
        r#"{"Name": "a", "Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "b", "Upstreams": [{"DestinationName": "c", "LocalBindPort": 1}]}}"#,
        r#"{"Name": "c", "HTTP": "http://h/", "Interval": "1s", "Header": {"a": ["b"]}}"#,
        r#"{"Name": "q", "Service": {"Service": "a", "Failover": {"NearestN": 1}}, "DNS": {"TTL": "1s"}}"#,
        r#"{"Description": "t", "Policies": [{"Name": "p"}], "ExpirationTTL": "1h"}"#,
        r#"{"Kind": "service-splitter", "Name": "a", "Splits": [{"Weight": 99.5, "ServiceSubset": "v1"}, {"Weight": 0.5}]}"#,
        r#"{"Kind": "service-intentions", "Name": "a", "Sources": [{"Name": "b", "Permissions": [{"Action": "allow", "HTTP": {"PathRegex": "/a+"}}]}]}"#,
    ];
    let utf16 = format!("\u{feff}{}", bodies[0]).encode_utf16().flat_map(u16::to_le_bytes).collect();
    let manual = ["hcl", "json"].map(|language| seeds::code_blocks(language, "docs", ".md")).concat();
    [bodies.map(Vec::from).into(), vec![utf16], manual].concat()
}
