//! `spine tls status` and `spine tls rotate`: the CA of the cluster's servers and hosts.

use serde::Serialize;
use spine_client::{Client, proto as v1};

use crate::{
    Format, Streams,
    exit::Failure,
    facts::{Fact, Report, print_report},
    print,
};

pub(super) async fn status(
    client: &Client,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let keys = ClusterKeys::read(client).await?;
    if keys.ca.generation == 0 {
        return Err(Failure::NotFound("this cluster has no CA of its own; `spine init` sets one up".into()));
    }
    keys.warn_of_former_servers(streams)?;
    let v1::GetClusterCaResponse { generation, fingerprint, waiting_for, ca_key_known_to, seal_key_known_to } =
        keys.ca;
    let report = CaReport { generation, fingerprint, waiting_for, ca_key_known_to, seal_key_known_to };
    print_report(streams, format, &report)
}

pub(super) async fn rotate(
    client: &Client,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let before = ClusterKeys::read(client).await;
    let generation = client.identities().rotate_ca().await?;
    // The new CA is only as secret as the key that seals it, and as the invitations that fetch it.
    for step in before.iter().flat_map(ClusterKeys::steps_before_rotation) {
        writeln!(streams.err, "warning: {step}; then rotate the CA again")?;
    }
    if format != Format::Table {
        return Ok(print::data(streams, format, &serde_json::json!({ "generation": generation }))?);
    }
    writeln!(streams.out, "the cluster has a new CA, number {generation}")?;
    Ok(writeln!(
        streams.err,
        "note: the old one is trusted until every server has a new certificate; `spine tls status` shows that. \
         Operators then run `spine context refresh`, so that their machines stop trusting it"
    )?)
}

/// Keys of a cluster, and the ways to them.
pub(super) struct ClusterKeys {
    pub(super) ca: v1::GetClusterCaResponse,
    /// Ids of the invitations that founding secrets open.
    founding: Vec<String>,
}

impl ClusterKeys {
    pub(super) async fn read(client: &Client) -> Result<Self, Failure> {
        let ca = client.identities().ca().await?;
        let mut founding = Vec::new();
        if ca.generation > 0 {
            // Whoever may not list the invitations can't revoke one either.
            let invitations = client.identities().invitations().await.unwrap_or_default();
            founding.extend(invitations.into_iter().filter(|it| it.founding && !it.revoked).map(|it| it.id));
        }
        Ok(Self { ca, founding })
    }

    /// Says which former servers have known keys that are still in use, and the steps that shut them out, in order.
    pub(super) fn warn_of_former_servers(&self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let last = known_key(&self.ca.ca_key_known_to, "the key of the cluster's CA", "spine tls rotate");
        for step in self.steps_before_rotation().into_iter().chain(last) {
            writeln!(streams.err, "warning: {step}")?;
        }
        Ok(())
    }

    /// Ways in which a former server could get a new CA, each with the command that closes it.
    fn steps_before_rotation(&self) -> Vec<String> {
        let Self { ca, founding } = self;
        if ca.ca_key_known_to.is_empty() && ca.seal_key_known_to.is_empty() {
            return Vec::new();
        }
        let founding = founding.iter().map(|id| {
            format!("a former server that had the founding secret can fetch new keys; end that: spine invite revoke {id}")
        });
        founding.chain(known_key(&ca.seal_key_known_to, "the sealing key", "spine seal rotate")).collect()
    }
}

fn known_key(servers: &[String], key: &str, command: &str) -> Option<String> {
    (!servers.is_empty()).then(|| format!("{key} is known to {}; replace it: {command}", servers.join(", ")))
}

#[derive(Serialize)]
struct CaReport {
    generation: u32,
    fingerprint: String,
    waiting_for: Vec<String>,
    ca_key_known_to: Vec<String>,
    seal_key_known_to: Vec<String>,
}

impl Report for CaReport {
    fn facts(&self) -> Vec<Fact> {
        let rotation = match &self.waiting_for[..] {
            [] => "none is under way".to_owned(),
            servers => format!("waits for {}", servers.join(", ")),
        };
        vec![
            Fact::new("number", &self.generation),
            Fact::new("fingerprint", &self.fingerprint),
            Fact::new("rotation", &rotation),
        ]
    }
}
