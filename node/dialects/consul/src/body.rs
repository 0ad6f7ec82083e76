//! Request bodies, read by [`Reader::LENIENT`]. Those of services and checks are in [`spine_model::catalog`].

use serde::{Deserialize, de::DeserializeOwned};
use spine_model::Reader;
pub(crate) use spine_model::says_nothing;

use super::error::Failure;

/// Decodes a body whose unknown fields aren't reported.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    Ok(Reader::LENIENT.read_json(body)?.0)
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
