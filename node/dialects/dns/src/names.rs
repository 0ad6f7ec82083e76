//! Names of addresses, for questions about PTR records.

use std::{
    collections::{HashMap, hash_map::Entry},
    net::IpAddr,
    time::Duration,
};

use parking_lot::Mutex;
use spine_core::{AllEndpoints, Index, NodeName, Nodes, ServiceName};
use spine_registry::{registry::Error, view::View};
use tokio::time::Instant;

/// Time after which a change of the catalog shows in the names. Each change would otherwise cost a look at
/// the whole catalog, however many questions there are.
const AGE_MAX: Duration = Duration::from_secs(1);

/// Nodes and services by their addresses, as they were a moment ago.
#[derive(Debug, Default)]
pub(super) struct AddressNames(Mutex<Option<Names>>);

#[derive(Debug)]
struct Names {
    holders: HashMap<IpAddr, Holder>,
    index: Index,
    read: Instant,
}

/// Item with an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    Node(NodeName),
    Service(ServiceName),
}

impl AddressNames {
    /// Finds the node with an address, or else a service that has an instance with it.
    pub(super) fn holder(&self, view: &View, address: IpAddr) -> Result<Option<Holder>, Error> {
        let mut names = self.0.lock();
        let is_new = |names: &Names| names.index == view.index() || names.read.elapsed() < AGE_MAX;
        if !names.as_ref().is_some_and(is_new) {
            *names = Some(Names::read(view)?);
        }
        let holder = names.as_ref().and_then(|names| names.holders.get(&address));
        Ok(holder.cloned())
    }
}

impl Names {
    fn read(view: &View) -> Result<Self, Error> {
        let mut holders = HashMap::new();
        let mut add = |address: &str, holder: Holder| {
            if let Ok(address) = address.parse()
                && let Entry::Vacant(free) = holders.entry(address)
            {
                free.insert(holder);
            }
        };
        for node in view.ask(&Nodes)?.value {
            add(&node.definition.address, Holder::Node(node.name.clone()));
        }
        for endpoint in view.ask(&AllEndpoints)?.value {
            let service = &endpoint.instance.service;
            add(&service.address, Holder::Service(service.name.clone()));
        }
        Ok(Self { holders, index: view.index(), read: Instant::now() })
    }
}
