//! Agent without ports and probes, of which a benchmark runs thousands in one process.
//!
//! Its connections, its watchdog, its lease and its query for the host's rows are those of the real agent,
//! and so is the code that makes its other requests. Its caller plays the programs and the probes.

use std::{error::Error, sync::Arc};

use clap::{Args, Command, FromArgMatches};
use flate2::read::MultiGzDecoder;
use http::{HeaderMap, Uri, header::CONTENT_ENCODING};
use spine_consul::{HOST, offer::ServiceOffer};
use spine_core::{CheckId, Status};
use spine_file::limits::SAVED_FILE_BYTES_MAX;
use spine_replica::World;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    Options,
    boot::Boot,
    host::{Host, RETRY_DELAY},
    kept::index_of,
    lease::{self, Presence},
    read::Read,
    reports::{self, CheckResult},
    servers::{Answer, NoAnswer, X_CONSUL_TOKEN},
    sync,
    tokens::TokenKind,
};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Running simulated agent. Everything ends when it is dropped.
pub struct SimulatedAgent {
    host: Arc<Host>,
    _tasks: JoinSet<()>,
}

/// Response to a read, as it has arrived.
pub struct Response(Answer);

impl SimulatedAgent {
    /// Starts an agent with the options of `spine agent`, and registers services, given as the bodies of their
    /// registrations. Waits while no server accepts the host.
    ///
    /// # Errors
    /// An option is invalid, or a registration is refused.
    pub async fn start(options: &[&str], services: &[String], world: &World) -> Outcome<Self> {
        let command = Options::augment_args(Command::new("agent").no_binary_name(true));
        let settings = Options::from_arg_matches(&command.try_get_matches_from(options)?)?.resolve()?;
        let host = Arc::new(crate::open_host(&settings, world).await?);
        let mut tasks = JoinSet::new();
        tasks.spawn(host.servers.clone().watch());
        tasks.spawn(lease::run(host.clone(), settings.lease, Boot::read(&settings.data_dir)));
        host.presence.subscribe().wait_for(Presence::is_registered).await?;
        for service in services {
            let (service, checks) = ServiceOffer::decode(service.as_bytes())?;
            let request = service.registration(&checks);
            answered(|| host.call(request.clone().into())).await?;
        }
        tasks.spawn(sync::follow(host.clone()));
        host.catalog.subscribe().wait_for(Option::is_some).await?;
        Ok(Self { host, _tasks: tasks })
    }

    /// Reports the result of a probe.
    ///
    /// # Errors
    /// The host has no such check, or a server refuses the report.
    pub async fn report(&self, check: &str, status: Status, output: &str) -> Outcome {
        let row = self.host.known_catalog().checks.get(&CheckId::parse(check)?).cloned();
        let row = row.ok_or("the host has no such check")?;
        let result = CheckResult::new(status, output.into(), Instant::now());
        let result = result.of_probe(row.definition.kind.clone());
        answered(|| reports::send(&self.host, &row, &result)).await.map(drop)
    }

    /// Passes on a program's read.
    ///
    /// # Errors
    /// A server refuses it.
    pub async fn read(&self, target: &Uri) -> Outcome<Response> {
        let mut headers = HeaderMap::from_iter([(HOST, self.host.name_header())]);
        let token = self.host.tokens.get(TokenKind::Default).and_then(|token| token.header());
        headers.extend(token.map(|token| (X_CONSUL_TOKEN, token)));
        let request = Read::of(target, &headers).request(headers);
        answered(|| self.host.send(&request)).await.map(Response)
    }
}

impl Response {
    /// Index of the result.
    pub fn index(&self) -> u64 {
        index_of(&self.0.headers).unwrap_or(0)
    }

    /// Bytes of the body on the network.
    pub fn sent_bytes(&self) -> usize {
        self.0.body.len()
    }

    /// Body as a program gets it.
    ///
    /// # Errors
    /// It can't be unpacked.
    pub fn text(self) -> Outcome<String> {
        if !self.0.headers.contains_key(CONTENT_ENCODING) {
            return Ok(self.0.text());
        }
        Ok(spine_file::read_text_from(MultiGzDecoder::new(&*self.0.body), SAVED_FILE_BYTES_MAX)?
            .trim()
            .to_owned())
    }
}

/// Repeats a request while no server answers or has a leader. A refusal is an error.
async fn answered<F: Future<Output = Result<Answer, NoAnswer>>>(send: impl Fn() -> F) -> Outcome<Answer> {
    loop {
        match send().await {
            Ok(answer) if answer.status.is_success() => return Ok(answer),
            Ok(answer) if !answer.is_transient_failure() => {
                return Err(format!("{}: {}", answer.status, answer.text()).into());
            }
            Ok(_) | Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}
