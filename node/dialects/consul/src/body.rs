//! Request bodies. Those of services and checks are in [`spine_model::catalog`].

use serde::{Deserialize, de::DeserializeOwned};
pub(crate) use spine_model::says_nothing;
use spine_model::{NoEffect, Reader, Unread};

use super::{call::Call, error::Failure};

/// Decodes the body of a request. An unknown field is an error, and the response names those without effect.
pub(crate) fn decode<T: DeserializeOwned>(call: &Call) -> Result<T, Failure> {
    decode_with(Reader::REQUEST, call)
}

/// Decodes a body that may have unknown fields, because Consul accepts them there, or because a newer agent
/// may send it. The response names them.
pub(crate) fn decode_leniently<T: DeserializeOwned>(call: &Call) -> Result<T, Failure> {
    decode_with(Reader::LENIENT, call)
}

fn decode_with<T: DeserializeOwned>(reader: Reader, call: &Call) -> Result<T, Failure> {
    let (body, ignored) = reader.read_json(&call.body)?;
    call.ignored.get_or_init(|| ignored);
    Ok(body)
}

/// Body of `agent/check/update`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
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
    /// Go's client sends the address of the node, which Consul doesn't read either.
    _address: Unread,
    /// Python's clients repeat their token here.
    _write_request: Unread,
    _token: NoEffect,
}

/// Body of requests below the mount `/hex`.
#[derive(Debug, Deserialize)]
pub(crate) struct HexBody {
    pub(crate) value: String,
}
