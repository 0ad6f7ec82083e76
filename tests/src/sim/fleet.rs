//! All servers of a simulation, those in service, and their addresses.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use spine_tests::{disk::Rng, trace::Trace};
use turmoil::Sim;

use crate::{
    node::{self, SimServer},
    plan::Plan,
};

/// Addresses that an operator gives to servers and clients.
#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    /// Numbers of the servers that clients use.
    serving: RefCell<Vec<usize>>,
    /// Peer addresses by server number.
    addresses: RefCell<BTreeMap<usize, String>>,
}

impl AddressBook {
    /// Random server for a client.
    pub(crate) fn choose(&self, rng: &mut Rng) -> usize {
        let serving = self.serving.borrow();
        serving[usize::try_from(rng.below(serving.len() as u64)).expect("it is below a usize")]
    }

    /// Peer addresses of the other servers.
    pub(crate) fn others(&self, number: usize) -> Vec<String> {
        let addresses = self.addresses.borrow();
        let others = addresses.iter().filter(|(other, _)| **other != number);
        others.map(|(_, address)| address.clone()).collect()
    }

    /// Lets clients use a server from now on.
    pub(crate) fn add_for_clients(&self, number: usize) {
        let mut serving = self.serving.borrow_mut();
        if !serving.contains(&number) {
            serving.push(number);
        }
    }

    /// Stops clients from choosing a server.
    pub(crate) fn remove_for_clients(&self, number: usize) {
        self.serving.borrow_mut().retain(|other| *other != number);
    }

    /// Sets the peer address of a server.
    pub(crate) fn set_address(&self, number: usize, address: String) {
        self.addresses.borrow_mut().insert(number, address);
    }

    /// Removes a server: clients and other servers no longer get its address.
    pub(crate) fn forget(&self, number: usize) {
        self.remove_for_clients(number);
        self.addresses.borrow_mut().remove(&number);
    }
}

/// All servers of a simulation.
pub(crate) struct Fleet {
    /// Servers by number, from 1 on.
    all: Vec<Rc<SimServer>>,
    /// Numbers of the servers that are out of service.
    retired: BTreeSet<usize>,
    pub(crate) book: Rc<AddressBook>,
    plan: Plan,
    trace: Trace,
}

impl Fleet {
    /// Creates the servers that found the cluster, one for each seed.
    pub(crate) fn found(sim: &mut Sim<'_>, plan: &Plan, seeds: Vec<u64>, trace: Trace) -> Self {
        let mut fleet = Self {
            all: Vec::new(),
            retired: BTreeSet::new(),
            book: Rc::default(),
            plan: plan.clone(),
            trace,
        };
        for seed in seeds {
            fleet.add(sim, seed, node::Origin::Founder);
        }
        fleet
    }

    /// Adds a server that asks to join the cluster.
    pub(crate) fn add_joining(&mut self, sim: &mut Sim<'_>, seed: u64) -> Rc<SimServer> {
        self.add(sim, seed, node::Origin::Joiner)
    }

    fn add(&mut self, sim: &mut Sim<'_>, seed: u64, origin: node::Origin) -> Rc<SimServer> {
        let number = self.all.len() + 1;
        let subject =
            SimServer::new(number, seed, origin, &self.plan, Rc::clone(&self.book), self.trace.clone());
        self.book.set_address(number, subject.peer_address());
        self.book.add_for_clients(number);
        self.all.push(Rc::clone(&subject));
        let living = Rc::clone(&subject);
        sim.host(node::name(number), move || Rc::clone(&living).live());
        subject
    }

    /// All servers, including those out of service.
    pub(crate) fn all(&self) -> &[Rc<SimServer>] {
        &self.all
    }

    /// Server of a number.
    pub(crate) fn subject(&self, number: usize) -> &Rc<SimServer> {
        &self.all[number - 1]
    }

    /// Servers in service, by number.
    pub(crate) fn present(&self) -> Vec<Rc<SimServer>> {
        let present = self.all.iter().filter(|subject| !self.retired.contains(&subject.number));
        present.cloned().collect()
    }

    /// Takes a server out of service. It must be down.
    pub(crate) fn retire(&mut self, number: usize) {
        self.book.forget(number);
        self.retired.insert(number);
    }

    /// Returns a server to service. Clients and other servers still don't get its address.
    pub(crate) fn revive(&mut self, number: usize) {
        self.retired.remove(&number);
    }

    /// Returns whether a server is out of service.
    pub(crate) fn is_retired(&self, number: usize) -> bool {
        self.retired.contains(&number)
    }
}
