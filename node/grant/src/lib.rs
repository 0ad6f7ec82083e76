//! Grants: credentials that an authority signs without asking a server.
//!
//! A grant is a token of the format Biscuit v3. Its first block has the subject, the rights and the times,
//! signed with the key of an authority. Whoever holds a grant can [`narrow`] it: this appends a block, which
//! can only take rights away. Each block has an id by which it can be revoked, with all grants that were
//! narrowed from it.
//!
//! ```text
//! issue ──► GrantToken ──► narrow ──► GrantToken ──► SignedGrant::check ──► SignedGrant::judge ──► Grant
//!           SigningKey                               public keys            authorities, revocations
//! ```
//!
//! The signatures of a grant are checked once, and [`GrantCache`] keeps the result. Whether the grant is
//! accepted is judged anew when the [`Governance`](spine_core::access::Governance) has changed. Servers have
//! public keys only, so nobody can issue a grant with what is on a server.
//!
//! ```
//! use spine_core::{
//!     Index, Ttl, WallTime,
//!     access::{Access, Authority, Governance, NamePattern, Resource, Rule, RuleSet},
//! };
//! use spine_grant::{GrantCache, NewGrant, Restrictions, SigningKey, issue};
//!
//! let key = SigningKey::generate();
//! let rules = RuleSet::new([Rule {
//!     resource: Resource::Service,
//!     names: NamePattern::Exact("photo".into()),
//!     access: Access::Write,
//! }])?;
//! let grant = NewGrant {
//!     subject: "deploy".into(),
//!     issued: WallTime(0),
//!     restrictions: Restrictions {
//!         rules: Some(rules.clone()),
//!         expires: Some(WallTime(3_600_000)),
//!         ..Restrictions::default()
//!     },
//! };
//! let token = issue(&grant, &key)?;
//!
//! let mut governance = Governance::default();
//! let mut root = Authority::default();
//! root.name = "root".into();
//! root.key = key.public().to_bytes().to_vec().into();
//! root.ceiling = rules;
//! governance.set_authority(Index(1), root)?;
//! let verified = GrantCache::default().verify(token.as_str(), &governance).expect("it is signed");
//! assert_eq!(&*verified.principal.id, "deploy");
//! assert!(governance.authorizer(Ttl(0)).check_time(&verified.principal, WallTime(1_000)).is_ok());
//! # Ok::<_, Box<dyn std::error::Error>>(())
//! ```

mod cache;
mod contents;
mod envelope;
mod facts;
mod forged;
mod issue;
mod key;
mod key_file;
pub mod limits;
mod networks;
mod restrictions;
mod token;
mod verify;

pub use self::{
    cache::GrantCache,
    contents::{Block, Contents},
    facts::DIALECTS,
    issue::{IssueError, NewGrant, issue, narrow},
    key::{KeyId, MalformedKey, PublicKey, SigningKey},
    key_file::{KeyFileError, PUBLIC_KEY_FILE, SIGNING_KEY_FILE},
    networks::Networks,
    restrictions::{Caveats, Restrictions},
    token::GrantToken,
    verify::{Grant, SignedGrant},
};
