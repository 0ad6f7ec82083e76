//! Integration tests of the APIs. They are in one program, because each further one would be linked again after every
//! change.

mod bounds;
mod certificates;
mod config_costs;
mod consul;
mod consul_strangers;
mod dns;
mod governance;
mod grants;
mod logins;
mod native;
mod ui;
mod watchers;
mod without_credential;
