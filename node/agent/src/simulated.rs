//! Agent without ports and probes, of which a benchmark runs thousands in one process.
//!
//! Its connections, its tasks and its store are those of the real agent, and so is the code that answers its
//! programs. Its caller plays the programs and the probes.

use std::{error::Error, sync::Arc};

use bytes::Bytes;
use clap::{Args, Command, FromArgMatches};
use flate2::read::MultiGzDecoder;
use futures::future::try_join_all;
use http::{HeaderMap, Request, Uri, header::CONTENT_ENCODING};
use spine_consul::{HOST, host::ANSWERED_BY, instances::CopyRequest, offer::HostWrite};
use spine_core::{CheckId, Endpoint, Status};
use spine_file::limits::SAVED_FILE_BYTES_MAX;
use spine_replica::World;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    Options,
    boot::Boot,
    copy::{CopyRead, ListSource},
    host::{Host, RETRY_DELAY},
    kept::index_of,
    lease::{self, Presence},
    programs::{ProgramWrite, WriteError, WriteForm, Written},
    proxy::Proxy,
    read::Read,
    reports::{self, CheckResult},
    servers::{Answer, NoAnswer, Verdict, X_CONSUL_TOKEN},
    sync,
    tokens::{Token, TokenKind},
};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Running simulated agent. Everything ends when it is dropped.
pub struct SimulatedAgent {
    host: Arc<Host>,
    proxy: Proxy,
    tasks: JoinSet<()>,
}

/// Response to a blocking query. Its body is made only on demand, because that would take most of the CPU.
pub struct Watched(ListSource<Answer>);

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
        // The tasks would read the host's rows again after each registration, which only slows a large fleet's start.
        while sync::refresh(&host).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
        let mut agent = Self { proxy: Proxy::new(host.clone()), host, tasks };
        try_join_all(services.iter().map(|service| agent.register(service))).await?;
        crate::spawn_catalog_tasks(&agent.host, &mut agent.tasks);
        let mut catalog = agent.host.catalog.subscribe();
        catalog.wait_for(|rows| rows.as_ref().is_some_and(|it| it.instances.len() == services.len())).await?;
        Ok(agent)
    }

    /// Repeats a program's registration until it is accepted or refused.
    async fn register(&self, service: &str) -> Outcome {
        let body = Bytes::from(service.to_owned());
        loop {
            match self.host.write(self.program_write("/v1/agent/service/register", body.clone())?).await {
                Ok(Written::Accepted(_) | Written::Deferred) => return Ok(()),
                Err(WriteError::Own(refusal)) => return Err(refusal.into()),
                Err(WriteError::Refused(answer)) if !answer.verdict().is_transient() => {
                    return Err(answer.text().into());
                }
                Err(WriteError::Refused(_) | WriteError::NoAnswer(_)) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Takes a program's report that a TTL check passes. Returns true if the agent has answered it in place of
    /// a server.
    pub async fn pass(&self, check: &str) -> bool {
        let Ok(write) = self.program_write(&format!("/v1/agent/check/pass/{check}"), Bytes::new()) else {
            return false;
        };
        matches!(self.host.write(write).await, Ok(Written::Accepted(answer)) if answer.headers.contains_key(ANSWERED_BY))
    }

    /// Decodes a `PUT` of a program, which has the agent's token.
    fn program_write(&self, target: &str, body: Bytes) -> Outcome<ProgramWrite> {
        let (mut parts, ()) = Request::put(target).body(())?.into_parts();
        let token = self.host.tokens.of_agent()?;
        parts.headers.extend(token.as_ref().and_then(Token::header).map(|token| (X_CONSUL_TOKEN, token)));
        let write = HostWrite::decode(&parts.method, &parts.uri, &body, None)?.ok_or("it changes no host")?;
        Ok(ProgramWrite { write, token, request: self.proxy.request(&parts, body), form: WriteForm::Http })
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
        let send = || async {
            while !reports::can_report(&self.host) {
                sleep(RETRY_DELAY).await;
            }
            reports::send(&self.host, &row, &result).await
        };
        answered(&self.host, send).await.map(drop)
    }

    /// Waits like a program's blocking query for the instances of a service, in the copy or at a server. With an
    /// index of 0 it reads at once.
    ///
    /// # Errors
    /// The name is invalid, or a server refuses the query.
    pub async fn watch(&self, service: &str, seen: u64) -> Outcome<Watched> {
        let target: Uri = format!("/v1/health/service/{service}?index={seen}").parse()?;
        let token = self.host.tokens.get(TokenKind::Default);
        let mut headers = HeaderMap::from_iter([(HOST, self.host.name_header())]);
        headers.extend(token.as_ref().and_then(Token::header).map(|token| (X_CONSUL_TOKEN, token)));
        let read = Read::of(&target, &headers);
        let forward = |read: Read| {
            let request = read.request(headers.clone());
            async move { answered(&self.host, || self.host.send(&request)).await }
        };
        let found = match CopyRead::of(&self.host, &read, &headers, token) {
            Some(local) => local.find(forward).await,
            None => ListSource::AtServer(forward(read.clone()).await),
        };
        Ok(Watched(match found {
            ListSource::InCopy(snapshot) => ListSource::InCopy(snapshot),
            ListSource::AtServer(answer) => ListSource::AtServer(answer?),
        }))
    }
}

impl Watched {
    /// Index of the result.
    pub fn index(&self) -> u64 {
        match &self.0 {
            ListSource::InCopy(snapshot) => snapshot.index,
            ListSource::AtServer(answer) => index_of(&answer.headers).unwrap_or(0),
        }
    }

    /// True if no server was asked.
    pub fn is_from_copy(&self) -> bool {
        matches!(self.0, ListSource::InCopy(_))
    }

    /// The instances, if they are from the copy.
    pub fn endpoints(&self) -> Option<impl Iterator<Item = &Endpoint>> {
        match &self.0 {
            ListSource::InCopy(snapshot) => Some(snapshot.endpoints.iter().map(|endpoint| &**endpoint)),
            ListSource::AtServer(_) => None,
        }
    }

    /// Body as a program gets it.
    ///
    /// # Errors
    /// It can't be unpacked.
    pub fn text(self) -> Outcome<String> {
        match self.0 {
            ListSource::InCopy(snapshot) => {
                // The body is the same for each name and index.
                let request = CopyRequest::of("/v1/health/service/any?index=1", &HeaderMap::new());
                let mut body = Vec::new();
                request.ok_or("no request")?.write(&snapshot.endpoints, &snapshot.datacenter, &mut body)?;
                Ok(String::from_utf8(body)?)
            }
            ListSource::AtServer(answer) if !answer.headers.contains_key(CONTENT_ENCODING) => {
                Ok(answer.text())
            }
            ListSource::AtServer(answer) => {
                let text =
                    spine_file::read_text_from(MultiGzDecoder::new(&*answer.body), SAVED_FILE_BYTES_MAX)?;
                Ok(text.trim().to_owned())
            }
        }
    }
}

/// Repeats a request while no server answers or has a leader. A refusal is an error.
async fn answered<F: Future<Output = Result<Answer, NoAnswer>>>(
    host: &Host,
    send: impl Fn() -> F,
) -> Outcome<Answer> {
    let mut failures = 0;
    loop {
        match send().await {
            Ok(answer) if answer.status.is_success() => return Ok(answer),
            Ok(answer) if !answer.verdict().is_transient() => {
                return Err(format!("{}: {}", answer.status, answer.text()).into());
            }
            Ok(answer) if matches!(answer.verdict(), Verdict::Busy | Verdict::Full) => {
                failures += 1;
                sleep(host.servers.ask(|uplink, _| uplink.retry_delay(failures))).await;
            }
            Ok(_) | Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}
