//! The server process around a replica: its settings ([`config`]), the ports on which it serves each API
//! ([`server`]), its log, metrics and traces ([`telemetry`]), and its [`backup`]s.
//!
//! The crate depends on `spine-replica` and on every dialect. It knows neither the command line nor the host
//! agent.

pub mod backup;
pub mod ca;
pub mod config;
pub mod control;
pub mod core_dumps;
pub mod definitions;
mod exit;
mod identity;
pub mod limits;
pub mod machine;
mod outgoing;
mod own_address;
pub mod probe;
pub mod seal;
pub mod server;
pub mod setup;
pub mod telemetry;
pub mod unquoted;

pub use self::exit::Exit;

/// Certificate authority for development: signs the certificates of servers and of clients.
pub mod tls_authority {
    #[doc(inline)]
    pub use spine_identity::internal::{Authority, IssuedCertificate};
}
