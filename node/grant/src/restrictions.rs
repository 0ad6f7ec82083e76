//! Restrictions that the blocks of a grant contain.

use std::{collections::BTreeSet, net::IpAddr};

use spine_core::{Dialect, WallTime, access::RuleSet};

use crate::networks::Networks;

/// Content of one block of a grant. Each block can only take away from what those before it allow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restrictions {
    /// Rules of the holder. `None`: the same as before. The first block needs some.
    pub rules: Option<RuleSet>,
    /// Time before which the grant isn't valid yet. It is stored in whole seconds, like `expires`.
    pub not_before: Option<WallTime>,
    /// Time at which the grant expires. The first block needs it.
    pub expires: Option<WallTime>,
    /// Conditions for each request.
    pub caveats: Caveats,
}

/// Conditions for each request under a grant. `None` means any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caveats {
    /// Ranges in which the address of a registered instance must lie.
    pub addresses: Option<Networks>,
    /// Ranges from which requests may come.
    pub sources: Option<Networks>,
    /// APIs through which requests may come.
    pub dialects: Option<BTreeSet<Dialect>>,
}

impl Caveats {
    /// True if an instance may be registered with this address. A host name isn't in any range, because it
    /// can be made to lead anywhere later.
    pub fn allow_instance_at(&self, address: &str) -> bool {
        self.addresses.as_ref().is_none_or(|ranges| {
            let address: Result<IpAddr, _> = address.parse();
            address.is_ok_and(|address| ranges.contains(address))
        })
    }

    /// True if a request may come from this address.
    pub fn allow_source(&self, address: IpAddr) -> bool {
        self.sources.as_ref().is_none_or(|ranges| ranges.contains(address))
    }

    /// True if a request may come through this API.
    pub fn allow_dialect(&self, dialect: Dialect) -> bool {
        self.dialects.as_ref().is_none_or(|dialects| dialects.contains(&dialect))
    }

    /// Conditions that are met if both these and the others are met.
    #[must_use]
    pub fn narrowed(&self, other: &Self) -> Self {
        Self {
            addresses: narrowed(self.addresses.as_ref(), other.addresses.as_ref(), Networks::narrowed),
            sources: narrowed(self.sources.as_ref(), other.sources.as_ref(), Networks::narrowed),
            dialects: narrowed(self.dialects.as_ref(), other.dialects.as_ref(), |one, other| one & other),
        }
    }
}

fn narrowed<T: Clone>(one: Option<&T>, other: Option<&T>, both: impl Fn(&T, &T) -> T) -> Option<T> {
    match (one, other) {
        (Some(one), Some(other)) => Some(both(one, other)),
        (one, other) => one.or(other).cloned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(range: &str) -> Networks {
        Networks::new([range.parse().unwrap()])
    }

    #[test]
    fn conditions_are_checked() {
        let any = Caveats::default();
        assert!(any.allow_instance_at("photo.example") && any.allow_dialect(Dialect::Etcd));
        let caveats = Caveats {
            addresses: Some(ranges("10.0.0.0/8")),
            sources: Some(ranges("192.168.0.0/16")),
            dialects: Some([Dialect::Consul].into()),
        };
        for (address, expected) in
            [("10.0.0.1", true), ("11.0.0.1", false), ("photo.example", false), ("", false)]
        {
            assert_eq!(caveats.allow_instance_at(address), expected, "{address}");
        }
        assert!(caveats.allow_source("192.168.1.1".parse().unwrap()));
        assert!(!caveats.allow_source("10.0.0.1".parse().unwrap()));
        assert!(caveats.allow_dialect(Dialect::Consul) && !caveats.allow_dialect(Dialect::Native));
    }

    #[test]
    fn conditions_add_up() {
        let one = Caveats {
            addresses: Some(ranges("10.0.0.0/8")),
            sources: Some(ranges("10.0.0.0/8")),
            dialects: Some([Dialect::Consul, Dialect::Etcd].into()),
        };
        let other = Caveats {
            addresses: Some(ranges("10.1.0.0/16")),
            sources: None,
            dialects: Some([Dialect::Native].into()),
        };
        let both = Caveats {
            addresses: Some(ranges("10.1.0.0/16")),
            sources: Some(ranges("10.0.0.0/8")),
            dialects: Some(BTreeSet::new()),
        };
        assert_eq!(one.narrowed(&other), both);
        assert_eq!(other.narrowed(&one), both);
    }
}
