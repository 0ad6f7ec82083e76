//! Current addresses of the other servers. They may differ from those in the log.
//!
//! A server that restarts with another address reports it to the other servers. The leader then writes it to
//! the log. If all servers restart with other addresses, there is no leader before they have found each
//! other.

use std::collections::BTreeMap;

use parking_lot::RwLock;

/// Addresses of servers, by node id. There are no more of them than members: see [`PeerAddresses::retain`].
#[derive(Debug, Default)]
pub struct PeerAddresses(RwLock<BTreeMap<u64, ReportedAddresses>>);

#[derive(Debug, Default)]
struct ReportedAddresses {
    /// Address that the server reported for itself.
    by_itself: Option<String>,
    /// Address that another server reported for it.
    by_another: Option<String>,
}

impl PeerAddresses {
    /// Address at which a server is to be contacted: the one that it reported for itself, or else `logged`,
    /// the one in the log.
    pub fn current(&self, node: u64, logged: &str) -> String {
        self.reported(node).unwrap_or_else(|| logged.to_owned())
    }

    /// Address that a server reported for itself.
    pub fn reported(&self, node: u64) -> Option<String> {
        self.0.read().get(&node)?.by_itself.clone()
    }

    /// Address that another server reported for this one.
    pub(crate) fn reported_by_another(&self, node: u64) -> Option<String> {
        self.0.read().get(&node)?.by_another.clone()
    }

    /// Records the address that a server reports for itself. Returns its previous address if it has another
    /// one now.
    pub fn record(&self, node: u64, address: &str) -> Option<String> {
        if address.is_empty() {
            return None;
        }
        let mut known = self.0.write();
        let reported = known.entry(node).or_default();
        if reported.by_itself.as_deref() == Some(address) {
            return None;
        }
        reported.by_itself.replace(address.to_owned())
    }

    /// Records the address that another server reports for this one.
    pub(crate) fn record_from_another(&self, node: u64, address: &str) {
        if !address.is_empty() {
            self.0.write().entry(node).or_default().by_another = Some(address.to_owned());
        }
    }

    /// Removes the addresses of servers that are no longer members.
    pub fn retain(&self, is_member: impl Fn(u64) -> bool) {
        self.0.write().retain(|node, _| is_member(*node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_that_a_server_reports_itself_counts_most() {
        let known = PeerAddresses::default();
        assert_eq!(known.current(1, "a:1"), "a:1");
        known.record_from_another(1, "a:2");
        assert_eq!(known.current(1, "a:1"), "a:1", "an address from another server is only tried");
        assert_eq!(known.reported_by_another(1).as_deref(), Some("a:2"));
        assert_eq!(known.record(1, "a:3"), None);
        assert_eq!(known.current(1, "a:1"), "a:3");
        assert_eq!(known.record(1, "a:3"), None);
        assert_eq!(known.record(1, "a:4").as_deref(), Some("a:3"));
        assert_eq!(known.record(1, ""), None);
        known.retain(|node| node != 1);
        assert_eq!(known.reported(1), None);
    }
}
