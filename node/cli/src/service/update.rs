//! `spine service update`: change the weights, tags or metadata of an instance.

use clap::{ArgGroup, Args};
use serde_json::json;
use spine_client::{Client, Error, proto as v1};

use super::{note_if_deferred, pair};
use crate::{Format, Streams, exit::Failure, print};

#[derive(Args, Debug)]
// The generated line would list every option of the group.
#[command(override_usage = "spine service update [OPTIONS] <ID>")]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub(super) struct Update {
    /// Id of the instance
    id: String,
    /// Name of its node [default: the agent's host, or any server's node that has the instance]
    #[arg(long)]
    pub(super) node: Option<String>,
    /// Weight while it is passing, 0 to 65535
    #[arg(long, group = "change")]
    weight: Option<u16>,
    /// Weight while it has a warning, 0 to 65535
    #[arg(long, value_name = "WEIGHT", group = "change")]
    warning_weight: Option<u16>,
    /// Replace all tags by this list with commas; '' removes all
    #[arg(long, value_name = "TAGS", group = "change")]
    set_tags: Option<String>,
    /// Add a tag; may be repeated
    #[arg(long = "add-tag", value_name = "TAG", group = "change")]
    add_tags: Vec<String>,
    /// Remove a tag; may be repeated
    #[arg(long = "remove-tag", value_name = "TAG", group = "change")]
    remove_tags: Vec<String>,
    /// Add or replace metadata; may be repeated
    #[arg(long = "meta", value_name = "KEY=VALUE", value_parser = pair, group = "change")]
    set_meta: Vec<(String, String)>,
    /// Remove metadata; may be repeated
    #[arg(long, value_name = "KEY", group = "change")]
    remove_meta: Vec<String>,
    /// Change the catalog even if a host's agent or a server's definition file may undo that
    #[arg(long)]
    force: bool,
}

impl Update {
    pub(super) async fn run(
        self,
        client: &Client,
        streams: &mut Streams<'_>,
        format: Format,
    ) -> Result<(), Failure> {
        let id = self.id.clone();
        let v1::UpdateInstanceResponse { index, node, changed } =
            match client.catalog.update(self.into_request()).await {
                Err(Error::Refused(refusal)) if refusal.code == "unknown_instance" => {
                    return Err(Failure::NotFound(format!(
                        "there is no instance with ID {id:?}; list them with spine service list SERVICE, and \
                         give --node unless it is on this host or on a server"
                    )));
                }
                answer => answer?,
            };
        note_if_deferred(streams, index)?;
        let word = if changed { "updated" } else { "unchanged" };
        let result = json!({ "id": id, "node": node, "changed": changed, "index": index });
        print::brief(streams, format, &result, format_args!("{id} {word} on {node}"))
    }

    fn into_request(self) -> v1::UpdateInstanceRequest {
        let list = |tags: String| v1::TagList {
            tags: tags.split(',').filter(|tag| !tag.is_empty()).map(str::to_owned).collect(),
        };
        v1::UpdateInstanceRequest {
            node: self.node.unwrap_or_default(),
            instance: self.id,
            passing_weight: self.weight.map(u32::from),
            warning_weight: self.warning_weight.map(u32::from),
            tags: self.set_tags.map(list),
            remove_tags: self.remove_tags,
            add_tags: self.add_tags,
            remove_meta: self.remove_meta,
            set_meta: self.set_meta.into_iter().collect(),
            force: self.force,
        }
    }
}
