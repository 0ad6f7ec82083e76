//! Effects of a command that removes or narrows something. A server works them out, and the command shows them first.

use std::time::Duration;

use clap::Args;
pub(crate) use spine_client::proto::planned_change::Request as Planned;
use spine_client::{Client, Error, proto as v1};
use spine_registry::limits::PREVIEWED_CHANGES_MAX;
use tokio::time::timeout;

use crate::{Streams, exit::Failure, print};

/// Time for the preview. An agent without a server stores some changes, and must not seem to hang.
const PREVIEW_WITHIN: Duration = Duration::from_secs(2);

/// Option of a command that asks before it hits somebody.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Consent {
    /// Don't ask if this ends something that is in use
    #[arg(long)]
    pub(crate) yes: bool,
}

impl Consent {
    /// Warns of the effects of some changes, and asks a person if there are any.
    pub(crate) async fn ask(
        self,
        client: &Client,
        streams: &mut Streams<'_>,
        changes: impl IntoIterator<Item = Planned>,
    ) -> Result<(), Failure> {
        streams.announce(&preview(client, changes.into_iter().collect()).await, self.yes)
    }
}

/// Effects of some changes, each as a sentence.
pub(crate) async fn preview(client: &Client, mut changes: Vec<Planned>) -> Vec<String> {
    if changes.is_empty() {
        return Vec::new();
    }
    let is_cut = changes.len() > PREVIEWED_CHANGES_MAX;
    changes.truncate(PREVIEWED_CHANGES_MAX);
    let changes = changes.into_iter().map(|request| v1::PlannedChange { request: Some(request) }).collect();
    let mut effects = match timeout(PREVIEW_WITHIN, client.admin.preview(changes)).await {
        Ok(Ok(effects)) => effects.iter().map(|effect| print::sanitize(effect)).collect(),
        Err(_) | Ok(Err(Error::Overloaded(_) | Error::Deadline(_))) => {
            vec!["no server has said in time whom this hits".to_owned()]
        }
        // The write will fail for the same reason, or the server is older than 0.7.
        Ok(Err(_)) => return Vec::new(),
    };
    effects.extend(
        is_cut.then(|| {
            format!("only the first {PREVIEWED_CHANGES_MAX} changes were examined for their effect")
        }),
    );
    effects
}

pub(crate) fn put_config(json: &str) -> Planned {
    Planned::PutConfigEntry(v1::PutConfigEntryRequest { json: json.to_owned(), expected_index: None })
}

pub(crate) fn delete_config(kind: &str, name: &str) -> Planned {
    Planned::DeleteConfigEntry(v1::DeleteConfigEntryRequest {
        kind: kind.into(),
        name: name.into(),
        expected_index: None,
    })
}

pub(crate) fn put_object(kind: v1::ObjectKind, json: String) -> Planned {
    Planned::PutObject(v1::PutObjectRequest { kind: kind.into(), json, ..Default::default() })
}

pub(crate) fn delete_object(kind: v1::ObjectKind, name: &str) -> Planned {
    Planned::DeleteObject(v1::DeleteObjectRequest {
        kind: kind.into(),
        name: name.into(),
        expected_index: None,
    })
}

pub(crate) fn deregister(node: &str, id: &str) -> Planned {
    let target = Some(v1::deregister_request::Target::Instance(id.to_owned()));
    Planned::Deregister(v1::DeregisterRequest { node: node.to_owned(), target })
}

/// Maintenance of an instance, or of the whole node.
pub(crate) fn maintenance(node: String, instance: Option<String>) -> Planned {
    use v1::set_maintenance_request::Target;
    let target = Some(instance.map_or(Target::WholeNode(v1::WholeNode {}), Target::Instance));
    Planned::SetMaintenance(v1::SetMaintenanceRequest { node, target, enable: true, reason: String::new() })
}

pub(crate) fn revoke_authority(name: &str) -> Planned {
    Planned::RevokeAuthority(v1::RevokeAuthorityRequest { name: name.to_owned() })
}

/// Node that a command without `--node` means: that of the agent. Empty for those of the servers.
pub(crate) async fn default_node(client: &Client) -> String {
    if client.host().is_none() {
        // Any answer shows an agent, also an error.
        let _ = client.within(PREVIEW_WITHIN / 2).members.server_status().await;
    }
    client.host().unwrap_or_default().to_owned()
}
