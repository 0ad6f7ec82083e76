//! Addresses of the host, and their loss, as by DHCP.
//!
//! The agent remembers each address that it has advertised while the machine had it. One behind a NAT is never among
//! them. Each registration of the host names those that are gone, and the server makes the instances at them critical.
//! An agent that has chosen its address chooses another one, and keeps its lease.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use spine_consul::host::AddressChecks;
use spine_core::NodeDefinition;
use spine_net::Net;
use spine_server::own_address::{is_missing, towards};
use tokio::time::{Instant, timeout};

use super::{disk, host::Host, servers::ServerAddress};

const FILE: &str = "addresses.json";
/// Addresses that are remembered.
const ADVERTISED_MAX: usize = 8;
/// Longest time between two looks at the machine's addresses.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which the same checks are asked for again. A server of release 0.7.0 doesn't add them.
const ASK_AGAIN_AFTER: Duration = Duration::from_mins(1);

/// Addresses that the host has advertised.
pub(super) struct Addresses {
    /// True unless an option or a file names the node's address.
    is_chosen: bool,
    path: PathBuf,
    /// The oldest first.
    advertised: Mutex<Vec<IpAddr>>,
}

impl Addresses {
    pub(super) fn open(directory: &Path, is_chosen: bool) -> Self {
        let path = directory.join(FILE);
        Self { is_chosen, advertised: Mutex::new(disk::read_or_default(&path)), path }
    }

    /// Those that the machine doesn't have now.
    pub(super) fn lost(&self) -> Vec<IpAddr> {
        self.advertised.lock().iter().copied().filter(|address| is_missing(*address)).collect()
    }

    pub(super) fn is_lost(&self, address: &str) -> bool {
        address.parse().is_ok_and(|address| self.advertised.lock().contains(&address) && is_missing(address))
    }

    /// Remembers those addresses of a node that the machine has.
    async fn record(&self, node: &NodeDefinition) {
        let present = node.address.parse().into_iter().chain(family_addresses(node));
        let present = present.filter(|address: &IpAddr| !address.is_loopback() && !is_missing(*address));
        let content = {
            let mut advertised = self.advertised.lock();
            let after = with_newest(&advertised, &present.collect::<Vec<_>>());
            if after == *advertised {
                return;
            }
            *advertised = after;
            serde_json::to_vec(&*advertised).expect("addresses have a JSON form")
        };
        if let Err(error) = disk::replace(self.path.clone(), content).await {
            tracing::error!(file = %self.path.display(), %error, "can't record the addresses of this host");
        }
    }
}

impl Host {
    /// True if the agent has chosen the node's address, and the machine has lost it.
    pub(super) fn needs_new_address(&self) -> bool {
        self.addresses.is_chosen && self.addresses.is_lost(&self.node().address)
    }

    /// Gives the node the address from which the host reaches the servers now.
    pub(super) async fn choose_new_address(&self) {
        let Some(address) = choose(&*self.servers.dialer.net, &self.servers.addresses()).await else {
            return;
        };
        let mut node = self.node.lock();
        tracing::info!(old = %node.address, new = %address, "this host takes a new address");
        Arc::make_mut(&mut node).address = address.to_string().into();
    }
}

/// Asks for a new registration of the host when an address goes or returns, or when the checks of its instances don't
/// fit its addresses. Runs until it is dropped.
pub(super) async fn watch(host: Arc<Host>) {
    let mut changes = host.catalog.subscribe();
    let mut lost_before = host.addresses.lost();
    let (mut asked, mut asked_at) = (AddressChecks::default(), Instant::now());
    loop {
        let node = host.node();
        host.addresses.record(&node).await;
        let (lost, catalog) = (host.addresses.lost(), host.known_catalog());
        for address in lost.iter().filter(|address| !lost_before.contains(address)) {
            tracing::warn!(%address, "this machine has lost an address; instances that name it turn critical");
        }
        let checks =
            AddressChecks::of(catalog.instances.values(), catalog.checks.values(), &node.address, &lost);
        let is_due = !checks.is_empty() && (checks != asked || asked_at.elapsed() >= ASK_AGAIN_AFTER);
        if is_due || lost != lost_before {
            host.node_is_lost.notify_one();
            asked_at = Instant::now();
        }
        (asked, lost_before) = (checks, lost);
        let _ = timeout(LOOK_INTERVAL, changes.changed()).await;
    }
}

/// Address from which this host reaches a server. The first one serves that has a route.
pub(super) async fn choose(net: &dyn Net, servers: &[ServerAddress]) -> Option<IpAddr> {
    for ServerAddress { at, .. } in servers {
        let found = net.resolve(&at.host, at.port).await.unwrap_or_default();
        if let Some(address) = found.iter().find_map(|server| towards(server.ip())) {
            return Some(address);
        }
    }
    None
}

/// Addresses that a node has for the clients of one family.
pub(super) fn family_addresses(node: &NodeDefinition) -> impl Iterator<Item = IpAddr> {
    ["lan_ipv4", "lan_ipv6"].into_iter().filter_map(|tag| node.tagged_addresses.get(tag)?.parse().ok())
}

/// True if no client can use this address of a node: it has a port, or stands for all addresses.
pub(super) fn is_unusable(address: &str) -> bool {
    match address.parse::<IpAddr>() {
        Ok(ip) => ip.is_unspecified(),
        Err(_) => address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()),
    }
}

/// Moves addresses to the end of a list, and cuts its beginning.
fn with_newest(earlier: &[IpAddr], newest: &[IpAddr]) -> Vec<IpAddr> {
    let mut all = earlier.to_vec();
    for address in newest {
        all.retain(|other| other != address);
        all.push(*address);
    }
    all.split_off(all.len().saturating_sub(ADVERTISED_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_node_is_one_host_without_a_port() {
        for address in ["10.0.0.7", "fd00::7", "web7.example"] {
            assert!(!is_unusable(address), "{address}");
        }
        for address in ["10.0.0.7:80", "[fd00::7]:80", "web7.example:80", "0.0.0.0", "::"] {
            assert!(is_unusable(address), "{address}");
        }
    }

    #[test]
    fn the_newest_addresses_are_remembered_once() {
        let list = |ends: &[u8]| ends.iter().map(|end| IpAddr::from([10, 0, 0, *end])).collect::<Vec<_>>();
        let after = with_newest(&list(&[1, 2, 3, 4, 5, 6, 7, 8]), &list(&[1, 9, 9]));
        assert_eq!(after, list(&[3, 4, 5, 6, 7, 8, 1, 9]));
    }
}
