//! Checks of the content of config entries.

pub(super) mod intentions;
mod permissions;
mod re2;
pub(super) mod route;
pub(super) mod settings;

/// Consul's validation of a part of a config entry.
pub trait Check {
    /// Returns the first problem, in Consul's words.
    fn check(&self) -> Result<(), String>;
}
