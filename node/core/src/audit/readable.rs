//! Readable form of audit records, which the APIs and the command line share.
//!
//! It holds everything that the hash of a record covers. So whoever gets it can verify the hash chain, also
//! from a file.

use std::{
    fmt::{self, Write as _},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{AuditRecord, ChainHash, ChangedItem, ItemKind, ItemRange, LinkedRecord};
use crate::{
    access::{CredentialId, RequestAuthor},
    command::Dialect,
    id::Index,
    time::WallTime,
};

/// Audit record with its place in the hash chain, for people and programs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadableRecord {
    /// Index of the request.
    pub index: u64,
    /// Wall time, by RFC 3339.
    pub time: String,
    /// Wall time, in milliseconds since 1970.
    pub time_ms: u64,
    /// Principal: the accessor id of a token, the name of a user, or the subject of a grant. Empty for a
    /// client without a valid credential.
    pub principal: String,
    /// Name of the principal for people, at the time of the request. Records before level 11 have none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub principal_name: String,
    /// Ids of the credential: `token:ID`, `user:NAME`, `identity:ID:METHOD` for a JWT, or `grant:ID` for each
    /// block of a grant, in hexadecimal.
    pub credentials: Vec<String>,
    /// Authority that signed the grant.
    pub authority: Option<String>,
    /// Time at which the credential expires, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// API through which the request came, such as `consul`.
    pub api: String,
    /// Network address of the client.
    pub address: Option<String>,
    /// True if a server of the cluster made the change by itself.
    pub by_cluster: bool,
    /// Name of the command, such as `put`.
    pub command: String,
    /// Changed items.
    pub items: Vec<ReadableItem>,
    /// Hash of the record before, in hexadecimal.
    pub previous: String,
    /// Hash of this record, in hexadecimal.
    pub hash: String,
}

/// Changed item, or several of one kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadableItem {
    /// Kind of the item, such as `key`.
    pub kind: String,
    /// Name of the item, or the first of several.
    pub name: ReadableName,
    /// Last name, if this stands for several items.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<ReadableName>,
    /// Number of changes, if this stands for several items.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// True if the item was removed.
    pub removed: bool,
}

/// Name of an item: text, or bytes in hexadecimal if it is none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ReadableName {
    /// Text.
    Text(String),
    /// Other bytes.
    Bytes {
        /// The bytes in hexadecimal.
        hex: String,
    },
}

impl From<&[u8]> for ReadableName {
    fn from(name: &[u8]) -> Self {
        match std::str::from_utf8(name) {
            Ok(text) => Self::Text(text.into()),
            Err(_) => Self::Bytes { hex: to_hex(name) },
        }
    }
}

impl ReadableName {
    /// Bytes of the name. `None` if they aren't in hexadecimal.
    pub fn bytes(&self) -> Option<Bytes> {
        match self {
            Self::Text(text) => Some(text.clone().into()),
            Self::Bytes { hex } => from_hex(hex).map(Into::into),
        }
    }
}

/// Formats text in quotes, and other bytes in hexadecimal.
impl fmt::Display for ReadableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => write!(f, "{text:?}"),
            Self::Bytes { hex } => write!(f, "0x{hex}"),
        }
    }
}

/// Formats the item as in `key "app/size"`, `instance "n1/photo" removed` or `20 of key "a" to "z"`.
impl fmt::Display for ReadableItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(count) = self.count {
            write!(f, "{count} of ")?;
        }
        write!(f, "{} {}", self.kind, self.name)?;
        if let Some(last) = &self.last {
            write!(f, " to {last}")?;
        }
        if self.removed {
            f.write_str(" removed")?;
        }
        Ok(())
    }
}

impl From<&LinkedRecord> for ReadableRecord {
    fn from(linked: &LinkedRecord) -> Self {
        let AuditRecord { index, wall, author, command, items } = &linked.record;
        Self {
            index: index.0,
            time: wall.to_string(),
            time_ms: wall.0,
            principal: author.principal.to_string(),
            principal_name: author.name.to_string(),
            credentials: author.credentials.iter().map(credential).collect(),
            authority: author.authority.as_deref().map(Into::into),
            expires_ms: author.expires.map(|time| time.0),
            api: author.dialect.as_str().into(),
            address: author.peer.as_deref().map(Into::into),
            by_cluster: author.is_cluster,
            command: command.to_string(),
            items: items.iter().map(ReadableItem::from).collect(),
            previous: linked.previous.to_string(),
            hash: linked.hash.to_string(),
        }
    }
}

impl From<&ChangedItem> for ReadableItem {
    fn from(item: &ChangedItem) -> Self {
        Self {
            kind: item.kind.as_str().into(),
            name: (&*item.name).into(),
            last: item.range.as_ref().map(|range| (&*range.last).into()),
            count: item.range.as_ref().map(|range| range.count),
            removed: item.is_removed,
        }
    }
}

impl ReadableRecord {
    /// Converts the record back. Returns `None` if a part of it can't be one of a record, so that it was
    /// changed.
    pub fn linked(&self) -> Option<LinkedRecord> {
        let mut author = RequestAuthor::new(dialect(&self.api)?, self.address.as_deref().map(Arc::from));
        author.principal = self.principal.as_str().into();
        author.name = self.principal_name.as_str().into();
        author.credentials = self.credentials.iter().map(|id| parse_credential(id)).collect::<Option<_>>()?;
        author.authority = self.authority.as_deref().map(Arc::from);
        author.expires = self.expires_ms.map(WallTime);
        author.is_cluster = self.by_cluster;
        let linked = LinkedRecord {
            record: AuditRecord {
                index: Index(self.index),
                wall: WallTime(self.time_ms),
                author,
                command: self.command.clone().into(),
                items: self.items.iter().map(ReadableItem::item).collect::<Option<_>>()?,
            },
            previous: hash(&self.previous)?,
            hash: hash(&self.hash)?,
        };
        // Some parts follow from others, such as the text of the time. They must be right as well.
        (Self::from(&linked) == *self).then_some(linked)
    }
}

impl ReadableItem {
    fn item(&self) -> Option<ChangedItem> {
        let range = match (&self.last, self.count) {
            (Some(last), Some(count)) => Some(ItemRange { last: last.bytes()?, count }),
            (None, None) => None,
            _ => return None,
        };
        Some(ChangedItem {
            kind: ItemKind::parse(&self.kind)?,
            name: self.name.bytes()?,
            range,
            is_removed: self.removed,
        })
    }
}

impl CredentialId {
    /// The id as a readable record has it, such as `token:ACCESSOR`.
    pub fn readable(&self) -> String {
        credential(self)
    }
}

fn credential(id: &CredentialId) -> String {
    match id {
        CredentialId::Token(accessor) => format!("token:{accessor}"),
        CredentialId::User(name) => format!("user:{name}"),
        CredentialId::Grant(id) => format!("grant:{}", to_hex(id)),
        CredentialId::Identity { method, accessor } => format!("identity:{accessor}:{method}"),
    }
}

fn parse_credential(text: &str) -> Option<CredentialId> {
    Some(match text.split_once(':')? {
        ("token", accessor) => CredentialId::Token(accessor.into()),
        ("user", name) => CredentialId::User(name.into()),
        ("grant", id) => CredentialId::Grant(from_hex(id)?.into()),
        ("identity", rest) => {
            let (accessor, method) = rest.split_once(':')?;
            CredentialId::Identity { method: method.into(), accessor: accessor.into() }
        }
        _ => return None,
    })
}

fn dialect(name: &str) -> Option<Dialect> {
    let all = [Dialect::Internal, Dialect::Native, Dialect::Consul, Dialect::Etcd, Dialect::Probe];
    all.into_iter().find(|dialect| dialect.as_str() == name)
}

fn hash(text: &str) -> Option<ChainHash> {
    Some(ChainHash(from_hex(text)?.try_into().ok()?))
}

pub(crate) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits: Vec<_> = text
        .chars()
        .map(|digit| digit.to_digit(16).and_then(|digit| u8::try_from(digit).ok()))
        .collect::<Option<_>>()?;
    let (pairs, rest) = digits.as_chunks::<2>();
    rest.is_empty().then(|| pairs.iter().map(|[high, low]| (high << 4) | low).collect())
}
