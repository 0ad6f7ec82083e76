//! Instances in the encoding of the servers' rows, for agents.
//!
//! The messages of the native API leave out fields that Consul's API shows. The rows' own encoding never changes
//! for a feature level, and has every field. An agent can't decode a field that is newer than it is, and so
//! never answers without it.

use std::sync::Arc;

use spine_core::{
    Endpoint, Instance,
    codec::{DecodeError, decode_row, encode_row},
};

/// Encodes an instance with its node and its checks. It leaves out the hash of the registration, by which a reader
/// could guess the secrets of checks.
pub fn encode_stored(endpoint: &Endpoint) -> Vec<u8> {
    let Endpoint { node, instance, checks, held } = endpoint;
    let instance = &Instance { content: 0, ..Instance::clone(instance) };
    // Each row is encoded alone, because the size of one encoded value is limited.
    let checks: Vec<_> = checks.iter().map(|check| encode_row(&check.for_agents())).collect();
    let mut bytes = vec![u8::from(*held)];
    for row in [encode_row(node), encode_row(instance)].iter().chain(&checks) {
        prost::encoding::encode_varint(row.len() as u64, &mut bytes);
        bytes.extend_from_slice(row);
    }
    bytes
}

/// Decodes what [`encode_stored`] has returned.
///
/// # Errors
/// The bytes are malformed, or have a field of a later release.
pub fn decode_stored(bytes: &[u8]) -> Result<Endpoint, DecodeError> {
    let Some((held @ (0 | 1), mut rest)) = bytes.split_first() else {
        return Err(DecodeError::Malformed("an instance has unknown flags".into()));
    };
    let node = Arc::new(decode_row(next_row(&mut rest)?)?);
    let instance = Arc::new(decode_row(next_row(&mut rest)?)?);
    let mut checks = Vec::new();
    while !rest.is_empty() {
        checks.push(Arc::new(decode_row(next_row(&mut rest)?)?));
    }
    Ok(Endpoint { node, instance, checks, held: *held == 1 })
}

fn next_row<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], DecodeError> {
    let length = prost::encoding::decode_varint(bytes).ok().and_then(|length| usize::try_from(length).ok());
    let row = length.and_then(|length| bytes.split_off(..length));
    row.ok_or_else(|| DecodeError::Malformed("an instance ends early".into()))
}
