//! `spine authority`: registers, lists and revokes the authorities whose grants the cluster accepts.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use serde::Serialize;
use spine_client::proto as v1;
use spine_core::{
    Ttl,
    access::{Authority as AuthorityRow, NamePattern, Rule, RuleSet},
};
use spine_grant::PublicKey;

use super::{
    Connection, Printing, Streams,
    effects::{self, Consent},
    exit::Failure,
    governance,
    grant::{Rights, lifetime},
    print::{self, Row},
};

/// Register, list and revoke the authorities whose grants the cluster accepts
#[derive(Args, Debug)]
pub struct Authority {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Register an authority. Its grants never allow more than the rights given here
    Add(Add),
    /// List the authorities
    List,
    /// Revoke an authority for ever, with all its grants and all authorities below it
    Revoke {
        /// Name of the authority
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Args, Debug)]
struct Add {
    /// Name of the authority
    name: String,
    /// File with the public key, which `spine governance init` makes
    #[arg(long, value_name = "PUBFILE")]
    key: PathBuf,
    /// Authority above this one
    #[arg(long, value_name = "NAME", default_value = AuthorityRow::ROOT)]
    parent: String,
    /// Register the root authority, which has none above it. Without rights it may grant everything
    #[arg(long, conflicts_with = "parent")]
    root: bool,
    #[command(flatten)]
    rights: Rights,
    /// Longest time for which a grant may be valid, such as 30d [default: any]
    #[arg(long, value_parser = lifetime, value_name = "TIME")]
    longest: Option<Duration>,
    /// Replace the key and the limits of an authority that exists. Grants of the old key end
    #[arg(long)]
    replace: bool,
}

impl Authority {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        match self.command {
            Command::Add(add) => add.run(streams, &self.connection).await,
            Command::List => {
                let authorities = self.connection.client(streams).await?.governance.authorities().await?;
                let rows: Vec<_> = authorities.into_iter().map(AuthorityReport::from).collect();
                Ok(print::rows(streams, self.printing.output, &rows)?)
            }
            Command::Revoke { name, consent } => {
                let client = self.connection.client(streams).await?;
                consent.ask(&client, streams, [effects::revoke_authority(&name)]).await?;
                if client.governance.revoke_authority(&name).await? {
                    Ok(writeln!(streams.out, "revoked: {name}, with all its grants")?)
                } else {
                    Err(Failure::NotFound(format!("there is no authority {name:?}")))
                }
            }
        }
    }
}

impl Add {
    async fn run(self, streams: &mut Streams<'_>, connection: &Connection) -> Result<(), Failure> {
        let key = PublicKey::read(&self.key).map_err(governance::failed)?;
        let ceiling = match self.rights.rules()? {
            Some(rules) => rules,
            None if self.root => AuthorityRow::root(key.to_bytes()).ceiling,
            None => {
                return Err(Failure::Usage(
                    "an authority needs a right, such as --write service:photo".to_owned(),
                ));
            }
        };
        let request = v1::SetAuthorityRequest {
            name: self.name.clone(),
            public_key: key.to_bytes().to_vec().into(),
            parent: (!self.root).then_some(self.parent),
            ceiling: encoded(&ceiling),
            longest_lifetime_ms: self.longest.map_or(0, |longest| Ttl::from(longest).0),
            replace: self.replace,
        };
        let governance = connection.client(streams).await?.governance;
        if governance.set_authority(request).await? {
            Ok(writeln!(streams.out, "registered: {} with key {}", self.name, key.id())?)
        } else {
            Err(Failure::GuardFailed(format!(
                "authority {:?} exists; --replace changes its key and its limits",
                self.name
            )))
        }
    }
}

/// Rules as a request has them. The options give no intervals.
fn encoded(rules: &RuleSet) -> Vec<v1::AccessRule> {
    let encode = |rule: &Rule| {
        let (name, is_prefix) = match &rule.names {
            NamePattern::Exact(name) => (name.clone(), false),
            NamePattern::Prefix(name) => (name.clone(), true),
            NamePattern::Range(_) => return None,
        };
        Some(v1::AccessRule {
            access: rule.access.as_str().to_owned(),
            resource: rule.resource.as_str().to_owned(),
            name,
            is_prefix,
        })
    };
    rules.rules().iter().filter_map(encode).collect()
}

/// Authority, for display.
#[derive(Serialize)]
struct AuthorityReport {
    name: String,
    key: String,
    parent: Option<String>,
    state: &'static str,
    /// Longest time for which its grants may be valid, in seconds; 0: any time.
    longest_seconds: u64,
    ceiling: Vec<String>,
}

impl From<v1::Authority> for AuthorityReport {
    fn from(authority: v1::Authority) -> Self {
        Self {
            name: authority.name,
            key: hex::encode(&authority.public_key),
            parent: authority.parent,
            state: if authority.is_revoked { "revoked" } else { "valid" },
            longest_seconds: authority.longest_lifetime_ms / 1_000,
            ceiling: authority.ceiling,
        }
    }
}

impl Row for AuthorityReport {
    const HEADER: &'static [&'static str] = &["NAME", "KEY", "PARENT", "STATE", "MAY GRANT"];
    const OPTIONAL: &'static [&'static str] = &["KEY"];

    fn cells(&self) -> Vec<String> {
        let key = self.key.get(..8).unwrap_or(&self.key);
        vec![
            self.name.clone(),
            key.to_owned(),
            self.parent.clone().unwrap_or_default(),
            self.state.to_owned(),
            self.ceiling.join(", "),
        ]
    }
}
