//! Check that no library uses or installs the default crypto provider of rustls. It belongs to the program,
//! which may have another one, or none.

use crate::source::Source;

/// Commands of the program `spine`, and the one place that makes clients of reqwest.
const EXCEPTIONS: &[&str] = &["node/cli/", "node/kubernetes/", "node/mirror/", "node/server/src/outgoing.rs"];

/// Ends of the paths that need the default.
const CALLS: &[[&str; 2]] = &[
    ["ClientConfig", "builder"],
    ["ClientConfig", "builder_with_protocol_versions"],
    ["ServerConfig", "builder"],
    ["ServerConfig", "builder_with_protocol_versions"],
    ["WebPkiClientVerifier", "builder"],
    ["WebPkiServerVerifier", "builder"],
    ["CryptoProvider", "get_default"],
    ["reqwest", "get"],
];

/// Places at which a library touches the default provider.
pub(crate) fn violations(source: &Source) -> Vec<String> {
    let path = &source.path;
    let is_library = ["node/", "client/"].iter().any(|top| path.starts_with(top)) && path.contains("/src/");
    if !is_library || EXCEPTIONS.iter().any(|place| path.starts_with(place)) {
        return Vec::new();
    }
    let needs_default = |segments: &[String]| match segments {
        [first, _, call] if first == "reqwest" => call == "new" || call == "builder",
        [.., owner, call] => CALLS.contains(&[owner, call]),
        _ => false,
    };
    let calls = source.names().into_iter().filter(|named| needs_default(&named.segments));
    let lines = calls.map(|named| named.line).chain(source.lines_of("install_default"));
    lines
        .map(|line| format!("{path}:{line}: name the crypto provider instead of using the default"))
        .collect()
}

#[test]
fn each_use_of_the_default_is_found() {
    let found = |text| violations(&Source::parse("node/server/src/a.rs", text)).len();
    assert_eq!(
        found("rustls::ClientConfig::builder(); reqwest::Client::new(); ring().install_default();"),
        3
    );
    assert_eq!(found("ClientConfig::builder_with_provider(ring());"), 0);
}
