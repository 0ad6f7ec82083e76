//! Integration tests of the core. They are one program, because each further program would have to be linked
//! again after each change.

#[path = "../script/mod.rs"]
mod script;

mod access;
mod audit;
mod built_in_access;
mod effects;
mod etcd_import;
mod fuzz;
mod host_model;
mod hosts;
mod identities;
mod large_catalog;
mod lost_locks;
mod model;
mod public_discovery;
mod regex_bounds;
mod replay;
mod restore;
mod restore_steps;
mod revocation;
mod scripts;
mod signers;
mod timeline;
mod timing_model;
mod work;
