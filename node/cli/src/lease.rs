//! `spine lease`: manages leases.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use spine_client::{LeaseId, proto as v1};
use spine_core::{Ttl, span};

use super::{
    Connection, Format, Printing, Streams, duration,
    exit::Failure,
    print::{self, Row},
    rows::Key,
};

/// Create, renew and revoke leases, and show what depends on them.
#[derive(Args, Debug)]
pub struct Lease {
    #[command(subcommand)]
    command: LeaseCommand,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum LeaseCommand {
    /// Create a lease. It expires unless it is renewed
    Grant {
        /// Time to live after each renewal, such as 10s or 2m
        #[arg(value_parser = duration)]
        ttl: Duration,
        /// Name, for people
        #[arg(long, default_value = "")]
        name: String,
    },
    /// Renew a lease. Its time to live starts again
    Renew {
        /// Id of the lease in hexadecimal
        #[arg(value_parser = id)]
        id: LeaseId,
    },
    /// Show a lease, with its keys and locks
    #[command(alias = "show")]
    Get {
        /// Id of the lease in hexadecimal
        #[arg(value_parser = id)]
        id: LeaseId,
    },
    /// List the leases
    List,
    /// Revoke a lease. The keys attached to it are deleted, and its locks are released
    Revoke {
        /// Id of the lease in hexadecimal
        #[arg(value_parser = id)]
        id: LeaseId,
    },
}

impl Lease {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let leases = self.connection.client(streams).await?.lease;
        let format = self.printing.output;
        match self.command {
            LeaseCommand::Grant { ttl, name } => {
                let granted = leases
                    .grant_with(v1::LeaseGrantRequest {
                        ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
                        name,
                        ..v1::LeaseGrantRequest::default()
                    })
                    .await?;
                let granted = GrantedLease::from(granted);
                let line = format!("lease {} lives {} after each renewal", granted.id, Ttl(granted.ttl_ms));
                print::brief(streams, format, &granted, line)
            }
            LeaseCommand::Renew { id } => {
                let v1::LeaseRenewResponse { ttl_ms } = leases.renew(id).await?;
                let line = format!("lease {id} lives {} more", Ttl(ttl_ms));
                print::brief(streams, format, &GrantedLease { id: id.to_string(), ttl_ms }, line)
            }
            LeaseCommand::Get { id } => {
                let found = leases.get(id).await?;
                let lease = found.lease.ok_or_else(|| Failure::NotFound(format!("no lease {id}")))?;
                let details = LeaseDetails {
                    lease: LeaseRow::from(lease),
                    remaining_ms: found.remaining_ms,
                    keys: found.keys.iter().map(|key| Key::from(&key[..])).collect(),
                    locks: found.locks.iter().map(|key| Key::from(&key[..])).collect(),
                };
                print::result(streams, format, &details, |streams| details.print(streams))
            }
            LeaseCommand::List => {
                let rows: Vec<_> = leases.list().await?.into_iter().map(LeaseRow::from).collect();
                Ok(print::rows(streams, format, &rows)?)
            }
            LeaseCommand::Revoke { id } => {
                let revoked = leases.revoke(id).await?;
                let revoked =
                    RevokedLease { id: id.to_string(), deleted: revoked.deleted, index: revoked.index };
                let line = format!("lease {id} ended, {} keys with it", revoked.deleted);
                print::brief(streams, format, &revoked, line)
            }
        }
    }
}

/// Parses the id of a lease, either as printed by these commands or as a UUID.
fn id(text: &str) -> Result<LeaseId, String> {
    let digits = text.replace('-', "");
    let id = u128::from_str_radix(&digits, 16);
    let id = id.map_err(|_| format!("{text:?} is not a lease's ID in hexadecimal"))?;
    LeaseId::from_bytes(&id.to_be_bytes()).ok_or_else(|| "an ID has 16 bytes".to_owned())
}

fn shown(id: &[u8]) -> String {
    LeaseId::from_bytes(id).map_or_else(String::new, |id| id.to_string())
}

#[derive(Debug, Serialize)]
struct GrantedLease {
    id: String,
    ttl_ms: u64,
}

impl From<v1::LeaseGrantResponse> for GrantedLease {
    fn from(granted: v1::LeaseGrantResponse) -> Self {
        Self { id: shown(&granted.id), ttl_ms: granted.ttl_ms }
    }
}

#[derive(Debug, Serialize)]
struct RevokedLease {
    id: String,
    deleted: u64,
    index: u64,
}

/// A lease.
#[derive(Debug, Serialize)]
struct LeaseRow {
    id: String,
    name: String,
    /// `None`: the lease has no time to live. It ends only with the node or a check that it depends on.
    ttl_ms: Option<u64>,
    node: String,
    checks: Vec<String>,
    create_index: u64,
}

impl From<v1::LeaseInfo> for LeaseRow {
    fn from(info: v1::LeaseInfo) -> Self {
        Self {
            id: shown(&info.id),
            name: info.name,
            ttl_ms: (info.ttl_ms > 0).then_some(info.ttl_ms),
            node: info.node,
            checks: info.node_checks.into_iter().chain(info.service_checks).collect(),
            create_index: info.create_index,
        }
    }
}

impl Row for LeaseRow {
    const HEADER: &'static [&'static str] = &["ID", "NAME", "TTL MS", "NODE", "CHECKS"];
    const OPTIONAL: &'static [&'static str] = &["CHECKS", "NODE"];
    const FREE_TEXT: Option<&'static str> = Some("NAME");

    fn cells(&self) -> Vec<String> {
        vec![
            self.id.clone(),
            self.name.clone(),
            self.ttl_ms.map_or_default(|ttl| ttl.to_string()),
            self.node.clone(),
            self.checks.join(","),
        ]
    }
}

/// A lease with the first page of its keys and locks.
#[derive(Debug, Serialize)]
struct LeaseDetails {
    #[serde(flatten)]
    lease: LeaseRow,
    remaining_ms: Option<u64>,
    keys: Vec<Key>,
    locks: Vec<Key>,
}

impl LeaseDetails {
    fn print(&self, streams: &mut Streams<'_>) -> std::io::Result<()> {
        print::rows(streams, Format::Table, std::slice::from_ref(&self.lease))?;
        if let Some(remaining) = self.remaining_ms {
            writeln!(streams.out, "ends in {} unless it is renewed", span(Ttl(remaining).duration()))?;
        }
        for (what, keys) in [("ends with it", &self.keys), ("is locked by it", &self.locks)] {
            for key in keys {
                let (Key::Text(key) | Key::Bytes(key)) = key;
                writeln!(streams.out, "{key:?} {what}")?;
            }
        }
        Ok(())
    }
}
