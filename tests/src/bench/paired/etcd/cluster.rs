//! Three servers of Spine or of etcd, behind the same interface.

use std::{
    net::SocketAddr,
    ops::Range,
    process::Command,
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt, stream};
use spine_etcd_proto::etcdserverpb::StatusResponse;
use spine_tests::{cluster::SERVERS, spine_process::free_address};

use super::{
    NAME,
    calls::KeySet,
    credentials::{Credentials, User, enable_auth},
    grpc::Channel,
};
use crate::{
    BenchResult,
    paired::{
        ensure,
        loads::OPENED_AT_ONCE,
        member::Member,
        options::{Column, Options, Program},
        processes::Processes,
        step::{Step, both},
        turn::{self, Calls, within},
    },
};

/// Options that give etcd the heartbeat interval and the election timeout that Spine has by default.
pub(crate) const SPINE_ELECTION: &[&str] = &["--heartbeat-interval", "100", "--election-timeout", "960"];
/// Keys of the requests that check whether a server is ready.
const READY: KeySet = KeySet("ready");

/// Servers that speak etcd's API.
pub(crate) struct Cluster {
    pub(crate) processes: Processes,
    pub(crate) is_etcd: bool,
    /// Addresses of Spine's HTTP API. Empty for other programs.
    pub(crate) http: Vec<SocketAddr>,
    /// Addresses of Spine's native API. Empty for other programs.
    native: Vec<SocketAddr>,
    credentials: Option<Credentials>,
}

impl Cluster {
    /// Starts the clusters of both sides.
    pub(crate) async fn pair(step: &Step<'_>) -> BenchResult<[Self; 2]> {
        both(step.programs(), async |program| Self::of(step, program).await).await
    }

    /// Starts the cluster of one side, and waits until it is idle.
    pub(crate) async fn of(step: &Step<'_>, program: &Program) -> BenchResult<Self> {
        // A check for errors would spend much of its time on etcd's first elections.
        let etcd_options = if step.plan.is_measurement { &[] } else { SPINE_ELECTION };
        let cluster = Box::pin(Self::start(step.options, program, step.column, etcd_options)).await?;
        cluster.processes.await_idle().await;
        Ok(cluster)
    }

    /// Starts three servers, and waits until each has taken a write.
    pub(crate) async fn start(
        options: &Options,
        program: &Program,
        column: Column,
        etcd_options: &[&str],
    ) -> BenchResult<Self> {
        let mut cluster = Self::from(Processes::new(&options.plan)?);
        cluster.is_etcd = program.is_etcd();
        if column == Column::Production {
            let credentials = Credentials::new(cluster.processes.directory())?;
            if !cluster.is_etcd {
                credentials.issue_grant()?;
            }
            cluster.credentials = Some(credentials);
        }
        let peers = [(); SERVERS].map(|()| free_address());
        for at in 0..SERVERS {
            let (address, data) = (free_address(), cluster.processes.data(at));
            let member = Member { at, peers: &peers, data: &data };
            let mut command = program.command();
            if cluster.is_etcd {
                cluster.configure_etcd(&mut command, &member, address);
                command.args(etcd_options);
            } else {
                cluster.http.push(free_address());
                cluster.configure_spine(&mut command, &member, address);
            }
            cluster.processes.add(command, address)?;
        }
        cluster.await_writes().await?;
        cluster.require_tokens().await?;
        cluster.processes.announce(if cluster.is_etcd { NAME } else { "Spine" });
        Ok(cluster)
    }

    fn configure_spine(&mut self, command: &mut Command, member: &Member<'_>, client: SocketAddr) {
        let governance = if self.credentials.is_some() { "writes" } else { "open" };
        self.native.push(member.configure_spine(command, self.http[member.at], governance));
        command.args(["--etcd-addr", &client.to_string()]);
        if let Some(credentials) = &self.credentials {
            credentials.configure_spine(command);
        }
    }

    fn configure_etcd(&self, command: &mut Command, member: &Member<'_>, client: SocketAddr) {
        let scheme = if self.credentials.is_some() { "https://" } else { "http://" };
        let [client, peer] = [client, member.peers[member.at]].map(|address| format!("{scheme}{address}"));
        command
            .args(["--name", &format!("n{}", member.at), "--data-dir"])
            .arg(member.data)
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &member.founders(scheme)])
            // Spine's default. Large values would fill etcd's own default on a fast disk.
            .args(["--quota-backend-bytes", "4294967296"]);
        if let Some(credentials) = &self.credentials {
            credentials.configure_etcd(command);
        }
    }

    async fn await_writes(&self) -> BenchResult {
        for at in 0..SERVERS {
            let put = async || self.channel(at, User::Client).await?.put(&READY.put(0)).await;
            self.processes.retry(at, put).await?;
        }
        Ok(())
    }

    /// In the production column, makes sure that a write needs a token.
    async fn require_tokens(&self) -> BenchResult {
        let Some(credentials) = &self.credentials else {
            return Ok(());
        };
        let anonymous = self.open(0, None).await?;
        if self.is_etcd {
            enable_auth(&anonymous).await?;
            credentials.log_in(&anonymous).await?;
            // A server that lags behind these changes refuses the new tokens.
            self.await_writes().await?;
        }
        let refused = anonymous.put(&READY.put(0)).await.is_err();
        ensure(refused, || "a put without a token was accepted".into())
    }

    /// Options with which etcd's tool may write all keys. Without credentials it needs none.
    pub(crate) async fn tool_login(&self) -> BenchResult<Vec<String>> {
        let Some(credentials) = &self.credentials else { return Ok(Vec::new()) };
        credentials.add_tool_user(&self.channel(0, User::Root).await?).await
    }

    async fn open(&self, at: usize, token: Option<http::HeaderValue>) -> BenchResult<Channel> {
        let tls = self.credentials.as_ref().map(|credentials| &credentials.tls);
        Channel::open(self.processes.address(at), tls, token).await
    }

    /// Opens a connection to the server `at`, modulo the number of servers.
    pub(crate) async fn channel(&self, at: usize, user: User) -> BenchResult<Channel> {
        self.open(at, self.credentials.as_ref().and_then(|credentials| credentials.token(user))).await
    }

    /// Opens a client's connection to the native API of the server `at`, modulo the number of servers.
    pub(crate) async fn native_channel(&self, at: usize) -> BenchResult<Channel> {
        let credentials = self.credentials.as_ref();
        let token = credentials.and_then(|credentials| credentials.token(User::Client));
        let channel = Channel::open(self.native[at % SERVERS], credentials.map(|it| &it.tls), token).await?;
        Ok(channel.with_token_in(http::header::AUTHORIZATION))
    }

    /// Opens a client's connection to each of these servers, and uses it once. A range spreads them over all
    /// servers.
    pub(crate) async fn channels(&self, servers: impl Iterator<Item = usize>) -> BenchResult<Vec<Channel>> {
        let channels = stream::iter(servers).map(async |at| {
            let channel = self.channel(at, User::Client).await?;
            channel.put(&READY.put(0)).await?;
            Ok(channel)
        });
        channels.buffered(OPENED_AT_ONCE).try_collect().await
    }

    /// Puts the keys with these numbers, and waits until each server has applied them.
    pub(crate) async fn fill(
        &self,
        clients: usize,
        keys: KeySet,
        numbers: Range<usize>,
    ) -> BenchResult<Calls> {
        self.fill_by(&self.channels(0..clients).await?, keys, numbers).await
    }

    /// The same, with one client for each of these connections.
    pub(crate) async fn fill_by(
        &self,
        clients: impl IntoIterator<Item = &Channel>,
        keys: KeySet,
        numbers: Range<usize>,
    ) -> BenchResult<Calls> {
        let calls = turn::each_once(clients, numbers.clone(), async |channel, number| {
            channel.put(&keys.put(number)).await.map(drop)
        })
        .await?;
        for at in 0..SERVERS {
            self.channel(at, User::Client).await?.get(keys, numbers.end - 1, false).await?;
        }
        Ok(calls)
    }

    /// Member id of a server, and that of its leader.
    pub(crate) async fn member_ids(&self, at: usize) -> BenchResult<MemberIds> {
        let channel = self.channel(at, User::Root).await?;
        let status: StatusResponse = channel.call("/etcdserverpb.Maintenance/Status", &()).await?;
        Ok(MemberIds { own: status.header.ok_or("a status has no header")?.member_id, leader: status.leader })
    }

    /// Waits until all servers name the same leader, and returns its index.
    pub(crate) async fn leader(&self) -> BenchResult<usize> {
        let find = async || {
            let all = futures::future::try_join_all((0..SERVERS).map(|at| self.member_ids(at))).await?;
            let leader = all.iter().position(|one| all.iter().all(|other| other.leader == one.own));
            Ok(leader.ok_or("the servers don't agree on a leader")?)
        };
        self.processes.retry(0, find).await
    }

    /// Starts a stopped server, and returns the time until it answers a linearizable read.
    pub(crate) async fn restart(&mut self, at: usize) -> BenchResult<Duration> {
        let began = Instant::now();
        self.processes.start(at)?;
        let etcd_credentials = self.credentials.as_ref().filter(|_| self.is_etcd);
        let read = async || {
            let channel = self.channel(at, User::Client).await?;
            // A read that arrives before the server knows its leader may wait for seconds. Another one
            // needn't.
            let patience = Duration::from_millis(100).max(began.elapsed() / 10);
            match within(patience, "a read", channel.get(READY, 0, false)).await {
                // etcd checks the token after it has the read index. The time for a new token isn't held
                // against it.
                Err(error)
                    if etcd_credentials.is_some() && error.to_string().contains("invalid auth token") =>
                {
                    Ok(())
                }
                outcome => outcome,
            }
        };
        self.processes.retry(at, read).await?;
        let took = began.elapsed();
        if let Some(credentials) = etcd_credentials {
            self.processes.retry(at, async || credentials.log_in(&self.open(at, None).await?).await).await?;
        }
        Ok(took)
    }
}

impl From<Processes> for Cluster {
    fn from(processes: Processes) -> Self {
        Self { processes, is_etcd: false, http: Vec::new(), native: Vec::new(), credentials: None }
    }
}

/// Member ids that a server reports.
pub(crate) struct MemberIds {
    pub(crate) own: u64,
    leader: u64,
}
