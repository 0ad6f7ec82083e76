//! `spine snapshot export`: items of a backup in the form that `spine apply` takes. Credentials and secrets are never
//! among them, so nothing that was revoked returns.

use std::path::PathBuf;

use clap::Args;
use serde_json::{Value, json};
use spine_core::{AllPreparedQueries, ConfigEntriesOfKind, Query, State, access::ANONYMOUS};
use spine_model::{config_entry, names::nearest};
use spine_registry::objects::{builtin, prepared_query, shown};

use crate::{Format, Streams, exit::Failure, items::Kind, print};

#[derive(Args, Debug)]
pub(super) struct Export {
    /// Path of the file
    file: PathBuf,
    /// Only items of this kind, such as policy or service-router; may be repeated
    #[arg(long = "kind", value_parser = kind, value_name = "KIND")]
    kinds: Vec<Kind>,
    /// Only items with this name; may be repeated. A binding rule has that of its auth method
    #[arg(long = "name", value_name = "NAME")]
    names: Vec<String>,
}

impl Export {
    pub(super) fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let state = super::read_backup(&self.file, streams)?.state;
        let (mut items, mut found) = (Vec::new(), Vec::new());
        for kind in exported_kinds().filter(|kind| self.kinds.is_empty() || self.kinds.contains(kind)) {
            for mut item in items_of(&state, kind) {
                let name =
                    item.get("Name").unwrap_or(&item["AuthMethod"]).as_str().unwrap_or_default().to_owned();
                if !self.names.is_empty()
                    && !self.names.iter().any(|wanted| wanted.eq_ignore_ascii_case(&name))
                {
                    continue;
                }
                found.push(name.clone());
                if let Some(reason) = obstacle(kind, &item) {
                    writeln!(streams.err, "warning: {} {name:?} is left out: {reason}", kind.as_str())?;
                    continue;
                }
                for note in holders(&state, kind, &item) {
                    writeln!(streams.err, "note: {note}")?;
                }
                item["Kind"] = kind.as_str().into();
                items.push(item);
            }
        }
        let has = |name: &String| found.iter().any(|it: &String| it.eq_ignore_ascii_case(name));
        if let Some(name) = self.names.iter().find(|name| !has(name)) {
            return Err(Failure::NotFound(format!(
                "{} has no such item named {name:?}",
                self.file.display()
            )));
        }
        if items.is_empty() {
            return Err(Failure::NotFound(format!("{} has no such item", self.file.display())));
        }
        Ok(print::data(streams, Format::Json, &items)?)
    }
}

fn exported_kinds() -> impl Iterator<Item = Kind> {
    Kind::in_files().filter(|kind| !matches!(kind, Kind::Node | Kind::ExternalService | Kind::Key))
}

fn kind(text: &str) -> Result<Kind, String> {
    exported_kinds().find(|kind| kind.as_str() == text).ok_or_else(|| {
        match nearest(text, exported_kinds().map(Kind::as_str)) {
            _ if text == "key" => "keys come back with `spine kv restore PREFIX --from BACKUP`".to_owned(),
            Some(kind) => format!("did you mean {kind}?"),
            None => {
                format!("the kinds are {}", exported_kinds().map(Kind::as_str).collect::<Vec<_>>().join(", "))
            }
        }
    })
}

fn items_of(state: &State, kind: Kind) -> Vec<Value> {
    let tables = state.governance();
    let policy = |id: &str| builtin::policy(tables, id);
    match kind {
        Kind::Policy => {
            let is_builtin = |id: &str| spine_core::access::BUILTIN_POLICIES.iter().any(|(it, _)| *it == id);
            let own =
                tables.policies().iter().filter(|(id, _)| !is_builtin(id) && !tables.teams().contains(id));
            own.map(|(_, row)| json!(shown::policy(row).object)).collect()
        }
        // A team makes its policy and its role itself.
        Kind::Team => tables.teams().iter().map(|(_, row)| json!(shown::team(row, tables).object)).collect(),
        Kind::Role => {
            let own = tables.roles().iter().filter(|(id, _)| !tables.teams().contains(id));
            own.map(|(_, row)| json!(shown::role(row, policy).object)).collect()
        }
        Kind::AuthMethod => {
            tables.auth_methods().iter().map(|(_, row)| json!(shown::auth_method(row).object)).collect()
        }
        Kind::BindingRule => {
            tables.binding_rules().iter().map(|(_, row)| json!(shown::binding_rule(row).object)).collect()
        }
        Kind::PreparedQuery => AllPreparedQueries
            .ask(state)
            .value
            .iter()
            .map(|row| json!(prepared_query::shown(row).object))
            .collect(),
        Kind::Config(kind) => {
            let rows = ConfigEntriesOfKind(kind).ask(state).value;
            rows.iter()
                .filter_map(|row| serde_json::from_str(&config_entry::encode(&row.content)).ok())
                .collect()
        }
        Kind::Token | Kind::Node | Kind::ExternalService | Kind::Key => Vec::new(),
    }
}

/// Reason why an item can't be applied.
fn obstacle(kind: Kind, item: &Value) -> Option<&'static str> {
    let has = |field: &str| item[field].as_str().is_some_and(|text| !text.is_empty());
    let reasons = [
        (!has("Name"), "it has no name"),
        (has("Token"), "only the hash of its token is stored"),
        (has("Session"), "its session has ended"),
    ];
    reasons.into_iter().find(|(applies, _)| kind == Kind::PreparedQuery && *applies).map(|(_, reason)| reason)
}

/// Commands that give a policy or a role back to its holders. One that is created again has a new ID.
fn holders(state: &State, kind: Kind, item: &Value) -> Vec<String> {
    let (tables, id, name) = (state.governance(), item["ID"].as_str().unwrap_or_default(), &item["Name"]);
    let has = |ids: &[std::sync::Arc<str>]| ids.iter().any(|it| **it == *id);
    let tokens = tables.tokens().iter().map(|(_, row)| &row.content).filter(|token| token.origin.is_none());
    let tokens = tokens
        .filter(|it| kind == Kind::Policy && has(&it.links.policies) || kind == Kind::Role && has(&it.roles));
    let roles = tables
        .roles()
        .iter()
        .map(|(_, row)| &row.content)
        .filter(|it| kind == Kind::Policy && has(&it.links.policies));
    let policies = |ids: &[std::sync::Arc<str>]| {
        let names = ids.iter().filter_map(|id| builtin::policy(tables, id));
        names.map(|row| format!(" --policy {}", row.content.name)).collect::<Vec<_>>().concat()
    };
    let of_tokens = tokens.map(|token| {
        let roles = token
            .roles
            .iter()
            .filter_map(|id| tables.roles().get(id))
            .map(|row| format!(" --role {}", row.content.name));
        let links = if kind == Kind::Policy {
            policies(&token.links.policies)
        } else {
            roles.collect::<Vec<_>>().concat()
        };
        format!(
            "token write {} --merge{links}",
            if *token.accessor == *ANONYMOUS { "anonymous" } else { &token.accessor }
        )
    });
    let of_roles =
        roles.map(|role| format!("role write {} --merge{}", role.name, policies(&role.links.policies)));
    let commands = of_tokens.chain(of_roles);
    commands
        .map(|command| {
            format!("if the {} {name} was deleted, attach it again: spine {command}", kind.as_str())
        })
        .collect()
}
