//! Private key of a server, a host or an operator, and the proof that one has it.

use p256::pkcs8::{EncodePrivateKey, LineEnding};
use prost::Message;
use rcgen::{KeyPair, SigningKey};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use spine_proto::v1::{IdentityClaim, IdentityProof};

use crate::{Error, sha256};

/// Beginning of what a proof signs. The key also signs in TLS handshakes, and neither may pass for the other.
const PURPOSE: &[u8] = b"spine identity claim\0";

/// Private P-256 key. It stays the same when its certificate is renewed.
#[derive(Debug)]
pub struct IdentityKey(KeyPair);

impl IdentityKey {
    pub(crate) fn generate() -> Result<Self, Error> {
        Ok(Self(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?))
    }

    /// `None` for one seed in four billion.
    pub(crate) fn from_seed(seed: &[u8; 32]) -> Option<Self> {
        Self::from_pem(&p256::SecretKey::from_slice(seed).ok()?.to_pkcs8_pem(LineEnding::LF).ok()?)
    }

    pub(crate) fn from_pem(text: &str) -> Option<Self> {
        KeyPair::from_pem(text).ok().map(Self)
    }

    pub(crate) fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// Public key, as an uncompressed point.
    pub fn public(&self) -> &[u8] {
        self.0.public_key_raw()
    }

    /// Signs a claim, after adding the public key to it.
    ///
    /// # Errors
    /// There are no random numbers.
    pub fn prove(&self, claim: IdentityClaim) -> Result<IdentityProof, Error> {
        let claim = IdentityClaim { public_key: self.public().to_vec().into(), ..claim }.encode_to_vec();
        let signature = self.0.sign(&[PURPOSE, &claim].concat())?;
        Ok(IdentityProof { claim: claim.into(), signature: signature.into() })
    }
}

/// Returns the claim of a proof. `None` unless the key that it names has signed it.
pub fn verify_proof(proof: &IdentityProof) -> Option<IdentityClaim> {
    let claim = IdentityClaim::decode(proof.claim.clone()).ok()?;
    verifies(&claim.public_key, &[PURPOSE, &proof.claim].concat(), &proof.signature).then_some(claim)
}

/// Hash of a public key, by which the cluster knows it.
pub fn key_hash(public_key: &[u8]) -> [u8; 32] {
    sha256(public_key)
}

pub(crate) fn verifies(public_key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, public_key).verify(message, signature).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_only_for_its_own_claim_and_key() {
        let key = IdentityKey::generate().unwrap();
        let proof = key.prove(IdentityClaim { name: "web7".into(), ..IdentityClaim::default() }).unwrap();
        let claim = verify_proof(&proof).unwrap();
        assert_eq!((claim.name.as_str(), &claim.public_key[..]), ("web7", key.public()));
        let other_key = IdentityKey::generate().unwrap().public().to_vec().into();
        let renamed = IdentityClaim { name: "web8".into(), ..claim.clone() };
        for forged in [renamed, IdentityClaim { public_key: other_key, ..claim }] {
            assert_eq!(
                verify_proof(&IdentityProof { claim: forged.encode_to_vec().into(), ..proof.clone() }),
                None
            );
        }
    }
}
