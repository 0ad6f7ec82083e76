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
    let keys = client.identities().ca().await?;
    if keys.generation == 0 {
        return Err(Failure::NotFound("this cluster has no CA of its own; `spine init` sets one up".into()));
    }
    warn_of_former_servers(&keys, streams)?;
    let step = crate::rotate::step(&keys);
    let v1::GetClusterCaResponse {
        generation,
        fingerprint,
        waiting_for,
        ca_key_known_to,
        seal_key_known_to,
        ..
    } = keys;
    let report = CaReport { generation, fingerprint, waiting_for, ca_key_known_to, seal_key_known_to, step };
    print_report(streams, format, &report)
}

pub(super) async fn rotate(
    client: &Client,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let before = client.identities().ca().await;
    let generation = client.identities().rotate_ca().await?;
    // The new CA is only as secret as the key that seals it, and as the invitations that fetch it.
    if let Ok(before) = before {
        warn_of_former_servers(&before, streams)?;
    }
    if format != Format::Table {
        return Ok(print::data(streams, format, &serde_json::json!({ "generation": generation }))?);
    }
    writeln!(streams.out, "the cluster has a new CA, number {generation}")?;
    Ok(writeln!(
        streams.err,
        "note: the old one is trusted until every server has a new certificate; `spine tls status` shows that"
    )?)
}

/// Says which former servers have known keys that are still in use.
pub(super) fn warn_of_former_servers(
    keys: &v1::GetClusterCaResponse,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let servers = former_servers(keys);
    if !servers.is_empty() {
        writeln!(
            streams.err,
            "warning: the cluster's keys are known to {servers}; replace them: spine rotate"
        )?;
    }
    Ok(())
}

/// Former servers that have known a key in use.
pub(crate) fn former_servers(keys: &v1::GetClusterCaResponse) -> String {
    let all = keys.ca_key_known_to.iter().chain(&keys.seal_key_known_to).map(String::as_str);
    Vec::from_iter(all.collect::<std::collections::BTreeSet<_>>()).join(", ")
}

#[derive(Serialize)]
struct CaReport {
    generation: u32,
    fingerprint: String,
    waiting_for: Vec<String>,
    ca_key_known_to: Vec<String>,
    seal_key_known_to: Vec<String>,
    /// Step of a rotation of both keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<String>,
}

impl Report for CaReport {
    fn facts(&self) -> Vec<Fact> {
        let rotation = match &self.waiting_for[..] {
            [] => self.step.clone().unwrap_or_else(|| "none is under way".to_owned()),
            servers => format!("waits for {}", servers.join(", ")),
        };
        vec![
            Fact::new("number", &self.generation),
            Fact::new("fingerprint", &self.fingerprint),
            Fact::new("rotation", &rotation),
        ]
    }
}
