//! `spine grant explain`, `spine grant list` and `spine grant revoke`, which ask the cluster.

use clap::{Args, ValueEnum};
use serde::Serialize;
use spine_core::WallTime;
use spine_grant::{Contents, GrantToken, PublicKey};
use spine_replica::world::clock::{Clock, OsClock};

use super::{HeldGrant, unreadable};
use crate::{
    Connection, Printing, Streams,
    effects::{Consent, Planned},
    exit::Failure,
    facts::{Fact, Report, print_report},
    print::{self, Row},
    used_credentials::{UsedCredentials, is_id, short_id},
};

/// Options of `spine grant explain`.
#[derive(Args, Debug)]
pub(super) struct Explain {
    /// Grant, or another credential; - reads it from the standard input, so that it isn't in the list of
    /// processes
    grant: GrantToken,
    /// Access
    access: Access,
    /// Kind of item, such as service or key
    resource: String,
    /// Name of the item. Leave it out for a resource without names, such as operator
    #[arg(default_value = "")]
    name: String,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Access {
    /// Read one item
    Read,
    /// List names
    List,
    /// Create, change or delete
    Write,
}

/// Options of `spine grant list`.
#[derive(Args, Debug)]
pub(super) struct List {
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

/// Options of `spine grant revoke`.
#[derive(Args, Debug)]
pub(super) struct Revoke {
    #[command(flatten)]
    held: HeldGrant,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    connection: Connection,
}

/// Answer to the question whether a credential allows an access.
#[derive(Serialize)]
struct Explanation {
    allowed: bool,
    /// Code of the refusal, such as `expired`.
    code: String,
    reason: String,
    /// Rule that decided.
    rule: String,
}

impl Report for Explanation {
    fn facts(&self) -> Vec<Fact> {
        let mut facts = vec![Fact::new("allowed", if self.allowed { "yes" } else { "no" })];
        let further = [("reason", &self.reason), ("rule", &self.rule)];
        let known = further.into_iter().filter(|(_, text)| !text.is_empty());
        facts.extend(known.map(|(what, text)| Fact::new(what, text)));
        facts
    }
}

impl Explain {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let held = HeldGrant { grant: Some(self.grant), file: None };
        let credential = held.read(streams)?;
        let connection = self.connection.with_token(credential.as_str());
        let client = connection.client(streams).await?;
        let access = match self.access {
            Access::Read => "read",
            Access::List => "list",
            Access::Write => "write",
        };
        let explained = client.governance.explain(access, self.resource, self.name).await?;
        let report = Explanation {
            allowed: explained.allowed,
            code: explained.code,
            reason: explained.explanation,
            rule: explained.rule,
        };
        print_report(streams, self.printing.output, &report)
    }
}

#[derive(Serialize)]
struct GrantRow {
    id: String,
    #[serde(skip)]
    short_id: String,
    subject: String,
    authority: String,
    expires: Option<String>,
    last_used: String,
    address: String,
}

impl Row for GrantRow {
    const HEADER: &'static [&'static str] = &["ID", "SUBJECT", "AUTHORITY", "EXPIRES", "LAST USED", "FROM"];
    const OPTIONAL: &'static [&'static str] = &["FROM", "LAST USED"];

    fn cells(&self) -> Vec<String> {
        let expires = self.expires.as_deref().unwrap_or("unknown");
        [&self.short_id, &self.subject, &self.authority, expires, &self.last_used, &self.address]
            .map(str::to_owned)
            .into()
    }
}

impl List {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let used = UsedCredentials::read(&self.connection, &self.connection.client(streams).await?).await?;
        used.warn_of_gaps(streams)?;
        let rows = used.grants().map(|grant| GrantRow {
            id: hex::encode(&grant.grant_id),
            short_id: short_id(&grant.grant_id),
            subject: grant.subject.clone(),
            authority: grant.authority.clone(),
            expires: grant.expires_ms.map(|time| WallTime(time).to_string()),
            last_used: WallTime(grant.used_ms).to_string(),
            address: grant.address.clone(),
        });
        Ok(print::rows(streams, self.printing.output, &rows.collect::<Vec<_>>())?)
    }
}

impl Revoke {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let held = self.held.read(streams)?;
        let client = self.connection.client(streams).await?;
        let (id, expires) = if is_id(held.as_str()) {
            // A whole ID needs no list.
            let used = UsedCredentials::read(&self.connection, &client).await.unwrap_or_default();
            let id = used.resolve(held.as_str())?;
            let expires = used.grants().find(|grant| grant.grant_id == id).and_then(|grant| grant.expires_ms);
            // The revocation of an expired grant would be forgotten at once, and `doctor` would name it again.
            (id, expires.filter(|expires| *expires > OsClock.wall().0))
        } else {
            signed_block(&client, held.as_str()).await?
        };
        let planned = Planned::RevokeGrants(spine_client::proto::RevokeGrantsRequest {
            ids: vec![id.clone()],
            expires_ms: expires,
        });
        self.consent.ask(&client, streams, [planned]).await?;
        let index = client.governance.revoke_grant(id.clone(), expires).await?;
        Ok(writeln!(
            streams.out,
            "revoked at index {index}: {}, with all grants narrowed from it",
            hex::encode(id)
        )?)
    }
}

/// ID of a grant's last block, and its expiry.
async fn signed_block(
    client: &spine_client::Client,
    grant: &str,
) -> Result<(bytes::Bytes, Option<u64>), Failure> {
    let contents = Contents::read(grant).map_err(unreadable)?;
    // The expiry of a grant that somebody has changed could end its revocation too early.
    let authorities = client.governance.authorities().await?;
    let keys = authorities.iter().filter_map(|authority| PublicKey::from_bytes(&authority.public_key).ok());
    let mut signers = keys.filter(|key| contents.key_id == Some(key.id()));
    if !signers.any(|key| Contents::read_signed(grant, key).is_ok()) {
        return Err(Failure::GuardFailed(
            "no authority of this cluster has signed the grant, so it isn't accepted anyway".to_owned(),
        ));
    }
    Ok((contents.blocks.last().expect("a grant has a block").id.clone(), Some(contents.expires().0)))
}
