//! Entries that a program reads, changes and writes back.
//!
//! Reading can't fail, and nothing is lost: a field that a type lacks, or whose value has another type, stays in
//! `other`. Writing leaves empty fields out.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Number, Value, json};
use spine_core::ConfigKind;

use super::{Fields, permissions::Permission, settings::PROTOCOL};
use crate::names::is_same;

/// Content of the entries of one kind.
pub trait Editable: Default + From<Fields> + Into<Fields> {
    /// Kind of the entries.
    const KIND: ConfigKind;

    /// Reads a stored entry, whole or only its text.
    fn parse(json: &str) -> Self {
        let mut fields: Fields = serde_json::from_str(json).unwrap_or_default();
        fields.retain(|name, _| name != "Kind" && name != "Name");
        fields.into()
    }

    /// Whole entry in JSON.
    fn encode(self, name: &str) -> String {
        let mut fields = self.into();
        fields.retain(|other, _| !is_same(other, "Kind") && !is_same(other, "Name"));
        fields.extend([("Kind".into(), Self::KIND.as_str().into()), ("Name".into(), name.into())]);
        Value::Object(fields).to_string()
    }
}

/// Declares structures with the names of their fields in JSON, and the kind of those that are whole entries.
macro_rules! editable {
    ($($(#[$doc:meta])* $name:ident $(of $kind:ident)? { $($(#[$about:meta])* $field:ident: $type:ty = $key:literal,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, Serialize, Deserialize)]
        #[serde(from = "Fields", into = "Fields")]
        pub struct $name {
            $($(#[$about])* pub $field: $type,)*
            /// All other fields.
            pub other: Fields,
        }

        impl From<Fields> for $name {
            fn from(mut other: Fields) -> Self {
                Self { $($field: take(&mut other, $key),)* other }
            }
        }

        impl From<$name> for Fields {
            fn from($name { $($field,)* mut other }: $name) -> Self {
                $(put(&mut other, $key, json!($field));)*
                other
            }
        }

        $(impl Editable for $name {
            const KIND: ConfigKind = ConfigKind::$kind;
        })?
    )*};
}

editable! {
    /// Intentions for one destination.
    Intentions of ServiceIntentions {
        /// Callers.
        sources: Vec<Source> = "Sources",
        /// Metadata.
        meta: BTreeMap<String, String> = "Meta",
    }

    /// Decision about the calls from one service.
    Source {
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

    /// Split of a service's requests.
    Splitter of ServiceSplitter {
        /// Shares.
        splits: Vec<Split> = "Splits",
        /// Metadata.
        meta: BTreeMap<String, String> = "Meta",
    }

    /// Share of a split.
    Split {
        /// Share in percent.
        weight: Option<Number> = "Weight",
        /// Service that gets it. Empty for that of the split.
        service: String = "Service",
        /// Subset of its instances. Empty for the default one.
        subset: String = "ServiceSubset",
        /// Changes of a request's headers.
        request_headers: Option<HeaderChanges> = "RequestHeaders",
        /// Changes of a response's headers.
        response_headers: Option<HeaderChanges> = "ResponseHeaders",
    }

    /// Changes of headers.
    HeaderChanges {
        /// Values that are added to those of a header.
        add: BTreeMap<String, String> = "Add",
        /// Values that replace those of a header.
        set: BTreeMap<String, String> = "Set",
        /// Headers that are removed.
        remove: Vec<String> = "Remove",
    }

    /// Instances that stand for a service.
    Resolver of ServiceResolver {
        /// Subsets by name.
        subsets: BTreeMap<String, Subset> = "Subsets",
    }

    /// Subset of a service's instances.
    Subset {
        /// Filter expression. Empty for all.
        filter: String = "Filter",
    }

    /// Settings of one service.
    ServiceDefaults of ServiceDefaults {
        /// Protocol. Empty if it isn't set.
        protocol: String = "Protocol",
    }

    /// Settings of all services.
    ProxyDefaults of ProxyDefaults {
        /// Settings of proxies.
        config: Fields = "Config",
    }
}

impl Splitter {
    /// Key in the metadata while `spine rollout` is under way.
    pub const ROLLOUT: &str = "spine-rollout";

    /// Replaces the shares, which are given by [name](Split::name) and in percent. Each keeps its other fields, such
    /// as changes of headers.
    pub fn set_shares<'a>(&mut self, shares: impl IntoIterator<Item = (&'a str, f64)>) {
        let splits = shares.into_iter().map(|(name, percent)| {
            let before = self.splits.iter().find(|split| split.name() == name);
            let new = || Split { subset: name.to_owned(), ..Split::default() };
            Split { weight: Number::from_f64(percent), ..before.cloned().unwrap_or_else(new) }
        });
        self.splits = splits.collect();
    }
}

impl Split {
    /// Name of its subset, after `SERVICE/` if it names a service.
    pub fn name(&self) -> String {
        if self.service.is_empty() {
            self.subset.clone()
        } else {
            format!("{}/{}", self.service, self.subset)
        }
    }

    /// Share in percent.
    pub fn percent(&self) -> f64 {
        self.weight.as_ref().and_then(Number::as_f64).unwrap_or_default()
    }
}

impl ProxyDefaults {
    /// Protocol of the services that have none of their own. Empty if it isn't set.
    pub fn protocol(&self) -> &str {
        self.config.get(PROTOCOL).and_then(Value::as_str).unwrap_or_default()
    }
}

/// Parses the name of a version.
pub fn version(text: &str) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._+-".contains(c);
    if matches!(text, "" | "v") || !text.chars().all(is_plain) {
        return Err("a version consists of letters, digits and . _ + -");
    }
    Ok(text.into())
}

/// Parses a share in percent.
pub fn percent(text: &str) -> Result<f64, &'static str> {
    let percent = text.trim_end_matches('%').parse().ok().filter(|percent| (0.0..=100.0).contains(percent));
    percent.ok_or("a share is a number from 0 to 100")
}

/// Checks that shares in percent add up to 100.
pub fn check_sum(shares: impl IntoIterator<Item = f64>) -> Result<(), String> {
    let hundredths = shares.into_iter().fold(0.0, |sum, percent| sum + (percent * 100.0).round());
    if (hundredths - 10_000.0).abs() >= 1.0 {
        return Err(format!("the shares add up to {}; they must add up to 100", hundredths / 100.0));
    }
    Ok(())
}

/// Takes a field out of an object, if it has the right type.
fn take<T: DeserializeOwned + Default>(fields: &mut Fields, name: &str) -> T {
    let value = fields.get(name).and_then(|value| T::deserialize(value).ok());
    value.inspect(|_| drop(fields.remove(name))).unwrap_or_default()
}

/// Sets a field unless the value is empty. It replaces all spellings of its name.
fn put(fields: &mut Fields, name: &str, value: Value) {
    if ![json!(null), json!(""), json!([]), json!({})].contains(&value) {
        fields.retain(|other, _| !is_same(name, other));
        fields.insert(name.to_owned(), value);
    }
}
