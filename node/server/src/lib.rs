//! The server process around a replica: its settings ([`config`]), the ports on which it serves each API
//! ([`server`]), its log, metrics and traces ([`telemetry`]), and its [`backup`]s.
//!
//! The crate depends on `spine-replica` and on every dialect. It knows neither the command line nor the host
//! agent.
//!
//! # Source files
//!
//! | file or folder | content |
//! |---|---|
//! | `config.rs`, `config/` | flags, environment and file, made into one checked `Config` |
//! | `server.rs`, `server/` | listeners, TLS, sockets of DNS (`dns/`), `/readyz`, the limit of memory (`memory.rs`), turns at handshakes (`handshakes.rs`), the gate for connections and the limits for each client (`clients/`), limits for unsent responses (`unsent/`), and clients in the same process (`in_process.rs`); `ca.rs` creates the root certificate of the service mesh; `seal.rs` reads the sealing keys, and `core_dumps.rs` forbids core dumps |
//! | `setup/`, `identity/` | `spine init`, `join` and `restore` write an identity, and `spine move` changes its address. `keeper.rs` renews its certificate, `rotation.rs` replaces the cluster's keys, `discovery.rs` finds the founders, `enrollment.rs` answers newcomers (decision 0021) |
//! | `control.rs` | the server process as clients control it |
//! | `definitions/` | files that define services: `strict.rs` reads one, `merge.rs` chooses its present or its last good form, and `registrar.rs` makes commands of a server's |
//! | `backup.rs`, `backup/` | snapshot files: written, read, restored, and written on a schedule. Invariant: a backup is removed only if its content was seen to be wrong, after a newer one was read back, or to free the disk of the data. The newest always stays |
//! | `telemetry.rs`, `telemetry/` | log, metrics and traces |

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
pub mod own_address;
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
    pub use spine_identity::{Authority, IssuedCertificate};
}
