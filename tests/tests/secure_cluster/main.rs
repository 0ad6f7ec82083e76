//! A cluster from `spine init` and invitations, on five machines: three servers, a host and an operator.
//!
//! Each machine is a network namespace, so this needs root. Run by `cargo x compat`.
//!
//! | variable | meaning |
//! |---|---|
//! | `SPINE_CERTIFICATE_SECONDS=120` | lifetime of the certificates that renew under load; 10 by default |

mod capture;
mod founding;
mod joining;
mod linking;
mod moving;
mod page;
mod people;
mod renewal;
mod restoring;
mod setup;
mod site;
mod tutorials;
mod upgrade;
