//! Entry `service-splitter`.

use std::collections::BTreeMap;

use serde_json::{Number, Value};
use spine_core::stored::{ChainPart, ServiceSplit, ServiceSubset};

use super::{Check, Error, Fields, edit, read, settings::HeaderChanges};

edit::objects! {
    /// Split of a service's requests.
    pub struct Splitter of ServiceSplitter {
        /// Shares.
        splits: Vec<Split> = "Splits",
        /// Metadata. It isn't validated.
        #[serde(skip_deserializing)]
        meta: BTreeMap<String, String> = "Meta",
    }

    /// Share of a split.
    pub struct Split {
        /// Service that gets it. Empty for that of the split.
        service: String = "Service",
        /// Subset of its instances. Empty for the default one.
        subset: String = "ServiceSubset",
        /// Changes of a request's headers.
        request_headers: Option<HeaderChanges> = "RequestHeaders",
        /// Changes of a response's headers.
        response_headers: Option<HeaderChanges> = "ResponseHeaders",
        /// Share in percent.
        weight: Option<Number> = "Weight",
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

/// Checks a splitter, and returns the part from which discovery chains are compiled.
pub(super) fn chain_part(fields: &Fields) -> Result<ChainPart, Error> {
    // Serde also takes a list for an object. The hiding of headers goes by their names.
    let mut shares = fields.get("Splits").and_then(Value::as_array).into_iter().flatten();
    if shares.any(|share| share.as_array().is_some_and(|list| !list.is_empty())) {
        return Err(Error::malformed("Splits", "each share must be an object"));
    }
    let splits = read::<Splitter>(fields)?.splits.into_iter().map(|split| {
        let mut changes = split.request_headers.iter().chain(&split.response_headers);
        changes.try_for_each(HeaderChanges::check).map_err(Error::Invalid)?;
        Ok(ServiceSplit {
            weight: hundredths(split.percent())?,
            to: ServiceSubset { service: split.service.into(), subset: split.subset.into() },
        })
    });
    splits.collect::<Result<_, Error>>().map(ChainPart::Splitter)
}

/// Converts a share in percent to hundredths of a percent.
fn hundredths(percent: f64) -> Result<u32, Error> {
    let hundredths = (percent * 100.0).round();
    if !(0.0..=10_000.0).contains(&hundredths) {
        return Err(Error::invalid(format!("Weight {percent} must be between 0 and 100")));
    }
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked above")]
    Ok(hundredths as u32)
}
