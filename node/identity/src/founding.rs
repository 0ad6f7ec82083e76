//! Founding secret: all that the first servers of a cluster share. The first CA, the first sealing key and an
//! invitation for servers follow from it, so servers that have never met arrive at the same ones.

use std::{fmt, path::Path, str::FromStr};

use ring::hmac;
use spine_grant::{PublicKey, SigningKey};

use crate::{
    ClusterAuthority, Error, Invitation, InvitationSecret, Role,
    directory::read_text,
    invitation::{self, decode, encode},
    random, sha256, trimmed,
};

pub(crate) const PREFIX: &str = "spine1-founding-";
/// Shortest text that serves as a founding secret, in bytes.
const TEXT_BYTES_MIN: usize = 32;

/// Founding secret. Its `Debug` output doesn't contain it.
#[derive(Clone, PartialEq, Eq)]
pub struct FoundingSecret {
    seed: [u8; 32],
    root: Option<PublicKey>,
}

impl FoundingSecret {
    /// Creates a secret with a root authority. Returns it with the text of its recovery file, which alone has
    /// the root's signing key.
    pub fn create() -> (Self, String) {
        let root = SigningKey::generate();
        let secret = Self { seed: random(), root: Some(root.public()) };
        let recovery = format!(
            "# Recovery file of a Spine cluster. Whoever has it may do everything there. Keep it away from the servers\n\
             # and from the backups.\n\
             #\n\
             # The founding secret holds the first sealing key, which opens the secrets in a backup:\n\
             #   spine snapshot restore BACKUP --data-dir DIR; spine init --data-dir DIR --founding-secret-file FILE\n\
             {}\n\
             #\n\
             # The signing key of the root authority issues grants:\n\
             #   spine grant issue --authority FILE --subject repair --write governance --write operator --ttl 1h\n\
             {}",
            secret.expose(),
            root.to_pem()
        );
        (secret, recovery)
    }

    /// Reads a secret from its own file, or from a recovery file.
    ///
    /// # Errors
    /// The file can't be read, or holds no secret.
    pub fn read(path: &Path) -> Result<Self, Error> {
        read_text(path)?.parse().map_err(|error| Error::Malformed(format!("{}: {error}", path.display())))
    }

    /// Line that the servers get.
    pub fn expose(&self) -> String {
        let root = self.root.map(PublicKey::to_bytes);
        format!("{PREFIX}{}", encode(&[&self.seed[..], root.as_ref().map_or(&[], |root| &root[..])].concat()))
    }

    /// Public key of the root authority. A secret that is only a random text has none.
    pub fn root(&self) -> Option<PublicKey> {
        self.root
    }

    /// First CA of the cluster.
    ///
    /// # Errors
    /// Its certificate can't be made.
    pub fn authority(&self) -> Result<ClusterAuthority, Error> {
        ClusterAuthority::first(self.derive("certificate authority"))
    }

    /// First sealing key of the cluster.
    pub fn seal_key(&self) -> [u8; 32] {
        self.derive("sealing key")
    }

    /// Secret of the invitation with which a server that has the founding secret joins a running cluster.
    pub fn invitation_secret(&self) -> InvitationSecret {
        InvitationSecret(*self.derive("invitation").first_chunk().expect("there are 32 bytes"))
    }

    /// That invitation, for the cluster at these addresses.
    ///
    /// # Errors
    /// As for [`authority`](Self::authority).
    pub fn invitation(&self, servers: Vec<String>) -> Result<Invitation, Error> {
        let fingerprint = self.authority()?.fingerprint();
        Ok(Invitation {
            role: Role::Server,
            name: None,
            servers,
            fingerprint,
            secret: self.invitation_secret(),
        })
    }

    fn derive(&self, purpose: &str) -> [u8; 32] {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.seed), purpose.as_bytes());
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    fn decode(text: &str) -> Option<Self> {
        let content = decode(text)?;
        let (seed, root) = content.split_first_chunk()?;
        let root = if root.is_empty() { None } else { Some(PublicKey::from_bytes(root).ok()?) };
        Some(Self { seed: *seed, root })
    }
}

impl FromStr for FoundingSecret {
    type Err = Error;

    /// Also takes any random word, because Helm and Terraform can make one but can't run `spine`.
    fn from_str(text: &str) -> Result<Self, Error> {
        let text = trimmed(text);
        let malformed = |problem: &str| Error::Malformed(problem.to_owned());
        if let Some(content) = text.lines().find_map(|line| line.trim().strip_prefix(PREFIX)) {
            return Self::decode(content)
                .ok_or_else(|| malformed("the founding secret is cut or mistyped; copy its whole line"));
        }
        if text.starts_with(invitation::PREFIX) {
            return Err(malformed("this is an invitation and no founding secret; give it to `spine join`"));
        }
        if text.len() < TEXT_BYTES_MIN || text.contains(char::is_whitespace) {
            return Err(malformed(
                "this is no founding secret; make one with `spine init --prepare`, or give one random word of at \
                 least 32 characters",
            ));
        }
        Ok(Self { seed: sha256(text.as_bytes()), root: None })
    }
}

impl fmt::Debug for FoundingSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FoundingSecret").field("root", &self.root).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_file_has_the_founding_secret_and_the_signing_key() {
        let (secret, recovery) = FoundingSecret::create();
        assert_eq!(recovery.replace('\n', "\r\n").parse::<FoundingSecret>().unwrap(), secret);
        assert_eq!(secret.expose().parse::<FoundingSecret>().unwrap(), secret);
        assert_eq!(Some(SigningKey::from_pem(&recovery).unwrap().public()), secret.root());
    }

    /// Clusters that exist depend on these values.
    #[test]
    fn the_keys_that_follow_from_a_secret_never_change() {
        let secret: FoundingSecret = "0123456789abcdef0123456789abcdef\n".parse().unwrap();
        assert_eq!(
            hex::encode(secret.seal_key()),
            "22a9e2c86c70e70578bf3a13071c494d2dc9428a40be83c363542684752e4058"
        );
        assert_eq!(hex::encode(secret.invitation_secret().0), "1dabc4dd7800724de7b7fce3db6c78fc");
        assert_eq!(
            secret.authority().unwrap().fingerprint().to_string(),
            "fc769f1031dc3c7c8e6d1842e47f3b0b98dad263aba13f5df20197acec2e9020"
        );
    }

    #[test]
    fn a_text_that_is_no_secret_is_refused() {
        let whole = FoundingSecret::create().0.expose();
        for text in ["", "hunter2", "a sentence that is long enough for a secret", &whole[..whole.len() - 1]]
        {
            assert!(text.parse::<FoundingSecret>().is_err(), "{text}");
        }
    }
}
