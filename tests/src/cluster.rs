//! Servers of one cluster, as processes on the loopback interface. Each can be started, killed and stopped by
//! itself. A cluster begins with three servers, or with a single one that others join.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    process::ExitStatus,
    time::Duration,
};

use spine_client::Client;
use spine_core::snapshot::Header;
use spine_testbed::{process::Signal, server::Peers};
use tokio::runtime::Runtime;

use crate::{
    http,
    server::{self, Server},
    spine_process, wait,
};

/// Number of servers in a cluster that doesn't begin with a single one.
pub const SERVERS: usize = 3;

/// Time limit for a change of the leader or the members, on a loaded machine.
const SETTLED_WITHIN: Duration = Duration::from_mins(1);

/// A cluster. Dropping it kills the processes.
#[derive(Debug)]
pub struct Cluster {
    /// Servers in the order in which they were added.
    members: Vec<Member>,
    /// Further command-line options of every server.
    flags: Vec<String>,
    /// Directory for the data and the logs of servers that join.
    place: PathBuf,
}

/// A server with the settings that the cluster has for it.
#[derive(Debug)]
struct Member {
    server: Server,
    /// Further command-line options of this server alone.
    options: Vec<String>,
    /// True if it is no longer a member.
    gone: bool,
}

/// Addresses of a server.
#[derive(Clone, Copy, Debug)]
pub struct ServerAddresses {
    http: SocketAddr,
    grpc: SocketAddr,
    peer: SocketAddr,
}

impl Cluster {
    /// Creates servers with these data directories, and starts none of them. Their log files are in `logs`.
    pub fn new(data: [PathBuf; SERVERS], logs: &Path) -> Self {
        let mut members: Vec<_> = (0..SERVERS).map(|at| Member::new(at, logs)).collect();
        let founders = server::founders(members.iter().map(|member| &member.server));
        for (member, data) in members.iter_mut().zip(data) {
            member.server.set_data_dir(&data);
            member.server.peers = Peers::Founders(founders.clone());
        }
        Self { members, flags: Vec::new(), place: logs.to_owned() }
    }

    /// Starts a cluster of one server below `place`, and waits until it serves. Other servers can join it.
    pub fn alone(place: &Path) -> Self {
        let mut cluster = Self::single(place);
        cluster.start_all();
        cluster
    }

    /// Creates a cluster of one server below `place`, and doesn't start it.
    pub fn single(place: &Path) -> Self {
        Self { members: vec![Member::new(0, place)], flags: Vec::new(), place: place.to_owned() }
    }

    /// Makes all servers, and those that join, serve etcd's API from their next start on, with these further
    /// options.
    pub fn serve_etcd(&mut self, flags: &[&str]) {
        self.flags.extend(flags.iter().map(ToString::to_string));
        for member in &mut self.members {
            member.server.etcd = Some(spine_process::free_address());
        }
    }

    /// Starts another server, which joins the running ones. Returns its index, and doesn't wait for it.
    pub fn join(&mut self) -> usize {
        let at = self.add();
        self.spawn(at);
        at
    }

    /// Creates another server, which joins the running ones once it is started. Returns its index.
    pub fn add(&mut self) -> usize {
        let at = self.members.len();
        let mut member = Member::new(at, &self.place);
        member.server.peers = Peers::Seeds(self.running().map(|at| self.peer(at)).collect());
        member.server.etcd = self.members[0].server.etcd.map(|_| spine_process::free_address());
        self.members.push(member);
        at
    }

    /// Deletes the data of a stopped server. From its next start on, it joins the other servers.
    pub fn wipe(&mut self, at: usize) {
        let others = self.members.iter().enumerate().filter(|(other, _)| *other != at);
        let others = others.map(|(_, other)| other.server.peer).collect();
        let server = &mut self.members[at].server;
        server.wipe();
        server.peers = Peers::Seeds(others);
    }

    /// Makes a stopped server begin a cluster of its own at its next start, with the data in its directory.
    pub fn begin_alone(&mut self, at: usize) {
        self.members[at].server.peers = Peers::Alone;
    }

    /// Records that a server is no longer a member, and waits until its process has ended.
    pub fn await_gone(&mut self, at: usize) -> ExitStatus {
        self.members[at].gone = true;
        self.await_stopped(at)
    }

    /// Stops all running servers in order, and starts them at other addresses. Only these servers receive the
    /// new addresses.
    pub fn move_to(&mut self, places: &[ServerAddresses]) {
        let moved: Vec<_> = self.running().collect();
        assert_eq!(moved.len(), places.len(), "a place for each server");
        for at in &moved {
            self.ask_to_stop(*at);
        }
        for at in &moved {
            let status = self.await_stopped(*at);
            assert!(status.success(), "{status}:\n{}", self.output(*at));
        }
        let peers: Vec<_> = places.iter().map(|places| places.peer).collect();
        for (at, places) in moved.iter().zip(places) {
            let member = &mut self.members[*at];
            member.server.http = places.http;
            member.server.grpc = places.grpc;
            member.server.peer = places.peer;
            member.server.peers = Peers::Seeds(peers.clone());
        }
        self.start_all();
    }

    /// Indexes of the running servers.
    pub fn running(&self) -> impl Iterator<Item = usize> {
        let members = self.members.iter().enumerate();
        members.filter(|(_, member)| member.runs()).map(|(at, _)| at)
    }

    /// Starts a cluster below `place`, and waits until it serves.
    pub fn start(place: &Path) -> Self {
        Self::start_with(place, &[])
    }

    /// The same, with further command-line options for each server.
    pub fn start_with(place: &Path, flags: &[&str]) -> Self {
        let data = ["n1", "n2", "n3"].map(|name| place.join(name));
        let mut cluster = Self::new(data, place);
        cluster.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        cluster.start_all();
        cluster
    }

    /// Sets the binary that a server runs from its next start on, and its further options.
    pub fn set_binary(&mut self, at: usize, binary: &Path, options: &[&str]) {
        let member = &mut self.members[at];
        member.server.set_binary(binary);
        member.options = options.iter().map(ToString::to_string).collect();
    }

    /// Starts every member that doesn't run, and waits until all are ready.
    pub fn start_all(&mut self) {
        for at in 0..self.members.len() {
            if !self.members[at].runs() && !self.members[at].gone {
                self.spawn(at);
            }
        }
        let running: Vec<_> = self.running().collect();
        for at in running {
            self.await_ready(at);
        }
    }

    /// Starts a server without waiting for it.
    pub fn spawn(&mut self, at: usize) {
        let member = &mut self.members[at];
        let mut arguments = vec!["serve"];
        arguments.extend(self.flags.iter().chain(&member.options).map(String::as_str));
        member.server.start(&arguments);
    }

    /// Waits until a server is ready, and returns how long that took.
    pub fn await_ready(&mut self, at: usize) -> Duration {
        self.members[at].server.await_ready()
    }

    /// Kills a server.
    pub fn kill(&mut self, at: usize) {
        self.members[at].server.kill();
    }

    /// Sends SIGTERM to a server, without waiting for its end.
    pub fn ask_to_stop(&mut self, at: usize) {
        self.members[at].server.signal(Signal::TERM);
    }

    /// Pauses a server's process (SIGSTOP).
    pub fn pause(&mut self, at: usize) {
        self.members[at].server.signal(Signal::STOP);
    }

    /// Resumes a paused server.
    pub fn resume(&mut self, at: usize) {
        self.members[at].server.signal(Signal::CONT);
    }

    /// Waits until a server has ended after SIGTERM.
    pub fn await_stopped(&mut self, at: usize) -> ExitStatus {
        self.members[at].server.ended()
    }

    /// Index of the leader, as a running server reports it.
    pub fn leader(&self) -> usize {
        wait::until("a server leads", SETTLED_WITHIN, || {
            let mut leaders = self.running().filter_map(|at| self.members[at].leader());
            leaders.find_map(|leader| {
                self.running().find(|at| self.members[*at].server.peer.to_string() == leader)
            })
        })
    }

    /// Waits until a server other than `at` is the leader, as one of the other servers reports it.
    pub fn await_leader_beside(&self, at: usize) {
        let former = self.members[at].server.peer.to_string();
        wait::until_true("another server leads", SETTLED_WITHIN, || {
            let others = self.running().filter(|other| *other != at);
            let mut leaders = others.filter_map(|other| self.members[other].leader());
            leaders.any(|leader| leader != former)
        });
    }

    /// Waits until a server is a voter, and all running servers report it as one.
    pub fn await_voter(&mut self, at: usize) {
        self.await_ready(at);
        let (name, peer) = (self.name(at).to_owned(), self.members[at].server.peer.to_string());
        wait::until_true(&format!("{name} votes"), SETTLED_WITHIN, || {
            let of_itself = http::get_json(&format!("http://{}/v1/agent/self", self.http(at)));
            let state = of_itself.map(|itself| itself["Stats"]["raft"]["state"].clone());
            let votes = state.is_some_and(|state| state == "Follower" || state == "Leader");
            votes && self.running().all(|at| self.members[at].peers().contains(&peer))
        });
    }

    /// Waits until all running servers have applied the same entries, and compares the digests of their
    /// states. No client may be writing.
    ///
    /// # Panics
    /// If two digests differ.
    pub fn must_agree(&self) {
        let runtime = Runtime::new().expect("a runtime");
        let all = wait::until("all have applied as much", SETTLED_WITHIN, || {
            let headers = self.running().map(|at| (at, self.header(&runtime, at)));
            let headers: Vec<_> = headers.collect();
            // An entry without a request advances only the time.
            let places: BTreeSet<_> = headers.iter().map(|(_, one)| (one.index, one.time)).collect();
            (places.len() == 1).then_some(headers)
        });
        let digests: BTreeSet<_> = all.iter().map(|(_, header)| header.digest).collect();
        assert_eq!(digests.len(), 1, "{all:?}");
    }

    /// Header of a snapshot of a server's own state, which has its digest.
    fn header(&self, runtime: &Runtime, at: usize) -> Header {
        let _inside = runtime.enter();
        let client = Client::connect(&self.grpc(at).to_string()).expect("a client of an address");
        runtime.block_on(async {
            let snapshot = client.admin.save_snapshot().await.expect("it runs and serves");
            Header::decode(&snapshot.start().state).expect("a release knows its headers")
        })
    }

    /// Value of a server's metric.
    pub fn metric(&self, at: usize, name: &str) -> Option<f64> {
        self.members[at].server.metric(name)
    }

    /// Name of a server.
    pub fn name(&self, at: usize) -> &str {
        &self.members[at].server.name
    }

    /// Data directory of a server.
    pub fn data(&self, at: usize) -> PathBuf {
        self.members[at].server.data()
    }

    /// Address of a server's HTTP API, which is Consul's.
    pub fn http(&self, at: usize) -> SocketAddr {
        self.members[at].server.http
    }

    /// Address of a server's native API.
    pub fn grpc(&self, at: usize) -> SocketAddr {
        self.members[at].server.grpc
    }

    /// Address at which a server serves etcd's API, after [`Self::serve_etcd`].
    pub fn etcd(&self, at: usize) -> SocketAddr {
        self.members[at].server.etcd.expect("the cluster serves etcd's API")
    }

    /// Address at which the other servers reach a server.
    pub fn peer(&self, at: usize) -> SocketAddr {
        self.members[at].server.peer
    }

    /// Addresses of the native API of all servers, beginning with the server `first`.
    pub fn grpc_of_all(&self, first: usize) -> String {
        let count = self.members.len();
        let addresses = (0..count).map(|step| self.grpc((first + step) % count).to_string());
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Process id of a server, if it runs.
    pub fn process_id(&self, at: usize) -> Option<u32> {
        self.members[at].server.process_id()
    }

    /// Output of a server in all its runs.
    pub fn output(&self, at: usize) -> String {
        self.members[at].server.output()
    }
}

impl Member {
    fn new(at: usize, place: &Path) -> Self {
        let mut server = Server::new(place, &format!("n{}", at + 1));
        server.peers = Peers::Alone;
        Self { server, options: Vec::new(), gone: false }
    }

    fn runs(&self) -> bool {
        self.server.process_id().is_some()
    }

    /// Peer addresses of all servers, as this one reports them.
    fn peers(&self) -> Vec<String> {
        let peers = http::get_json(&format!("http://{}/v1/status/peers", self.server.http));
        let peers = peers.as_ref().and_then(|peers| peers.as_array());
        let peers = peers.into_iter().flatten().filter_map(|peer| peer.as_str());
        peers.map(ToOwned::to_owned).collect()
    }

    /// Peer address of the leader, as this server reports it.
    fn leader(&self) -> Option<String> {
        let answer = http::get_json(&format!("http://{}/v1/status/leader", self.server.http))?;
        answer.as_str().filter(|leader| !leader.is_empty()).map(ToOwned::to_owned)
    }
}

impl ServerAddresses {
    /// Free ports at the address `host` of this machine.
    pub fn free_at(host: IpAddr) -> Self {
        let free = |_| SocketAddr::new(host, spine_process::free_address().port());
        let [http, grpc, peer] = std::array::from_fn(free);
        Self { http, grpc, peer }
    }

    /// Address of the native API.
    pub fn grpc(&self) -> SocketAddr {
        self.grpc
    }
}
