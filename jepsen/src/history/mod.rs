//! Recorded history of a run: one JSON object a line. The checkers see this and the list of faults, and
//! nothing else.
//!
//! An operation is an `invoke` line, followed by one of `ok`, `fail` or `unknown` if it ended. **`fail` is
//! certain**: the operation had no effect and never will. `unknown` means that it may have taken effect, may
//! take effect once at any later time, or never. An `invoke` line without an end counts as unknown. A `saw`
//! line records an observation that no operation asked for, such as a watch event.
//!
//! A client process runs one operation at a time, so its lines pair up. After an unknown outcome the client
//! continues under a new process number, because its last operation may still be in progress.

mod dialect;
mod hosts;
mod line;
mod mirror;
mod read;
mod secrets;
mod tenants;
mod transaction;
mod write;

pub(crate) use self::transaction::{list_of, list_text};
pub use self::{
    dialect::{Counter, Dialect},
    hosts::{CatalogRow, CheckKind, HostAction, Offer},
    line::{
        Call, Expect, Filter, InstanceState, KeyEvent, Line, MeshAction, Observation, Process, Response, Row,
        StampedLine, Workload,
    },
    mirror::{Disturbance, KEY_MIRRORED, MirrorEvent, OLD_REGISTRY, Side},
    read::{History, ObservationRecord, Operation, Outcome, ReadError},
    secrets::SecretAction,
    tenants::{Effect, Tenant, TenantCall},
    transaction::{ConflictCheck, Step, Transaction},
    write::{Invocation, Recorder},
};
