//! Entry `service-intentions`, with its permissions: decisions about single requests, by path, method and headers.
//! The same types validate permissions when they are written, and read them for the proxies.

use std::{collections::BTreeMap, ops::Not};

use serde::{Deserialize, Serialize};
use spine_core::ConfigEntry;

use super::{Editable, Fields, edit, gateway::OtherFields};

edit::objects! {
    /// Intentions for one destination.
    pub struct Intentions of ServiceIntentions {
        /// Callers.
        sources: Vec<Source> = "Sources",
        /// Metadata.
        meta: BTreeMap<String, String> = "Meta",
    }

    /// Decision about the calls from one service.
    pub struct Source {
        /// Service that calls, or `*`.
        name: String = "Name",
        /// `allow` or `deny`. Empty if the permissions decide.
        action: String = "Action",
        /// Decisions about single requests.
        permissions: Vec<Permission> = "Permissions",
        /// Description.
        description: String = "Description",
        /// Rank among the intentions that match a call. The cluster sets it.
        precedence: Option<u32> = "Precedence",
        /// Always `consul`. The cluster sets it.
        source_type: String = "Type",
    }
}

/// Decision about the requests that meet a condition. The first permission that matches decides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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

/// Permissions in an entry `service-intentions`, by the names of their sources in lower case. Sources with an
/// action are left out. So are those that can't be read, which denies their calls.
pub fn by_source(entry: &ConfigEntry) -> BTreeMap<String, Vec<Permission>> {
    // Each sidecar asks, and most entries have none.
    if !entry.text.contains("Permissions") {
        return BTreeMap::new();
    }
    let sources = Intentions::parse(&entry.text).sources.into_iter();
    let sources = sources.filter(|source| source.action.is_empty() && !source.permissions.is_empty());
    sources.map(|source| (source.name.to_ascii_lowercase(), source.permissions)).collect()
}

/// Descriptions in an entry `service-intentions`, by the names of their sources in lower case.
pub fn descriptions(entry: &ConfigEntry) -> BTreeMap<String, String> {
    let sources = Intentions::parse(&entry.text).sources.into_iter().filter(|it| !it.description.is_empty());
    sources.map(|source| (source.name.to_ascii_lowercase(), source.description)).collect()
}

impl RequestCondition {
    /// Regular expressions in the condition.
    pub fn regexes(&self) -> impl Iterator<Item = &str> {
        let all = self.header.iter().map(|header| &header.regex).chain([&self.path_regex]);
        all.map(String::as_str).filter(|regex| !regex.is_empty())
    }
}
