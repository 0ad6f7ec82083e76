//! Events of machines and their network: outages, new addresses, programs beside servers, heartbeats, a restore and a
//! slow clock.

use std::{thread, time::Duration};

use rand::seq::IndexedRandom;

use super::{EDGE, WATCHED, WATCHED_AT_START, WATCHED_PAST_LEASE, Week};
use crate::{
    db::fake_clock::FakeClock,
    history::InstanceState,
    site::{cluster::Failure, home},
    truth::{
        fleet::{CALLING_HOST, SERVERS},
        instances::{Address, Form, Id},
        week::Event,
    },
};

/// Consul's usual registration: no address, and a check of the loopback address.
const LOCAL: Form = Form { address: Address::Omitted, is_checked: true };
/// Registration without an address or a check.
const BARE: Form = Form { address: Address::Omitted, is_checked: false };
/// Time before a repeated outage, in addition to that for which the end of the first one was watched.
const BETWEEN_OUTAGES: Duration = Duration::from_secs(12);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// Repeats of a registration. A heartbeat needs three at even gaps, and the first gap includes the preparation.
const HEARTBEATS: usize = 5;
/// Offset of a slow clock. Certificates allow for a day.
const SLOW_CLOCK_SECONDS: i32 = -23 * 3600;

impl Week {
    /// Drops the packets between hosts and servers for a time.
    pub(super) fn cut_off(&self, hosts: &[&str], time: Duration) {
        self.fleet.cut(hosts, &SERVERS);
        thread::sleep(time);
        self.fleet.site.matrix().heal();
    }

    pub(super) fn interrupt(&self, event: Event) {
        if event == Event::RepeatedOutage {
            thread::sleep(BETWEEN_OUTAGES);
        }
        let hosts = if event == Event::PartialOutage {
            self.instances.hosts_of("db")
        } else {
            [&[CALLING_HOST], self.fleet.hosts].concat()
        };
        self.cut_off(&hosts, self.trial.outage());
    }

    pub(super) fn lose_one_direction(&mut self, event: Event) {
        let (host, all) = ([self.shuffled_hosts()[0]], self.fleet.machines());
        if event == Event::HostSendsNothing {
            self.fleet.cut_one_way(&host, &all);
        } else {
            self.fleet.cut_one_way(&all, &host);
        }
        let ids = self.instances.on_hosts(&host);
        self.instances.set_reachable(&ids, false);
        self.watch(WATCHED_PAST_LEASE);
        self.fleet.site.matrix().heal();
        self.instances.set_reachable(&ids, true);
    }

    pub(super) fn change_address(&mut self, event: Event) -> Result<(), Failure> {
        // An instance of the mesh names its host's address, and would be lost for good.
        let hosts = self.hosts_outside_mesh_first();
        let host = hosts[0];
        self.prepare(&[(&hosts[..2], LOCAL), (&[host], Form { address: Address::OfMachine, ..LOCAL })])?;
        let is_reboot = event == Event::RebootWithNewAddress;
        if is_reboot {
            self.take_down(&[host], true)?;
        }
        self.fleet.site.change_address(host)?;
        self.instances.follow_address(host, self.fleet.site.address(host));
        if is_reboot {
            self.boot(&[host])?;
        }
        self.watch(WATCHED_PAST_LEASE);
        let has_followed = self.callers.are_settled();
        self.clear_edge()?;
        // Otherwise a registry that can't follow would be wrong for the rest of the week.
        if !has_followed && !is_reboot {
            self.fleet.site.change_address(host)?;
        }
        self.fleet.await_listed(host)
    }

    pub(super) fn crash_beside_server(&mut self) -> Result<(), Failure> {
        let ids = self.prepare(&[(&SERVERS, LOCAL)])?;
        let crashed = *ids.choose(&mut self.rng).expect("there are three");
        self.instances.set(&[crashed], InstanceState::Stopped);
        self.watch(WATCHED);
        self.clear_edge()
    }

    pub(super) fn restart_beside_programs(&mut self) -> Result<(), Failure> {
        self.prepare(&[(&SERVERS, LOCAL)])?;
        self.restart_servers()?;
        self.watch(WATCHED);
        self.clear_edge()
    }

    pub(super) fn lose_server_machine(&mut self) -> Result<(), Failure> {
        self.fleet.await_voters()?;
        let server = *SERVERS.choose(&mut self.rng).expect("there are three");
        self.callers.avoid_server(server);
        let elsewhere = Form { address: Address::Own, ..BARE };
        let ids = self.prepare(&[(&[server], elsewhere), (&[server], BARE), (&SERVERS, LOCAL)])?;
        self.take_down(&[server], false)?;
        // The first one is only registered at that server.
        self.instances.set_reachable(&ids[..1], true);
        self.watch(WATCHED_PAST_LEASE);
        self.fleet.site.matrix().heal();
        self.fleet.site.start_again(server)?;
        self.clear_edge()?;
        self.fleet.await_voters()
    }

    pub(super) fn stop_heartbeats(&mut self) -> Result<(), Failure> {
        let hosts = self.shuffled_hosts();
        let ids = self.prepare(&[(&[hosts[0], SERVERS[0], hosts[1], SERVERS[1]], BARE)])?;
        for _ in 0..HEARTBEATS {
            thread::sleep(HEARTBEAT_INTERVAL);
            self.instances.register_again(&self.fleet, &ids)?;
        }
        self.instances.halt(&ids[..2]);
        self.watch(WATCHED_PAST_LEASE);
        self.clear_edge()
    }

    pub(super) fn restore(&mut self) -> Result<(), Failure> {
        self.fleet.back_up()?;
        let gone = &self.shuffled_hosts()[1..];
        self.take_down(gone, false)?;
        self.fleet.restore()?;
        self.forget_counts();
        self.watch(WATCHED_PAST_LEASE);
        self.boot(gone)?;
        self.fleet.await_voters()
    }

    pub(super) fn restart_under_slow_clock(&mut self) -> Result<(), Failure> {
        let host = self.shuffled_hosts()[0];
        let clock = FakeClock::new(home(host).join("clock"))?;
        self.fleet.site.start_with_clock(host, "spine agent", Some(&clock))?;
        self.fleet.await_listed(host)?;
        clock.set(SLOW_CLOCK_SECONDS)?;
        self.watch(WATCHED_AT_START);
        self.restart_servers()?;
        self.watch(WATCHED_PAST_LEASE);
        Ok(self.fleet.site.start_again(host)?)
    }

    pub(super) fn split(&mut self) -> Result<(), Failure> {
        let form = Form { address: Address::Own, is_checked: true };
        let hosts = &self.shuffled_hosts()[..2];
        let canaries = self.instances.start(&mut self.fleet, EDGE, hosts, "v2", form)?;
        self.prepare(&[(hosts, form)])?;
        self.instances.withdraw_share(&canaries);
        self.fleet.must(&format!("spine split {EDGE} v1=100 v2=0 --protocol http"))?;
        self.watch(WATCHED);
        self.clear_edge()?;
        self.fleet.must(&format!("spine split {EDGE} --clear"))
    }

    fn restart_servers(&mut self) -> Result<(), Failure> {
        self.fleet.await_voters()?;
        for server in SERVERS {
            self.callers.avoid_server(server);
            self.fleet.site.start_again(server)?;
            self.fleet.await_listed(server)?;
            self.fleet.await_voters()?;
        }
        Ok(())
    }

    /// Starts the instances of an event, and lets its counts begin once they are listed.
    fn prepare(&mut self, groups: &[(&[&'static str], Form)]) -> Result<Vec<Id>, Failure> {
        let mut ids = Vec::new();
        for (machines, form) in groups {
            ids.extend(self.instances.start(&mut self.fleet, EDGE, machines, "v1", *form)?);
        }
        self.watch(WATCHED_AT_START);
        self.forget_counts();
        Ok(ids)
    }

    /// Removes the instances of an event.
    fn clear_edge(&mut self) -> Result<(), Failure> {
        let ids = self.instances.of_service(EDGE);
        self.instances.deregister(&self.fleet, &ids)?;
        self.instances.kill(&ids);
        Ok(())
    }
}
