use serde_json::{Value, json};

use super::*;
use crate::Reader;

fn ignored_by_agent(body: &Value) -> String {
    let (body, mut ignored) = Reader::REQUEST.read_json::<ServiceBody>(body.to_string().as_bytes()).unwrap();
    body.for_agent(&mut ignored).unwrap();
    ignored.to_string()
}

fn ignored_by_catalog(body: &Value) -> String {
    let (body, mut ignored) = Reader::REQUEST.read_json::<RegisterBody>(body.to_string().as_bytes()).unwrap();
    body.convert(&mut ignored).unwrap();
    ignored.to_string()
}

/// Each field of a check, set alone beside each kind, is refused, is reported, or changes the result.
#[test]
fn no_field_of_a_check_is_dropped_silently() {
    let kinds = [
        json!({"TTL": "9s"}),
        json!({"HTTP": "http://a/", "Interval": "9s"}),
        json!({"TCP": "a:1", "Interval": "9s"}),
        json!({"GRPC": "a:1/b", "Interval": "9s"}),
        json!({"AliasService": "b"}),
    ];
    let values = [json!("warning"), json!("7s"), json!(7), json!(true), json!(["a"]), json!({"A": ["b"]})];
    let convert = |body: &Value| {
        let (body, mut ignored) = Reader::REQUEST.read_json::<CheckBody>(body.to_string().as_bytes()).ok()?;
        Some((body.convert(&mut ignored).ok()?, ignored.to_string()))
    };
    let mut accepted = 0;
    for mut kind in kinds {
        kind["Name"] = "c".into();
        let (plain, _) = convert(&kind).unwrap();
        for (name, value) in CheckBody::FIELDS.iter().flat_map(|name| values.iter().map(move |it| (name, it)))
        {
            let mut body = kind.clone();
            body[name] = value.clone();
            let Some((check, ignored)) = convert(&body) else { continue };
            // An alias replaces any other kind, whose fields are then reported.
            if check.0.kind.as_str() == plain.0.kind.as_str() {
                assert_eq!(ignored, if check == plain { *name } else { "" }, "{body}");
            }
            let written = serde_json::to_value(CheckBody::of(&check.0, &check.1)).unwrap();
            assert_eq!(convert(&written), Some((check, String::new())), "{body}");
            accepted += 1;
        }
    }
    assert!(accepted > 150, "{accepted}");
}

#[test]
fn fields_without_effect_are_named_by_their_paths() {
    let tcp = json!({"TCP": "a:1", "Interval": "9s", "Method": "GET"});
    let body = json!({
        "Name": "a", "Token": "b", "Check": tcp, "Checks": [{"TTL": "9s", "ServiceID": "other"}],
        "Connect": {"SidecarService": {"Checks": [tcp], "Proxy": {"MeshGateway": {"Mode": "local"}}}}
    });
    let expected = "Connect.SidecarService.Proxy.MeshGateway, Token, Connect.SidecarService.Checks[0].Method, \
                    Check.Method, Checks[0].ServiceID";
    assert_eq!(ignored_by_agent(&body), expected);
    let body = json!({
        "Node": "n", "Service": {"Service": "a", "Name": "b"},
        "Check": {"Name": "c", "Definition": {"SessionName": "s", "Args": ["x"], "TCP": "a:1"}}
    });
    assert_eq!(
        ignored_by_catalog(&body),
        "Check.Definition.SessionName, Service.Name, Check.Definition.Args"
    );
}

#[test]
fn a_response_that_is_written_back_has_no_ignored_field() {
    let service = json!({
        "ID": "a", "Name": "a", "Service": "a", "Datacenter": "dc1", "ContentHash": "1f", "PeerName": "",
        "Proxy": {"Mode": "", "MeshGateway": {}, "Expose": {}, "Config": []}, "Connect": {"SidecarService": []},
        "Check": {"OutputMaxSize": 4096}, "CreateIndex": 3, "ModifyIndex": 4, "Namespace": "default"
    });
    assert_eq!(ignored_by_agent(&service), "");
    let check = json!({
        "Node": "n", "CheckID": "c", "ServiceName": "a", "ServiceTags": ["b"], "Type": "http", "Interval": "9s",
        "ExposedPort": 0, "Definition": {"HTTP": "http://a/", "Timeout": "0s", "Header": null}, "CreateIndex": 3
    });
    assert_eq!(ignored_by_catalog(&json!({"Node": "n", "Service": service, "Checks": [check]})), "");
}
