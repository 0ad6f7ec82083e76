//! Founding secret: all that the first servers of a cluster share. The first CA, the first sealing key and an
//! invitation for servers follow from it, so servers that have never met arrive at the same ones.

use std::{fmt, path::Path, str::FromStr};

use spine_grant::{PublicKey, SigningKey};

use crate::{
    ClusterAuthority, Error, Invitation, InvitationSecret, Role, derive,
    directory::read_text,
    invitation::{self, decode, encode},
    random,
    recovery::{self, RecoveryFile, RecoveryKey},
    sha256, trimmed,
};

pub(crate) const PREFIX: &str = "spine1-founding-";
/// Shortest text that serves as a founding secret, in bytes.
const TEXT_BYTES_MIN: usize = 32;

/// Founding secret. Its `Debug` output doesn't contain it.
#[derive(Clone, PartialEq, Eq)]
pub struct FoundingSecret {
    seed: [u8; 32],
    root: Option<PublicKey>,
    /// Public half only. Secrets of release 0.5.0 have none.
    recovery: Option<RecoveryKey>,
}

impl FoundingSecret {
    /// Creates a secret with a root authority. Returns it with the text of its recovery file, which alone has
    /// the root's signing key and the private recovery key.
    pub fn create() -> (Self, String) {
        let root = SigningKey::generate();
        let public = root.public();
        let file = RecoveryFile::create(None, Some(root));
        let secret = Self { seed: random(), root: Some(public), recovery: file.key() };
        let origin = "It was written when the cluster was founded. The first keys follow from this secret:";
        let recovery = file.text(&format!("{origin}\n{}", secret.expose()));
        (secret, recovery)
    }

    /// Reads a secret from its own file, or from a recovery file.
    ///
    /// # Errors
    /// The file can't be read, or holds no secret.
    pub fn read(path: &Path) -> Result<Self, Error> {
        read_text(path)?.parse().map_err(|error| Error::Malformed(format!("{}: {error}", path.display())))
    }

    /// Creates a secret without a root authority and a recovery key, for a cluster that has both already.
    pub fn plain() -> Self {
        Self { seed: random(), root: None, recovery: None }
    }

    /// Line that the servers get.
    pub fn expose(&self) -> String {
        let root = self.root.map(PublicKey::to_bytes);
        let root = root.as_ref().map_or(&[][..], |root| &root[..]);
        let recovery = self.recovery.as_ref().map_or(&[][..], RecoveryKey::as_bytes);
        format!("{PREFIX}{}", encode(&[&self.seed[..], root, recovery].concat()))
    }

    /// Public recovery key of the cluster that is founded with this secret.
    pub fn recovery_key(&self) -> Option<RecoveryKey> {
        self.recovery.clone()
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
        ClusterAuthority::first(derive(&self.seed, "certificate authority"))
    }

    /// First sealing key of the cluster.
    pub fn seal_key(&self) -> [u8; 32] {
        derive(&self.seed, "sealing key")
    }

    /// Secret of the invitation with which a server that has the founding secret joins a running cluster.
    pub fn invitation_secret(&self) -> InvitationSecret {
        InvitationSecret(*derive(&self.seed, "invitation").first_chunk().expect("there are 32 bytes"))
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

    fn decode(text: &str) -> Option<Self> {
        let content = decode(text)?;
        let (seed, keys) = content.split_first_chunk()?;
        let (root, recovery) = keys.split_at(keys.len().min(32));
        let root = if root.is_empty() { None } else { Some(PublicKey::from_bytes(root).ok()?) };
        let recovery = if recovery.is_empty() { None } else { Some(RecoveryKey::from_bytes(recovery)?) };
        Some(Self { seed: *seed, root, recovery })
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
        if text.contains(recovery::KEY) {
            return Err(malformed("this recovery file has no founding secret; give it to `spine restore`"));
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
        Ok(Self { seed: sha256(text.as_bytes()), root: None, recovery: None })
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
