//! Contents of a grant: what each of its blocks says, and what they allow together.

use std::sync::Arc;

use biscuit_auth::datalog::SymbolTable;
use bytes::Bytes;
use sha2::{Digest, Sha256};
use spine_core::{
    WallTime,
    access::{Reason, RuleSet},
};

use crate::{
    envelope::Envelope,
    facts::BlockFacts,
    key::{KeyId, PublicKey},
    limits,
    restrictions::{Caveats, Restrictions},
};

/// Length of a block's id, in bytes.
const ID_BYTES: usize = 16;

/// Contents of a grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// Id of the authority's key. `None` if another tool issued the grant without it; no server accepts that.
    pub key_id: Option<KeyId>,
    /// Name of the holder, for audit records and messages.
    pub subject: Arc<str>,
    /// Time at which the grant was issued, by the clock of the issuer.
    pub issued: WallTime,
    /// Blocks in their order. The first one is the authority's, and has an expiry.
    pub blocks: Vec<Block>,
}

/// Block of a grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// Id by which the block is revoked, with all grants that were narrowed from it. It is the beginning of
    /// the SHA-256 digest of the block's signature.
    pub id: Bytes,
    /// Restrictions that the block adds.
    pub restrictions: Restrictions,
}

impl Contents {
    /// Reads the text of a grant. The signatures aren't checked, so anybody can have written it.
    ///
    /// # Errors
    /// [`Reason::Malformed`] or [`Reason::TooManyRules`].
    pub fn read(token: &str) -> Result<Self, Reason> {
        Self::of(&Envelope::open(token)?)
    }

    /// Reads the text of a grant and checks its signatures with the key of an authority.
    ///
    /// # Errors
    /// [`Reason::Malformed`], [`Reason::BadSignature`] or [`Reason::TooManyRules`].
    pub fn read_signed(token: &str, key: PublicKey) -> Result<Self, Reason> {
        let envelope = Envelope::open(token)?;
        if !envelope.is_signed_by(key) {
            return Err(Reason::BadSignature);
        }
        Self::of(&envelope)
    }

    pub(crate) fn of(envelope: &Envelope) -> Result<Self, Reason> {
        let mut symbols = SymbolTable::new();
        let mut origin = None;
        let mut blocks = Vec::new();
        let mut rules = 0;
        for signed in envelope.blocks() {
            let mut facts = BlockFacts::read(&signed.block, &mut symbols).ok_or(Reason::Malformed)?;
            rules += facts.rules();
            if rules > limits::GRANT_RULES_MAX {
                return Err(Reason::TooManyRules);
            }
            // The first block names the subject and the time of issue, and no other block does.
            match (facts.subject.take(), facts.issued.take()) {
                (Some(subject), Some(issued)) if blocks.is_empty() && is_subject(&subject) => {
                    origin = Some((subject, issued));
                }
                (None, None) if !blocks.is_empty() => {}
                _ => return Err(Reason::Malformed),
            }
            blocks.push(Block {
                id: Bytes::copy_from_slice(&Sha256::digest(&signed.signature)[..ID_BYTES]),
                restrictions: facts.restrictions().ok_or(Reason::TooManyRules)?,
            });
        }
        let (subject, issued) = origin.ok_or(Reason::Malformed)?;
        if blocks[0].restrictions.expires.is_none() {
            return Err(Reason::Malformed);
        }
        Ok(Self { key_id: envelope.key_id(), subject, issued, blocks })
    }

    /// Rules that the holder has after all narrowings.
    ///
    /// # Errors
    /// [`Reason::TooManyRules`].
    pub fn rules(&self) -> Result<RuleSet, Reason> {
        let narrowings = self.blocks.iter().skip(1);
        let mut narrowings = narrowings.filter_map(|block| block.restrictions.rules.as_ref());
        narrowings.try_fold(self.signed_rules(), |rules, narrowing| {
            rules.narrowed(narrowing).map_err(|_| Reason::TooManyRules)
        })
    }

    /// Rules that the authority signed.
    pub(crate) fn signed_rules(&self) -> RuleSet {
        self.blocks[0].restrictions.rules.clone().unwrap_or_default()
    }

    /// Time from which the grant is valid.
    pub fn valid_from(&self) -> WallTime {
        let starts = self.blocks.iter().filter_map(|block| block.restrictions.not_before);
        starts.fold(self.issued, WallTime::max)
    }

    /// Time at which the grant expires.
    pub fn expires(&self) -> WallTime {
        let ends = self.blocks.iter().filter_map(|block| block.restrictions.expires);
        ends.min().expect("the first block has an expiry")
    }

    /// Conditions for each request, of all blocks together.
    pub fn caveats(&self) -> Caveats {
        let blocks = self.blocks.iter();
        blocks.fold(Caveats::default(), |caveats, block| caveats.narrowed(&block.restrictions.caveats))
    }
}

/// True if a text can be the name of a holder. It appears in logs and audit records.
pub(crate) fn is_subject(text: &str) -> bool {
    !text.is_empty() && text.len() <= limits::GRANT_SUBJECT_BYTES_MAX && !text.chars().any(char::is_control)
}
