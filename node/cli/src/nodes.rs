//! `spine nodes`: lists the nodes of the catalog, and retires a host.

use clap::{Args, Subcommand};
use serde_json::json;
use spine_client::{Client, Error, proto as v1};

use crate::{
    Connection, Format, Printing, Streams,
    effects::{Consent, Planned},
    exit::Failure,
    print,
    rows::NodeRow,
};

/// List the nodes of the catalog, or retire a host.
#[derive(Args, Debug)]
pub struct Nodes {
    #[command(subcommand)]
    command: Option<NodesCommand>,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum NodesCommand {
    /// List the nodes. This is the default
    List,
    /// Retire a host: end its identity, and remove its node with all instances and checks. Stop its agent first
    Remove {
        /// Name of the node
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

impl Nodes {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let (client, format) = (self.connection.client(streams).await?, self.printing.output);
        match self.command {
            None | Some(NodesCommand::List) => {
                let rows: Vec<_> = client.catalog.nodes().await?.into_iter().map(NodeRow::from).collect();
                Ok(print::rows(streams, format, &rows)?)
            }
            Some(NodesCommand::Remove { name, consent }) => {
                remove(&client, streams, format, &name, consent).await
            }
        }
    }
}

async fn remove(
    client: &Client,
    streams: &mut Streams<'_>,
    format: Format,
    name: &str,
    consent: Consent,
) -> Result<(), Failure> {
    if client.members.list().await?.iter().any(|server| server.name.eq_ignore_ascii_case(name)) {
        return Err(Failure::Usage(format!(
            "{name} is a server; remove it with `spine members remove {name}`"
        )));
    }
    let target = Some(v1::deregister_request::Target::WholeNode(v1::WholeNode {}));
    let request = v1::DeregisterRequest { node: name.to_owned(), target };
    consent.ask(client, streams, [Planned::Deregister(request.clone())]).await?;
    // The identity ends first, so that an agent that still runs can't register the node again.
    let had_identity = match client.identities().revoke(v1::IdentityRole::Host, name).await {
        Ok(()) => true,
        Err(Error::Refused(refusal)) if refusal.not_found => false,
        Err(error) => return Err(error.into()),
    };
    let had_node = client.catalog.deregister_with(request).await?.found;
    let done = match (had_node, had_identity) {
        (true, true) => "is removed, and its identity has ended",
        (true, false) => "is removed",
        (false, true) => "had no node; its identity has ended",
        (false, false) => {
            return Err(Failure::NotFound(format!("there is no node {name:?}; `spine nodes` lists them")));
        }
    };
    let result = json!({ "node": name, "removed": had_node, "revoked": had_identity });
    print::brief(streams, format, &result, format_args!("{name} {done}"))
}
