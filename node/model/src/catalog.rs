//! Services, checks and nodes as users write them, and their conversion to the core's types.
//!
//! A conversion adds the fields that have no effect to an [`Ignored`](crate::Ignored).

/// Declares a structure with Consul's names of its fields. Missing fields are empty.
///
/// It is written as an agent stores it: without its empty fields, and with the names in lower case.
macro_rules! body {
    ($(#[$doc:meta])* pub struct $type:ident {
        $($(#[$attribute:meta])* $name:literal $field:ident: $value:ty,)*
    }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, serde::Deserialize)]
        #[serde(default)]
        pub struct $type {$(
            #[doc = concat!("Field `", $name, "`.")]
            #[serde(rename = $name)]
            $(#[$attribute])*
            pub $field: $value,
        )*}

        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeMap;
                let mut fields = serializer.serialize_map(None)?;
                $(if !crate::catalog::is_default(&self.$field) {
                    fields.serialize_entry(&$name.to_ascii_lowercase(), &self.$field)?;
                })*
                fields.end()
            }
        }

        impl $type {
            /// Names of all fields.
            pub const FIELDS: &[&str] = &[$($name),*];

            /// Names of the fields that are set here, and empty in `kept`.
            pub fn lost_in(&self, kept: &Self) -> impl Iterator<Item = &'static str> + use<> {
                use crate::catalog::is_default;
                let fields = [$(($name, is_default(&kept.$field) && !is_default(&self.$field))),*];
                fields.into_iter().filter_map(|(name, is_lost)| is_lost.then_some(name))
            }
        }
    };
}

mod check;
mod node;
mod proxy;
mod service;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use spine_core::NameError;

pub use self::{
    check::{CheckBody, DetailedCheck},
    node::{CatalogCheckBody, RegisterBody},
    proxy::{ConnectBody, ProxyBody, UpstreamBody},
    service::{
        AddressBody, AgentService, LocalityBody, PortBody, ServiceBody, Sidecar, WeightsBody, tag_address,
    },
};

/// Reason for which a service or a check can't be converted. The texts are Consul's, where it has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDefinition {
    /// A field is missing or contradicts another one, as the text says.
    #[error("{0}")]
    Inconsistent(&'static str),
    /// The word is no status.
    #[error("Invalid check status: '{0}'")]
    Status(String),
    /// A check belongs to another node than its registration.
    #[error("check node {check:?} does not match node {node:?}")]
    OtherNode {
        /// Node of the check.
        check: String,
        /// Node of the registration.
        node: String,
    },
    /// The `Config` of an upstream breaks the rules of config entries.
    #[error("Config of upstream {upstream:?}: {problem}")]
    UpstreamConfig {
        /// Name of the upstream.
        upstream: String,
        /// Description of the error.
        problem: String,
    },
    /// A name or an id isn't valid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// Spine lacks this feature of Consul.
    #[error("{0}")]
    Unsupported(String),
}

/// Refuses the first of these features that is used.
fn refuse<const N: usize>(features: [(bool, &str); N]) -> Result<(), InvalidDefinition> {
    let used = features.into_iter().find(|(is_used, _)| *is_used);
    used.map_or(Ok(()), |(_, feature)| Err(InvalidDefinition::Unsupported(feature.to_owned())))
}

/// Converts a map whose keys are chosen by the client.
pub fn text_map(map: &BTreeMap<String, String>) -> BTreeMap<Arc<str>, Arc<str>> {
    map.iter().map(|(key, value)| (key.as_str().into(), value.as_str().into())).collect()
}

/// Parses a name, unless it is empty.
fn optional<T>(name: &str, parse: fn(&str) -> Result<T, NameError>) -> Result<Option<T>, NameError> {
    (!name.is_empty()).then(|| parse(name)).transpose()
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
