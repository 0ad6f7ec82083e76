//! Sets of address ranges.

use std::{fmt, net::IpAddr};

use ipnet::IpNet;

/// Set of address ranges, in its normal form: sorted, without ranges that lie in others.
///
/// An IPv4 address that is written as an IPv6 address (`::ffff:10.0.0.1`) counts as the IPv4 address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks(Vec<IpNet>);

impl Networks {
    /// Creates a set from ranges in any order.
    pub fn new(ranges: impl IntoIterator<Item = IpNet>) -> Self {
        let ranges: Vec<IpNet> = ranges.into_iter().collect();
        Self(IpNet::aggregate(&ranges))
    }

    /// Ranges of the set.
    pub fn ranges(&self) -> &[IpNet] {
        &self.0
    }

    /// True if the address lies in one of the ranges.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|range| range.contains(&address))
    }

    /// Addresses that are in both sets.
    #[must_use]
    pub fn narrowed(&self, other: &Self) -> Self {
        // Of two ranges, either one lies in the other, or they have no address in common.
        let common = self.0.iter().flat_map(|one| {
            other.0.iter().filter_map(move |two| {
                if one.contains(two) { Some(*two) } else { two.contains(one).then_some(*one) }
            })
        });
        Self::new(common)
    }
}

/// Formats the ranges with commas between them.
impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&ranges.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn networks(text: &str) -> Networks {
        Networks::new(text.split_whitespace().map(|range| range.parse().unwrap()))
    }

    #[test]
    fn ranges_are_normalized() {
        assert_eq!(networks("10.1.2.3/8 10.0.0.0/16 ::1/128").to_string(), "10.0.0.0/8, ::1/128");
    }

    #[test]
    fn an_address_counts_in_its_shortest_form() {
        let networks = networks("10.0.0.0/8 ::/0");
        for (address, expected) in [
            ("10.0.0.1", true),
            ("::ffff:10.0.0.1", true),
            ("11.0.0.1", false),
            ("::ffff:11.0.0.1", false),
            ("2001:db8::1", true),
        ] {
            assert_eq!(networks.contains(address.parse().unwrap()), expected, "{address}");
        }
    }

    #[test]
    fn narrowed_sets_have_what_both_have() {
        for (one, two, expected) in [
            ("10.0.0.0/8 192.168.0.0/16", "10.1.0.0/16 0.0.0.0/1", "10.0.0.0/8"),
            ("10.0.0.0/8 192.168.0.0/16", "10.1.0.0/16 192.0.0.0/8", "10.1.0.0/16 192.168.0.0/16"),
            ("10.0.0.0/8", "11.0.0.0/8 ::/0", ""),
        ] {
            let expected = networks(expected);
            assert_eq!(networks(one).narrowed(&networks(two)), expected, "{one} and {two}");
            assert_eq!(networks(two).narrowed(&networks(one)), expected, "{two} and {one}");
        }
    }
}
