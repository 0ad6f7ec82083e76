//! Outer form of a grant: its blocks with their signatures, before their content is read.

use biscuit_auth::format::{
    SerializedBiscuit,
    schema::{self, SignedBlock, public_key::Algorithm},
};
use prost::Message;
use spine_core::access::Reason;

use crate::{
    key::{KeyId, PublicKey},
    limits, token,
};

/// Decoded grant whose signatures aren't checked yet.
pub(crate) struct Envelope {
    bytes: Vec<u8>,
    message: schema::Biscuit,
}

impl Envelope {
    /// Decodes the text of a grant.
    pub(crate) fn open(text: &str) -> Result<Self, Reason> {
        if text.len() > limits::GRANT_TEXT_BYTES_MAX {
            return Err(Reason::Malformed);
        }
        let bytes = token::decode(text).ok_or(Reason::Malformed)?;
        let message = schema::Biscuit::decode(&bytes[..]).map_err(|_| Reason::Malformed)?;
        let envelope = Self { bytes, message };
        if envelope.blocks().count() > spine_core::limits::GRANT_BLOCKS_MAX
            || !envelope.blocks().all(is_supported)
        {
            return Err(Reason::Malformed);
        }
        Ok(envelope)
    }

    /// Id of the key that signed the first block. `None` if the grant doesn't name it.
    pub(crate) fn key_id(&self) -> Option<KeyId> {
        self.message.root_key_id.map(KeyId)
    }

    /// Blocks in their order. There is at least one.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = &SignedBlock> {
        [&self.message.authority].into_iter().chain(&self.message.blocks)
    }

    /// Checks the signatures of all blocks. The first one must be signed with `key`.
    pub(crate) fn is_signed_by(&self, key: PublicKey) -> bool {
        key.decoded().is_some_and(|key| <SerializedBiscuit>::from_slice(&self.bytes, key).is_ok())
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// True if a block has nothing but Ed25519 keys and no signature of a third party.
///
/// The id of a block comes from its signature. With ECDSA, the format's other algorithm, anybody can change a
/// signature into another valid one. A revoked grant would be valid again.
fn is_supported(block: &SignedBlock) -> bool {
    block.next_key.algorithm == Algorithm::Ed25519 as i32 && block.external_signature.is_none()
}
