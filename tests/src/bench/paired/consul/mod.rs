//! Parts beside Consul: the registry's own work, over Consul's HTTP API and DNS.

mod agents;
mod breadth;
mod calls;
mod cluster;
mod credentials;
mod dns;
mod others;
mod reads;
mod writes;

use super::part::Part;

pub(crate) const NAME: &str = "Consul";

pub(crate) const PARTS: &[Part] = &[
    Part::new("idle", |step| Box::pin(reads::idle(step))),
    Part::new("queries", |step| Box::pin(reads::queries(step))).also_in_production(),
    Part::new("agent-dns", |step| Box::pin(agents::dns(step))),
    Part::new("writes", |step| Box::pin(writes::beside_consul(step))).also_in_production(),
    Part::new("breadth", |step| Box::pin(breadth::all(step))).also_in_production(),
    Part::new("sled-log", |step| Box::pin(writes::beside_sled_log(step))),
    Part::new("previous-release", |step| Box::pin(writes::beside_previous_release(step))),
    Part::new("large-catalog", |step| Box::pin(reads::large_catalog(step))),
    Part::new("do-nothing", |step| Box::pin(others::beside_do_nothing(step))),
    Part::new("rnacos", |step| Box::pin(others::beside_rnacos(step))),
];
