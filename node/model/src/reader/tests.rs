use std::collections::BTreeMap;

use serde_json::json;

use super::*;
use crate::{duration::GoDuration, limits};

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Outer {
    #[serde(rename = "ServiceID")]
    service_id: String,
    port: u16,
    enabled: bool,
    tags: Vec<String>,
    meta: BTreeMap<String, String>,
    config: Value,
    first: Inner,
    list: Vec<Inner>,
    any: OneOrMany<Inner>,
    named: BTreeMap<String, Inner>,
    content_hash: Unread,
    mode: NoEffect,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Inner {
    max_wait: GoDuration,
    weight: u8,
}

fn read(reader: Reader, value: &Value) -> Result<(Outer, String), String> {
    let read = reader.read_json(value.to_string().as_bytes());
    read.map(|(outer, ignored)| (outer, ignored.to_string())).map_err(|error| error.to_string())
}

fn file(text: &str) -> (Option<Outer>, Vec<String>) {
    let (outer, errors) = Reader::FILE.read_all(&syntax::parse_any(text).unwrap());
    (outer.map(|(outer, _)| outer), errors.iter().map(Error::in_file).collect())
}

#[test]
fn declared_names_match_in_any_spelling_and_the_authors_keys_stay() {
    let body = json!({
        "service_id": "a", "PORT": 1, "Tags": null, "meta": {"My_Key": "b"}, "config": {"a_B": [null]},
        "named": {"Lan_4": {"WEIGHT": 2}}, "Any": {"weight": 3}
    });
    for reader in [Reader::LENIENT, Reader::REQUEST, Reader::STRICT, Reader::FILE] {
        let (outer, ignored) = read(reader, &body).unwrap();
        assert_eq!((&*outer.service_id, outer.port, &*outer.meta["My_Key"], &*ignored), ("a", 1, "b", ""));
        assert_eq!((outer.named["Lan_4"].weight, outer.any[0].weight), (2, 3));
        assert_eq!(outer.config, json!({"a_B": [null]}));
    }
    assert!(Reader::LENIENT.read_json::<Outer>("\u{feff}{}".as_bytes()).is_ok());
}

#[test]
fn unknown_fields_are_reported_or_refused() {
    let body =
        json!({"Prot": 1, "List": [{}, {"wieght": 1}], "Any": {"X": 1}, "Namespace": "team", "mode": 1});
    assert_eq!(read(Reader::LENIENT, &body).unwrap().1, "Namespace, Prot, Any.X, List[1].wieght, mode");
    for (body, error) in [
        (json!({"Prot": 0}), r#"unknown field "Prot" (did you mean Port?)"#),
        (json!({"First": {"x": 1}}), r#"unknown field "First.x" (known are MaxWait, Weight)"#),
        (json!({"Port": 1, "port": 1}), "the field Port is there twice"),
    ] {
        assert_eq!(read(Reader::STRICT, &body).unwrap_err(), error);
    }
    let error = read(Reader::REQUEST, &json!({"List": [{}, {"wieght": 1}]})).unwrap_err();
    assert_eq!(error, r#"unknown field "List[1].wieght" (did you mean Weight?)"#);
}

#[test]
fn fields_that_clients_send_unasked_are_not_reported() {
    let body = json!({
        "A": "", "B": {"C": [0, false]}, "ModifyIndex": 7, "ContentHash": "1f", "Partition": "default", "First": []
    });
    assert_eq!(read(Reader::REQUEST, &body), Ok((Outer::default(), String::new())));
}

#[test]
fn a_report_is_bounded_and_hides_names_that_may_be_values() {
    let many: Value = (0..limits::IGNORED_FIELDS_MAX + 2).map(|n| ("a".repeat(n + 1), 1)).collect();
    assert!(read(Reader::LENIENT, &many).unwrap().1.ends_with("a, and 2 more"));
    let long = json!({"a_".repeat(limits::SHOWN_PATH_CHARS_MAX): 1});
    assert_eq!(read(Reader::LENIENT, &long).unwrap().1.len(), limits::SHOWN_PATH_CHARS_MAX);
    let odd = json!({"5ec2e7aa-1111-2222-3333-444455556666": 1, "a\nb": 1});
    assert_eq!(read(Reader::LENIENT, &odd).unwrap().1, "..., ...");
}

#[test]
fn an_error_names_the_field_as_written_and_can_leave_the_value_out() {
    for (body, place, value) in [
        (r#"{"Port":"80"}"#, "Port: invalid type: string \"...\", expected u16", "80"),
        (r#"{"port":65536}"#, "port: invalid value: integer `...`, expected u16", "65536"),
        (r#"{"list":[{},{"Max_wait":"5"}]}"#, "list[1].Max_wait: time: invalid duration \"...\"", "5"),
        (r#"{"Meta":{"a_B":null}}"#, "Meta.a_B: invalid type: null, expected a string", ""),
        (r#"{"List":{}}"#, "List: invalid type: map, expected a sequence", ""),
        ("[]", "the body is not a JSON object", ""),
    ] {
        let error = Reader::LENIENT.read_json::<Outer>(body.as_bytes()).unwrap_err();
        assert_eq!((error.without_value(), error.to_string()), (place.into(), place.replace("...", value)));
    }
    assert!(Reader::LENIENT.read_json::<Outer>("[".repeat(100_000).as_bytes()).is_err());
}

#[test]
fn a_file_joins_repeated_keys() {
    let (outer, errors) = file(
        "port = 1\nport = 2\ntags = [\"a\"]\nTags = [\"b\"]\nlist { weight = 1 }\nlist = [{ weight = 2 }]\n\
         first { weight = 3 }\nfirst = [{ max_wait = 4 }]\nnamed \"a\" { weight = 5 }\nnamed \"b\" {}\n\
         config { a = [1] }\nconfig { a = [2] }",
    );
    let expected = json!({
        "Port": 2, "Tags": ["a", "b"], "List": [{"Weight": 1}, {"Weight": 2}], "Config": {"a": [1, 2]},
        "First": {"Weight": 3, "MaxWait": 4}, "Named": {"a": {"Weight": 5}, "b": {}}
    });
    assert_eq!((outer.unwrap(), errors), (read(Reader::STRICT, &expected).unwrap().0, vec![]));
}

#[test]
fn a_file_is_read_without_its_wrong_fields() {
    let (outer, errors) = file(
        "port = \"x\"\nfirst {\n max_wiat = 1\n weight = 2\n}\ntags = \"a\"\ntags = [\"b\"]\nlist = [3]\nServiceDI = 1",
    );
    assert_eq!(outer.unwrap().first.weight, 2);
    let expected = [
        "line 1: port: invalid type: string \"...\", expected u16",
        "line 3: unknown key `max_wiat`; the nearest known key is `max_wait`",
        "line 8: list[0]: invalid type: integer `...`, expected a block or a list of blocks",
        "line 9: unknown key `ServiceDI`; the nearest known key is `ServiceID`",
    ];
    assert_eq!(errors, expected);
    let (outer, errors) = file(&"list { weight = -1 }\n".repeat(limits::WRONG_VALUES_MAX + 1));
    assert_eq!((outer, errors.len()), (None, limits::WRONG_VALUES_MAX));
}

#[test]
fn a_file_is_told_that_a_text_needs_quotes() {
    assert_eq!(file("service_id = true").1, ["line 1: `service_id` must be a text in quotes"]);
}

#[test]
fn weak_values_are_converted_only_on_request() {
    let weak =
        json!({"ServiceID": "7", "Port": "3", "Enabled": "True", "Tags": "a", "First": [{"Weight": true}]});
    let exact = json!({"ServiceID": "7", "Port": 3, "Enabled": true, "Tags": ["a"], "First": {"Weight": 1}});
    assert_eq!(read(Reader::LENIENT.weak(), &weak), read(Reader::LENIENT, &exact));
    assert!(read(Reader::LENIENT, &weak).is_err());
    assert!(read(Reader::LENIENT.weak(), &json!({"Port": "three"})).is_err());
}
