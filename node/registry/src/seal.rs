//! Sealing: encryption of the keys and values that must not stand in plain text in the log, the state and its
//! copies.
//!
//! ```text
//!  sealing key ── seals ──► private keys of the mesh's CA
//!  (configured)        ├──► the cluster's CA
//!                      └──► data keys ── encrypt ──► values of secrets
//! ```
//!
//! Everything is encrypted with XChaCha20-Poly1305. The associated data say what the plain text is, so nobody
//! can pass one encrypted value off as another.

use std::{
    fmt::{self, Write as _},
    sync::Arc,
};

use chacha20poly1305::{
    Key, XChaCha20Poly1305,
    aead::{Aead, KeyInit, Payload},
};
use sha2::{Digest, Sha256};
use spine_core::EncryptedValue;

use crate::registry::{Error, Registry};

/// Length of a key in bytes.
pub const KEY_BYTES: usize = 32;
/// Length of the nonce in bytes. At this length, random nonces don't repeat.
const NONCE_BYTES: usize = 24;
/// Length of a key's id in bytes.
const ID_BYTES: usize = 8;
/// First byte of a key that was sealed by release 0.3.0. The nonce and the ciphertext follow.
const WITHOUT_KEY_ID: u8 = 1;
/// First byte of a sealed key that names its sealing key. The id, the nonce and the ciphertext follow.
const WITH_KEY_ID: u8 = 2;

/// Error of a server without a sealing key.
const NO_KEY: &str = "this server has no sealing key, which protects secrets: make one with `head -c 32 /dev/urandom > seal.key; \
                      chmod 600 seal.key`, and start every server with --seal-key and this file";

/// Source of random numbers.
pub type RandomBits = dyn Fn() -> u64 + Send + Sync;

/// Id of a key: a part of its hash, in hexadecimal. It tells nothing about the key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(Arc<str>);

impl KeyId {
    /// Id as text, as other servers report it.
    pub fn from_text(text: &str) -> Self {
        Self(text.into())
    }

    /// Text of the id.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Key that encrypts other keys or values. Its `Debug` output has only its id.
#[derive(Clone)]
pub struct SecretKey {
    key: Key,
    id: KeyId,
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretKey({})", self.id)
    }
}

impl From<[u8; KEY_BYTES]> for SecretKey {
    fn from(key: [u8; KEY_BYTES]) -> Self {
        let hash = Sha256::new().chain_update(b"spine key id\0").chain_update(key).finalize();
        Self { id: KeyId(hex(&hash[..ID_BYTES]).into()), key: key.into() }
    }
}

impl SecretKey {
    /// Creates a random key.
    fn random(bits: &RandomBits) -> Self {
        random_bytes::<KEY_BYTES>(bits).into()
    }

    /// Id of the key.
    pub fn id(&self) -> &KeyId {
        &self.id
    }

    /// The key itself, to wrap it for a server or for the recovery file.
    pub fn expose(&self) -> &[u8] {
        &self.key
    }

    /// Encrypts `plain`. Returns the nonce and the ciphertext.
    fn encrypt(&self, bits: &RandomBits, plain: &[u8], associated_data: &[u8]) -> Vec<u8> {
        let nonce = random_bytes::<NONCE_BYTES>(bits);
        let payload = Payload { msg: plain, aad: associated_data };
        let encrypted = XChaCha20Poly1305::new(&self.key).encrypt(&nonce.into(), payload);
        let encrypted = encrypted.expect("only a text of 256 GiB is too long");
        [&nonce[..], &encrypted].concat()
    }

    /// Decrypts a nonce and a ciphertext. `None` if this isn't the key, or if something was changed.
    fn decrypt(&self, encrypted: &[u8], associated_data: &[u8]) -> Option<Vec<u8>> {
        let (nonce, encrypted) = encrypted.split_first_chunk::<NONCE_BYTES>()?;
        let payload = Payload { msg: encrypted, aad: associated_data };
        let nonce = nonce.into();
        XChaCha20Poly1305::new(&self.key).decrypt(nonce, payload).ok()
    }
}

/// Key that the servers seal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sealed<'a> {
    /// Private key of a CA root, by the root's id.
    CaKey(&'a str),
    /// Data key, by its id.
    DataKey(&'a str),
    /// CA of the cluster's servers and hosts, by its generation as text.
    ClusterCa(&'a str),
}

impl Sealed<'_> {
    /// Associated data of the sealed form.
    fn associated_data(self) -> Vec<u8> {
        match self {
            Self::CaKey(id) => format!("CA key {id}"),
            Self::DataKey(id) => format!("data key {id}"),
            Self::ClusterCa(generation) => format!("cluster CA {generation}"),
        }
        .into_bytes()
    }
}

impl fmt::Display for Sealed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CaKey(id) => write!(f, "the key of the CA root {id}"),
            Self::DataKey(id) => write!(f, "the data key {id}"),
            Self::ClusterCa(generation) => write!(f, "the cluster's CA {generation}"),
        }
    }
}

/// Reason why a sealed key can't be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsealError {
    /// This server doesn't have the sealing key.
    #[error(
        "{what} is sealed with the key {key}, which this server doesn't have: name its file with --seal-key or \
         --old-seal-key"
    )]
    MissingKey {
        /// Name of the sealed key.
        what: String,
        /// Id of the sealing key.
        key: KeyId,
    },
    /// No key of this server opens the sealed key, or it was changed.
    #[error("no sealing key of this server opens {what}: every server needs the same file as --seal-key")]
    WrongKey {
        /// Name of the sealed key.
        what: String,
    },
}

impl From<UnsealError> for Error {
    fn from(error: UnsealError) -> Self {
        Self::NoSealKey(error.to_string().into())
    }
}

/// Sealing keys of a server, and its source of random numbers.
pub struct SealKeys {
    /// Keys, the newest first.
    keys: Vec<SecretKey>,
    bits: Box<RandomBits>,
}

impl fmt::Debug for SealKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SealKeys").field(&self.keys).finish()
    }
}

impl SealKeys {
    /// Creates the sealing keys of a server, the newest first.
    pub fn new(keys: Vec<SecretKey>, bits: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self { keys, bits: Box::new(bits) }
    }

    /// Creates one random sealing key, for a server whose data end with its process.
    pub fn temporary(bits: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self::new(vec![SecretKey::random(&bits)], bits)
    }

    /// Sealing keys of a server that has none.
    pub fn none() -> Self {
        Self::new(Vec::new(), || 0)
    }

    /// Newest key.
    ///
    /// # Errors
    /// [`Error::NoSealKey`] if this server has none.
    pub fn newest(&self) -> Result<&SecretKey, Error> {
        self.keys.first().ok_or_else(|| Error::NoSealKey(NO_KEY.into()))
    }

    /// All keys, the newest first.
    pub fn all(&self) -> &[SecretKey] {
        &self.keys
    }

    /// Creates a random key, which isn't one of these.
    pub fn generate(&self) -> SecretKey {
        SecretKey::random(&*self.bits)
    }

    /// Ids of the keys, the newest first.
    pub fn ids(&self) -> impl Iterator<Item = &KeyId> {
        self.keys.iter().map(|key| &key.id)
    }

    /// Key with which new data are sealed: one that all of these members have as well, so that each of them
    /// can open it. While the servers are being restarted with a new key, this is the old one. It is also
    /// chosen while the keys of a member aren't known.
    ///
    /// # Errors
    /// [`Error::NoSealKey`] if this server has none.
    pub fn common(&self, members: &[MemberSealKeys]) -> Result<&SecretKey, Error> {
        let known = || members.iter().filter_map(|member| member.keys.as_ref());
        let is_common = |key: &&SecretKey| known().all(|keys| keys.is_empty() || keys.contains(&key.id));
        let mut common = self.keys.iter().filter(is_common);
        let chosen = if known().count() == members.len() { common.next() } else { common.next_back() };
        chosen.map_or_else(|| self.newest(), Ok)
    }

    /// Key with which something was sealed, if this server has it.
    pub fn key_of(&self, sealed: &[u8]) -> Option<&SecretKey> {
        let id = sealing_key(sealed)?;
        self.keys.iter().find(|key| key.id == id)
    }

    /// Seals a key. `by` is one of these sealing keys.
    pub fn seal(&self, by: &SecretKey, what: Sealed<'_>, plain: &[u8]) -> Vec<u8> {
        let id = by.id.as_str().as_bytes();
        let id = id.chunks(2).filter_map(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok());
        let mut sealed = vec![WITH_KEY_ID];
        sealed.extend(id);
        sealed.extend(by.encrypt(&*self.bits, plain, &what.associated_data()));
        sealed
    }

    /// Opens a sealed key.
    ///
    /// # Errors
    /// [`UnsealError`].
    pub fn open(&self, what: Sealed<'_>, sealed: &[u8]) -> Result<Vec<u8>, UnsealError> {
        let wrong = || UnsealError::WrongKey { what: what.to_string() };
        match (sealed.split_first(), sealing_key(sealed)) {
            (Some((&WITH_KEY_ID, rest)), Some(id)) => {
                let key = self.keys.iter().find(|key| key.id == id);
                let key = key.ok_or_else(|| UnsealError::MissingKey { what: what.to_string(), key: id })?;
                key.decrypt(&rest[ID_BYTES..], &what.associated_data()).ok_or_else(wrong)
            }
            (Some((&WITHOUT_KEY_ID, encrypted)), _) => {
                let Sealed::CaKey(root) = what else {
                    return Err(wrong());
                };
                let mut keys = self.keys.iter();
                let opened = keys.find_map(|key| key.decrypt(encrypted, root.as_bytes()));
                opened.ok_or_else(wrong)
            }
            _ => Err(wrong()),
        }
    }

    /// Encrypts the state of a login at a cluster, which its client carries.
    pub(crate) fn seal_login(&self, by: &SecretKey, cluster: &str, plain: &[u8]) -> Vec<u8> {
        by.encrypt(&*self.bits, plain, format!("login at {cluster}").as_bytes())
    }

    /// Decrypts that state. `None` if this cluster hasn't made it.
    pub(crate) fn open_login(&self, cluster: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        self.keys.iter().find_map(|key| key.decrypt(sealed, format!("login at {cluster}").as_bytes()))
    }

    /// Creates a data key. Returns it with its sealed form.
    pub(crate) fn new_data_key(&self, by: &SecretKey) -> (SecretKey, Vec<u8>) {
        let key = SecretKey::random(&*self.bits);
        let sealed = self.seal(by, Sealed::DataKey(key.id.as_str()), &key.key);
        (key, sealed)
    }

    /// Opens a data key.
    pub(crate) fn data_key(&self, id: &str, sealed: &[u8]) -> Result<SecretKey, UnsealError> {
        let what = Sealed::DataKey(id);
        let key = <[u8; KEY_BYTES]>::try_from(self.open(what, sealed)?);
        let wrong = |_| UnsealError::WrongKey { what: what.to_string() };
        key.map(SecretKey::from).map_err(wrong)
    }

    /// Encrypts a version of a secret.
    pub(crate) fn encrypt(&self, by: &SecretKey, name: &str, version: u64, plain: &[u8]) -> EncryptedValue {
        EncryptedValue {
            data_key: by.id.0.clone(),
            bytes: by.encrypt(&*self.bits, plain, &secret_associated_data(name, version)).into(),
        }
    }

    /// Random text with 256 bits, in hexadecimal.
    pub(crate) fn random_text(&self) -> String {
        hex(&random_bytes::<KEY_BYTES>(&*self.bits))
    }
}

/// Key with which a server seals something new. If the cluster has a CA, that is its key: only a rotation moves on
/// to a newer one, and nothing returns to an older one, which former servers know.
///
/// # Errors
/// [`Error::NoSealKey`] if the server has none.
pub fn key_in_use(registry: &dyn Registry) -> Result<&SecretKey, Error> {
    let keys = registry.seal_keys();
    let of_ca = registry.hub().newest().identities().ca().and_then(|ca| keys.key_of(&ca.sealed));
    of_ca.map_or_else(|| keys.common(&registry.member_seal_keys()), Ok)
}

/// Decrypts a version of a secret.
pub(crate) fn decrypt(key: &SecretKey, name: &str, version: u64, value: &EncryptedValue) -> Option<Vec<u8>> {
    key.decrypt(&value.bytes, &secret_associated_data(name, version))
}

fn secret_associated_data(name: &str, version: u64) -> Vec<u8> {
    format!("secret {version} {name}").into_bytes()
}

/// Id of the key with which a key was sealed. `None` if release 0.3.0 sealed it.
pub fn sealing_key(sealed: &[u8]) -> Option<KeyId> {
    let (&format, rest) = sealed.split_first()?;
    let id = rest.first_chunk::<ID_BYTES>().filter(|_| format == WITH_KEY_ID)?;
    Some(KeyId(hex(id).into()))
}

/// Sealing keys of a member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSealKeys {
    /// Name of the server.
    pub name: Arc<str>,
    /// Ids of its keys, the newest first. `None` if it doesn't answer, or its release doesn't tell them.
    pub keys: Option<Vec<KeyId>>,
}

fn random_bytes<const N: usize>(bits: &RandomBits) -> [u8; N] {
    let mut bytes = [0; N];
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&bits().to_le_bytes()[..chunk.len()]);
    }
    bytes
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    fn keys(keys: &[u8]) -> SealKeys {
        let count = AtomicU64::new(1);
        let keys = keys.iter().map(|byte| SecretKey::from([*byte; KEY_BYTES]));
        SealKeys::new(keys.collect(), move || {
            count.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        })
    }

    fn member(keys: Option<&SealKeys>) -> MemberSealKeys {
        MemberSealKeys { name: "s".into(), keys: keys.map(|keys| keys.ids().cloned().collect()) }
    }

    #[test]
    fn a_sealed_key_names_its_sealing_key_and_opens_with_it_alone() {
        let (old, both) = (keys(&[7]), keys(&[8, 7]));
        let sealed = old.seal(old.newest().unwrap(), Sealed::CaKey("r"), b"private");
        assert_eq!(sealing_key(&sealed).as_ref(), old.ids().next());
        assert!(!sealed.windows(7).any(|part| part == b"private"));
        assert_eq!(both.open(Sealed::CaKey("r"), &sealed).unwrap(), b"private");
        assert_eq!(both.key_of(&sealed).map(SecretKey::id), old.ids().next());
        let missing = keys(&[8]).open(Sealed::CaKey("r"), &sealed).unwrap_err();
        assert!(matches!(missing, UnsealError::MissingKey { .. }), "{missing}");
        for what in [Sealed::CaKey("s"), Sealed::DataKey("r"), Sealed::ClusterCa("r")] {
            assert!(matches!(old.open(what, &sealed), Err(UnsealError::WrongKey { .. })));
        }
        for cut in 0..sealed.len() {
            assert!(old.open(Sealed::CaKey("r"), &sealed[..cut]).is_err());
        }
        let mut changed = sealed;
        *changed.last_mut().unwrap() ^= 1;
        assert!(old.open(Sealed::CaKey("r"), &changed).is_err());
    }

    #[test]
    fn a_ca_key_of_release_0_3_opens_with_any_key_of_the_server() {
        let old = keys(&[7]);
        let sealed =
            [vec![WITHOUT_KEY_ID], old.newest().unwrap().encrypt(&*old.bits, b"private", b"r")].concat();
        assert_eq!((sealed[0], sealing_key(&sealed)), (1, None));
        assert_eq!(keys(&[8, 7]).open(Sealed::CaKey("r"), &sealed).unwrap(), b"private");
        assert!(keys(&[8]).open(Sealed::CaKey("r"), &sealed).is_err());
        assert!(old.open(Sealed::DataKey("r"), &sealed).is_err());
    }

    #[test]
    fn a_value_belongs_to_its_name_and_version() {
        let server = keys(&[7]);
        let (key, sealed) = server.new_data_key(server.newest().unwrap());
        let key = server.data_key(key.id().as_str(), &sealed).unwrap();
        let value = server.encrypt(&key, "db", 2, b"plain");
        assert_eq!(decrypt(&key, "db", 2, &value).as_deref(), Some(&b"plain"[..]));
        for (name, version) in [("db", 1), ("DB", 2), ("2 db", 2)] {
            assert_eq!(decrypt(&key, name, version, &value), None);
        }
        let again = server.encrypt(&key, "db", 2, b"plain");
        assert_ne!(value, again, "each value has a nonce of its own");
    }

    #[test]
    fn new_data_are_sealed_with_a_key_that_all_servers_have() {
        let (old, new, both) = (keys(&[7]), keys(&[8]), keys(&[8, 7]));
        let newest = both.newest().unwrap().id();
        let common = |members: &[MemberSealKeys]| both.common(members).unwrap().id().clone();
        assert_eq!(common(&[]), *newest);
        assert_eq!(common(&[member(Some(&both))]), *newest);
        assert_eq!(common(&[member(Some(&both)), member(Some(&old))]), *old.ids().next().unwrap());
        assert_eq!(common(&[member(Some(&old)), member(Some(&new))]), *newest, "there is none");
        assert_eq!(common(&[member(Some(&SealKeys::none()))]), *newest);
        let oldest = both.ids().last().unwrap();
        assert_eq!(common(&[member(Some(&both)), member(None)]), *oldest);
        assert_eq!(common(&[member(Some(&new)), member(None)]), *newest);
        assert!(SealKeys::none().common(&[]).is_err());
    }

    #[test]
    fn the_output_of_a_key_does_not_contain_it() {
        let keys = keys(&[7]);
        let text = format!("{keys:?}");
        assert!(text.contains(keys.ids().next().unwrap().as_str()), "{text}");
        assert!(!text.contains("7, 7") && !text.contains("0707"), "{text}");
    }
}
