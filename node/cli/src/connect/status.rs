//! Status of the proxies. Each server knows only those that are connected to it, so all servers are asked.

use std::time::Duration;

use futures::future::join_all;
use serde::Serialize;
use spine_client::{Client, Error, proto};
use tokio::time::{Instant, sleep};

use crate::{
    Connection, Format, Streams,
    exit::Failure,
    outages,
    print::{self, Row},
};

/// Pause between two rounds of questions while a command waits for acknowledgements.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time in which a gateway takes a change, unless it rejects it.
const GATEWAY_WAIT: Duration = Duration::from_secs(3);
/// Time after which a server without an answer hangs. One that has ended refuses at once.
const HUNG_AFTER: Duration = Duration::from_secs(2);
/// Time without progress after which a proxy counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(5);

#[derive(Serialize)]
struct ProxyRow {
    id: String,
    kind: String,
    address: String,
    server: String,
    protocol: &'static str,
    acknowledged_index: u64,
    pending: Vec<String>,
    resources_sent: u64,
    last_rejection: String,
    warnings: Vec<String>,
}

impl ProxyRow {
    fn new(server: &str, proxy: proto::ProxyStatus) -> Self {
        Self {
            id: proxy.id,
            kind: proxy.kind,
            address: proxy.address,
            server: server.into(),
            protocol: if proxy.delta { "delta" } else { "sotw" },
            acknowledged_index: proxy.acknowledged_index,
            pending: proxy.pending,
            resources_sent: proxy.resources_sent,
            last_rejection: proxy.last_rejection,
            warnings: proxy.warnings,
        }
    }

    /// Its name without the port, which changes with each stream.
    fn lasting_name(&self) -> String {
        let host = self.address.rsplit_once(':').map_or(self.address.as_str(), |(host, _)| host);
        format!("{:?} at {host}", self.id)
    }

    /// The proxy as a message names it.
    fn name(&self) -> String {
        format!("{:?} at {}", self.id, self.address)
    }
}

impl Row for ProxyRow {
    const HEADER: &'static [&'static str] =
        &["PROXY", "KIND", "ADDRESS", "SERVER", "XDS", "ACKNOWLEDGED", "PENDING"];
    const OPTIONAL: &'static [&'static str] = &["XDS", "KIND", "SERVER"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.id.clone(),
            self.kind.clone(),
            self.address.clone(),
            self.server.clone(),
            self.protocol.into(),
            self.acknowledged_index.to_string(),
            self.pending.join(","),
        ]
    }
}

/// Answers of all servers.
#[derive(Default)]
pub(crate) struct Survey {
    proxies: Vec<ProxyRow>,
    /// Servers that didn't answer.
    silent: Vec<proto::Member>,
    /// True if one of them hangs. Its proxies then take long to notice it.
    pub(crate) has_hung_server: bool,
}

impl Survey {
    async fn take(connection: &Connection, client: &Client) -> Result<Self, Failure> {
        let mut members = client.stale().members.list().await?;
        if members.is_empty() {
            return Err(Failure::Other(
                "no server is listed; use a credential that may read their nodes".into(),
            ));
        }
        members.retain(|member| !member.grpc_address.is_empty());
        let is_alone = members.len() == 1;
        let lists = members.iter().map(|member| async move {
            // A single server may advertise an address that only its own machine reaches.
            if is_alone {
                return client.proxies.list().await;
            }
            connection.member(client, &member.name, &member.grpc_address).proxies().await
        });
        let (began, mut survey) = (Instant::now(), Self::default());
        let lists = join_all(lists).await;
        for (member, list) in members.into_iter().zip(lists) {
            match list {
                Ok(list) => {
                    survey.proxies.extend(list.into_iter().map(|proxy| ProxyRow::new(&member.name, proxy)));
                }
                Err(error @ Error::Refused(_)) => return Err(error.into()),
                Err(error @ Error::Config(_)) if client.needs_agent() => return Err(error.into()),
                Err(_) => survey.silent.push(member),
            }
        }
        survey.has_hung_server = !survey.silent.is_empty() && began.elapsed() >= HUNG_AFTER;
        survey.proxies.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(survey)
    }

    /// Proxies that may lack the newest certificates, as a message names them.
    fn not_up_to_date(&self) -> Vec<String> {
        let pending = self.proxies.iter().filter(|proxy| !proxy.pending.is_empty());
        let pending = pending.map(ProxyRow::name);
        let unknown = self.silent.iter().map(|server| format!("the proxies of server {}", server.name));
        pending.chain(unknown).collect()
    }

    pub(crate) fn proxy_count(&self) -> usize {
        self.proxies.len()
    }

    pub(crate) fn warn_of_silent(&self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        for proto::Member { name, grpc_address, .. } in &self.silent {
            writeln!(
                streams.err,
                "warning: server {name} at {grpc_address} doesn't answer, so its proxies are unknown"
            )?;
        }
        Ok(())
    }
}

/// Prints the proxies, and below them their rejections and warnings in full.
pub(super) async fn print(
    connection: &Connection,
    client: &Client,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let survey = Survey::take(connection, client).await?;
    print::rows(streams, format, &survey.proxies)?;
    if format == Format::Table {
        for ProxyRow { id, last_rejection, warnings, .. } in &survey.proxies {
            if !last_rejection.is_empty() {
                print::line(streams, &[format!("{id}: last rejected {last_rejection}")])?;
            }
            for warning in warnings {
                print::line(streams, &[format!("{id}: {warning}")])?;
            }
        }
    }
    // A sidecar whose credential has ended isn't connected, so it has no row.
    outages::note(client, streams, "").await;
    survey.warn_of_silent(streams)
}

/// Warning for the end of the old roots, if a connected proxy may still depend on one.
pub(crate) async fn retirement_warning(connection: &Connection, client: &Client) -> Option<String> {
    let behind = match Survey::take(connection, client).await {
        Ok(survey) => survey.not_up_to_date(),
        Err(_) => vec!["all proxies, because this command can't list them".to_owned()],
    };
    (!behind.is_empty()).then(|| {
        format!(
            "these may still need an old root for new connections: {}; see spine connect status",
            behind.join(", ")
        )
    })
}

/// Gives the running gateways of a name a moment to take the state at `index`. Returns what they haven't taken,
/// and true if one has rejected it.
pub(crate) async fn problems_of_gateway(
    connection: &Connection,
    client: &Client,
    name: &str,
    index: u64,
) -> (Vec<String>, bool) {
    let started = Instant::now();
    loop {
        let unknown = "it is unknown whether the gateways have taken this; see spine connect status";
        let Ok(Survey { mut proxies, silent, .. }) = Survey::take(connection, client).await else {
            return (vec![unknown.into()], false);
        };
        proxies.retain(|proxy| proxy.kind == "gateway" && proxy.id == name);
        if proxies.is_empty() && silent.is_empty() {
            return (vec![format!("no gateway with the name {name} is connected")], false);
        }
        let is_behind = |proxy: &ProxyRow| proxy.acknowledged_index < index;
        if !proxies.iter().any(is_behind) || started.elapsed() >= GATEWAY_WAIT {
            let problems = proxies.iter().flat_map(|proxy| {
                let behind =
                    is_behind(proxy).then(|| format!("it keeps its old rules. {}", proxy.last_rejection));
                let all = behind.into_iter().chain(proxy.warnings.iter().cloned());
                all.map(|problem| format!("the gateway at {}: {}", proxy.address, problem.trim_end()))
            });
            return (
                problems.chain((!silent.is_empty()).then(|| unknown.into())).collect(),
                proxies.iter().any(|it| is_behind(it) && !it.last_rejection.is_empty()),
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Names of the proxies that have something pending, and make no progress with it.
pub(crate) async fn stuck_proxies(connection: &Connection, client: &Client) -> Result<Vec<String>, Failure> {
    let pending = async || -> Result<Vec<_>, Failure> {
        let proxies = Survey::take(connection, client).await?.proxies.into_iter();
        Ok(proxies
            .filter(|it| !it.pending.is_empty())
            .map(|it| (it.lasting_name(), it.acknowledged_index))
            .collect())
    };
    let (mut stuck, started) = (pending().await?, Instant::now());
    while !stuck.is_empty() && started.elapsed() < STUCK_AFTER {
        sleep(POLL_INTERVAL).await;
        let now = pending().await?;
        stuck.retain(|proxy| now.contains(proxy));
    }
    Ok(stuck.into_iter().map(|(name, _)| name).collect())
}

/// Waits until each connected proxy has acknowledged the state at `index`, and returns the last answers. It
/// doesn't wait for the `stuck` ones, or for a silent server that the leader has marked as failed.
///
/// # Errors
/// Names those that are missing after `within`.
pub(crate) async fn await_acknowledged(
    connection: &Connection,
    client: &Client,
    index: u64,
    within: Duration,
    stuck: &[String],
) -> Result<Survey, Failure> {
    let started = Instant::now();
    loop {
        let survey = Survey::take(connection, client).await.map_err(|failure| match failure {
            Failure::Client(Error::Config(reason)) => {
                Failure::Other(format!("the change is stored, but can't be waited for: {reason}"))
            }
            other => other,
        })?;
        let behind = survey.proxies.iter().filter(|proxy| proxy.acknowledged_index < index);
        let behind = behind.filter(|proxy| !stuck.contains(&proxy.lasting_name())).map(ProxyRow::name);
        let unknown = survey.silent.iter().filter(|server| !server.failed);
        let missing: Vec<_> =
            behind.chain(unknown.map(|server| format!("the proxies of server {}", server.name))).collect();
        if missing.is_empty() {
            return Ok(survey);
        }
        if started.elapsed() >= within {
            return Err(Failure::Other(format!(
                "the change is stored, but after {within:?} it is not acknowledged by {}; see spine connect status",
                missing.join(", ")
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxies_with_pending_resources_and_those_of_silent_servers_are_not_up_to_date() {
        let proxy = |id: &str, pending: Vec<String>| {
            let status =
                proto::ProxyStatus { id: id.into(), address: "h:1".into(), pending, ..Default::default() };
            ProxyRow::new("n1", status)
        };
        let survey = Survey {
            proxies: vec![proxy("api", Vec::new()), proxy("web", vec!["secrets".into()])],
            silent: vec![proto::Member { name: "n2".into(), ..Default::default() }],
            has_hung_server: false,
        };
        assert_eq!(survey.not_up_to_date(), ["\"web\" at h:1", "the proxies of server n2"]);
    }
}
