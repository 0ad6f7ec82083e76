//! Permissions of intentions: decisions about single requests, by path, method and headers. They are in the
//! text of a `service-intentions` entry. The same types validate them when they are written, and read them
//! for the proxies.

use std::{collections::BTreeMap, ops::Not};

use serde::{Deserialize, Serialize, de::IgnoredAny};
use spine_core::ConfigEntry;

use super::gateway::OtherFields;

/// Decision about the requests that meet a condition. The first permission that matches decides.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Permission {
    /// `allow` or `deny`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub action: String,
    /// Condition.
    #[serde(rename = "HTTP")]
    pub http: RequestCondition,
    /// Fields that aren't supported.
    #[serde(flatten)]
    pub other: OtherFields,
}

/// Conditions for a request, all of which must hold. Empty ones are left out.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RequestCondition {
    /// Whole path, without the query.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub path_exact: String,
    /// Beginning of the path.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub path_prefix: String,
    /// Regular expression for the whole path.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub path_regex: String,
    /// Methods in any case, one of which the request must have.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub methods: Vec<String>,
    /// Conditions for headers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub header: Vec<HeaderCondition>,
    /// Fields that aren't supported.
    #[serde(flatten)]
    pub other: OtherFields,
}

/// Condition for a header. It has exactly one test.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HeaderCondition {
    /// Name of the header.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// True if any value matches.
    #[serde(skip_serializing_if = "Not::not")]
    pub present: bool,
    /// Whole value.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub exact: String,
    /// Beginning of the value.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub prefix: String,
    /// End of the value.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub suffix: String,
    /// Part of the value.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub contains: String,
    /// Regular expression for the whole value.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub regex: String,
    /// True if the case of the value doesn't matter.
    #[serde(skip_serializing_if = "Not::not")]
    pub ignore_case: bool,
    /// True if the test must fail.
    #[serde(skip_serializing_if = "Not::not")]
    pub invert: bool,
    /// Fields that aren't supported.
    #[serde(flatten)]
    pub other: OtherFields,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Intentions {
    sources: Vec<Source>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Source {
    name: String,
    action: String,
    permissions: serde_json::Value,
    description: serde_json::Value,
    // The cluster computes these two, and Consul's API for intentions by ID has the others.
    #[serde(rename = "Precedence")]
    _precedence: IgnoredAny,
    #[serde(rename = "Type")]
    _type: IgnoredAny,
    #[serde(rename = "LegacyID")]
    _id: IgnoredAny,
    #[serde(rename = "LegacyMeta")]
    _meta: IgnoredAny,
    #[serde(rename = "LegacyCreateTime")]
    _created: IgnoredAny,
    #[serde(rename = "LegacyUpdateTime")]
    _updated: IgnoredAny,
}

/// Permissions in an entry `service-intentions`, by the names of their sources in lower case. Sources with an
/// action are left out. So are those that can't be read, which denies their calls.
pub fn by_source(entry: &ConfigEntry) -> BTreeMap<String, Vec<Permission>> {
    let Intentions { sources } = serde_json::from_str(&entry.text).unwrap_or_default();
    let sources = sources.into_iter().filter(|source| source.action.is_empty());
    let read = |Source { name, permissions, .. }| {
        Some((name.to_ascii_lowercase(), serde_json::from_value(permissions).ok()?))
    };
    sources.filter_map(read).collect()
}

/// Descriptions in an entry `service-intentions`, by the names of their sources in lower case.
pub fn descriptions(entry: &ConfigEntry) -> BTreeMap<String, String> {
    let Intentions { sources } = serde_json::from_str(&entry.text).unwrap_or_default();
    let read = |it: &Source| Some((it.name.to_ascii_lowercase(), it.description.as_str()?.to_owned()));
    sources.iter().filter_map(read).collect()
}

impl RequestCondition {
    /// Regular expressions in the condition.
    pub fn regexes(&self) -> impl Iterator<Item = &str> {
        let all = self.header.iter().map(|header| &header.regex).chain([&self.path_regex]);
        all.map(String::as_str).filter(|regex| !regex.is_empty())
    }
}
