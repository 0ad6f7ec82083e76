//! Encryption of a key for a public key: HPKE (RFC 9180) in its base mode, with P-256, HKDF-SHA256 and
//! ChaCha20-Poly1305. A wrapped key is the sender's one-time public key, followed by the ciphertext.

use std::fmt;

use p256::{
    PublicKey, SecretKey,
    elliptic_curve::{point::AffineCoordinates, sec1::ToSec1Point},
};
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
};

use crate::{random, sha256};

/// Length of a public key: an uncompressed point.
pub(crate) const PUBLIC_KEY_BYTES: usize = 65;
/// Ids of the algorithms: of the key exchange alone, and of all three.
const KEM: &[u8] = b"KEM\x00\x10";
const SUITE: &[u8] = b"HPKE\x00\x10\x00\x01\x00\x03";
const PURPOSE: &[u8] = b"spine sealing key";

/// Private key for which sealing keys are wrapped. Its `Debug` output doesn't contain it.
#[derive(Clone)]
pub struct WrappingKey(SecretKey);

impl WrappingKey {
    /// Derives a key from random bytes.
    pub(crate) fn from_seed(seed: [u8; 32]) -> Self {
        // One number in four billion is too large for the curve.
        let mut numbers = std::iter::successors(Some(seed), |number| Some(sha256(number)));
        Self(numbers.find_map(|number| SecretKey::from_slice(&number).ok()).expect("the numbers have no end"))
    }

    /// Public key.
    pub fn public(&self) -> Vec<u8> {
        self.0.public_key().to_sec1_point(false).as_bytes().to_vec()
    }

    /// Decrypts a key. `None` if it was wrapped for another one, or changed.
    pub fn open(&self, wrapped: &[u8]) -> Option<[u8; 32]> {
        self.decrypt(wrapped, PURPOSE, &[])?.try_into().ok()
    }

    fn decrypt(&self, message: &[u8], purpose: &[u8], associated_data: &[u8]) -> Option<Vec<u8>> {
        let (sender, ciphertext) = message.split_at_checked(PUBLIC_KEY_BYTES)?;
        let (key, nonce) = cipher(&self.agree(sender)?, sender, &self.public(), purpose);
        let mut text = ciphertext.to_vec();
        Some(key.open_in_place(nonce, Aad::from(associated_data), &mut text).ok()?.to_vec())
    }

    /// Secret that the holder of the other key arrives at, too. `None` if that is no point of the curve.
    fn agree(&self, other: &[u8]) -> Option<[u8; 32]> {
        let other = PublicKey::from_sec1_bytes(other).ok().filter(|_| other.len() == PUBLIC_KEY_BYTES)?;
        Some((other.to_projective() * *self.0.to_nonzero_scalar()).to_affine().x().into())
    }
}

impl fmt::Debug for WrappingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WrappingKey(..)")
    }
}

/// Encrypts a key for the holder of a [`WrappingKey`]. `None` if `recipient` is no public key.
pub fn wrap(recipient: &[u8], key: &[u8]) -> Option<Vec<u8>> {
    let own = WrappingKey::from_seed(random());
    let sender = own.public();
    let (cipher, nonce) = cipher(&own.agree(recipient)?, &sender, recipient, PURPOSE);
    let mut text = key.to_vec();
    cipher.seal_in_place_append_tag(nonce, Aad::empty(), &mut text).ok()?;
    Some([sender, text].concat())
}

/// Key and nonce of the only message (sections 4.1 and 5.1 of the RFC).
fn cipher(agreed: &[u8], sender: &[u8], recipient: &[u8], purpose: &[u8]) -> (LessSafeKey, Nonce) {
    let agreed = extract(KEM, &[], b"eae_prk", agreed);
    let shared: [u8; 32] = expand(KEM, agreed, b"shared_secret", &[sender, recipient].concat());
    let no_psk = extract(SUITE, &[], b"psk_id_hash", &[]);
    let context = [&[0], no_psk.as_ref(), extract(SUITE, &[], b"info_hash", purpose).as_ref()].concat();
    let secret = extract(SUITE, &shared, b"secret", &[]);
    let key = UnboundKey::new(&CHACHA20_POLY1305, &expand::<32>(SUITE, secret, b"key", &context));
    let nonce = expand::<NONCE_LEN>(SUITE, secret, b"base_nonce", &context);
    (LessSafeKey::new(key.expect("the key has 32 bytes")), Nonce::assume_unique_for_key(nonce))
}

fn extract(suite: &[u8], salt: &[u8], label: &[u8], input: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, salt), &[b"HPKE-v1", suite, label, input].concat())
}

/// At most 32 bytes, which are the first block of HKDF.
fn expand<const N: usize>(suite: &[u8], secret: hmac::Tag, label: &[u8], context: &[u8]) -> [u8; N] {
    let length = u16::try_from(N).expect("it is at most 32").to_be_bytes();
    let input = [&length[..], b"HPKE-v1", suite, label, context, &[1]].concat();
    let block = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_ref()), &input);
    *block.as_ref().first_chunk().expect("it is at most 32")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_the_rfc_is_decrypted() {
        // Appendix A.5.1.
        let bytes = |text: &str| hex::decode(text).expect("it is hexadecimal");
        let key = bytes("a4d1c55836aa30f9b3fbb6ac98d338c877c2867dd3a77396d13f68d3ab150d3b");
        let key = WrappingKey::from_seed(key.try_into().expect("it has 32 bytes"));
        let message = bytes(
            "04c07836a0206e04e31d8ae99bfd549380b072a1b1b82e563c935c095827824fc1559eac6fb9e3c70cd3193968994e7fe9781a\
             a103f5b50e934b5b2f387e3812916469c41c5c81d3aa85432531ecf6460ec945bde1eb428cb2fedf7a29f5a685b4ccb0d057f0\
             3ea2952a27bb458b",
        );
        let plain = key.decrypt(&message, b"Ode on a Grecian Urn", b"Count-0");
        assert_eq!(plain.as_deref(), Some(&b"Beauty is truth, truth beauty"[..]));
    }

    #[test]
    fn only_the_recipient_opens_an_unchanged_key() {
        let (recipient, other) = (WrappingKey::from_seed([1; 32]), WrappingKey::from_seed([0xff; 32]));
        let wrapped = wrap(&recipient.public(), &[7; 32]).expect("it is a public key");
        assert_eq!(recipient.open(&wrapped), Some([7; 32]));
        assert_eq!(other.open(&wrapped), None);
        for at in [0, 1, PUBLIC_KEY_BYTES, wrapped.len() - 1] {
            let mut changed = wrapped.clone();
            changed[at] ^= 1;
            assert_eq!(recipient.open(&changed), None, "byte {at}");
        }
        assert_eq!(wrap(&[4; PUBLIC_KEY_BYTES], &[7; 32]), None, "it is no point of the curve");
    }
}
