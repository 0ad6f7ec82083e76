//! Rules of the HTTP API that client libraries hide, as curl shows them.

use std::process::Command;

use spine_tests::{compat, spine_process::SpineProcess};

/// Sends a request. The head and the body of the response must contain all `expected` texts.
#[track_caller]
fn assert_response(server: &SpineProcess, path: &str, options: &[&str], expected: &[&str]) {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--include", "--noproxy", "*"]);
    let response = compat::output(curl.args(options).arg(server.url(path)));
    for text in expected {
        assert!(response.contains(text), "{path}: no {text:?} in\n{response}");
    }
}

#[test]
fn replies_have_a_length_and_keep_the_connection() {
    let server = SpineProcess::dev();
    let options = ["--write-out", "%{http_code}: %{num_connects} new, %header{content-length} bytes\n"];
    let expected = ["404: 1 new, 0 bytes", "200: 0 new, 7 bytes"];
    assert_response(&server, "/v1/{kv/absent,catalog/datacenters}", &options, &expected);
}

#[test]
fn wrong_requests_get_their_status() {
    let server = SpineProcess::dev();
    let allow = "allow: OPTIONS,GET,PUT,DELETE";
    for (method, path, status, text) in [
        ("OPTIONS", "/v1/kv/a", 200, allow),
        ("POST", "/v1/kv/a", 405, allow),
        ("GET", "/v1/txn", 405, "method GET not allowed"),
        ("GET", "/v1/nothing", 404, r#"Invalid URL path "/v1/nothing""#),
        ("GET", "/v1/kv/a?index=x", 400, "Invalid index"),
        ("GET", "/v1/acl/tokens", 401, "ACL support disabled"),
        ("GET", "/v1/kv/a?dc=other", 500, "No path to datacenter"),
    ] {
        assert_response(&server, path, &["--request", method], &[&format!("HTTP/1.1 {status}"), text]);
    }
}

#[test]
fn reads_have_consuls_headers() {
    let server = SpineProcess::dev();
    let value = "<b>long</b>".repeat(500);
    server.put("/v1/kv/a", &value);
    for (path, header) in [
        ("/v1/kv/a", "x-consul-effective-consistency: consistent"),
        ("/v1/kv/a?stale", "x-consul-effective-consistency: stale"),
        ("/v1/kv/a?raw", "x-content-type-options: nosniff"),
        ("/v1/kv/a?raw", "content-security-policy: sandbox"),
    ] {
        assert_response(&server, path, &[], &[header]);
    }
    assert_response(&server, "/v1/kv/a?raw", &["--compressed"], &["content-encoding: gzip", &value]);
}

#[test]
fn roots_come_as_pem() {
    let expected = ["application/pem-certificate-chain", "\r\n\r\n-----BEGIN CERTIFICATE-----\n"];
    assert_response(&SpineProcess::dev(), "/v1/connect/ca/roots?pem=1", &[], &expected);
}

#[test]
fn the_first_token_counts() {
    let server = SpineProcess::governed();
    let secret = server.bootstrap();
    // curl leaves out a header without a value.
    for (query, header, bearer, expected) in [
        (&*format!("?token={secret}"), "wrong", "wrong", "200 OK"),
        ("", secret, "wrong", "200 OK"),
        ("", "", secret, "200 OK"),
        ("?token=wrong", secret, secret, "403 Forbidden"),
        ("", "wrong", secret, "403 Forbidden"),
    ] {
        let options = ["--header", &format!("X-Consul-Token:{header}"), "--oauth2-bearer", bearer];
        assert_response(&server, &format!("/v1/acl/tokens{query}"), &options, &[expected]);
    }
}
