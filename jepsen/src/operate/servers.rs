//! Tasks on servers: found the cluster, replace one, change addresses, and restart.

use std::{fs, process::Command};

use rand::RngExt;
use spine_testbed::{process, wait};

use super::{
    FIRST_HOST, Failure, OPERATOR, PATIENCE, Rule, Scenario,
    doctor::Mishap,
    site::{SERVER_DATA, SHARED, home},
    typing::{MainCommand, Repetition, printed},
};

/// File in a host's home directory with the addresses of its servers.
const HOST_CLUSTER_FILE: &str = ".local/state/spine-agent/identity/cluster.json";

impl Scenario {
    pub(super) fn found(&mut self) -> Result<(), Failure> {
        self.site.add("n1")?;
        self.must("n1", "spine init --name n1 --setup-only")?;
        self.recovery_file = format!("{SHARED}/spine-recovery.txt");
        fs::rename(home("n1").join("spine-recovery.txt"), &self.recovery_file)?;
        self.serve("n1")?;
        for name in ["n2", "n3"] {
            self.site.add(name)?;
            self.join("n1", name, "", "")?;
        }
        Ok(())
    }

    /// Starts a server that is set up, and waits until it votes.
    pub(super) fn serve(&mut self, name: &str) -> Result<(), Failure> {
        self.site.start(name, "spine serve")?;
        self.servers.push(name.to_owned());
        self.await_members(name)
    }

    /// Adds a server by an invitation that is made on the machine `inviter`.
    pub(super) fn join(
        &mut self,
        inviter: &str,
        name: &str,
        invite_options: &str,
        join_options: &str,
    ) -> Result<(), Failure> {
        let invitation = self.must(inviter, &format!("spine invite server --name {name}{invite_options}"))?;
        self.type_main(MainCommand {
            machine: name,
            line: &format!("spine join {} --setup-only{join_options}", invitation.stdout.trim()),
            wrong_machine: &self.servers[0].clone(),
            repetition: Repetition::Succeeds,
        })?;
        self.serve(name)
    }

    /// Loses a server. The new one takes its name, or `spine doctor` says how to remove it.
    pub(super) fn replace_server(&mut self) -> Result<(), Failure> {
        let lost = self.servers.remove(self.rng.random_range(..self.servers.len()));
        self.site.remove(&lost)?;
        self.lost_servers += 1;
        self.model.has_former_servers = true;
        self.await_complaint()?;
        if self.rng.random() {
            self.site.add(&lost)?;
            self.join(OPERATOR, &lost, " --replace", "")?;
        } else {
            self.mend(&Mishap::Lost(lost))?;
            let name = format!("n{}", self.next_number());
            self.site.add(&name)?;
            self.join(OPERATOR, &name, "", "")?;
        }
        self.refresh_contexts("spine context refresh")
    }

    /// Starts a server at another address. Its log or `spine doctor` says what to do.
    pub(super) fn move_server(&mut self) -> Result<(), Failure> {
        let name = self.choose(&self.servers.clone());
        if self.take_wrong_machine() {
            self.move_clone_of(&name)?;
        }
        self.site.readdress(&name)?;
        let line = self.start_at_new_address(&name)?;
        if self.rng.random() {
            self.type_move(&name, &line)?;
        } else {
            self.await_complaint()?;
            self.mend(&Mishap::Moved(name.clone()))?;
        }
        self.await_members(&name)?;
        self.refresh_contexts("spine context refresh")
    }

    pub(super) fn move_all(&mut self) -> Result<(), Failure> {
        let servers = self.servers.clone();
        servers.iter().try_for_each(|name| self.site.readdress(name))?;
        let lines: Vec<_> =
            servers.iter().map(|name| self.start_at_new_address(name)).collect::<Result<_, _>>()?;
        self.require_complaint("all servers have moved")?;
        let mut said = String::new();
        for (name, line) in servers.iter().zip(lines) {
            let others = servers.iter().filter(|other| *other != name);
            let others: Vec<_> = others.map(|other| self.site.address(other).to_string()).collect();
            said = self.type_move(name, &format!("{line} --others {}", others.join(",")))?;
        }
        self.await_members(&servers[0])?;

        self.link_again(&servers[0])?;
        let unsaid = || Rule::Effect.broken(format!("nothing says how hosts and operators follow:\n{said}"));
        let option = printed(&said, "once with --").ok_or_else(unsaid)?.trim_start_matches("once with ");
        self.refresh_contexts(printed(&said, "spine context refresh").ok_or_else(unsaid)?)?;
        for host in self.model.hosts.clone() {
            self.site.start(&host, &format!("spine agent {option}"))?;
        }
        self.check_application()?;
        // The option is said to be needed only once. Nobody restarts an agent within the moment that it takes.
        self.eventually(Rule::Effect, |it| {
            let address = it.site.address(&servers[0]);
            for host in &it.model.hosts {
                let stored = fs::read_to_string(home(host).join(HOST_CLUSTER_FILE));
                if !stored.map_err(|error| error.to_string())?.contains(&format!("{address}:")) {
                    return Err(format!("{host} hasn't stored the address {address}"));
                }
            }
            Ok(())
        })?;
        self.model.hosts.iter().try_for_each(|host| self.site.start(host, "spine agent"))?;
        Ok(())
    }

    /// Shows that all which the earlier tasks have changed is on the disks.
    pub(super) fn restart_all(&mut self) -> Result<(), Failure> {
        let machines = || self.servers.iter().chain(&self.model.hosts);
        machines().try_for_each(|name| self.site.kill(name))?;
        self.require_complaint("no server runs")?;
        machines().try_for_each(|name| self.site.start_again(name))?;
        Ok(())
    }

    /// A context renews its addresses after a day, which doesn't pass between two steps.
    pub(super) fn refresh_contexts(&mut self, line: &str) -> Result<(), Failure> {
        self.model.operators.clone().iter().try_for_each(|name| self.must(name, line).map(drop))
    }

    pub(super) fn type_move(&mut self, name: &str, line: &str) -> Result<String, Failure> {
        let (wrong_machine, repetition) = (FIRST_HOST, Repetition::Succeeds);
        self.type_main(MainCommand { machine: name, line, wrong_machine, repetition })
    }

    /// Returns the command that the server prints.
    fn start_at_new_address(&mut self, name: &str) -> Result<String, Failure> {
        let before = self.site.process(name).output().len();
        self.site.start_again(name)?;
        let log = || self.site.process(name).output().split_off(before);
        let line = wait::until(PATIENCE, || printed(&log(), "spine move").map(str::to_owned));
        line.ok_or_else(|| Rule::Advice.broken(format!("{name} doesn't say how to move it:\n{}", log())))
    }

    /// A copy of a running server must not take its vote.
    fn move_clone_of(&mut self, name: &str) -> Result<(), Failure> {
        self.site.add("clone")?;
        // The files of a running server change while they are copied.
        self.site.stop(name)?;
        process::run(Command::new("cp").arg("-a").arg(home(name).join(".local")).arg(home("clone")))?;
        self.site.start_again(name)?;
        self.await_members(name)?;
        self.site.note(&format!("# clone has a copy of {SERVER_DATA} of {name}"))?;
        self.must_fail(Rule::Command, "clone", "spine move")?;
        Ok(self.site.remove("clone")?)
    }
}
