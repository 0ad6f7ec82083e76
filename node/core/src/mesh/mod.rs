//! Service mesh: proxies beside instances, the intentions that say who may call whom, and the certificate
//! authority (CA).
//!
//! ```text
//!  caller ──► its sidecar ══ mutual TLS ══► sidecar of the callee ──► callee
//!             upstreams                     intentions
//! ```
//!
//! A proxy is an instance in the catalog, intentions are config entries, and the CA's roots have a table.
//! Certificates of services aren't stored: every server signs them with the active root.

mod ca;
mod intention;
mod proxy;

pub(crate) use self::proxy::ProxiedCall;
pub use self::{
    ca::{CaState, CaUpdate, CaView, RootRotation, RotatedRoot, spiffe_id},
    intention::{ANY_SERVICE, Callers, Intention},
    proxy::{METRICS_PORT_KEY, PROXY_KIND, Proxy, SIDECAR_SUFFIX, Upstream},
};
