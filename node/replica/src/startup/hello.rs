//! Service `Hello`: servers introduce themselves to each other, and return what they remember of each other.
//!
//! [`HelloService`] exists from the moment the port for peers is bound, before Raft runs. It answers other
//! servers, and sends this server's introduction when it contacts them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use parking_lot::RwLock;
use spine_proto::internal::v1::{
    self as proto,
    hello_client::HelloClient,
    hello_server::{Hello, HelloServer},
};
use tonic::{Code, Request, Response, Status, async_trait};

use super::{
    boot_history::Boot,
    bootstrap::ClusterBootstrap,
    founders::Founders,
    identity::ClusterId,
    introduction::Introduction,
    lineage::Lineage,
    old_disk::DurabilityReport,
    peer_reports::PeerReports,
    refusal::StartRefusal,
    release::Release,
    wire::{boot_message, message_boot, message_report, report_message},
};
use crate::{
    limits::HELLO_BYTES_MAX,
    peer::{
        Lane, Links, NoAnswer,
        port::{OverTls, requires_tls},
    },
    raft::{
        Gate, Peer, PeerRefusal,
        roster::{Roster, RosterMember, Rosters},
        wire::Malformed,
    },
    world::RaftHome,
};

/// Timeout of a request. The response takes a round trip and at most one small flush.
const ASK_WITHIN: Duration = Duration::from_secs(1);

/// Introduction of this server, and its memory of the other servers. Clones share it.
#[derive(Clone, Debug)]
pub struct HelloService(Arc<HelloState>);

#[derive(Debug)]
struct HelloState {
    /// Name and current peer address of this server.
    own: Peer,
    node: u64,
    founders: Founders,
    /// Cluster of this server, once its membership is durable here.
    cluster: RwLock<Option<ClusterMembership>>,
    peer_reports: PeerReports,
    /// True while reports can't be stored. Peers repeat theirs, and only the first failure is logged.
    is_disk_failing: AtomicBool,
    /// Feature level in force, as far as this server knows.
    rules: AtomicU32,
    links: Arc<Links>,
    home: RaftHome,
}

/// Membership of a server in its cluster.
#[derive(Clone, Debug)]
pub(super) struct ClusterMembership {
    /// Bootstrap of the cluster, or its members at the time when this server joined.
    pub(super) bootstrap: ClusterBootstrap,
    /// Members of the cluster.
    pub(super) rosters: Rosters,
    /// Earlier clusters that this one continues.
    pub(super) lineage: Lineage,
}

/// Response of a peer.
#[derive(Clone, Debug)]
pub struct HelloAnswer {
    /// Introduction of the peer.
    pub from: Introduction,
    /// Last report of this server that the peer remembered.
    pub remembered: Option<DurabilityReport>,
}

impl HelloService {
    /// Creates the service of the server `own`, whose directory has the node id `node`. `founders` is the
    /// list that it was given.
    pub fn new(
        own: Peer,
        node: u64,
        founders: Founders,
        peer_reports: PeerReports,
        links: Arc<Links>,
        home: RaftHome,
    ) -> Self {
        links.record_address(node, &own.address);
        Self(Arc::new(HelloState {
            own,
            node,
            founders,
            cluster: RwLock::default(),
            peer_reports,
            is_disk_failing: AtomicBool::new(false),
            rules: AtomicU32::new(0),
            links,
            home,
        }))
    }

    /// Records the cluster that this server is a member of. To be called once the membership is durable.
    pub(super) fn set_cluster(&self, cluster: ClusterMembership) {
        *self.0.cluster.write() = Some(cluster);
    }

    /// Node id of this server.
    pub fn node(&self) -> u64 {
        self.0.node
    }

    /// Name and peer address of this server.
    pub fn own(&self) -> &Peer {
        &self.0.own
    }

    /// Members of the cluster, as far as this server knows; `None` before it is in one.
    pub fn roster(&self) -> Option<Roster> {
        let cluster = self.0.cluster.read();
        cluster.as_ref().map(|own| own.rosters.latest().clone())
    }

    /// True if this server's cluster was recovered from that one. A server of that cluster is no reason to
    /// refuse a start: it ends when it hears of the recovery.
    pub(super) fn continues(&self, earlier: ClusterId) -> bool {
        self.0.cluster.read().as_ref().is_some_and(|own| own.lineage.has(earlier))
    }

    /// Reason why this server is no longer a member, if a committed entry has removed it.
    pub fn removal(&self) -> Option<StartRefusal> {
        let cluster = self.0.cluster.read();
        let committed = &cluster.as_ref()?.rosters.committed;
        let is_removed = committed.member(self.0.node).is_none();
        is_removed.then(|| StartRefusal::Removed {
            name: self.0.own.name.clone(),
            cluster: committed.cluster,
            members: committed.list(),
        })
    }

    /// Addresses at which a member may be reached, in this order: the one that it reported, the one in the
    /// log, the one that another server reported, and the one in the list of founders.
    pub fn addresses(&self, node: u64, member: &RosterMember) -> Vec<String> {
        let known = self.0.links.addresses();
        let listed = self.0.founders.address(&member.peer.name).map(ToOwned::to_owned);
        let mut all = vec![known.current(node, &member.peer.address)];
        let others = [Some(member.peer.address.clone()), known.reported_by_another(node), listed];
        for address in others.into_iter().flatten() {
            if !all.contains(&address) {
                all.push(address);
            }
        }
        all
    }

    /// Introduction that this server sends to others.
    pub fn introduction(&self) -> Introduction {
        let cluster = self.0.cluster.read().clone();
        let known = self.0.links.addresses();
        let (bootstrap, roster, lineage) = cluster.map_or_else(Default::default, |own| {
            let mut committed = own.rosters.committed;
            for (node, member) in &mut committed.members {
                member.peer.address = known.current(*node, &member.peer.address);
            }
            (Some(own.bootstrap), Some(committed), own.lineage)
        });
        Introduction {
            name: self.0.own.name.clone(),
            node: self.0.node,
            address: self.0.own.address.clone(),
            founders: self.0.founders.clone(),
            bootstrap,
            roster,
            lineage,
            rules: Release::own().rules,
        }
    }

    /// Message with this server's introduction.
    fn message(&self) -> proto::Introduction {
        proto::Introduction { accepts_tls: self.0.links.tls().is_some(), ..self.introduction().to_message() }
    }

    /// Service for the port.
    pub fn service(&self) -> HelloServer<Self> {
        HelloServer::new(self.clone()).max_decoding_message_size(HELLO_BYTES_MAX)
    }

    /// Introduces this server to the one at `address`, with a report of what is durable here, and returns the
    /// response. `known_boot` is the start of this server that the other one said it remembers.
    ///
    /// # Errors
    /// A short reason why there is no response.
    pub async fn ask(
        &self,
        address: &str,
        report: DurabilityReport,
        known_boot: Option<Boot>,
    ) -> Result<HelloAnswer, String> {
        let links = &self.0.links;
        let request = proto::HelloRequest {
            me: Some(self.message()),
            durable: Some(report_message(&report)),
            known: known_boot.map(boot_message),
        };
        let answer = hello(links, address, request).await;
        let answer = answer.map_err(|error| error.to_string())?;
        links.record_tls(address, answer.me.as_ref().is_some_and(|me| me.accepts_tls));
        let answer = read_answer(answer).map_err(|error| error.to_string())?;
        if self.learn_members(&answer.from) {
            links.record_address(answer.from.node, &answer.from.address);
        }
        Ok(answer)
    }

    /// Learns the members and their addresses from another server's introduction. Returns whether that server
    /// is another member.
    fn learn_members(&self, from: &Introduction) -> bool {
        let mut cluster = self.0.cluster.write();
        let Some(own) = cluster.as_mut() else { return false };
        let Some(roster) = &from.roster else { return false };
        let committed = &own.rosters.committed;
        if roster.cluster != committed.cluster {
            return false;
        }
        // A server that joined later gets the lineage from earlier members.
        if own.lineage.is_empty() {
            own.lineage = from.lineage.clone();
        }
        let addresses = self.0.links.addresses();
        for (node, member) in roster.others(self.0.node) {
            addresses.record_from_another(node, &member.peer.address);
        }
        if roster.is_newer_than(committed) {
            own.rosters.committed = roster.clone();
        }
        addresses.retain(|node| own.rosters.has(node));
        let member = own.rosters.latest().member(from.node);
        from.node != self.0.node && member.is_some_and(|member| member.peer.name == from.name)
    }

    /// Records the report of another member, and returns the one that was recorded before.
    async fn record_report(
        &self,
        from: &Introduction,
        report: DurabilityReport,
        known_boot: Option<Boot>,
    ) -> Result<Option<DurabilityReport>, Status> {
        if !self.learn_members(from) {
            return Ok(None);
        }
        let shared = self.0.clone();
        let node = from.node;
        let recorded = self.0.home.blocking(move || {
            let cluster = shared.cluster.read().clone();
            shared.peer_reports.retain(|node| cluster.as_ref().is_none_or(|own| own.rosters.has(node)));
            shared.peer_reports.record(node, report, known_boot)
        });
        match recorded.await {
            Ok(Ok(before)) => {
                self.0.is_disk_failing.store(false, Ordering::Relaxed);
                let remembered = self.0.peer_reports.get(node);
                // The address counts only if it comes from the start that is remembered now.
                if remembered.is_some_and(|remembered| remembered.boot == report.boot) {
                    self.0.links.record_address(node, &from.address);
                }
                Ok(before)
            }
            Ok(Err(error)) | Err(error) => {
                if !self.0.is_disk_failing.swap(true, Ordering::Relaxed) {
                    tracing::error!(%error, peer = from.name, "can't store what a peer reported");
                }
                Err(Status::unavailable("this server's disk failed"))
            }
        }
    }
}

#[async_trait]
impl Hello for HelloService {
    async fn hello(
        &self,
        request: Request<proto::HelloRequest>,
    ) -> Result<Response<proto::HelloResponse>, Status> {
        let malformed = |error: Malformed| Status::invalid_argument(error.to_string());
        let over_tls = request.extensions().get::<OverTls>().is_some();
        let proto::HelloRequest { me, durable, known } = request.into_inner();
        let release = me.as_ref().map(|me| Release::reported(me.version.clone(), me.rules));
        let from = Introduction::from_message(me).map_err(malformed)?;
        // A server that was a member and returns with an older release must not take part.
        let in_force = self.0.rules.load(Ordering::Relaxed);
        if let Some(Err(why)) = release.map(|release| release.check_supports(in_force, &from.name)) {
            return Err(Status::failed_precondition(why));
        }
        let report = durable.ok_or(Malformed("durable")).map_err(malformed)?;
        let report = message_report(report).map_err(malformed)?;
        let before = self.record_report(&from, report, known.map(message_boot)).await?;
        let is_member = self.roster().is_some_and(|roster| roster.member(from.node).is_some());
        if let Some(tls) = self.0.links.tls().filter(|_| is_member) {
            tls.record_introduction(from.node, over_tls);
        }
        Ok(Response::new(proto::HelloResponse {
            me: Some(self.message()),
            of_you: before.as_ref().map(report_message),
        }))
    }
}

/// Admits calls from members of the cluster, except those from a start that is older than the last one known.
impl Gate for HelloService {
    fn admit(&self, header: &proto::Header) -> Result<(), PeerRefusal> {
        let cluster = self.0.cluster.read();
        if !cluster.as_ref().is_some_and(|own| own.rosters.has(header.from)) {
            return Err(PeerRefusal(format!("node {:016x} is not a member", header.from)));
        }
        let known = self.0.peer_reports.get(header.from);
        match known.map(|known| known.boot.number) {
            Some(known) if header.boot < known => Err(PeerRefusal(format!(
                "this comes from start {} of node {:016x}, which has started {known} times",
                header.boot, header.from
            ))),
            Some(_) | None => Ok(()),
        }
    }

    fn members_are(&self, rosters: Rosters) {
        if let Some(own) = &mut *self.0.cluster.write() {
            own.rosters.newest = rosters.newest;
            // Other servers may have reported a later one.
            if rosters.committed.is_newer_than(&own.rosters.committed) {
                own.rosters.committed = rosters.committed;
            }
        }
    }

    fn rules_are(&self, rules: u32) {
        self.0.rules.fetch_max(rules, Ordering::Relaxed);
    }
}

fn read_answer(message: proto::HelloResponse) -> Result<HelloAnswer, Malformed> {
    Ok(HelloAnswer {
        from: Introduction::from_message(message.me)?,
        remembered: message.of_you.map(message_report).transpose()?,
    })
}

/// Asks the server at `address` for its introduction. The caller doesn't identify itself, so it counts as an
/// unknown server.
///
/// # Errors
/// The reason why there is no introduction.
pub async fn ask_introduction(links: &Links, address: &str) -> Result<Introduction, NoIntroduction> {
    ask_introduction_knowing(Release::own().rules, links, address).await
}

/// The same, as a server that knows the feature levels up to `rules`.
pub(super) async fn ask_introduction_knowing(
    rules: u32,
    links: &Links,
    address: &str,
) -> Result<Introduction, NoIntroduction> {
    let request = proto::HelloRequest {
        me: Some(proto::Introduction {
            rules,
            version: Release::own().version,
            ..proto::Introduction::default()
        }),
        durable: Some(proto::Durable { boot: Some(proto::Boot::default()), ..proto::Durable::default() }),
        known: None,
    };
    let answer = hello(links, address, request).await?;
    Introduction::from_message(answer.me).map_err(|error| NoIntroduction::NoAnswer(error.to_string()))
}

/// Short reason why a server didn't introduce itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoIntroduction {
    /// A server is there, and answers only over TLS.
    #[error("{0}")]
    TlsRequired(String),
    /// A server is there, and has a higher feature level than the caller knows.
    #[error("{0}")]
    Refused(String),
    /// There is no answer, or an invalid one.
    #[error("{0}")]
    NoAnswer(String),
}

async fn hello(
    links: &Links,
    address: &str,
    request: proto::HelloRequest,
) -> Result<proto::HelloResponse, NoIntroduction> {
    let hello = async |channel| {
        let mut client = HelloClient::new(channel).max_decoding_message_size(HELLO_BYTES_MAX);
        client.hello(request).await
    };
    let answer = links.call(Lane::Hello, address, ASK_WITHIN, hello).await;
    answer.map_err(|error| match error {
        NoAnswer::Failed(status) if requires_tls(&status) => {
            NoIntroduction::TlsRequired(status.message().to_owned())
        }
        NoAnswer::Failed(status) if status.code() == Code::FailedPrecondition => {
            NoIntroduction::Refused(status.message().to_owned())
        }
        NoAnswer::Failed(status) => NoIntroduction::NoAnswer(short_reason(&status)),
        timeout @ NoAnswer::Timeout(_) => NoIntroduction::NoAnswer(timeout.to_string()),
    })
}

/// Short reason for a failed call: the text of the innermost error, which says the most.
fn short_reason(status: &Status) -> String {
    let mut innermost: &dyn std::error::Error = status;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    if std::ptr::addr_eq(innermost, std::ptr::from_ref(status)) {
        return status.message().to_owned();
    }
    innermost.to_string()
}
