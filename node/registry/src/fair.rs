//! Fair use of a server: the names of its clients, and a queue in which they take turns.

mod client;
mod queue;
mod turns;
mod workload;

pub use self::{
    client::{Client, counted_address},
    queue::{Cost, FairQueue},
    turns::{Turn, Turns},
    workload::{BusyClient, Workload},
};
