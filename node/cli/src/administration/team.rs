//! Options of `spine team write`, and the use of a team as `list` and `show` print it.

use clap::Args;
use serde_json::{Value, json};
use spine_client::proto::{ObjectKind, TeamStatus};
use spine_core::ByteSize;
use spine_model::objects as model;

use super::{
    definitions::{links, set, set_list},
    objects::Definition,
};
use crate::{Streams, exit::Failure};

#[derive(Args, Debug)]
pub(super) struct Team {
    /// Service that the team owns, or a prefix with * at its end; may be repeated. It includes the sidecar, and the keys and
    /// secrets below the name
    #[arg(long = "service", value_name = "NAME")]
    services: Vec<String>,
    /// With --merge, a further service; may be repeated. --service would replace those that it has
    #[arg(long = "add-service", value_name = "NAME", requires = "merge", conflicts_with = "services")]
    added_services: Vec<String>,
    /// Prefix of further keys that it owns; may be repeated
    #[arg(long = "prefix", value_name = "PREFIX")]
    prefixes: Vec<String>,
    /// Policy with further rights, by name or ID; may be repeated
    #[arg(long = "policy", value_name = "POLICY")]
    policies: Vec<String>,
    /// Size that its data may have, such as 200MiB [default: as before, or a quarter of the state's limit]
    #[arg(long, value_name = "SIZE")]
    quota: Option<String>,
    /// Description, for people
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

impl Definition for Team {
    type Object = model::Team;
    const KIND: ObjectKind = ObjectKind::Team;
    const COMMAND: &'static str = "team";
    const HEADER: &'static [&'static str] = &["NAME", "SERVICES", "PREFIXES", "QUOTA", "USED"];
    const OPTIONAL: &'static [&'static str] = &["PREFIXES"];

    fn cells(team: model::Team) -> Vec<String> {
        vec![team.name, team.services.join(", "), team.prefixes.join(", "), team.quota]
    }

    fn has_content(&self) -> bool {
        !(self.services.is_empty()
            && self.prefixes.is_empty()
            && self.policies.is_empty()
            && self.quota.is_none())
    }

    fn apply(self, team: &mut model::Team, _: &mut Streams<'_>) -> Result<(), Failure> {
        set_list(&mut team.services, self.services);
        team.services.retain(|name| !self.added_services.contains(name));
        team.services.extend(self.added_services);
        set_list(&mut team.prefixes, self.prefixes);
        set_list(&mut team.policies, links(&self.policies));
        set(&mut team.quota, self.quota);
        set(&mut team.description, self.description);
        Ok(())
    }
}

/// Adds the use and the members to the fields of a team. For people, the sizes have units.
pub(super) fn add_status(fields: &mut Value, status: &TeamStatus, is_for_people: bool) {
    let size = |bytes| if is_for_people { json!(ByteSize(bytes).to_string()) } else { json!(bytes) };
    fields["Used"] = json!({ "all": size(status.used_bytes) });
    for part in &status.parts {
        fields["Used"][&part.name] = size(part.bytes);
    }
    if !status.members.is_empty() {
        fields["Members"] = json!(status.members);
    }
}

/// True if one of a team's names of services includes this one.
pub(super) fn owns(team: &model::Team, service: &str) -> bool {
    team.services
        .iter()
        .map(|name| name.to_ascii_lowercase())
        .any(|name| name.strip_suffix('*').map_or(name == service, |prefix| service.starts_with(prefix)))
}
