//! `spine ca`: shows and changes the certificate authority of the mesh.

use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, Subcommand};
use serde::Serialize;
use spine_client::proto as v1;

use super::{
    Connection, Printing, Streams,
    connect::status::retirement_warning,
    duration,
    exit::Failure,
    facts::{Fact, Report, print_report},
    print,
};

/// Show or rotate the certificate authority of the mesh.
#[derive(Args, Debug)]
pub struct Ca {
    #[command(subcommand)]
    command: CaCommand,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum CaCommand {
    /// Show the trust domain, the roots, and whether the server can sign
    Status,
    /// Print the trusted root certificates in PEM format
    Roots,
    /// Make a new root. The old one stays trusted for two lifetimes of a leaf certificate
    Rotate,
    /// Stop trusting the old roots now. Whoever still has a certificate from one of them can't connect any
    /// more
    Retire {
        /// Don't ask if a proxy isn't up to date
        #[arg(long)]
        yes: bool,
    },
    /// Change the settings
    Set {
        /// Lifetime of leaf certificates, such as 72h. They are renewed after two thirds of it
        #[arg(long, value_parser = duration, value_name = "TIME")]
        leaf_ttl: Duration,
    },
}

impl Ca {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        let mesh = &client.mesh;
        match self.command {
            CaCommand::Status | CaCommand::Roots => {}
            CaCommand::Rotate => _ = mesh.rotate_ca().await?,
            CaCommand::Retire { yes } => {
                streams.announce(retirement_warning(&self.connection, &client).await.as_slice(), yes)?;
                mesh.retire_ca_roots().await?;
            }
            CaCommand::Set { leaf_ttl } => _ = mesh.set_leaf_ttl(leaf_ttl).await?,
        }
        let status = CaStatus::from(mesh.ca().await?);
        let format = self.printing.output;
        if !matches!(self.command, CaCommand::Roots) {
            return print_report(streams, format, &status);
        }
        print::result(streams, format, &status.roots, |streams| {
            status.roots.iter().try_for_each(|root| write!(streams.out, "{}", root.certificate_pem))
        })
    }
}

#[derive(Serialize)]
struct CaStatus {
    trust_domain: String,
    leaf_ttl_ms: u64,
    signing_problem: Option<String>,
    roots: Vec<RootStatus>,
}

#[derive(Serialize)]
struct RootStatus {
    id: String,
    active: bool,
    not_after: String,
    trusted_for_ms: Option<u64>,
    certificate_pem: String,
}

impl From<v1::GetCaResponse> for CaStatus {
    fn from(ca: v1::GetCaResponse) -> Self {
        let roots = ca.roots.into_iter().map(|root| {
            let not_after = UNIX_EPOCH + Duration::from_millis(root.not_after_ms);
            RootStatus {
                id: root.id,
                active: root.active,
                not_after: humantime::format_rfc3339_seconds(not_after).to_string(),
                trusted_for_ms: root.trusted_for_ms,
                certificate_pem: root.certificate_pem,
            }
        });
        Self {
            trust_domain: ca.trust_domain,
            leaf_ttl_ms: ca.leaf_ttl_ms,
            signing_problem: Some(ca.signing_problem).filter(|problem| !problem.is_empty()),
            roots: roots.collect(),
        }
    }
}

impl Report for CaStatus {
    fn facts(&self) -> Vec<Fact> {
        let time = |ms: u64| humantime::format_duration(Duration::from_secs(ms.div_ceil(1_000)));
        let mut facts = vec![
            Fact::new("trust domain", &self.trust_domain),
            Fact::new("leaf lifetime", &time(self.leaf_ttl_ms)),
            Fact::new("signing", self.signing_problem.as_deref().unwrap_or("works")),
        ];
        for root in &self.roots {
            let end = match root.trusted_for_ms {
                Some(ms) => format!("retired within {}", time(ms)),
                None => format!("valid until {}", root.not_after),
            };
            let what = if root.active { "active root" } else { "old root" };
            facts.push(Fact::new(what, &format!("{:.16}, {end}", root.id)));
        }
        facts
    }
}
