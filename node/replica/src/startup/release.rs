//! Release of a server: its version and the newest feature level that it supports.

use spine_core::RULES_KNOWN;

/// Release that a server runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// Version number. Empty if the server didn't send one.
    pub version: String,
    /// Newest feature level that it supports.
    pub rules: u32,
}

impl Release {
    /// Release of this server.
    pub fn own() -> Self {
        Self { version: env!("CARGO_PKG_VERSION").to_owned(), rules: RULES_KNOWN }
    }

    /// Release from a server's message. Releases before 0.3.0 don't send theirs, and support feature level 1.
    pub fn reported(version: String, rules: u32) -> Self {
        Self { version, rules: rules.max(1) }
    }

    /// Checks that the server `name` can take part in a cluster with the feature level `in_force`.
    ///
    /// # Errors
    /// The reason, and what to do.
    pub(crate) fn check_supports(&self, in_force: u32, name: &str) -> Result<(), String> {
        let Self { version, rules } = self;
        if *rules >= in_force {
            return Ok(());
        }
        let version = if version.is_empty() { "an older release" } else { version };
        Err(format!(
            "the cluster is at rules {in_force}, and {name} runs {version}, which knows up to {rules}: start it with a newer \
             release (`spine members` shows what the others run)"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_fits_as_long_as_it_knows_the_rules_in_force() {
        let old = Release::reported(String::new(), 0);
        assert_eq!(old.check_supports(1, "n3"), Ok(()));
        let refused = old.check_supports(2, "n3").unwrap_err();
        assert!(
            refused.contains("n3 runs an older release") && refused.contains("newer release"),
            "{refused}"
        );
        assert_eq!(Release::own().check_supports(RULES_KNOWN, "n1"), Ok(()));
        let refused = Release::reported("0.3.0".into(), 2).check_supports(3, "n1").unwrap_err();
        assert!(refused.contains("n1 runs 0.3.0, which knows up to 2"), "{refused}");
    }
}
