//! Check that the core's modules with tables don't know each other. A command that concerns two of them
//! belongs in `state`.

use crate::source::Source;

const INDEPENDENT: &[&str] = &["kv", "catalog", "health", "lease"];

/// Paths from one of these modules to another.
pub(crate) fn violations(source: &Source) -> Vec<String> {
    let is_independent = |name: &&String| INDEPENDENT.contains(&name.as_str());
    let module = source.module();
    let here = module.first().filter(is_independent);
    let Some(here) = here.filter(|_| source.path.starts_with("node/core/src/")) else {
        return Vec::new();
    };
    let names = source.names();
    let wrong = names.iter().filter_map(|named| {
        let path = named.in_crate()?;
        let there = path.first().filter(is_independent).filter(|there| *there != here)?;
        Some(format!("{}:{}: {here} must not name {there} ({})", source.path, named.line, named.written()))
    });
    wrong.collect()
}

#[cfg(test)]
mod tests {
    use super::violations;
    use crate::source::Source;

    #[test]
    fn finds_core_modules_that_know_each_other() {
        let text = "use crate::{lease::Lease, kv, table::Table};";
        assert_eq!(violations(&Source::parse("node/core/src/kv/mvcc.rs", text)).len(), 1);
        assert_eq!(violations(&Source::parse("node/core/src/state/expire.rs", text)), [""; 0]);
    }
}
