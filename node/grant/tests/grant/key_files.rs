//! Files of keys.

use std::{fs, os::unix::fs::PermissionsExt};

use base64::{Engine, prelude::BASE64_STANDARD};
use spine_grant::{KeyFileError, MalformedKey, PUBLIC_KEY_FILE, PublicKey, SIGNING_KEY_FILE, SigningKey};

#[test]
fn keys_are_written_and_read() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("new/governance");
    let key = SigningKey::generate();
    key.write(&dir).unwrap();
    let [signing, public] = [SIGNING_KEY_FILE, PUBLIC_KEY_FILE].map(|name| dir.join(name));
    let mode = fs::metadata(&signing).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(SigningKey::read(&signing).unwrap().public(), key.public());
    assert_eq!(PublicKey::read(&public).unwrap(), key.public());

    // A key is never replaced, not even if only half of the pair is there.
    let again = || SigningKey::generate().write(&dir).unwrap_err();
    assert!(matches!(again(), KeyFileError::Exists { path } if path == signing));
    fs::remove_file(&signing).unwrap();
    assert!(matches!(again(), KeyFileError::Exists { path } if path == public));
    assert!(!signing.exists());
}

#[test]
fn a_signing_key_that_others_can_read_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    SigningKey::generate().write(dir.path()).unwrap();
    let file = dir.path().join(SIGNING_KEY_FILE);
    for (mode, accepted) in [(0o600, true), (0o400, true), (0o640, false), (0o604, false), (0o620, false)] {
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        match SigningKey::read(&file) {
            Ok(_) => assert!(accepted, "{mode:o}"),
            Err(error) => {
                assert!(!accepted && error.to_string().contains(&format!("mode {mode:o}")), "{error}");
            }
        }
    }
}

#[test]
fn other_files_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    SigningKey::generate().write(dir.path()).unwrap();
    let [signing, public] = [SIGNING_KEY_FILE, PUBLIC_KEY_FILE].map(|name| dir.path().join(name));
    assert!(matches!(PublicKey::read(&signing), Err(KeyFileError::Malformed { .. })));
    fs::set_permissions(&public, fs::Permissions::from_mode(0o600)).unwrap();
    assert!(matches!(SigningKey::read(&public), Err(KeyFileError::Malformed { .. })));
    let missing = SigningKey::read(&dir.path().join("none")).unwrap_err();
    assert!(matches!(missing, KeyFileError::Unreadable { .. }));
}

/// `openssl genpkey -algorithm ed25519` writes this form, without the public key.
#[test]
fn keys_of_openssl_are_read() {
    let der = [&b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20"[..], &[7; 32]].concat();
    let label = "PRIVATE KEY";
    let pem = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der));
    let key = SigningKey::from_pem(&pem).unwrap();
    assert_eq!(PublicKey::from_bytes(&key.public().to_bytes()), Ok(key.public()));
    assert_eq!(PublicKey::from_bytes(&[7; 31]), Err(MalformedKey));
}
