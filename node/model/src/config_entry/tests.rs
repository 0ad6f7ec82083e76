use serde_json::json;

use super::*;
use crate::syntax::{self, Node};

fn entry(kind: &str, mut fields: Value) -> Result<ConfigEntry, Error> {
    (fields["Kind"], fields["Name"]) = (kind.into(), "web".into());
    decode(fields.to_string().as_bytes())
}

fn stored(kind: &str, written: Value) -> Value {
    fields(&entry(kind, written).unwrap()).into()
}

#[test]
fn names_get_consuls_spelling_and_the_authors_keys_stay() {
    let written = json!({
        "connect_timeout": 1_000_000_000, "META": {"only_passing": "a"},
        "subsets": {"interval": {"only_passing": false, "Filter": null}}
    });
    let expected = json!({
        "ConnectTimeout": "1s", "Meta": {"only_passing": "a"}, "Subsets": {"interval": {"OnlyPassing": false}}
    });
    assert_eq!(stored("service-resolver", written), expected);
    assert_eq!(stored("mesh", json!({"a_B": [{"enabled": 0}]})), json!({"a_B": [{"Enabled": false}]}));
}

/// The results for routers, splitters, resolvers and `Expose` are those of Consul 1.7.3.
#[test]
fn weak_values_get_the_types_of_their_fields() {
    for (kind, weak, exact) in [
        (
            "service-splitter",
            json!({"Splits": [{"Weight": "99.5", "Service": "5"}, {"Weight": "5e-1"}]}),
            json!({"Splits": [{"Weight": 99.5, "Service": "5"}, {"Weight": 0.5}]}),
        ),
        (
            "service-router",
            json!({"Routes": {
                "Match": [{"HTTP": {"Methods": "GET", "Header": {"Name": "x", "Present": "True", "Invert": 1}}}],
                "Destination": {"NumRetries": "3", "RetryOnStatusCodes": "503", "RetryOnConnectFailure": ""}
            }}),
            json!({"Routes": [{
                "Match": {"HTTP": {"Methods": ["GET"], "Header": [{"Name": "x", "Present": true, "Invert": true}]}},
                "Destination": {"NumRetries": 3, "RetryOnStatusCodes": [503], "RetryOnConnectFailure": false}
            }]}),
        ),
        (
            "service-router",
            json!({"Routes": [{"Match": [], "Destination": {"NumRetries": "0x10", "RetryOnStatusCodes": [504.0]}}]}),
            json!({"Routes": [{"Match": {}, "Destination": {"NumRetries": 16, "RetryOnStatusCodes": [504]}}]}),
        ),
        (
            "service-resolver",
            json!({"DefaultSubset": "1", "Subsets": [{"1": [{"OnlyPassing": "t"}]}], "Failover": {"*": {"Datacenters": "b"}}}),
            json!({"DefaultSubset": "1", "Subsets": {"1": {"OnlyPassing": true}}, "Failover": {"*": {"Datacenters": ["b"]}}}),
        ),
        (
            "service-defaults",
            json!({"Expose": {"Checks": "true", "Paths": {"ListenerPort": "21500"}}}),
            json!({"Expose": {"Checks": true, "Paths": [{"ListenerPort": 21500}]}}),
        ),
        (
            "proxy-defaults",
            json!({"Config": [{"a": "1"}, {"b": [2]}], "Meta": {"a": "1"}}),
            json!({"Config": {"a": "1", "b": [2]}, "Meta": {"a": "1"}}),
        ),
        (
            "api-gateway",
            json!({"Locations": {"Header": {"Forward": 1}}, "VerifyClaims": {"Path": "a"}}),
            json!({"Locations": [{"Header": {"Forward": true}}], "VerifyClaims": [{"Path": ["a"]}]}),
        ),
    ] {
        assert_eq!(stored(kind, weak), exact);
        assert_eq!(stored(kind, exact.clone()), exact);
    }
}

#[test]
fn a_value_that_would_change_its_meaning_is_refused() {
    for destination in [
        json!({"NumRetries": 3.5}),
        json!({"NumRetries": "-1"}),
        json!({"NumRetries": "three"}),
        json!({"RetryOnConnectFailure": "yes"}),
        json!(""),
    ] {
        let error = entry("service-router", json!({"Routes": [{"Destination": destination}]})).unwrap_err();
        assert!(error.to_string().starts_with("Routes[0].Destination"), "{error}");
    }
}

#[test]
fn a_split_that_proxies_could_not_read_is_refused() {
    assert!(entry("service-splitter", json!({"Splits": [[100]]})).is_err());
    assert!(entry("service-splitter", json!({"Splits": [["", "", {"Set": {"a": "b"}}, {}, 100]]})).is_err());
}

#[test]
fn a_list_in_place_of_an_object_or_a_protocol_is_refused() {
    let provider = |remote| entry("jwt-provider", json!({"JSONWebKeySet": {"Remote": remote}}));
    assert!(provider(json!({"URI": "https://idp/keys"})).is_ok());
    assert!(provider(json!(["https://user:secret@idp/keys"])).is_err());
    let cluster = json!({"TLSCertificates": {"TrustedCA": ["/ca.pem"]}});
    assert!(provider(json!({"URI": "https://idp/keys", "JWKSCluster": cluster})).is_err());

    let defaults = |protocol| entry("proxy-defaults", json!({"Config": {"protocol": protocol}}));
    assert!(defaults(json!("http")).is_ok());
    assert!(defaults(json!(["http"])).is_err());
    assert!(entry("proxy-defaults", json!({"Config": "http"})).is_err());
    assert!(entry("proxy-defaults", json!({"Config": null})).is_ok());
}

#[test]
fn nothing_becomes_a_text() {
    for value in [json!(true), json!(1.1), json!(7)] {
        let http = json!({"Header": [{"Name": "x-debug", "Exact": value}]});
        let source = json!({"Name": "a", "Permissions": [{"Action": "deny", "HTTP": http}]});
        for (kind, written) in [
            ("service-intentions", json!({"Sources": [source]})),
            ("service-router", json!({"Routes": [{"Match": {"HTTP": http}}]})),
            ("service-resolver", json!({"DefaultSubset": value})),
            ("service-defaults", json!({"Meta": {"version": value}})),
        ] {
            let error = entry(kind, written).unwrap_err().to_string();
            assert!(error.ends_with(NOT_A_TEXT), "{error}");
        }
        // Release 0.5.0 stores these as they are.
        let source = json!({"Name": "a", "Action": "deny", "Description": value, "LegacyMeta": {"v": value}});
        let kept = stored("service-intentions", json!({"Sources": [source]}));
        let source = &kept["Sources"][0];
        assert_eq!([&source["LegacyMeta"]["v"], &source["Description"]], [&value; 2]);
    }
}

#[test]
fn an_error_about_a_type_has_no_value() {
    let destination = json!({"RequestHeaders": {"Set": "Authorization: \"a\", expected secret"}});
    let error = entry("service-router", json!({"Routes": [{"Destination": destination}]})).unwrap_err();
    assert!(error.to_string().ends_with(": invalid type: string, expected a map"), "{error}");
}

#[test]
fn repeated_blocks_are_a_list_or_one_object() {
    let text = "routes {}\nRoutes { match { http { header { name = \"a\" } } } }\n\
        subsets \"routes\" { filter = \"b\" }\nsubsets \"meta\" {}\nlocations { header { name = \"c\" } }";
    let Node::Object(block) = syntax::parse_any(text).unwrap() else { panic!("a file is an object") };
    let expected = json!({
        "Routes": [{}, {"Match": {"HTTP": {"Header": [{"Name": "a"}]}}}],
        "Subsets": {"routes": {"Filter": "b"}, "meta": {}}, "Locations": [{"Header": {"Name": "c"}}]
    });
    assert_eq!(Value::from(fields_of_block(&block)), expected);
}

#[test]
fn fields_without_effect_are_named() {
    let listeners =
        json!([{"Port": 1, "TLS": {"SDS": {"ClusterName": "a"}}, "Services": [{"Name": "a", "Weight": 1}]}]);
    for (kind, written, expected) in [
        // Go's client sends such fields unasked.
        (
            "service-defaults",
            json!({"Mode": "", "Expose": {}, "Namespace": "default", "Meta": {"a": "b"}}),
            "",
        ),
        ("service-defaults", json!({"Protocol": "http", "Namespace": "team"}), "Namespace"),
        ("proxy-defaults", json!({"Config": {"protocol": "http", "Protocol": "grpc"}}), "Config.Protocol"),
        ("service-intentions", json!({"Sources": [{"Name": "a", "Action": "deny", "LegacyID": "b"}]}), ""),
        ("terminating-gateway", json!({"Services": [{"Name": "a"}], "Meta": {"a": "b"}}), "Services"),
        (
            "ingress-gateway",
            json!({"Listeners": listeners}),
            "Listeners[0].TLS.SDS, Listeners[0].Services[0].Weight",
        ),
    ] {
        assert_eq!(ignored_fields(&entry(kind, written).unwrap()).to_string(), expected);
    }
}

#[test]
fn editing_keeps_unknown_fields_and_those_of_another_type() {
    fn written_back<T: Editable>(text: &Value) {
        let mut again: Fields = serde_json::from_str(&T::parse(&text.to_string()).encode("web")).unwrap();
        assert_eq!(
            (again.remove("Kind"), again.remove("Name")),
            (Some(T::KIND.as_str().into()), Some("web".into()))
        );
        assert_eq!(Value::from(again), *text);
    }
    written_back::<Intentions>(
        &json!({"Meta": {"a": "1"}, "Sources": [{"Name": "a", "Description": ["b"], "LegacyID": "c"}]}),
    );
    written_back::<Splitter>(
        &json!({"Splits": [{"Weight": 0, "RequestHeaders": {"Set": {"a": ""}, "Mode": "b"}}]}),
    );
    written_back::<Resolver>(&json!({
        "ConnectTimeout": "0s", "DefaultSubset": "", "Subsets": {"a": {"OnlyPassing": false}},
        "LoadBalancer": {"HashPolicies": [{"CookieConfig": {"TTL": "long"}}], "RingHashConfig": {"MinimumRingSize": 7}}
    }));
    written_back::<ServiceDefaults>(
        &json!({"MaxInboundConnections": 0, "UpstreamConfig": {"Defaults": {"Peer": "a"}}}),
    );
}

#[test]
fn a_value_of_another_type_in_a_stored_entry_leaves_the_settings_beside_it_in_effect() {
    let with_text = |kind, text: Value| {
        let mut entry = ConfigEntry::default();
        (entry.kind, entry.text) = (kind, text.to_string().into());
        entry
    };
    let text = json!({"Failover": {"*": {"Targets": 7}}, "LoadBalancer": {"Policy": "random"}});
    assert_eq!(Resolver::of(&with_text(ConfigKind::ServiceResolver, text)).load_balancer.policy, "random");

    let text = json!({"Meta": {"a": "1"}, "Splits": [{"Weight": 100, "RequestHeaders": {"Remove": ["a"]}}]});
    let splitter = Splitter::of(&entry("service-splitter", text).unwrap());
    assert_eq!(splitter.splits[0].request_headers.as_ref().unwrap().remove, ["a"]);

    // Without its path, the permission of b would allow every request.
    let source = |name, path: Value| {
        let permission = json!({"Action": "allow", "HTTP": {"PathExact": path, "Methods": ["GET"]}});
        json!({"Name": name, "Description": 7, "Permissions": [permission]})
    };
    let text = json!({"Sources": [source("A", json!("/")), source("b", json!(7))]});
    let readable = permissions::by_source(&with_text(ConfigKind::ServiceIntentions, text));
    assert_eq!(readable.into_keys().collect::<Vec<_>>(), ["a"]);
}
