//! Instances of a trial: small HTTP servers on the hosts, and the truth about them.
//!
//! An answer of DNS has only addresses, so each instance has an address of its own. Nobody calls it: checks and sidecars
//! use the loopback interface. Sidecars do call each other, so an instance of the mesh has its host's address. So have
//! those of the events that concern a machine's address.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use serde_json::{Value, json};
use spine_testbed::process::Process;

use super::fleet::Fleet;
use crate::{history::InstanceState, site::cluster::Failure, workload::instance::Instance};

/// Interval of each health check.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Timeout of each health check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Service whose instances have sidecars.
pub(super) const MESH_SERVICE: &str = "api";
/// Tag of every second instance of the large services.
pub(super) const TAG: &str = "blue";
const FIRST_PORT: u16 = 10_000;

/// Parts of a registration.
#[derive(Clone, Copy)]
pub(super) struct Form {
    pub(super) address: Address,
    /// True if it has a check of the loopback address.
    pub(super) is_checked: bool,
}

/// Address in a registration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Address {
    /// One that no machine has.
    Own,
    /// The one that its machine had at its start.
    OfMachine,
    /// None, so that the instance has its node's.
    Omitted,
}

/// Instances that serve at this moment. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Living(Arc<Mutex<BTreeMap<Id, Listing>>>);

/// Number of an instance, in the order of their starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id(u16);

#[derive(Clone, Copy)]
struct Listing {
    service: &'static str,
    /// Address at which callers reach it. `None` if its registration names one that its machine has lost.
    address: Option<Ipv4Addr>,
    is_tagged: bool,
    /// False if a split gives its version the share 0.
    has_share: bool,
    /// True while a request that adds or removes it is in progress.
    is_changing: bool,
}

/// Instances of a service that a lookup asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    All,
    WithShare,
    Tagged,
}

/// Right answers to a lookup.
#[derive(Clone, Debug, Default)]
pub(super) struct Expected {
    /// Addresses that it must have.
    pub(super) required: BTreeSet<Ipv4Addr>,
    /// Addresses that it may have.
    pub(super) allowed: BTreeSet<Ipv4Addr>,
}

impl Living {
    pub(super) fn expected(&self, service: &str, selection: Selection) -> Expected {
        let is_selected = |listing: &Listing| match selection {
            Selection::All => true,
            Selection::WithShare => listing.has_share,
            Selection::Tagged => listing.is_tagged,
        };
        let is_wanted = |listing: &&Listing| listing.service == service && is_selected(listing);
        let mut expected = Expected::default();
        for listing in self.0.lock().values().filter(is_wanted) {
            expected.allowed.extend(listing.address);
            expected.required.extend(listing.address.filter(|_| !listing.is_changing));
        }
        expected
    }

    fn set(&self, id: Id, listing: Listing, is_living: bool) {
        let mut all = self.0.lock();
        if is_living {
            all.insert(id, listing)
        } else {
            all.remove(&id)
        };
    }

    /// Runs a request after which an instance counts as living, or no longer. Meanwhile both are right.
    fn change(
        &self,
        id: Id,
        listing: Listing,
        is_living: bool,
        request: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.set(id, Listing { is_changing: true, ..listing }, true);
        request()?;
        self.set(id, listing, is_living);
        Ok(())
    }
}

/// Instances that haven't ended for good.
#[derive(Default)]
pub(super) struct Instances {
    programs: BTreeMap<Id, Program>,
    started: u16,
    pub(super) living: Living,
}

struct Program {
    listing: Listing,
    name: String,
    host: &'static str,
    version: String,
    form: Form,
    first_address: Ipv4Addr,
    server: Instance,
    sidecar: Option<Process>,
}

impl Instances {
    /// Starts an instance on each of some machines, and registers each at the agent or the server there. Those of one
    /// call have the same port, as far as their machines differ.
    pub(super) fn start(
        &mut self,
        fleet: &mut Fleet,
        service: &'static str,
        hosts: &[&'static str],
        version: &str,
        form: Form,
    ) -> Result<Vec<Id>, Failure> {
        let (mut ids, first_port) = (Vec::new(), FIRST_PORT + self.started);
        for (at, host) in hosts.iter().enumerate() {
            let earlier = hosts[..at].iter().filter(|other| *other == host).count();
            let port = first_port + u16::try_from(earlier).expect("a service has few instances");
            ids.push(self.launch(fleet, service, host, port, version, form)?);
        }
        self.announce(fleet, &ids)?;
        Ok(ids)
    }

    fn launch(
        &mut self,
        fleet: &Fleet,
        service: &'static str,
        host: &'static str,
        port: u16,
        version: &str,
        form: Form,
    ) -> Result<Id, Failure> {
        self.started += 1;
        let (number, id) = (self.started, Id(self.started));
        let [high, low] = number.to_be_bytes();
        let address = if form.address == Address::Own {
            Ipv4Addr::new(10, 78, high, low)
        } else {
            fleet.site.address(host)
        };
        // Without a check, only a connection to its address can show that a program lives.
        let interface = if form.is_checked { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        let runtime = &fleet.runtimes[host];
        let started = runtime.spawn(Instance::start_at((interface, port).into()));
        let server = runtime.block_on(started).map_err(io::Error::other)??;
        // A hold takes a tag that only two instances share for a role, such as `primary`, and doesn't revive it.
        let is_tagged = number.is_multiple_of(2) && !["db", MESH_SERVICE].contains(&service);
        let listing =
            Listing { service, address: Some(address), is_tagged, has_share: true, is_changing: false };
        let name = format!("{service}-{number}");
        self.programs.insert(
            id,
            Program {
                listing,
                name,
                host,
                version: version.to_owned(),
                form,
                first_address: address,
                server,
                sidecar: None,
            },
        );
        Ok(id)
    }

    /// Starts the instances of a host again, as after a boot.
    pub(super) fn boot(&mut self, fleet: &mut Fleet, ids: &[Id]) -> Result<(), Failure> {
        for id in ids {
            self.programs[id].server.set(InstanceState::Up);
        }
        self.announce(fleet, ids)
    }

    /// Repeats the registrations of instances.
    pub(super) fn register_again(&self, fleet: &Fleet, ids: &[Id]) -> Result<(), Failure> {
        ids.iter().try_for_each(|id| self.programs[id].register(fleet))
    }

    /// Notes that a host has a new address. Instances that name the old one no longer count as living.
    pub(super) fn follow_address(&mut self, host: &str, address: Ipv4Addr) {
        for (id, program) in self.programs.iter_mut().filter(|(_, program)| program.host == host) {
            let was_living = self.living.0.lock().contains_key(id);
            match program.form.address {
                Address::Own => {}
                Address::OfMachine => program.listing.address = None,
                Address::Omitted => program.listing.address = Some(address),
            }
            self.living.set(*id, program.listing, was_living);
        }
    }

    /// Notes that a split gives these instances no share.
    pub(super) fn withdraw_share(&mut self, ids: &[Id]) {
        for id in ids {
            self.programs.get_mut(id).expect("it hasn't ended").listing.has_share = false;
        }
        self.set_reachable(ids, true);
    }

    /// Notes whether callers can reach running instances. Only then do they count as living.
    pub(super) fn set_reachable(&self, ids: &[Id], is_reachable: bool) {
        for id in ids {
            self.living.set(*id, self.programs[id].listing, is_reachable);
        }
    }

    /// Registers instances that run. They are required only after the last registration, so that no figure has the time
    /// that the harness takes for the others.
    fn announce(&mut self, fleet: &mut Fleet, ids: &[Id]) -> Result<(), Failure> {
        for id in ids {
            self.living.set(*id, Listing { is_changing: true, ..self.programs[id].listing }, true);
        }
        for id in ids {
            let program = self.programs.get_mut(id).expect("it hasn't ended");
            program.register(fleet)?;
            if program.listing.service == MESH_SERVICE && fleet.is_spine() {
                program.sidecar = Some(fleet.start_sidecar(program.host, &program.name, "")?);
            }
        }
        self.set(ids, InstanceState::Up);
        Ok(())
    }

    /// Sets the behaviour of instances. Only those that are up count as living.
    pub(super) fn set(&self, ids: &[Id], state: InstanceState) {
        for id in ids {
            let program = &self.programs[id];
            program.server.set(state);
            self.living.set(*id, program.listing, state == InstanceState::Up);
        }
    }

    /// Stops instances together with their sidecars, until the next [`boot`](Self::boot).
    pub(super) fn halt(&mut self, ids: &[Id]) {
        self.set(ids, InstanceState::Stopped);
        for id in ids {
            self.programs.get_mut(id).expect("it hasn't ended").sidecar = None;
        }
    }

    /// Ends instances for good, and leaves them registered.
    pub(super) fn kill(&mut self, ids: &[Id]) {
        self.halt(ids);
        self.programs.retain(|id, _| !ids.contains(id));
    }

    /// Deregisters instances with their sidecars. They go on running, but no longer count as living.
    pub(super) fn deregister(&self, fleet: &Fleet, ids: &[Id]) -> Result<(), Failure> {
        for id in ids {
            let Program { name, host, sidecar, listing, .. } = &self.programs[id];
            if sidecar.is_some() {
                fleet.deregister(host, &format!("{name}-sidecar-proxy"))?;
            }
            self.living.change(*id, *listing, false, || fleet.deregister(host, name))?;
        }
        Ok(())
    }

    /// Begins or ends a maintenance, during which an instance doesn't count as living.
    pub(super) fn set_maintenance(&self, fleet: &Fleet, id: Id, is_enabled: bool) -> Result<(), Failure> {
        let Program { name, host, listing, .. } = &self.programs[&id];
        let path = format!("/v1/agent/service/maintenance/{name}?enable={is_enabled}");
        self.living.change(id, *listing, !is_enabled, || fleet.put(host, &path, &Value::Null))
    }

    pub(super) fn of_service(&self, service: &str) -> Vec<Id> {
        self.matching(|program| program.listing.service == service)
    }

    pub(super) fn on_hosts(&self, hosts: &[&str]) -> Vec<Id> {
        self.matching(|program| hosts.contains(&program.host))
    }

    pub(super) fn hosts_of(&self, service: &str) -> Vec<&'static str> {
        self.of_service(service).iter().map(|id| self.programs[id].host).collect()
    }

    fn matching(&self, is_wanted: impl Fn(&Program) -> bool) -> Vec<Id> {
        self.programs.iter().filter(|(_, program)| is_wanted(program)).map(|(id, _)| *id).collect()
    }
}

impl Program {
    fn register(&self, fleet: &Fleet) -> Result<(), Failure> {
        let Listing { service, is_tagged, .. } = self.listing;
        let mut body = json!({
            "ID": self.name,
            "Name": service,
            "Port": self.server.address().port(),
            "Tags": Vec::from_iter(is_tagged.then_some(TAG)),
            "Meta": { "version": self.version },
        });
        if self.form.address != Address::Omitted {
            body["Address"] = json!(self.first_address);
        }
        if self.form.is_checked {
            body["Check"] = json!({
                "HTTP": format!("http://{}/", self.server.address()),
                "Interval": format!("{CHECK_INTERVAL:?}"),
                "Timeout": format!("{CHECK_TIMEOUT:?}"),
                "DeregisterCriticalServiceAfter": "1m",
            });
        }
        fleet.put(self.host, "/v1/agent/service/register", &body)
    }
}
