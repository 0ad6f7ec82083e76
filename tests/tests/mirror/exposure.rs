//! Keys that need a credential in a real Consul, and none in Spine.

use std::net::SocketAddr;

use serde_json::json;
use spine_core::access::ANONYMOUS;
use spine_tests::{
    http,
    mirror::{Operator, put},
    server::REFUSED,
    spine_process::SpineProcess,
};

use super::{await_key, safeguards::consul, server};

const ROOT: &str = "secret-of-the-root";

fn give_to_everybody(server: SocketAddr, root: &str, rules: &str) {
    put(
        server,
        &format!("/v1/acl/policy?token={root}"),
        &json!({"Name": "everybody", "Rules": rules}).to_string(),
    );
    put(
        server,
        &format!("/v1/acl/token/{ANONYMOUS}?token={root}"),
        r#"{"Policies": [{"Name": "everybody"}]}"#,
    );
}

#[test]
fn a_protected_registry_is_copied_into_an_open_one_only_on_purpose() {
    let place = tempfile::tempdir().unwrap();
    let ((_consul, old), new) = (consul(place.path(), ROOT), server(place.path(), "new"));
    put(old, &format!("/v1/kv/pay/password?token={ROOT}"), "hunter2");
    let operator = Operator { spine: new.grpc, old: format!("consul {old} CONSUL_HTTP_TOKEN={ROOT}") };
    for words in ["mirror import OLD", "mirror OLD", "mirror OLD --prefix pay/"] {
        operator.sees(words, REFUSED, "add --public");
    }
    operator.sees("mirror import OLD --dry-run", 1, "the import would be refused");
    operator.sees("mirror status", 3, "no registry is mirrored");
    let _mirror = operator.start_mirror(&place.path().join("mirror"), "--public");
    await_key(&new, "pay/password", Some("hunter2"));
}

#[test]
fn a_single_protected_key_is_not_published() {
    let place = tempfile::tempdir().unwrap();
    let ((_consul, old), new) = (consul(place.path(), ROOT), SpineProcess::governed());
    let new_root = new.bootstrap();
    give_to_everybody(
        old,
        ROOT,
        r#"key_prefix "shown/" { policy = "read" } key "shown/secret" { policy = "deny" }"#,
    );
    give_to_everybody(new.http_addr(), new_root, r#"key_prefix "shown/" { policy = "read" }"#);
    // So many keys are first checked together.
    let keys =
        (0..40).map(|number| format!("shown/{number}")).chain(["hidden".into(), "shown/secret".into()]);
    for key in keys {
        put(old, &format!("/v1/kv/{key}?token={ROOT}"), "1");
    }
    let words = format!("consul {old} CONSUL_HTTP_TOKEN={ROOT} SPINE_TOKEN={new_root}");
    let operator = Operator { spine: new.grpc_addr(), old: words };
    let _mirror = operator.start_mirror(&place.path().join("mirror"), "");
    let as_root = |words: &str| format!("{words} SPINE_TOKEN={new_root}");
    operator.awaits(&as_root("mirror status"), "1 can't be copied, such as \"shown/secret\"");
    let has = |key| http::is_ok(&new.url(&format!("/v1/kv/{key}?token={new_root}")));
    assert_eq!(["hidden", "shown/39", "shown/secret"].map(has), [true, true, false]);
    operator.sees(&as_root("mirror cutover shown/"), REFUSED, "Spine would show it to everybody");
}
