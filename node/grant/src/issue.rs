//! Issuing and narrowing of grants.

use biscuit_auth::{
    UnverifiedBiscuit,
    builder::{BiscuitBuilder, BlockBuilder},
    error,
};
use spine_core::{WallTime, access::Rule};

use crate::{
    contents::{Contents, is_subject},
    envelope::Envelope,
    facts,
    key::SigningKey,
    limits,
    restrictions::Restrictions,
    token::GrantToken,
};

/// Content of a new grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewGrant {
    /// Name of the holder, for audit records and messages.
    pub subject: String,
    /// Current time.
    pub issued: WallTime,
    /// Rights, times and caveats. Rules and an expiry are required.
    pub restrictions: Restrictions,
}

/// Error while issuing or narrowing a grant. None of them contains a part of the grant's text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IssueError {
    /// The subject is empty, too long, or has control characters.
    #[error("the subject must have 1 to {} bytes and no control characters", limits::GRANT_SUBJECT_BYTES_MAX)]
    Subject,
    /// The grant has no rules or never expires.
    #[error("a grant needs {0}")]
    Missing(&'static str),
    /// A list is given, but has no element.
    #[error("the list of {0} is empty")]
    Empty(&'static str),
    /// A rule has an interval of names.
    #[error("a grant allows names and prefixes, not intervals")]
    Interval,
    /// The grant would expire before it is valid.
    #[error("the grant would expire before it becomes valid")]
    NeverValid,
    /// A narrowing would allow more than the grant.
    #[error("the grant doesn't allow {0}")]
    Wider(Rule),
    /// The text to narrow is no grant.
    #[error("this is no grant of Spine")]
    Malformed,
    /// The grant was sealed by another tool.
    #[error("the grant is sealed, so it can't be narrowed")]
    Sealed,
    /// The new grant exceeds a limit.
    #[error(
        "the grant is too large: at most {} rules, {} blocks and {} bytes are supported",
        limits::GRANT_RULES_MAX,
        spine_core::limits::GRANT_BLOCKS_MAX,
        limits::GRANT_TEXT_BYTES_MAX
    )]
    TooLarge,
}

/// Issues a grant.
pub fn issue(grant: &NewGrant, key: &SigningKey) -> Result<GrantToken, IssueError> {
    if !is_subject(&grant.subject) {
        return Err(IssueError::Subject);
    }
    if grant.restrictions.rules.is_none() {
        return Err(IssueError::Missing("rules"));
    }
    if grant.restrictions.expires.is_none() {
        return Err(IssueError::Missing("an expiry"));
    }
    let mut block = facts::block(&grant.restrictions)?;
    block.facts.extend(facts::origin(&grant.subject, grant.issued));
    let signed = BiscuitBuilder::new().merge(block).root_key_id(key.public().id().0).build(key.private());
    checked(signed.and_then(|signed| signed.to_vec()))
}

/// Appends a block to a grant. No key is needed. The new grant has an id of its own, so it can be revoked
/// alone.
///
/// # Errors
/// Among others, [`IssueError::Wider`] if the new rules would allow more than the grant. This is for the
/// user: such a block would have no effect.
pub fn narrow(token: &str, restrictions: &Restrictions) -> Result<GrantToken, IssueError> {
    let envelope = Envelope::open(token).map_err(|_| IssueError::Malformed)?;
    let contents = Contents::of(&envelope).map_err(|_| IssueError::Malformed)?;
    let held = contents.rules().map_err(|_| IssueError::TooLarge)?;
    if let Some(excess) = restrictions.rules.as_ref().and_then(|rules| rules.excess(&held)) {
        return Err(IssueError::Wider(excess.clone()));
    }
    let block: BlockBuilder = facts::block(restrictions)?;
    let narrowed = UnverifiedBiscuit::from(envelope.bytes()).and_then(|grant| grant.append(block));
    checked(narrowed.and_then(|grant| grant.to_vec()))
}

/// Reads a new grant back, as a server does, so that none is issued that every server refuses.
fn checked(built: Result<Vec<u8>, error::Token>) -> Result<GrantToken, IssueError> {
    let bytes = built.map_err(|error| match error {
        error::Token::AlreadySealed | error::Token::AppendOnSealed => IssueError::Sealed,
        _ => IssueError::Malformed,
    })?;
    let token = GrantToken::encode(&bytes);
    // The content is valid, so an error means that a limit is exceeded.
    let contents = Contents::read(token.as_str()).map_err(|_| IssueError::TooLarge)?;
    contents.rules().map_err(|_| IssueError::TooLarge)?;
    if contents.valid_from() >= contents.expires() {
        return Err(IssueError::NeverValid);
    }
    Ok(token)
}
