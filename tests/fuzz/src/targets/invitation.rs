//! Invitations and founding secrets. The parts of the input form one text; every second one is encoded, with
//! its checksum.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use sha2::{Digest, Sha256};
use spine_identity::{FoundingSecret, Invitation};

use crate::input::{joined, parts};

pub(crate) fn run(input: &[u8]) -> bool {
    let mut text = String::new();
    for pair in parts(input).chunks(2) {
        text.push_str(&String::from_utf8_lossy(pair[0]));
        if let Some(content) = pair.get(1) {
            BASE64_URL_SAFE_NO_PAD
                .encode_string([content, &Sha256::digest(content)[..3]].concat(), &mut text);
        }
    }
    check_invitation(&text) | check_founding_secret(&text)
}

fn check_invitation(text: &str) -> bool {
    let Ok(invitation) = text.parse::<Invitation>() else { return false };
    // Only the white space of a broken line is ignored.
    let unbroken: String = text.trim_start_matches('\u{feff}').split_whitespace().collect();
    assert_eq!(invitation.expose(), unbroken);
    assert!(Invitation::is_meant_by(&unbroken));
    assert!(text.parse::<FoundingSecret>().is_err());
    true
}

fn check_founding_secret(text: &str) -> bool {
    let Ok(secret) = text.parse::<FoundingSecret>() else { return false };
    assert_eq!(secret.expose().parse::<FoundingSecret>().unwrap(), secret);
    // Any long word is a valid secret. So only one in Spine's own format counts as accepted.
    text.contains(&secret.expose())
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    // The base point of Ed25519, which is a valid public key.
    let root = format!("X{}", "f".repeat(31));
    let (keys, seed) = ("k".repeat(48), "s".repeat(32));
    vec![
        joined(["spine1-server-", &keys, "@10.0.0.1:8502,\n[::1]:8502"]),
        joined(["\u{feff}spine1-host-", &format!("{keys}web7"), "@spine.example:8502\r\n"]),
        joined(["spine1-operator-", &keys, "@a"]),
        joined(["spine1-founding-", &seed]),
        joined(["# Recovery file\nspine1-founding-", &format!("{seed}{root}"), "\n#\n"]),
    ]
}
