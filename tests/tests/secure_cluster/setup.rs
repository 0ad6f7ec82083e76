//! Steps that set up a cluster, for the tests that don't follow the page.

use crate::site::{HOST, LAPTOP, SERVERS, Site, invitation_in};

/// Option for long timeouts between the servers. An election on a loaded machine would fail requests.
pub(crate) const PATIENT: &str = "--peer-round-trip=300ms";

impl Site {
    /// Creates the machines, with three servers and an operator.
    pub(crate) fn with_servers(mode: &str, options: &str) -> Self {
        let mut site = Self::new();
        site.set_up(mode, options);
        site
    }

    /// Starts three servers with these options, and gives the laptop an operator's context.
    pub(crate) fn set_up(&mut self, mode: &str, options: &str) {
        self.found("n1", &format!("--governance {mode} {options}"));
        self.add_servers(options);
        let invitation = self.invite("n1", "operator", "");
        self.must(LAPTOP, &format!("spine context add prod {invitation}"));
    }

    /// Founds a cluster of one server.
    pub(crate) fn found(&mut self, machine: &str, options: &str) {
        self.start(machine, &format!("spine init {PATIENT} {options}"));
        self.until_logged(machine, "· ready");
    }

    /// Lets the other two servers join the first, and waits until they vote. Before that, the cluster survives no fault.
    pub(crate) fn add_servers(&mut self, options: &str) {
        for server in &SERVERS[1..] {
            let invitation = self.invite("n1", "server", "");
            self.start(server, &format!("spine join {invitation} {PATIENT} {options}"));
        }
        for server in &SERVERS[1..] {
            self.until_logged(server, "· ready");
        }
        self.until_printed("n1", "spine members | grep -cw votes", &SERVERS.len().to_string());
    }

    pub(crate) fn invite(&mut self, machine: &str, role: &str, options: &str) -> String {
        let printed = self.must(machine, &format!("spine invite {role} {options}"));
        invitation_in(&printed, role).unwrap_or_else(|| panic!("{printed}"))
    }

    /// Lets the operator issue a grant with these rights.
    pub(crate) fn grant(&mut self, rights: &str) -> String {
        self.must(LAPTOP, &format!("spine grant issue --subject tests --ttl 1h {rights} 2> /dev/null"))
    }

    /// Starts an agent by an invitation of the operator.
    pub(crate) fn add_host(&mut self) {
        let invitation = self.invite(LAPTOP, "host", "");
        self.start_agent(&format!("--join {invitation}"));
    }

    /// Stops a server, and deletes all that it has stored.
    pub(crate) fn lose(&mut self, server: &str) {
        self.stop(server);
        self.must(server, "rm -rf /var/lib/spine ~/.config");
    }

    /// Starts the agent, and waits until a server has registered the host.
    pub(crate) fn start_agent(&mut self, options: &str) {
        self.start(HOST, &format!("spine agent {options}"));
        self.until_logged(HOST, "this host is registered");
        self.until_logged(HOST, "agent of web7");
    }
}
