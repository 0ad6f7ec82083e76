//! Grants, and tokens that expire, which the servers have seen. The cluster stores no grant, so each server is asked.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use spine_client::{Client, Error, proto as v1};
use spine_core::WallTime;

use crate::{Connection, Streams, exit::Failure};

/// Number of hexadecimal digits by which a grant's ID is shown.
const ID_DIGITS_SHOWN: usize = 16;
/// Fewest digits that may stand for an ID.
const ID_DIGITS_MIN: usize = 8;
/// Length of a whole ID.
const ID_BYTES: usize = 16;

/// Credentials that the servers have seen since they started.
#[derive(Debug, Default)]
pub(crate) struct UsedCredentials {
    /// Each with its last use, sorted by subject.
    pub(crate) all: Vec<v1::UsedCredential>,
    /// Servers that couldn't be asked.
    pub(crate) unasked: Vec<String>,
}

impl UsedCredentials {
    /// Asks all members.
    ///
    /// # Errors
    /// None of them has answered.
    pub(crate) async fn read(connection: &Connection, client: &Client) -> Result<Self, Error> {
        let members = client.stale().members.list().await?;
        let ask = async |member: &v1::Member| {
            connection.member(client, &member.name, &member.grpc_address).used_credentials().await
        };
        let answers = join_all(members.iter().map(ask)).await;
        let silent = members.iter().zip(&answers).filter(|(_, answer)| answer.is_err());
        let mut unasked: Vec<_> = silent.map(|(member, _)| member.name.clone()).collect();
        let mut seen: Vec<_> = answers.into_iter().flatten().flatten().collect();
        if !unasked.is_empty() {
            // This machine may reach a server only by the address that it was given.
            match client.governance.used_credentials().await {
                Ok(more) => seen.extend(more),
                Err(error) if unasked.len() == members.len() => return Err(error),
                Err(_) => {}
            }
            unasked.truncate(if members.len() == 1 { 0 } else { usize::MAX });
        }
        Ok(Self { all: merge(seen), unasked })
    }

    pub(crate) fn grants(&self) -> impl Iterator<Item = &v1::UsedCredential> {
        self.all.iter().filter(|used| !used.grant_id.is_empty())
    }

    /// Grants of an authority that haven't expired.
    pub(crate) fn signed_by(&self, authority: &str, now: WallTime) -> Vec<&v1::UsedCredential> {
        let is_valid = |used: &&v1::UsedCredential| used.expires_ms.is_none_or(|expires| expires > now.0);
        self.grants().filter(|used| used.authority == authority).filter(is_valid).collect()
    }

    /// Whole ID of a grant, from that or from the beginning of one that was seen.
    pub(crate) fn resolve(&self, text: &str) -> Result<Bytes, Failure> {
        if let Some(whole) = hex::decode(text).ok().filter(|id| id.len() == ID_BYTES) {
            return Ok(whole.into());
        }
        let text = text.to_ascii_lowercase();
        let mut found = self.grants().filter(|used| hex::encode(&used.grant_id).starts_with(&text));
        match (found.next(), found.next()) {
            (Some(used), None) if is_id(&text) => Ok(used.grant_id.clone()),
            (Some(_), _) => Err(Failure::Usage("give more digits of the grant's ID".into())),
            (None, _) => Err(Failure::NotFound(
                "no server has seen a valid grant whose ID begins so; `spine grant list` shows those, and `spine grant \
                 inspect` the whole ID of any other"
                    .into(),
            )),
        }
    }

    /// Says that the list may lack something.
    pub(crate) fn warn_of_gaps(&self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        if !self.unasked.is_empty() {
            writeln!(
                streams.err,
                "warning: grants that only {} has seen are missing",
                self.unasked.join(" or ")
            )?;
        }
        Ok(())
    }
}

/// Keeps the last use of each credential.
fn merge(mut seen: Vec<v1::UsedCredential>) -> Vec<v1::UsedCredential> {
    seen.sort_by_key(|used| used.used_ms);
    let mut merged = BTreeMap::<_, v1::UsedCredential>::new();
    for used in seen {
        merged.insert((used.subject.clone(), used.grant_id.clone()), used);
    }
    merged.into_values().collect()
}

/// True if a text can only be the ID of a grant, or its beginning.
pub(crate) fn is_id(text: &str) -> bool {
    (ID_DIGITS_MIN..=2 * ID_BYTES).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub(crate) fn short_id(id: &[u8]) -> String {
    hex::encode(&id[..id.len().min(ID_DIGITS_SHOWN / 2)])
}

/// Names a credential in a sentence.
pub(crate) fn describe(used: &v1::UsedCredential) -> String {
    let name = match &used.grant_id[..] {
        [] => format!("the token {} ({})", used.subject, used.holder),
        id => format!("the grant {} of {:?}", short_id(id), used.subject),
    };
    let from = if used.address.is_empty() { String::new() } else { format!(" from {}", used.address) };
    format!("{name}, last used at {}{from}", WallTime(used.used_ms))
}
