//! `spine grant explain` and `spine grant revoke`, which ask the cluster.

use clap::{Args, ValueEnum};
use serde::Serialize;
use spine_core::WallTime;
use spine_grant::{Contents, GrantToken, PublicKey};

use super::{HeldGrant, unreadable};
use crate::{
    Connection, Printing, Streams,
    exit::Failure,
    facts::{Fact, Report, print_report},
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

/// Options of `spine grant revoke`.
#[derive(Args, Debug)]
pub(super) struct Revoke {
    #[command(flatten)]
    held: HeldGrant,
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

impl Revoke {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let held = self.held.read(streams)?;
        let governance = self.connection.client(streams).await?.governance;
        let contents = Contents::read(held.as_str()).map_err(unreadable)?;
        // The expiry of a grant that somebody has changed could end its revocation too early.
        let authorities = governance.authorities().await?;
        let keys =
            authorities.iter().filter_map(|authority| PublicKey::from_bytes(&authority.public_key).ok());
        let mut signers = keys.filter(|key| contents.key_id == Some(key.id()));
        if !signers.any(|key| Contents::read_signed(held.as_str(), key).is_ok()) {
            return Err(Failure::GuardFailed(
                "no authority of this cluster has signed the grant, so it isn't accepted anyway".to_owned(),
            ));
        }
        let block = contents.blocks.last().expect("a grant has a block");
        let WallTime(expires) = contents.expires();
        let index = governance.revoke_grant(block.id.clone(), Some(expires)).await?;
        let line =
            format!("revoked at index {index}: {}, with all grants narrowed from it", hex::encode(&block.id));
        Ok(writeln!(streams.out, "{line}")?)
    }
}
