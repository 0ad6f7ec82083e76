//! Queries on the index of addresses. Nobody waits for them, so their interest is everything.

use core::net::IpAddr;

use super::{Answer, CopyQuery, Query};
use crate::{
    access::{Need, Reader, Secrecy},
    event::Topic,
    id::{NodeName, ServiceName},
    state::State,
};

/// Nodes with an address, and then the instances that have it as their own.
#[derive(Clone, Copy, Debug)]
pub struct AddressHolders {
    /// The address.
    pub address: IpAddr,
    /// Greatest number of holders that are read.
    pub limit: usize,
}

/// Node or instance with an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressHolder {
    /// The node, or that of the instance.
    pub node: NodeName,
    /// Service of the instance. `None` for a node.
    pub service: Option<ServiceName>,
}

impl Query for AddressHolders {
    type Value = Vec<AddressHolder>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let (index, address) = (&state.catalog().by_address, self.address.to_canonical());
        let nodes = index.nodes_at(address).map(|node| (None, node));
        let instances = index.instances_at(address).map(|(service, node)| (Some(service), node));
        let holders = nodes.chain(instances).take(self.limit);
        let holders =
            holders.map(|(service, node)| AddressHolder { node: node.clone(), service: service.cloned() });
        Answer::new(state, vec![Topic::All], holders.collect())
    }

    fn restrict(&self, mut holders: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        holders.retain(|AddressHolder { node, service }| {
            let may_read_service = service.as_ref().is_none_or(|service| reader.may_read_service(service));
            reader.sees(may_read_service && reader.may_read_node(node))
        });
        Ok(holders)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// True if it is certain that all instances of a service have only IPv4 addresses. Resolvers ask for IPv6
/// with each lookup, and the empty answer mustn't cost a look at every instance.
#[derive(Clone, Debug)]
pub struct HasOnlyIpv4(pub ServiceName);

impl Query for HasOnlyIpv4 {
    type Value = bool;

    fn ask(&self, state: &State) -> Answer<bool> {
        let catalog = state.catalog();
        let nodes = catalog.by_address.nodes_beyond_ipv4();
        // With more such nodes than instances, it is cheaper for the caller to look at the instances.
        let is_certain = !catalog.by_address.has_instance_beyond_ipv4(&self.0)
            && nodes.len() <= catalog.ranks_of(&self.0).len()
            && !nodes.iter().any(|(node, ())| catalog.is_on(&self.0, node));
        Answer::new(state, vec![Topic::All], is_certain)
    }

    fn restrict(&self, is_certain: bool, reader: &Reader<'_>) -> Result<bool, Need> {
        Ok(is_certain && reader.sees(reader.may_read_service(&self.0)))
    }

    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        Some(self)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}
