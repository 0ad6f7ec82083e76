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
    let ca = client.identities().ca().await?;
    if ca.generation == 0 {
        return Err(Failure::NotFound("this cluster has no CA of its own; `spine init` sets one up".into()));
    }
    warn_of_former_servers(&ca, streams)?;
    let v1::GetClusterCaResponse { generation, fingerprint, waiting_for, ca_key_known_to, seal_key_known_to } =
        ca;
    let report = CaReport { generation, fingerprint, waiting_for, ca_key_known_to, seal_key_known_to };
    print_report(streams, format, &report)
}

pub(super) async fn rotate(
    client: &Client,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let generation = client.identities().rotate_ca().await?;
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

/// Says which former servers have known keys that are still in use, and how to replace those.
pub(super) fn warn_of_former_servers(
    ca: &v1::GetClusterCaResponse,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let keys = [
        (&ca.ca_key_known_to, "the key of the cluster's CA", "spine tls rotate"),
        (&ca.seal_key_known_to, "the sealing key", "spine seal rotate"),
    ];
    for (servers, key, command) in keys.into_iter().filter(|(servers, ..)| !servers.is_empty()) {
        writeln!(streams.err, "warning: {key} is known to {}; replace it: {command}", servers.join(", "))?;
    }
    Ok(())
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
