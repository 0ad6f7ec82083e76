//! Recovery file: the keys that open a cluster's backups, and vouch for the CA of a restored cluster
//! ([reasons](../../decisions/0025-recovery-key.md)).
//!
//! Each key is a line that begins with `spine1-`. The file of release 0.5.0 has only the founding secret and the
//! key of the root authority.

use std::{fmt, fmt::Write as _, path::Path};

use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use spine_core::WallTime;
use spine_grant::{PublicKey, SigningKey};

use crate::{
    Error, Fingerprint, FoundingSecret, derive,
    directory::read_text,
    founding,
    invitation::{decode, encode},
    random,
    wrapping::{PUBLIC_KEY_BYTES, WrappingKey, wrap},
};

pub(crate) const KEY: &str = "spine1-recovery-";
const FORMER_KEY: &str = "spine1-former-recovery-";
const FORMER_SEAL_KEY: &str = "spine1-former-seal-";
const FORMER_ROOT: &str = "spine1-former-root-";
/// Beginning of what a voucher signs.
const PURPOSE: &[u8] = b"spine restored CA\0";
/// Number of recovery keys that sign vouchers, the newest ones. Every certificate of the CA is sealed with them.
const VOUCHERS_MAX: usize = 8;

/// Content of a recovery file. Its `Debug` output has no key.
#[derive(Default)]
pub struct RecoveryFile {
    /// Seeds of the recovery keys, the newest first.
    keys: Vec<[u8; 32]>,
    /// Sealing keys that follow from founding secrets.
    seal_keys: Vec<[u8; 32]>,
    root: Option<SigningKey>,
    /// Public keys of the root authorities of the files that this one has replaced.
    former_roots: Vec<[u8; 32]>,
}

impl RecoveryFile {
    /// Creates a file with a new recovery key. It opens everything that `old` opens.
    pub fn create(old: Option<&Self>, root: Option<SigningKey>) -> Self {
        let mut file = Self { keys: vec![random()], root, ..Self::default() };
        if let Some(old) = old {
            file.keys.extend(&old.keys);
            file.seal_keys.clone_from(&old.seal_keys);
            file.former_roots
                .extend(old.former_roots.iter().copied().chain(old.root().map(PublicKey::to_bytes)));
        }
        file
    }

    /// Reads a recovery file of any release, or a founding secret that stands for one.
    ///
    /// # Errors
    /// The file can't be read, is damaged, or has no key.
    pub fn read(path: &Path) -> Result<Self, Error> {
        Self::parse(&read_text(path)?)
            .map_err(|problem| Error::Malformed(format!("{}: {problem}", path.display())))
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        const DAMAGED: &str = "a key in it is cut or mistyped; take another copy of the recovery file";
        // A password manager or a terminal may have indented or padded the lines.
        let text = &text.lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>();
        let all = |prefix| -> Result<Vec<[u8; 32]>, _> {
            let lines = text.lines().filter_map(|line| line.strip_prefix(prefix));
            lines.map(|line| decode(line).and_then(|key| key.try_into().ok()).ok_or(DAMAGED)).collect()
        };
        let mut file = Self {
            keys: [all(KEY)?, all(FORMER_KEY)?].concat(),
            seal_keys: all(FORMER_SEAL_KEY)?,
            // A key that is passed over would stay valid when the file is replaced.
            root: pem_in(text).map(SigningKey::from_pem).transpose().map_err(|_| DAMAGED)?,
            former_roots: all(FORMER_ROOT)?,
        };
        match text.parse::<FoundingSecret>() {
            Ok(secret) => file.seal_keys.push(secret.seal_key()),
            Err(_) if text.contains(founding::PREFIX) => return Err(DAMAGED),
            Err(_) if file.keys.is_empty() => {
                return Err("this is no recovery file; `spine init` has written one as spine-recovery.txt");
            }
            Err(_) => {}
        }
        Ok(file)
    }

    /// Text of the file. `origin` says where it comes from. The PEM block is last, as its readers need it.
    pub fn text(&self, origin: &str) -> String {
        let mut text = format!(
            "# Recovery file of a Spine cluster. Whoever has it may do everything there. Keep it away from the servers\n\
             # and from the backups.\n\
             # {origin}\n\
             #\n\
             # These keys open the backups:\n\
             #   spine restore BACKUP --recovery-file FILE\n"
        );
        let (newest, former) = self.keys.split_at(self.keys.len().min(1));
        let kinds = [
            (KEY, newest),
            (FORMER_KEY, former),
            (FORMER_SEAL_KEY, &self.seal_keys),
            (FORMER_ROOT, &self.former_roots),
        ];
        for (prefix, keys) in kinds {
            for key in keys {
                let _ = writeln!(text, "{prefix}{}", encode(key));
            }
        }
        if let Some(root) = &self.root {
            text += "#\n\
                     # The signing key of the root authority issues grants:\n\
                     #   spine grant issue --authority FILE --subject repair --write governance --write operator --ttl 1h\n";
            text += &root.to_pem();
        }
        text
    }

    /// Public half of the newest recovery key. `None` for a file of release 0.5.0.
    pub fn key(&self) -> Option<RecoveryKey> {
        self.keys.first().map(public_key)
    }

    /// True if the file has the private half of this key, as its newest one or as a former one.
    pub fn has(&self, key: &RecoveryKey) -> bool {
        self.keys.iter().any(|seed| public_key(seed) == *key)
    }

    /// Public key of the root authority, if the file has its signing key.
    pub fn root(&self) -> Option<PublicKey> {
        self.root.as_ref().map(SigningKey::public)
    }

    /// True if a file that this one has replaced can sign for this public key of a root authority.
    pub fn has_replaced_root(&self, key: &[u8]) -> bool {
        self.former_roots.iter().any(|former| former == key)
    }

    /// Sealing keys that the file has, and those of the wrapped ones that it opens.
    pub fn seal_keys(&self, wrapped: &[&[u8]]) -> Vec<[u8; 32]> {
        let keys = self.keys.iter().map(wrapping_key);
        let opened = keys.flat_map(|key| wrapped.iter().filter_map(move |wrapped| key.open(wrapped)));
        opened.chain(self.seal_keys.iter().copied()).collect()
    }

    /// Signs that a restore at this time has made this CA.
    pub(crate) fn vouchers(&self, ca: Fingerprint, time: WallTime) -> Vec<Vec<u8>> {
        let content = [&ca.0[..], &time.0.to_be_bytes()].concat();
        let sign = |seed| [&content, signing_key(seed).sign(&[PURPOSE, &content].concat()).as_ref()].concat();
        self.keys.iter().take(VOUCHERS_MAX).map(sign).collect()
    }
}

impl fmt::Debug for RecoveryFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecoveryFile").field("keys", &self.keys.len()).finish_non_exhaustive()
    }
}

/// Public half of a recovery key: the key for wrapping, followed by that for vouchers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryKey(Vec<u8>);

impl RecoveryKey {
    /// Reads a key. `None` if the bytes are none.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let key = Self(bytes.to_vec());
        (bytes.len() == PUBLIC_KEY_BYTES + 32 && p256::PublicKey::from_sec1_bytes(key.halves().0).is_ok())
            .then_some(key)
    }

    /// Bytes of the key.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Encrypts a sealing key for the holder of the recovery file.
    pub fn wrap(&self, seal_key: &[u8]) -> Vec<u8> {
        wrap(self.halves().0, seal_key).expect("the key was checked when it was read")
    }

    /// CA and time of a restore. `None` unless this key has signed the voucher.
    pub(crate) fn verify(&self, voucher: &[u8]) -> Option<(Fingerprint, WallTime)> {
        let (content, signature) = voucher.split_last_chunk::<64>()?;
        UnparsedPublicKey::new(&ED25519, self.halves().1)
            .verify(&[PURPOSE, content].concat(), signature)
            .ok()?;
        let (ca, time) = content.split_first_chunk()?;
        Some((Fingerprint(*ca), WallTime(u64::from_be_bytes(time.try_into().ok()?))))
    }

    fn halves(&self) -> (&[u8], &[u8]) {
        self.0.split_at(PUBLIC_KEY_BYTES)
    }
}

/// PEM block of a text, without the notes that its holder has added after it.
fn pem_in(text: &str) -> Option<&str> {
    const END: &str = "-----END PRIVATE KEY-----";
    let block = &text[text.find("-----BEGIN")?..];
    Some(block.find(END).map_or(block, |end| &block[..end + END.len()]))
}

fn public_key(seed: &[u8; 32]) -> RecoveryKey {
    RecoveryKey([&wrapping_key(seed).public(), signing_key(seed).public_key().as_ref()].concat())
}

fn wrapping_key(seed: &[u8; 32]) -> WrappingKey {
    WrappingKey::from_seed(derive(seed, "wrapping"))
}

fn signing_key(seed: &[u8; 32]) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&derive(seed, "vouchers")).expect("any 32 bytes are a seed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_file_opens_and_signs_what_the_old_one_did_and_not_the_reverse() {
        let (secret, text) = FoundingSecret::create();
        let old = RecoveryFile::parse(&text.replace('\n', "\r\n")).expect("it is a recovery file");
        assert_eq!(old.key(), secret.recovery_key());
        let new = RecoveryFile::create(Some(&old), Some(SigningKey::generate()));
        let new = RecoveryFile::parse(&new.text("origin")).expect("it is a recovery file");
        let [old_key, new_key] = [&old, &new].map(|file| file.key().expect("it has a key"));
        let wrapped = [old_key.wrap(&[1; 32]), new_key.wrap(&[2; 32])];
        let wrapped = [&wrapped[0][..], &wrapped[1]];
        assert_eq!(new.seal_keys(&wrapped), [[2; 32], [1; 32], secret.seal_key()]);
        assert_eq!(old.seal_keys(&wrapped), [[1; 32], secret.seal_key()]);
        assert!(new.has_replaced_root(&secret.root().expect("it has a root").to_bytes()));

        let restore = (Fingerprint([3; 32]), WallTime(4));
        let accepts = |key: &RecoveryKey, file: &RecoveryFile| {
            file.vouchers(restore.0, restore.1).iter().any(|voucher| key.verify(voucher) == Some(restore))
        };
        assert!(accepts(&old_key, &new) && accepts(&new_key, &new) && !accepts(&new_key, &old));
    }

    #[test]
    fn the_founding_secret_alone_has_no_recovery_key() {
        let (secret, text) = FoundingSecret::create();
        let file = RecoveryFile::parse(&secret.expose()).expect("it stands for a file");
        assert_eq!((file.key(), file.seal_keys(&[])), (None, vec![secret.seal_key()]));
        let cut = text.replace(KEY, &format!("{KEY}A"));
        assert!(RecoveryFile::parse(&cut).expect_err("a key is damaged").contains("cut or mistyped"));
        assert!(RecoveryFile::parse("hello world").expect_err("it has no key").contains("no recovery file"));
    }
}
