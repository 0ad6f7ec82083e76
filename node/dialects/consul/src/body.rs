//! Request bodies, read by [`Reader::LENIENT`]. Those of services and checks are in [`spine_model::catalog`].

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use serde::{Deserialize, de::DeserializeOwned};
pub(crate) use spine_model::says_nothing;
use spine_model::{Ignored, Reader, names};
use tokio::time::Instant;

use super::{call::Call, error::Failure};

/// Time between two warnings about ignored fields on one route.
const WARNING_PAUSE: Duration = Duration::from_mins(1);

/// Number of wrong letters up to which a name counts as a misspelling.
const TYPOS_MAX: usize = 2;

/// Decodes the body of a request. The response names its unknown fields.
pub(crate) fn decode<T: DeserializeOwned>(call: &Call) -> Result<T, Failure> {
    let (body, ignored) = Reader::LENIENT.read_json(&call.body)?;
    call.ignored.get_or_init(|| ignored);
    Ok(body)
}

/// Decodes an intention. A misspelt `Permissions` is refused, since the rest may allow what they deny.
pub(crate) fn decode_intention<T: DeserializeOwned>(call: &Call) -> Result<T, Failure> {
    let body = decode(call)?;
    for field in call.ignored.get().into_iter().flat_map(Ignored::fields) {
        if names::distance(field.path.name(), "Permissions") <= TYPOS_MAX {
            let name = field.path.shown();
            return Err(Failure::Decode(format!("unknown field {name:?} (did you mean Permissions?)")));
        }
    }
    Ok(body)
}

/// Logs the ignored fields of an intention or an ACL object, because few clients show a header.
pub(crate) fn warn_of_ignored(route: &'static str, ignored: &Ignored) {
    static WARNINGS: Mutex<Warnings> = Mutex::new(Warnings(BTreeMap::new()));
    if !ignored.is_empty()
        && WARNINGS.lock().unwrap_or_else(PoisonError::into_inner).admit(route, Instant::now())
    {
        tracing::warn!(route, %ignored, "a request was carried out without some of its fields");
    }
}

/// Time of the last warning, by route.
struct Warnings(BTreeMap<&'static str, Instant>);

impl Warnings {
    fn admit(&mut self, route: &'static str, now: Instant) -> bool {
        let is_due = self.0.get(route).is_none_or(|last| now.duration_since(*last) >= WARNING_PAUSE);
        if is_due {
            self.0.insert(route, now);
        }
        is_due
    }
}

/// Body of `agent/check/update`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct CheckUpdateBody {
    pub(crate) status: String,
    pub(crate) output: String,
}

/// Body of `catalog/deregister`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct DeregisterBody {
    pub(crate) datacenter: String,
    pub(crate) node: String,
    #[serde(rename = "ServiceID")]
    pub(crate) service_id: String,
    #[serde(rename = "CheckID")]
    pub(crate) check_id: String,
}

/// Body of requests below the mount `/hex`.
#[derive(Debug, Deserialize)]
pub(crate) struct HexBody {
    pub(crate) value: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_route_pauses_between_its_warnings() {
        let (mut warnings, start) = (Warnings(BTreeMap::new()), Instant::now());
        assert!(warnings.admit("a", start));
        assert!(!warnings.admit("a", start + WARNING_PAUSE / 2));
        assert!(warnings.admit("b", start));
        assert!(warnings.admit("a", start + WARNING_PAUSE));
    }
}
