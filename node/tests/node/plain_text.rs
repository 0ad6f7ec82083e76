//! No credential and no secret stands in plain text on a disk or in a log. Three real servers get
//! recognisable ones through every API and client; then every byte that they left is searched.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{
    fs,
    io::Read,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use base64::{Engine, prelude::BASE64_STANDARD};

use crate::support::process::{NAMES, ServerProcess, start_three, write_key};

/// First management token.
const MANAGEMENT: &str = "a1b2c3d4-0000-4000-8000-plain0text01";
/// Secret of a token that is created through Consul's API.
const TOKEN: &str = "c0ffee00-1111-4222-8333-444455556666";
/// Credential that doesn't exist.
const UNKNOWN: &str = "unknown-credential-of-the-plain-text-test";
/// Credentials in bodies that can't be decoded.
const MALFORMED: [&str; 2] = ["malformed-body-with-a-credential", "malformed-secret-in-a-policy"];
/// Values of secrets.
const VALUES: [&str; 4] = [
    "value-sent-in-a-body-over-http",
    "value-sent-over-grpc-from-the-input",
    "value-of-a-refused-write-over-http",
    "value-of-a-refused-write-over-grpc",
];
/// Value of an ordinary key, which is stored in plain text. It shows that the search finds something.
const ORDINARY: &str = "value-of-an-ordinary-key-in-plain-text";

/// Files below a directory, with their contents as text. Archives are unpacked, and zeros at the ends of log
/// segments are left out.
fn contents(directory: &Path, found: &mut Vec<(PathBuf, String)>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            contents(&path, found);
            continue;
        }
        let mut bytes = fs::read(&path).unwrap();
        if path.extension().is_some_and(|extension| extension == "gz") {
            let packed = std::mem::take(&mut bytes);
            flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut bytes).unwrap();
        }
        let mut written = Vec::new();
        for page in bytes.chunks(ZEROS.len()) {
            if *page != ZEROS[..page.len()] {
                written.extend_from_slice(page);
            }
        }
        found.push((path, String::from_utf8_lossy(&written).into_owned()));
    }
}

/// Page of a file that was never written.
static ZEROS: [u8; 4096] = [0; 4096];

/// Writes secrets and credentials through every API and client. Returns those that the test doesn't know
/// beforehand.
fn write_everything(directory: &Path, servers: &[ServerProcess]) -> Vec<String> {
    let [a, b, c] = servers else { panic!("three servers") };
    let management = format!("x-consul-token: {MANAGEMENT}");
    let policy = r#"{"Name": "app", "Rules": "key_prefix \"\" { policy = \"write\" }"}"#;
    let token = format!(r#"{{"SecretID": "{TOKEN}", "Policies": [{{"Name": "app"}}]}}"#);
    assert_eq!(a.http("PUT /v1/acl/policy", &management, policy).0, 200);
    assert_eq!(b.http(&format!("PUT /v1/acl/token?token={MANAGEMENT}"), "", &token).0, 200);
    assert_eq!(b.http(&format!("PUT /v1/kv/a?token={TOKEN}"), "", ORDINARY).0, 200);
    let bearer = format!("authorization: Bearer {TOKEN}");
    assert_eq!(c.http("PUT /v1/kv/b", &bearer, ORDINARY).0, 200);

    // Requests that fail.
    for server in servers {
        let [body, rules] = MALFORMED;
        let unfinished = format!(r#"{{"SecretID": "{body}", "#);
        assert_eq!(server.http("PUT /v1/acl/token", &management, &unfinished).0, 400);
        let wrong_type = format!(r#"{{"SecretID": ["{body}"]}}"#);
        assert_eq!(server.http("PUT /v1/acl/token", &management, &wrong_type).0, 400);
        let no_rules = format!(r#"{{"Name": "b", "Rules": "key \"{rules}"}}"#);
        assert!(server.http("PUT /v1/acl/policy", &management, &no_rules).0 >= 400);
        assert_eq!(server.http(&format!("PUT /v1/kv/a?token={UNKNOWN}"), "", "x").0, 403);
        assert_eq!(server.http(&format!("GET /v1/nothing?token={UNKNOWN}"), "", "").0, 404);
        let secret = format!("PUT /v1/spine/secret/app/x?token={TOKEN}");
        assert_eq!(server.http(&secret, "", VALUES[2]).0, 403);
        assert!(!server.spine(directory, UNKNOWN, "secret put app/x", VALUES[3]).0);
        assert!(!server.spine(directory, UNKNOWN, "kv put a x", "").0);
    }

    let issue =
        "grant issue --authority keys/root.key --subject app --write secret:app/ --write key:app/ --ttl 1h";
    let (issued, grant) = a.spine(directory, "", issue, "");
    assert!(issued, "{grant}");
    let grant = grant.trim().to_owned();
    let stored = a.http(&format!("PUT /v1/spine/secret/app/http?token={grant}"), "", VALUES[0]);
    assert_eq!(stored.0, 200, "{}", stored.1);
    let (stored, printed) = b.spine(directory, &grant, "secret put app/grpc", VALUES[1]);
    assert!(stored, "{printed}");
    assert_eq!(c.spine(directory, &grant, "secret get app/grpc", "").1, VALUES[1]);
    let read = b.http("GET /v1/spine/secret/app/http", &format!("authorization: Bearer {grant}"), "");
    assert!(read.1.contains(&BASE64_STANDARD.encode(VALUES[0])), "{}", read.1);
    assert!(c.spine(directory, &grant, "secret rotate app/grpc", "").0);
    let (_, random) = a.spine(directory, &grant, "secret get app/grpc", "");
    assert_eq!(random.len(), 64);
    for (server, line) in [(a, "snapshot save data/snapshot"), (b, "debug --file data/debug.tar.gz")] {
        let (saved, printed) = server.spine(directory, MANAGEMENT, line, "");
        assert!(saved, "{printed}");
    }
    let metrics = a.http("GET /metrics", "", "").1;
    fs::write(directory.join("data/metrics"), metrics).unwrap();
    vec![grant, random]
}

#[test]
fn no_disk_and_no_log_has_a_credential_or_a_secret_in_plain_text() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (keys, data) = (directory.join("keys"), directory.join("data"));
    fs::create_dir(&data).unwrap();
    let made = Command::new(env!("CARGO_BIN_EXE_spine"))
        .args(["governance", "init", "--out"])
        .arg(&keys)
        .stdout(Stdio::null())
        .status();
    assert!(made.unwrap().success());
    let seal_key: [u8; 32] = std::array::from_fn(|at| b'A' + u8::try_from(at).unwrap());
    write_key(&keys.join("seal.key"), seal_key);

    let mut options: Vec<_> =
        "--log-level trace --seal-key keys/seal.key --governance-root keys/root.pub".split(' ').collect();
    options.extend(["--log-engine", "sled"]);
    let variables = [("SPINE_INITIAL_MANAGEMENT_TOKEN", MANAGEMENT)];
    let engines = [&options[..], &options[..options.len() - 2], &options[..]];
    let servers = start_three(directory, "writes", engines, &variables);
    let mut wanted = write_everything(directory, &servers);
    servers.into_iter().for_each(ServerProcess::stop);

    wanted.extend([MANAGEMENT, TOKEN, UNKNOWN].map(str::to_owned));
    wanted.extend(MALFORMED.map(str::to_owned));
    wanted.extend(VALUES.map(str::to_owned));
    wanted.push(String::from_utf8(seal_key.to_vec()).unwrap());
    let mut found = Vec::new();
    contents(&data, &mut found);
    for name in NAMES {
        let mut files = found.iter().filter(|(path, _)| path.starts_with(data.join(name)));
        assert!(files.any(|(_, text)| text.contains(ORDINARY)), "the search finds nothing of {name}");
    }
    let mut logs =
        found.iter().filter(|(path, _)| path.extension().is_some_and(|extension| extension == "log"));
    assert!(logs.any(|(_, text)| text.contains("a request is refused")), "the leader logs refusals");
    assert!(found.iter().any(|(path, _)| path.ends_with("snapshot")));
    for (path, text) in &found {
        for secret in &wanted {
            let encoded = BASE64_STANDARD.encode(secret);
            let forms = [secret.clone(), encoded.trim_end_matches('=').to_owned(), hex::encode(secret)];
            for form in forms {
                assert!(!text.contains(&form), "{} has {form}", path.display());
            }
        }
    }
}
