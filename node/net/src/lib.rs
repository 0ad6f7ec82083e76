//! Sockets of Spine's servers, agents and commands.
//!
//! ```text
//!  name ──► dial ──► handshake ──► stream
//!            │           │
//!          Guard      ClientTls: the trusted CAs and the client certificate of one purpose
//! ```
//!
//! Checks, peers, agents, joining, links and logins all connect in this way. Nothing here has a timeout, follows a
//! redirect or keeps a connection: each caller decides that. [`OpenFiles`] keeps sockets from taking the files that the
//! log needs.
//!
//! The crate serves Spine's other crates, and may change in any release.

mod contact;
mod dial;
mod guard;
mod open_files;
mod socket;
mod tls;
pub mod x509;

pub use self::{
    contact::{Contact, prefer_stable_address},
    dial::{DialError, dial, dial_address, handshake, secure},
    guard::{Denied, Guard},
    open_files::{Descriptor, OpenFiles},
    socket::{Accepted, Listener, Net, OsNet, Stream, host_and_port, next_connection},
    tls::{Authorities, ClientTls, UnusablePem, certified_key, crypto_provider, explain_tls},
};
