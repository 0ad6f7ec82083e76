//! The form of a Service in the catalog: all that its instances have in common. It follows from Consul's annotations.

use std::collections::BTreeMap;

use spine_client::proto as v1;
use spine_core::limits::{
    META_KEY_BYTES_MAX, META_PAIRS_MAX, META_VALUE_BYTES_MAX, NAME_BYTES_MAX, TAGS_MAX,
};

use crate::{
    Settings,
    objects::{ANNOTATION_PREFIX, Metadata, Service},
    rows::SOURCE,
};

/// Pairs of metadata that the sync sets itself, without those for ports.
const OWN_META_PAIRS: usize = 4;
/// Prefix of the metadata that gives the number of a named port.
pub(super) const PORT_META: &str = "port-";

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Form {
    pub(super) name: String,
    pub(super) port: PortChoice,
    pub(super) tags: Vec<String>,
    pub(super) weight: u32,
    pub(super) meta: BTreeMap<String, String>,
}

/// Port that an instance is registered with.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum PortChoice {
    /// The Service's port with this name, as the instance serves it.
    Named(String),
    /// This number, as it is. 0: none.
    Number(u32),
}

impl Form {
    /// `None` if the Service isn't selected.
    pub(super) fn of_annotations(service: &Service, settings: &Settings) -> Result<Option<Self>, String> {
        let metadata = &service.metadata;
        let get = |name: &str| metadata.annotations.get(name).map(|value| value.trim());
        let is_selected = match get("sync") {
            Some("1" | "t" | "T" | "true" | "TRUE" | "True") => true,
            Some("0" | "f" | "F" | "false" | "FALSE" | "False") => false,
            Some(_) => return Err(invalid("sync", "true or false")),
            None => settings.copies_by_default(&metadata.namespace),
        };
        if !is_selected {
            return Ok(None);
        }
        let weight = get("weight").map_or(Ok(1), str::parse::<u16>);
        Ok(Some(Self {
            name: get("name").map_or_else(|| Ok(default_name(metadata)), name)?,
            port: port(service, get("port"))?,
            tags: tags(get("tags").unwrap_or_default())?,
            weight: weight.map_err(|_| invalid("weight", "a number from 0 to 65535"))?.into(),
            meta: meta(&metadata.annotations)?,
        }))
    }

    /// Form of one of its instances. The port follows the Service, unless its annotation is the invalid one.
    pub(super) fn of_row(row: &v1::Service, service: &Service) -> Self {
        let named =
            row.ports.iter().find(|port| port.is_default).map(|port| PortChoice::Named(port.name.clone()));
        let given = port(service, service.metadata.annotations.get("port").map(|value| value.trim()));
        let is_of_port = |key: &str| {
            key.strip_prefix(PORT_META).is_some_and(|name| row.ports.iter().any(|port| port.name == name))
        };
        let mut meta = row.meta.clone();
        meta.retain(|key, _| !is_reserved(key) && !is_of_port(key));
        Self {
            name: row.name.clone(),
            port: given.ok().or(named).unwrap_or(PortChoice::Number(row.port)),
            tags: row.tags.clone(),
            weight: row.weights.map_or(1, |weights| weights.passing),
            meta,
        }
    }
}

/// Names an annotation that looks like one of the sync's, and has no effect.
pub(super) fn unknown_annotation(service: &Service) -> Option<String> {
    let is_known = |name: &str| {
        matches!(name, "sync" | "name" | "port" | "tags" | "weight") || name.starts_with("meta-")
    };
    let unknown = service.metadata.annotations.keys().find(|name| !is_known(name))?;
    Some(format!("the annotation {ANNOTATION_PREFIX}{unknown} is unknown, and has no effect"))
}

pub(super) fn default_name(service: &Metadata) -> String {
    format!("{}-{}", service.name, service.namespace)
}

fn name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if text.is_empty() || text.len() > NAME_BYTES_MAX || !text.chars().all(is_allowed) {
        return Err(invalid("name", "a name of letters, digits, `-`, `_` and `.`"));
    }
    Ok(text.to_owned())
}

fn port(service: &Service, annotation: Option<&str>) -> Result<PortChoice, String> {
    let ports = &service.spec.ports;
    let Some(text) = annotation else {
        return Ok(ports.first().map_or(PortChoice::Number(0), |port| PortChoice::Named(port.name.clone())));
    };
    match text.parse::<u16>() {
        Ok(number) if number > 0 => Ok(PortChoice::Number(number.into())),
        _ if ports.iter().any(|port| port.name == text) => Ok(PortChoice::Named(text.to_owned())),
        _ => Err(invalid("port", "the name of one of the Service's ports, or a number from 1 to 65535")),
    }
}

/// Commas separate tags, unless a backslash stands before them.
fn tags(text: &str) -> Result<Vec<String>, String> {
    let mut tags = vec!["k8s".to_owned()];
    let mut tag = String::new();
    for piece in text.split(',') {
        if let Some(start) = piece.strip_suffix('\\') {
            tag.extend([start, ","]);
            continue;
        }
        tag.push_str(piece);
        let whole = tag.trim().to_owned();
        tag.clear();
        if !whole.is_empty() && !tags.contains(&whole) {
            tags.push(whole);
        }
        if tags.len() > TAGS_MAX || tags.last().is_some_and(|tag| tag.len() > NAME_BYTES_MAX) {
            let most = TAGS_MAX - 1;
            return Err(invalid("tags", &format!("up to {most} tags of up to {NAME_BYTES_MAX} bytes")));
        }
    }
    if tag.is_empty() { Ok(tags) } else { Err(invalid("tags", "a list without a backslash at its end")) }
}

fn meta(annotations: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let mut meta = BTreeMap::new();
    for (annotation, value) in annotations {
        let Some(key) = annotation.strip_prefix("meta-") else { continue };
        if key.is_empty() || key.len() > META_KEY_BYTES_MAX || !key.chars().all(is_allowed) {
            return Err(invalid(annotation, "named with letters, digits, `-` and `_` only"));
        }
        if is_reserved(key) {
            return Err(invalid(annotation, "removed, because the sync sets that key"));
        }
        if value.len() > META_VALUE_BYTES_MAX {
            return Err(invalid(annotation, &format!("up to {META_VALUE_BYTES_MAX} bytes long")));
        }
        meta.insert(key.to_owned(), value.clone());
    }
    let most = META_PAIRS_MAX - OWN_META_PAIRS;
    if meta.len() > most {
        Err(invalid("meta-KEY", &format!("given for up to {most} keys")))
    } else {
        Ok(meta)
    }
}

fn is_reserved(key: &str) -> bool {
    key == SOURCE || key.starts_with("external-k8s-")
}

fn invalid(annotation: &str, expected: &str) -> String {
    format!("the annotation {ANNOTATION_PREFIX}{annotation} must be {expected}")
}
