//! Corrections of an old HTTP response or list by what the host knows better: which of its own instances it has
//! removed or retagged since. Nothing here blocks.
//!
//! A row is changed or left out, and never added: the agent knows neither its health nor who may read it.
//! `dns::corrections` does the same for responses of DNS.

use std::sync::Arc;

use http::StatusCode;
use serde_json::{Map, Value};
use spine_consul::host::LINK_AGE;
use spine_core::{CheckId, Endpoint, InstanceId, NodeName};

use super::{
    offers::{Fate, Offers, Row},
    read::Question,
    servers::Answer,
};

/// Names of the fields with the id, the service and the tags of an instance: in its own row, and in the rows of
/// the catalog and of checks.
const INSTANCE_FIELDS: [[&str; 3]; 2] =
    [["ID", "Service", "Tags"], ["ServiceID", "ServiceName", "ServiceTags"]];

/// Returns the response as the host's offers make it. `None` if they change nothing.
pub(super) fn corrected(
    old: &Answer,
    question: &Question,
    host: &NodeName,
    offers: &Offers,
) -> Option<Answer> {
    let is_about_host = question.path().starts_with("/v1/agent/");
    let may_show_host = is_about_host || question.is_discovery() && old.text().contains(host.as_str());
    // Another cluster may have a node with this host's name.
    if !may_show_host || old.headers.contains_key(LINK_AGE) {
        return None;
    }
    let before: Value = serde_json::from_slice(&old.body).ok()?;
    let mut after = before.clone();
    if !(Correction { question, host, offers }).keeps(&mut after, is_about_host) {
        return Some(Answer { status: StatusCode::NOT_FOUND, body: "".into(), ..old.clone() });
    }
    (after != before).then(|| Answer { body: after.to_string().into(), ..old.clone() })
}

/// Returns an old list as the host's offers make it. `selected_by` is a tag that all its instances had.
pub(super) fn corrected_list(
    old: &[Arc<Endpoint>],
    selected_by: Option<&str>,
    host: &NodeName,
    offers: &Offers,
) -> Vec<Arc<Endpoint>> {
    let corrected = |row: &Arc<Endpoint>| {
        let before = &row.instance.service;
        let now = match (row.instance.node == *host).then(|| offers.fate_of(&before.id)) {
            None | Some(Fate::Unknown) => return Some(row.clone()),
            Some(Fate::Offered(now)) if now.name.folded() == before.name.folded() => now,
            Some(Fate::Offered(_) | Fate::Removed) => return None,
        };
        let mut row = Endpoint::clone(row);
        Arc::make_mut(&mut row.instance).service.tags.clone_from(&now.tags);
        selected_by.is_none_or(|tag| has_tag(&now.tags, tag)).then(|| row.into())
    };
    old.iter().filter_map(corrected).collect()
}

struct Correction<'a> {
    question: &'a Question,
    host: &'a NodeName,
    offers: &'a Offers,
}

impl Correction<'_> {
    /// Corrects a part of a response. Returns false if it must be left out. `is_on_host` holds for a part that
    /// names no node.
    fn keeps(&self, part: &mut Value, is_on_host: bool) -> bool {
        let fields = match part {
            Value::Array(rows) => {
                rows.retain_mut(|row| self.keeps(row, is_on_host));
                return true;
            }
            Value::Object(fields) => fields,
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => return true,
        };
        let node = fields.get("Node").and_then(|node| node.get("Node").unwrap_or(node).as_str());
        if node.is_some_and(|node| node != self.host.as_str()) {
            return true;
        }
        let is_on_host = is_on_host || node.is_some();
        if is_on_host && let Some(is_kept) = self.keeps_row(fields) {
            return is_kept;
        }
        let had_instance = fields.contains_key("Service");
        fields.retain(|name, inner| name == "Node" || self.keeps(inner, is_on_host));
        // An instance takes its node and its checks along.
        fields.contains_key("Service") == had_instance
    }

    /// The same for an instance or a check of this host. `None` if the fields are those of something else.
    fn keeps_row(&self, fields: &mut Map<String, Value>) -> Option<bool> {
        let text = |name: &str| fields.get(name).and_then(Value::as_str);
        let check = text("CheckID").and_then(|id| CheckId::parse(id).ok());
        if check.is_some_and(|id| self.offers.is_retired(&Row::Check(id))) {
            return Some(false);
        }
        let (id, name, tags_field) = INSTANCE_FIELDS
            .iter()
            .find_map(|[id, name, tags]| Some((InstanceId::parse(text(id)?).ok()?, text(name)?, *tags)))?;
        let service = match self.offers.fate_of(&id) {
            Fate::Offered(service) if service.name.as_str().eq_ignore_ascii_case(name) => service,
            Fate::Offered(_) | Fate::Removed => return Some(false),
            Fate::Unknown => return Some(true),
        };
        let tags: Vec<_> = service.tags.iter().map(|tag| Value::from(&**tag)).collect();
        if fields.get(tags_field).and_then(Value::as_array).map_or(&[][..], Vec::as_slice) == tags {
            return Some(true);
        }
        fields.insert(tags_field.to_owned(), tags.into());
        Some(self.selects(&service.tags))
    }

    /// True if an instance with new tags surely belongs in the response. Only a server evaluates filters and
    /// prepared queries.
    fn selects(&self, tags: &[Arc<str>]) -> bool {
        let has = |wanted: String| wanted.is_empty() || has_tag(tags, &wanted);
        self.question.values("tag").all(has)
            && !self.question.executes_query()
            && !self.question.values("filter").any(|filter| filter.contains("Tags"))
    }
}

/// Compares tags as the servers do.
pub(super) fn has_tag(tags: &[Arc<str>], wanted: &str) -> bool {
    tags.iter().any(|tag| tag.to_lowercase() == wanted.to_lowercase())
}
