//! A field of a config entry is reported as ignored exactly if proxies get the same without it.

use serde_json::{Value, json};
use spine_model::config_entry;
use spine_xds::ResourceType::{Cluster, Endpoints, Listener, Routes};

use crate::{
    client::{ClientSettings, FakeClient},
    server::{TestServer, gateway, sidecar_of},
};

/// Entries in which no value is a default. Each is stored in turn, and stays.
fn entries() -> Vec<Value> {
    let headers = json!({"Add": {"a": "1"}, "Set": {"b": "2"}, "Remove": ["c"]});
    let breaker = json!({
        "MaxFailures": 7, "Interval": "7s", "BaseEjectionTime": "8s", "MaxEjectionPercent": 9, "EnforcingConsecutive5xx": 10
    });
    vec![
        json!({
            "Kind": "proxy-defaults", "Name": "global", "Mode": "transparent", "MutualTLSMode": "permissive",
            "Config": {"protocol": "http", "local_idle_timeout_ms": 7, "bind_address": "10.9.9.9"},
            "MeshGateway": {"Mode": "local"}, "AccessLogs": {"Enabled": true}, "FailoverPolicy": {"Mode": "sequential"}
        }),
        json!({
            "Kind": "service-defaults", "Name": "web", "Protocol": "http2", "MaxInboundConnections": 7,
            "LocalConnectTimeoutMs": 8, "LocalRequestTimeoutMs": 9, "ExternalSNI": "a", "MaxRequestHeadersKB": 96,
            "BalanceInboundConnections": "exact_balance", "Expose": {"Checks": true},
            "TransparentProxy": {"DialedDirectly": true},
            "RateLimits": {"InstanceLevel": {"RequestsPerSecond": 7}},
            "UpstreamConfig": {
                "Defaults": {"PassiveHealthCheck": breaker, "BalanceOutboundConnections": "exact_balance"},
                "Overrides": [{
                    "Name": "api", "Protocol": "http2", "ConnectTimeoutMs": 7, "Peer": "a", "MeshGateway": {"Mode": "local"},
                    "Limits": {"MaxConnections": 7, "MaxPendingRequests": 8, "MaxConcurrentRequests": 9}
                }]
            }
        }),
        json!({
            "Kind": "service-resolver", "Name": "api", "DefaultSubset": "v1", "ConnectTimeout": "7s", "RequestTimeout": "8s",
            "Subsets": {"v1": {"Filter": "v1 in Service.Tags"}, "v2": {}},
            "PrioritizeByLocality": {"Mode": "failover"},
            "LoadBalancer": {
                "Policy": "ring_hash", "RingHashConfig": {"MinimumRingSize": 7},
                "HashPolicies": [{"Field": "cookie", "FieldValue": "a", "CookieConfig": {"Session": true}, "Terminal": true}]
            }
        }),
        json!({
            "Kind": "service-splitter", "Name": "api",
            "Splits": [{"Weight": 100, "ServiceSubset": "v2", "Namespace": "a", "RequestHeaders": headers, "ResponseHeaders": headers}]
        }),
        json!({"Kind": "service-router", "Name": "api", "Routes": [{
            "Match": {"HTTP": {
                "PathPrefix": "/a", "CaseInsensitive": true, "Methods": ["GET"],
                "Header": [{"Name": "a", "Exact": "b", "Invert": true}],
                "QueryParam": [{"Name": "a", "Present": true, "Invert": true}]
            }},
            "Destination": {
                "ServiceSubset": "v1", "Partition": "a", "PrefixRewrite": "/b", "RequestTimeout": "9s", "IdleTimeout": "10s",
                "NumRetries": 7, "RetryOn": ["unavailable"], "RetryOnStatusCodes": [507], "RequestHeaders": headers
            }
        }]}),
        json!({
            "Kind": "mesh", "Name": "mesh", "TransparentProxy": {"MeshDestinationsOnly": true},
            "TLS": {
                "Incoming": {"TLSMinVersion": "TLSv1_1", "TLSMaxVersion": "TLSv1_2"},
                "Outgoing": {"CipherSuites": ["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]}
            },
            "HTTP": {"SanitizeXForwardedClientCert": true, "Incoming": {"RequestNormalization": {
                "InsecureDisablePathNormalization": true, "MergeSlashes": true,
                "PathWithEscapedSlashesAction": "REJECT_REQUEST", "HeadersWithUnderscoresAction": "DROP_HEADER"
            }}}
        }),
        json!({
            "Kind": "jwt-provider", "Name": "login", "Issuer": "a", "Audiences": ["b"], "ClockSkewSeconds": 7,
            "JSONWebKeySet": {"Remote": {
                "URI": "https://login.example/keys", "CacheDuration": "7s", "RequestTimeoutMs": 7,
                "JWKSCluster": {"ConnectTimeout": "7s", "TLSCertificates": {"TrustedCA": {"Filename": "/ca.pem"}}}
            }}
        }),
    ]
}

#[test]
fn a_field_is_reported_exactly_if_it_changes_nothing_for_proxies() {
    let server = TestServer::new();
    server.register("web-1", &["api"]);
    server.register("api-1", &[]);
    server.register("api-2", &[]);
    let route = json!({"Name": "api", "JWT": {"Providers": [{"Name": "login"}]}});
    let open = json!({"Name": "api", "PathPrefix": "/open"});
    let listener = json!({"Port": 80, "Protocol": "http", "Services": [route, open]});
    server.configure(&json!({"Kind": "ingress-gateway", "Name": "front", "Listeners": [listener]})).unwrap();
    let mut wrong = Vec::new();
    for entry in entries() {
        let ignored =
            config_entry::ignored_fields(&config_entry::decode(entry.to_string().as_bytes()).unwrap());
        let as_pointer = |path: String| format!("/{path}/").replace(['.', '['], "/").replace(']', "");
        let ignored: Vec<_> =
            ignored.fields().iter().map(|field| as_pointer(field.path.to_string())).collect();
        let with_all = served(&server, &entry).unwrap();
        for pointer in pointers(String::new(), &entry).iter().filter(|pointer| *pointer != "/Name") {
            let mut without = entry.clone();
            let (parent, name) = pointer.rsplit_once('/').unwrap();
            without.pointer_mut(parent).unwrap().as_object_mut().unwrap().remove(name);
            let is_reported = ignored.iter().any(|field| format!("{pointer}/").starts_with(field));
            if is_reported != served(&server, &without).is_ok_and(|served| served == with_all) {
                wrong.push(format!("{}{pointer} is reported: {is_reported}", entry["Kind"]));
            }
        }
        server.configure(&entry).unwrap();
    }
    assert_eq!(wrong, Vec::<String>::new());
}

/// Stores an entry, and returns what two sidecars and a gateway get then.
fn served(server: &TestServer, entry: &Value) -> Result<Vec<Value>, String> {
    server.configure(entry)?;
    let mut all = Vec::new();
    for identity in [sidecar_of("web-1"), sidecar_of("api-1"), gateway("front")] {
        let mut client = FakeClient::connect(server, ClientSettings::new(identity, true));
        client.catch_up(server);
        all.extend([Cluster, Endpoints, Listener, Routes].map(|kind| json!(client.resources(kind))));
    }
    Ok(all)
}

/// JSON pointers of all plain values and lists of them.
fn pointers(pointer: String, value: &Value) -> Vec<String> {
    match value {
        Value::Object(fields) => {
            fields.iter().flat_map(|(name, it)| pointers(format!("{pointer}/{name}"), it)).collect()
        }
        Value::Array(list) if list[0].is_object() => {
            list.iter().enumerate().flat_map(|(at, it)| pointers(format!("{pointer}/{at}"), it)).collect()
        }
        _ => vec![pointer],
    }
}
