//! The program's instance in the catalog: its address, its registration, and its sidecar.

use std::{
    io,
    net::IpAddr,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, stream};
use indicatif::ProgressDrawTarget;
use spine_client::{
    Client, Error, Proxy, Registration,
    service::{ServiceGuard, State, Status},
};
use spine_core::{Index, ValueChange};
use spine_server::own_address;
use tokio::{
    net::lookup_host,
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use super::{
    Log, RETRY_AFTER, Run,
    turn::{self, Peer},
    values::Values,
};
use crate::{Streams, connect::Sidecar, exit::Failure, watchdog::ListedInstance};

/// Longest wait for the cluster at the start and at the end, which don't depend on it.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
const HIDDEN_PEERS: &str = "the credential must be allowed to read the service and its nodes, so that the instances can take \
                            turns at a change; spine app makes such a token";
const STARTING: &str = "the program is starting";
const LOOPBACK: &str = "127.0.0.1";

/// Instance of the program. It takes reports before it is registered, too.
pub(super) struct Listing<'a, 'b> {
    run: &'a Run,
    client: Client,
    log: &'a Log<'b>,
    registered: OnceLock<(ServiceGuard, String)>,
    /// Node of the instance, once it is registered.
    pub(super) node: watch::Sender<Option<String>>,
    report: watch::Sender<Report>,
    was_hidden: AtomicBool,
    has_sidecar: AtomicBool,
    sidecar_stop: Notify,
}

/// All that the catalog is to show.
struct Report {
    status: Status,
    output: String,
    applied: Option<Index>,
    change: Option<ValueChange>,
}

impl<'a, 'b> Listing<'a, 'b> {
    pub(super) fn new(run: &'a Run, client: Client, log: &'a Log<'b>) -> Self {
        let report =
            Report { status: Status::Critical, output: STARTING.into(), applied: None, change: None };
        Self {
            run,
            client,
            log,
            registered: OnceLock::new(),
            node: watch::Sender::new(None),
            report: watch::Sender::new(report),
            was_hidden: AtomicBool::new(false),
            has_sidecar: AtomicBool::new(false),
            sidecar_stop: Notify::new(),
        }
    }

    /// Registers the instance as critical before the program starts, so that a missing right is found in time.
    /// Without a server, that is left to [`run_with_sidecar`](Self::run_with_sidecar).
    pub(super) async fn register_first(&self, values: &Values) -> Result<(), Failure> {
        self.set_values(values, None);
        let why = match timeout(ANSWER_WITHIN, self.register()).await {
            Ok(Ok(())) => return self.look_at_peers(values).await,
            Ok(Err(error)) if !error.is_transient() => return Err(error.into()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no server answers".to_owned(),
        };
        self.log.warn(format_args!("starting the program, and registering it once that is possible: {why}"));
        Ok(())
    }

    /// Warns of refused values. Fails if the instance can't see itself, because it would never get its turn at a change.
    async fn look_at_peers(&self, values: &Values) -> Result<(), Failure> {
        let until = Instant::now() + ANSWER_WITHIN;
        while self.run.has_values() {
            match self.peers().await {
                Err(error @ Error::Refused(_)) if !error.is_transient() => return Err(error.into()),
                Err(_) => break,
                Ok(peers) if peers.iter().any(|peer| self.is_own(peer)) => {
                    if turn::is_refused(&peers, values.index()) {
                        let index = values.index().0;
                        self.log.warn(format_args!(
                            "starting with the values of index {index}, which another instance has refused"
                        ));
                    }
                    break;
                }
                // An agent may not have passed the registration on yet.
                Ok(_) if Instant::now() < until => sleep(RETRY_AFTER).await,
                Ok(_) => {
                    return Err(Failure::GuardFailed(HIDDEN_PEERS.into()));
                }
            }
        }
        Ok(())
    }

    /// Registers the instance if that is still needed, and runs its sidecar. It returns only when the sidecar has ended.
    pub(super) async fn run_with_sidecar(&self) -> Failure {
        let mut has_warned = false;
        let guard = loop {
            if let Some((guard, _)) = self.registered.get() {
                break guard;
            }
            if let Err(error) = self.register().await {
                if !error.is_transient() && !std::mem::replace(&mut has_warned, true) {
                    self.log.warn(format_args!("can't register the instance: {error}"));
                }
                sleep(RETRY_AFTER).await;
            }
        };
        let (mut states, mut has_failed) = (guard.changes(), false);
        let following = async {
            while states.changed().await.is_ok() {
                match states.borrow_and_update().clone() {
                    State::Registered { node } => {
                        self.node.send_replace(Some(node));
                        if std::mem::take(&mut has_failed) {
                            self.log.note("reporting to the cluster again");
                        }
                    }
                    _ if std::mem::replace(&mut has_failed, true) => {}
                    State::Failing(error) => self
                        .log
                        .warn(format_args!("can't report to the cluster; the program goes on: {error}")),
                    State::Replaced => self
                        .log
                        .warn("another process has registered the same id; give each its own with --id"),
                    _ => {}
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            ended = self.run_sidecar(guard.id()), if self.run.sidecar => match ended {
                Ok(()) | Err(Failure::Command(_)) => Failure::Other("Envoy has ended, so the program was stopped".into()),
                Err(failure) => failure,
            },
            never = following => never,
        }
    }

    async fn register(&self) -> Result<(), Error> {
        let run = self.run;
        // Any answer shows an agent, also an error.
        let status = self.client.members.server_status().await;
        let host = self.client.host();
        status
            .map(drop)
            .or_else(|error| if host.is_some() || !error.is_transient() { Ok(()) } else { Err(error) })?;
        let hosts_address = self.client.host_address().and_then(|address| address.parse::<IpAddr>().ok());
        // In a container, the agent's host is another machine.
        let of_host =
            hosts_address.filter(|address| run.node.is_empty() && !own_address::is_missing(*address));
        let (mut registration, address) = match (&run.address, of_host.zip(host)) {
            (Some(address), _) => (Registration::new(&run.service, address, run.port), address.clone()),
            // Without an address of its own, the instance follows that of its host.
            (None, Some((address, host))) => {
                let own =
                    if run.port == 0 { format!("pid{}", std::process::id()) } else { run.port.to_string() };
                let id = format!("{}@{host}:{own}", run.service);
                (Registration::new(&run.service, "", run.port).id(&id), address.to_string())
            }
            (None, None) => {
                let address = self.own_address().await?.to_string();
                (Registration::new(&run.service, &address, run.port), address)
            }
        };
        if let Some(id) = &run.id {
            registration = registration.id(id);
        }
        if run.sidecar {
            let proxy = run.upstreams.iter().cloned().fold(Proxy::new(), Proxy::upstream_with);
            registration = registration.sidecar(proxy.metrics_port(run.metrics_port.unwrap_or_default()));
        }
        let serve = self.client.serve(run.labels.add_to(registration).node(&run.node));
        // The supervisor drains, because it also does so before a restart.
        let serve = serve.ttl(run.check.ttl).remove_after(run.check.deregister_after).drain(Duration::ZERO);
        let guard = serve.status(Status::Critical, STARTING).await?;
        if let State::Registered { node } = guard.state() {
            self.log.note(format_args!("registered {} on {node}, with the address {address}", guard.id()));
            self.node.send_replace(Some(node));
        }
        self.registered.get_or_init(|| (guard, address));
        self.send_report();
        Ok(())
    }

    /// Address from which this machine reaches the cluster. It is a loopback address only if the whole cluster has those.
    async fn own_address(&self) -> Result<IpAddr, Error> {
        let mut found = first_remote(self.client.servers()).await;
        if found.is_none() {
            let members = self.client.stale().members.list().await?;
            found =
                first_remote(members.into_iter().flat_map(|it| [it.peer_address, it.grpc_address]).collect())
                    .await;
        }
        match found {
            Some(server) => own_address::find(Some(server)),
            None => LOOPBACK.parse().ok(),
        }
        .ok_or_else(|| Error::Config("this machine's address is unknown: give it with --address".into()))
    }

    /// Host that the check calls. `None` until the instance is registered.
    pub(super) fn checked_host(&self) -> Option<String> {
        let (_, address) = self.registered.get()?;
        let is_lost = self.run.address.is_none() && address.parse().is_ok_and(own_address::is_missing);
        Some(match own_address::find(None).filter(|_| is_lost && self.client.host().is_some()) {
            _ if self.run.sidecar => LOOPBACK.to_owned(),
            // The agent has moved the instance to the host's new address.
            Some(new) => new.to_string(),
            None => address.clone(),
        })
    }

    async fn run_sidecar(&self, id: &str) -> Result<(), Failure> {
        let (sidecar, proxy) = loop {
            let mut sidecar =
                Sidecar::of(&self.node.borrow().clone().unwrap_or_default(), id, self.run.envoy());
            match sidecar.register(&self.client).await {
                Ok(proxy) => break (sidecar, proxy),
                // An agent may not have passed the instance on yet.
                Err(Failure::Client(Error::Refused(refusal))) if refusal.code == "unknown_instance" => {}
                Err(Failure::Client(error)) if error.is_transient() => {}
                Err(failure) => return Err(failure),
            }
            sleep(RETRY_AFTER).await;
        };
        let streams = &mut Streams {
            out: &mut io::sink(),
            err: &mut { self.log },
            input: &mut io::empty(),
            terminal: false,
            width: None,
            known: None,
            progress: &ProgressDrawTarget::hidden,
        };
        let stops = stream::once(self.sidecar_stop.notified()).chain(stream::pending()).boxed();
        self.has_sidecar.store(true, Ordering::Relaxed);
        let ended = sidecar.run_until(stops, proxy, &self.run.connection, &self.client, streams).await;
        self.has_sidecar.store(false, Ordering::Relaxed);
        ended
    }

    /// Begins the drain of the sidecar. Returns false if none runs.
    pub(super) fn drain_sidecar(&self) -> bool {
        self.sidecar_stop.notify_one();
        self.has_sidecar.load(Ordering::Relaxed)
    }

    pub(super) fn set_status(&self, status: Status, output: &str) {
        self.report.send_modify(|report| (report.status, report.output) = (status, output.to_owned()));
        self.send_report();
    }

    /// Shows the values that the program runs on, and its progress with newer ones.
    pub(super) fn set_values(&self, applied: &Values, change: Option<ValueChange>) {
        let applied = self.run.has_values().then(|| applied.index());
        self.report.send_modify(|report| (report.applied, report.change) = (applied, change));
        self.send_report();
    }

    fn send_report(&self) {
        let (Some((guard, _)), report) = (self.registered.get(), self.report.borrow()) else { return };
        guard.set_status(report.status, &report.output);
        if let Some(applied) = report.applied {
            let change = report.change.map(|change| change.to_string());
            guard.set_meta([
                (ValueChange::APPLIED_META, Some(applied.0.to_string())),
                (ValueChange::META, change),
            ]);
        }
    }

    /// Reads the instances of the service.
    pub(super) async fn peers(&self) -> Result<Vec<Peer>, Error> {
        let endpoints = self.client.within(ANSWER_WITHIN).catalog.instances(&self.run.service).await?;
        Ok(endpoints.into_iter().map(Peer::from).collect())
    }

    /// Says once that the list lacks the instance, although the cluster takes its reports.
    pub(super) fn warn_if_hidden(&self, peers: &[Peer]) {
        let is_reported =
            self.registered.get().is_some_and(|(guard, _)| matches!(guard.state(), State::Registered { .. }));
        if is_reported
            && !peers.iter().any(|peer| self.is_own(peer))
            && !self.was_hidden.swap(true, Ordering::Relaxed)
        {
            self.log
                .warn(format_args!("waiting until the service's list shows this instance: {HIDDEN_PEERS}"));
        }
    }

    pub(super) fn is_own(&self, peer: &Peer) -> bool {
        self.instance().is_some_and(|own| own.id == peer.id && own.node.eq_ignore_ascii_case(&peer.node))
    }

    /// Instance, once it is registered.
    pub(super) fn instance(&self) -> Option<ListedInstance> {
        let (id, node) = (self.registered.get()?.0.id().to_owned(), self.node.borrow().clone()?);
        Some(ListedInstance { node, id, drain_time: self.run.drain_time })
    }

    /// Deregisters the instance.
    pub(super) async fn leave(&mut self) {
        if let Some((guard, _)) = self.registered.take()
            && !matches!(timeout(ANSWER_WITHIN, guard.stop()).await, Ok(Ok(())))
        {
            self.log.warn("no server has confirmed the deregistration; the instance expires after --ttl");
        }
    }
}

/// First of these addresses that isn't on the loopback interface.
async fn first_remote(addresses: Vec<String>) -> Option<IpAddr> {
    for address in addresses {
        let mut found = lookup_host(address).await.into_iter().flatten().map(|socket| socket.ip());
        if let Some(remote) = found.find(|ip| !ip.is_loopback() && !ip.is_unspecified()) {
            return Some(remote);
        }
    }
    None
}
