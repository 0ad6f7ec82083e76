//! Random inputs: nothing panics, and no change of a grant makes another valid one.
//!
//! `PROPTEST_CASES=1000000` runs a million cases of each.

use base64::{Engine, prelude::BASE64_URL_SAFE};
use biscuit_auth::format::schema::Biscuit;
use proptest::{collection::vec, prelude::*, sample::Index};
use prost::Message;
use spine_grant::{Contents, Restrictions, SignedGrant, narrow};

use crate::{Cluster, photo, rules};

/// Change of a text of bytes.
#[derive(Clone, Debug)]
enum Change {
    Flip(Index, u8),
    Insert(Index, Vec<u8>),
    Remove(Index, usize),
    /// Copies a part to another place.
    Copy(Index, Index, usize),
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        (any::<Index>(), 0..8_u8).prop_map(|(at, bit)| Change::Flip(at, 1 << bit)),
        (any::<Index>(), vec(any::<u8>(), 1..5)).prop_map(|(at, bytes)| Change::Insert(at, bytes)),
        (any::<Index>(), 1..70_usize).prop_map(|(at, length)| Change::Remove(at, length)),
        (any::<Index>(), any::<Index>(), 1..70_usize)
            .prop_map(|(from, to, length)| Change::Copy(from, to, length)),
    ]
}

fn changed(mut bytes: Vec<u8>, changes: &[Change]) -> Vec<u8> {
    for change in changes {
        if bytes.is_empty() {
            break;
        }
        match change {
            Change::Flip(at, bit) => {
                let at = at.index(bytes.len());
                bytes[at] ^= bit;
            }
            Change::Insert(at, more) => {
                let at = at.index(bytes.len());
                bytes.splice(at..at, more.iter().copied());
            }
            Change::Remove(at, length) => {
                let at = at.index(bytes.len());
                bytes.drain(at..bytes.len().min(at + length));
            }
            Change::Copy(from, to, length) => {
                let (from, to) = (from.index(bytes.len()), to.index(bytes.len()));
                let part = bytes[from..bytes.len().min(from + length)].to_vec();
                bytes.splice(to..to, part);
            }
        }
    }
    bytes
}

fn config() -> ProptestConfig {
    ProptestConfig { failure_persistence: None, ..ProptestConfig::default() }
}

/// Grant with two blocks and all kinds of facts.
fn grant(cluster: &Cluster) -> Vec<u8> {
    let token = cluster
        .issue(Restrictions { rules: Some(rules(&["write service photo", "read key app/*"])), ..photo() });
    let narrowed = narrow(&token, &photo()).unwrap();
    base64::prelude::BASE64_URL_SAFE_NO_PAD.decode(narrowed.as_str()).unwrap()
}

#[test]
fn any_text_is_read() {
    let cluster = Cluster::new();
    proptest!(config(), |(text in any::<String>(), bytes in vec(any::<u8>(), 0..200))| {
        for text in [text, BASE64_URL_SAFE.encode(bytes)] {
            prop_assert!(Contents::read(&text).is_err());
            prop_assert!(SignedGrant::check(&text, &cluster.governance).is_err());
        }
    });
}

#[test]
fn a_changed_grant_is_refused() {
    let cluster = Cluster::new();
    let bytes = grant(&cluster);
    let original = cluster.verify(&BASE64_URL_SAFE.encode(&bytes)).unwrap();
    proptest!(config(), |(changes in vec(change(), 1..4))| {
        let text = BASE64_URL_SAFE.encode(changed(bytes.clone(), &changes));
        let _ = Contents::read(&text);
        // Some bytes have no meaning, such as unknown fields around the signed blocks.
        if let Ok(grant) = cluster.verify(&text) {
            prop_assert_eq!(&grant, &original);
        }
    });
}

/// Here the lengths around the block are right, so that its content is reached.
#[test]
fn any_block_is_read() {
    let cluster = Cluster::new();
    let message = Biscuit::decode(&grant(&cluster)[..]).unwrap();
    proptest!(config(), |(first in vec(change(), 0..4), second in vec(change(), 0..4))| {
        let mut message = message.clone();
        message.authority.block = changed(message.authority.block, &first);
        message.blocks[0].block = changed(message.blocks[0].block.clone(), &second);
        let text = BASE64_URL_SAFE.encode(message.encode_to_vec());
        if let Ok(contents) = Contents::read(&text) {
            let _ = (contents.rules(), contents.caveats(), contents.valid_from(), contents.expires());
        }
    });
}
