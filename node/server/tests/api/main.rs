//! Tests that concern several dialects: access control, logins and costs.

mod config_costs;
mod governance;
mod grants;
mod logins;
mod registrations;
mod turns;
mod without_credential;
