//! Programs on a host. They register, die, recover, go into maintenance and are replaced.

use std::{fs, io, net::Ipv4Addr, path::PathBuf, time::Duration};

use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::{task::JoinSet, time::sleep};

use super::{
    client::{Clients, SERVICES, id_of, send},
    fleet::{Machine, PROGRAM_SECRET},
};
use crate::{
    checker::hosts::{CHECK_TTL, PROBE_INTERVAL},
    client::Failure,
    governance::ROOT_SECRET,
    history::{CheckKind, HostAction, InstanceState, Observation, Offer, Response, Workload},
    net::Host,
    workload::Instance,
};

const HEARTBEAT_EVERY: Duration = Duration::from_millis(1_500);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Pause between two changes on a host, in milliseconds.
const CHANGE_PAUSE: std::ops::Range<u64> = 4_000..12_000;

/// Instance of a service on a host. Dropping it ends its process, but doesn't deregister it.
pub(super) struct Program {
    pub(super) offer: Offer,
    clients: Clients,
    agent: Machine,
    address: Ipv4Addr,
    /// Its definition file, unless it registers by the API.
    file: Option<PathBuf>,
    /// Target of its probe.
    listener: Instance,
    heartbeats: JoinSet<()>,
    is_alive: bool,
    is_in_maintenance: bool,
}

/// Runs the programs of a host for ever: one with each kind of check, and a probed one from a file.
pub(super) async fn run(clients: Clients, agent: Machine, files: PathBuf, mut rng: StdRng) -> io::Result<()> {
    let kinds = [
        (CheckKind::Probe, true),
        (CheckKind::Probe, false),
        (CheckKind::Ttl, rng.random_bool(0.3)),
        (CheckKind::None, rng.random_bool(0.5)),
    ];
    let start = async |(check, from_file): (CheckKind, bool)| {
        let mut program = Program::new(&clients, agent, check, from_file.then(|| files.clone())).await?;
        while !program.register(PROGRAM_SECRET).await {
            sleep(RETRY_PAUSE).await;
        }
        io::Result::Ok(program)
    };
    let mut programs = Vec::new();
    for kind in kinds {
        programs.push(start(kind).await?);
    }
    // Chance alone leaves one run in twenty without a dead instance at its first fault.
    if matches!(agent, Machine::Agent(number) if number % 3 == 0) {
        programs[1].die_or_recover(&mut rng);
    }
    loop {
        // The first change comes at once, so that the first fault meets instances in every state.
        let place = rng.random_range(0..programs.len());
        let program = &mut programs[place];
        match rng.random_range(0..3) {
            _ if clients.have_changes_ended() => {}
            0 if program.offer.check != CheckKind::None => program.die_or_recover(&mut rng),
            0 | 1 => program.toggle_maintenance().await,
            _ => {
                program.deregister().await;
                *program = start(kinds[place]).await?;
            }
        }
        sleep(Duration::from_millis(rng.random_range(CHANGE_PAUSE))).await;
    }
}

impl Program {
    /// Starts a program. With a directory, a file there will define it.
    pub(super) async fn new(
        clients: &Clients,
        agent: Machine,
        check: CheckKind,
        files: Option<PathBuf>,
    ) -> io::Result<Self> {
        let address = clients.new_address();
        let (id, service) = (id_of(address), SERVICES[usize::from(address.octets()[3]) % SERVICES.len()]);
        let file = files.map(|files| files.join(format!("{id}.json")));
        let (service, host, from_file) = (service.to_owned(), agent.name(), file.is_some());
        Ok(Self {
            offer: Offer { id, service, host, check, from_file, may_be_lost: false },
            clients: clients.clone(),
            agent,
            address,
            file,
            listener: Instance::start(Host::Clients.address().into()).await?,
            heartbeats: JoinSet::new(),
            is_alive: true,
            is_in_maintenance: false,
        })
    }

    /// Tries once to register with a token. Returns whether that was accepted.
    pub(super) async fn register(&mut self, secret: &str) -> bool {
        let mut definition = self.definition();
        let request = async {
            let Some(file) = &self.file else {
                let request = self.clients.request(Method::PUT, self.agent, "agent/service/register", secret);
                return send(request.json(&definition)).await;
            };
            definition["token"] = secret.into();
            // An agent that starts must not find half of a file.
            let draft = file.parent().unwrap_or(file).with_extension("draft");
            let written = fs::write(&draft, json!({ "service": definition }).to_string());
            self.reload(written.and_then(|()| fs::rename(draft, file))).await
        };
        let is_accepted =
            self.clients.change(self.agent, HostAction::Register(self.offer.clone()), request).await;
        if is_accepted {
            self.send_heartbeats();
        }
        is_accepted
    }

    fn definition(&self) -> Value {
        let Offer { id, service, check, .. } = &self.offer;
        let mut definition = json!({ "id": id, "name": service, "address": self.address, "port": 80 });
        let (interval, ttl) = (format!("{PROBE_INTERVAL:?}"), format!("{CHECK_TTL:?}"));
        let url = format!("http://{}/health", self.listener.address());
        match check {
            CheckKind::Probe => {
                definition["check"] = json!({ "http": url, "interval": interval, "timeout": interval });
            }
            CheckKind::Ttl => definition["check"] = json!({ "ttl": ttl }),
            CheckKind::None => {}
        }
        definition
    }

    async fn deregister(&self) {
        let (id, path) = (&self.offer.id, format!("agent/service/deregister/{}", self.offer.id));
        let request = async || match &self.file {
            Some(file) => self.reload(if file.exists() { fs::remove_file(file) } else { Ok(()) }).await,
            None => match send(self.clients.request(Method::PUT, self.agent, &path, PROGRAM_SECRET)).await {
                // An earlier attempt has removed it.
                Err(Failure::Fail(error)) if error.starts_with("404") => {
                    Ok(Response::Accepted { deferred: true })
                }
                result => result,
            },
        };
        while !self.clients.change(self.agent, HostAction::Deregister(id.clone()), request()).await {
            sleep(RETRY_PAUSE).await;
        }
        self.clients.read_own_change(self.agent, &self.offer.service).await;
    }

    /// Reloads after a change of a file. If that fails, the agent may still read the file later.
    async fn reload(&self, changed: io::Result<()>) -> Result<Response, Failure> {
        changed.map_err(|error| Failure::Unknown(error.to_string()))?;
        let reloaded = send(self.clients.request(Method::PUT, self.agent, "agent/reload", ROOT_SECRET)).await;
        reloaded.map_err(|failure| Failure::Unknown(failure.into_text()))
    }

    async fn toggle_maintenance(&mut self) {
        self.is_in_maintenance = !self.is_in_maintenance;
        let (id, on) = (self.offer.id.clone(), self.is_in_maintenance);
        let path = format!("agent/service/maintenance/{id}?enable={on}");
        let action = HostAction::Maintenance { id, on };
        let request = || send(self.clients.request(Method::PUT, self.agent, &path, PROGRAM_SECRET));
        while !self.clients.change(self.agent, action.clone(), request()).await {
            sleep(RETRY_PAUSE).await;
        }
        self.clients.read_own_change(self.agent, &self.offer.service).await;
    }

    fn die_or_recover(&mut self, rng: &mut StdRng) {
        const DEATHS: [InstanceState; 3] =
            [InstanceState::Failing, InstanceState::Hung, InstanceState::Stopped];
        self.is_alive = !self.is_alive;
        let death = *DEATHS.choose(rng).expect("there are three");
        let state = if self.is_alive { InstanceState::Up } else { death };
        self.clients.recorder.saw(
            Workload::Hosts,
            "",
            Observation::Instance { id: self.offer.id.clone(), state },
        );
        self.listener.set(state);
        self.send_heartbeats();
    }

    /// Starts or ends the heartbeats of a TTL check. One that hangs delays no other.
    fn send_heartbeats(&mut self) {
        self.heartbeats.abort_all();
        if self.offer.check != CheckKind::Ttl || !self.is_alive {
            return;
        }
        let (clients, agent) = (self.clients.clone(), self.agent);
        let path = format!("agent/check/pass/service:{}", self.offer.id);
        self.heartbeats.spawn(async move {
            let mut requests = JoinSet::new();
            loop {
                requests.spawn(send(clients.request(Method::PUT, agent, &path, PROGRAM_SECRET)));
                sleep(HEARTBEAT_EVERY).await;
            }
        });
    }
}
