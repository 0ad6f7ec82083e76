//! Invitations as people copy them: `spine1-ROLE-SECRET@HOST:PORT,…`.
//!
//! The middle part is base64 of the CA's fingerprint, the secret, the newcomer's name if the invitation has
//! one, and a checksum that tells a typing error from an invitation of another cluster.

use std::{fmt, path::Path, str::FromStr};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use spine_proto::v1::IdentityRole;

use crate::{Error, directory::read_text, random, sha256, trimmed};

pub(crate) const PREFIX: &str = "spine1-";
const CHECKSUM_BYTES: usize = 3;

/// Role of a newcomer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Server of the cluster.
    Server,
    /// Host with an agent.
    Host,
    /// Person or pipeline that uses the command line.
    Operator,
    /// Other cluster, which imports services.
    Cluster,
}

impl Role {
    const ALL: [Self; 4] = [Self::Server, Self::Host, Self::Operator, Self::Cluster];

    /// Word for the role.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Host => "host",
            Self::Operator => "operator",
            Self::Cluster => "cluster",
        }
    }

    /// Command that uses an invitation of this role.
    pub const fn command(self) -> &'static str {
        match self {
            Self::Server => "spine join",
            Self::Host => "spine agent --join",
            Self::Operator => "spine context add NAME",
            Self::Cluster => "spine link add NAME",
        }
    }

    /// Role that a message names. `None` if it names none.
    pub fn of(role: IdentityRole) -> Option<Self> {
        Self::ALL.into_iter().find(|known| IdentityRole::from(*known) == role)
    }
}

impl From<Role> for IdentityRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Server => Self::Server,
            Role::Host => Self::Host,
            Role::Operator => Self::Operator,
            Role::Cluster => Self::Cluster,
        }
    }
}

/// SHA-256 of the public key of a CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub(crate) [u8; 32]);

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// Secret of an invitation. Its `Debug` output doesn't contain it.
#[derive(Clone, PartialEq, Eq)]
pub struct InvitationSecret(pub(crate) [u8; 16]);

impl InvitationSecret {
    /// Creates a random secret.
    pub fn random() -> Self {
        Self(random())
    }

    /// Reads the secret of a request. `None` if it has another length.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// The secret itself.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Hash that the cluster stores.
    pub fn hash(&self) -> [u8; 32] {
        sha256(&self.0)
    }
}

impl fmt::Debug for InvitationSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InvitationSecret(..)")
    }
}

/// Invitation, with its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    /// Role that it is for. The cluster doesn't rely on this field.
    pub role: Role,
    /// Name of the newcomer, if it is for exactly one.
    pub name: Option<String>,
    /// Addresses of the servers' native API.
    pub servers: Vec<String>,
    /// Fingerprint of the cluster's CA.
    pub fingerprint: Fingerprint,
    /// Secret.
    pub secret: InvitationSecret,
}

impl Invitation {
    /// Returns true if a word of the command line is meant as an invitation, and not as an address.
    pub fn is_meant_by(word: &str) -> bool {
        trimmed(word).starts_with(PREFIX)
            && (word.contains('@') || !word.contains(['.', ':']) && word.len() > 40)
    }

    /// Reads an invitation from a file.
    ///
    /// # Errors
    /// The file can't be read, or holds no invitation.
    pub fn read(path: &Path) -> Result<Self, Error> {
        read_text(path)?.parse().map_err(|error| Error::Malformed(format!("{}: {error}", path.display())))
    }

    /// Checks that the invitation is for this role.
    ///
    /// # Errors
    /// The error names the command that takes it.
    pub fn expect_role(self, role: Role) -> Result<Self, Error> {
        if self.role == role {
            return Ok(self);
        }
        Err(Error::Refused(format!(
            "this invitation has the role {}, which `{}` takes; `spine invite {}` makes the one that is needed here",
            self.role.as_str(),
            self.role.command(),
            role.as_str()
        )))
    }

    /// Line that the newcomer gets. It contains the secret.
    pub fn expose(&self) -> String {
        let name = self.name.as_deref().unwrap_or_default();
        let content = encode(&[&self.fingerprint.0[..], &self.secret.0, name.as_bytes()].concat());
        format!("{PREFIX}{}-{content}@{}", self.role.as_str(), self.servers.join(","))
    }

    fn parse(text: &str) -> Option<Self> {
        let (role, rest) = text.strip_prefix(PREFIX)?.split_once('-')?;
        let (content, servers) = rest.split_once('@')?;
        let content = decode(content)?;
        let (fingerprint, rest) = content.split_first_chunk()?;
        let (secret, name) = rest.split_first_chunk()?;
        let servers: Vec<_> = servers.split(',').map(str::to_owned).collect();
        let is_address = |text: &String| !text.is_empty() && !has_text_appended(text);
        servers.iter().all(is_address).then_some(Self {
            role: Role::ALL.into_iter().find(|known| known.as_str() == role)?,
            name: Some(String::from_utf8(name.to_vec()).ok()?).filter(|name| !name.is_empty()),
            servers,
            fingerprint: Fingerprint(*fingerprint),
            secret: InvitationSecret(*secret),
        })
    }
}

/// Line breaks are ignored, so the rest of a file would become part of the last address. It may be a secret.
fn has_text_appended(address: &str) -> bool {
    let after_ipv6 =
        address.strip_prefix('[').and_then(|rest| rest.split_once(']')).map_or(address, |(_, rest)| rest);
    let port =
        after_ipv6.split(':').skip(1).find(|part| part.starts_with(|first: char| first.is_ascii_digit()));
    port.is_some_and(|port| port.parse::<u16>().is_err())
        || address.contains('@')
        || address.contains(crate::founding::PREFIX)
}

impl FromStr for Invitation {
    type Err = Error;

    /// The error doesn't repeat the text.
    fn from_str(text: &str) -> Result<Self, Error> {
        // Mail programs and terminals break so long a line.
        let text: String = trimmed(text).split_whitespace().collect();
        Self::parse(&text).ok_or_else(|| {
            Error::Malformed(if text.starts_with(crate::founding::PREFIX) {
                "this is a founding secret and no invitation; give it to `spine init --founding-secret-file`"
                    .into()
            } else {
                "the invitation is cut or mistyped; copy the whole line that `spine invite` has printed"
                    .into()
            })
        })
    }
}

/// Encodes bytes with a checksum.
pub(crate) fn encode(content: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode([content, &sha256(content)[..CHECKSUM_BYTES]].concat())
}

/// Decodes bytes. `None` if their checksum is wrong.
pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (content, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    sha256(content).starts_with(checksum).then(|| content.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invitation(name: Option<&str>) -> Invitation {
        Invitation {
            role: Role::Host,
            name: name.map(Into::into),
            servers: vec!["10.0.0.1:8502".into(), "[::1]:8502".into()],
            fingerprint: Fingerprint([1; 32]),
            secret: InvitationSecret([2; 16]),
        }
    }

    #[test]
    fn an_invitation_is_read_as_people_save_it() {
        for invitation in [invitation(None), invitation(Some("web7"))] {
            let saved = format!("\u{feff}{}\r\n", invitation.expose());
            assert!(Invitation::is_meant_by(&saved));
            assert_eq!(saved.parse::<Invitation>().unwrap(), invitation);
            let text = invitation.expose();
            let broken = format!("{}\r\n  {} {}", &text[..40], &text[40..80], &text[80..]);
            assert_eq!(broken.parse::<Invitation>().unwrap(), invitation);
            for rest in ["# for web7", "[prod]", "expires: 12:00", "spine1-founding-abc", &text] {
                for file in [format!("{text}\n{rest}"), format!("{text},n3:8502\n{rest}")] {
                    assert!(file.parse::<Invitation>().is_err(), "{file}");
                }
            }
        }
        for address in ["spine1-a", "spine1-a.example.net:8300", "10.0.0.1"] {
            assert!(!Invitation::is_meant_by(address));
        }
    }

    #[test]
    fn each_changed_or_missing_letter_before_the_addresses_is_noticed() {
        let text = invitation(Some("web7")).expose();
        for position in 0..=text.find('@').unwrap() {
            let (before, after) = (&text[..position], &text[position + 1..]);
            let other = if text[position..].starts_with('x') { "y" } else { "x" };
            for wrong in [before.to_owned(), format!("{before}{after}"), format!("{before}{other}{after}")] {
                let error = wrong.parse::<Invitation>().unwrap_err().to_string();
                assert!(error.contains("cut or mistyped"), "{wrong}: {error}");
            }
        }
    }
}
