//! Client of a tenant. It sends the [`requests`] of a table, and looks for markers in the responses.

mod requests;

use std::{fmt::Write as _, time::Duration};

use reqwest::{Method, StatusCode};
use spine_client::Topic;
use tokio::time::timeout;

pub(crate) use self::requests::{Names, TABLE, Thing};
use self::requests::{Request, Watched, creation, write_busy_key};
use super::{
    Failure, NodeClient, WatchMessage, WatchOptions,
    consul::{mode, send},
};
use crate::{
    endpoint::Endpoint,
    history::{Dialect, Effect, Response, Tenant},
};

/// Time limit for the write that a watch is to report, and again for the report.
const WATCHED_WITHIN: Duration = Duration::from_millis(300);

/// Request of the table in one dialect.
#[derive(Clone, Copy)]
pub(crate) struct Case {
    pub(crate) thing: Thing,
    pub(crate) effect: Effect,
    pub(crate) request: &'static Request,
    pub(crate) dialect: Dialect,
    pub(crate) names: Names,
}

/// Clients of all tenants for one server or agent.
#[derive(Clone, Debug)]
pub(crate) struct TenantClients {
    a: NodeClient,
    b: NodeClient,
    anonymous: NodeClient,
}

/// Response in any dialect.
struct Reply {
    /// False if it says that nothing was found or changed.
    done: bool,
    text: String,
}

impl TenantClients {
    pub(crate) fn new(endpoint: &Endpoint) -> Self {
        let of = |tenant| NodeClient::new(&endpoint.with_secret(&Names::own(tenant).fill("$token")));
        let mut anonymous =
            NodeClient::new(&Endpoint { access: endpoint.access.anonymous(), ..endpoint.clone() });
        // It would be refused a request session, and never send the write itself.
        anonymous.native = anonymous.native.without_sessions();
        Self { a: of(Tenant::A), b: of(Tenant::B), anonymous }
    }

    /// Returns the name of the server or agent.
    pub(crate) fn node(&self) -> &str {
        &self.a.node
    }

    fn of(&self, tenant: Tenant) -> &NodeClient {
        match tenant {
            Tenant::A => &self.a,
            Tenant::B => &self.b,
            Tenant::Anonymous => &self.anonymous,
        }
    }

    /// Creates things of a tenant, or puts them back.
    pub(crate) async fn create(&self, thing: Thing, tenant: Tenant) -> Result<(), Failure> {
        for request in creation(thing) {
            let Reply { done, text } =
                self.send(request, request.dialects()[0], Names::own(tenant), false).await?;
            if !done {
                return Err(Failure::Fail(text));
            }
        }
        Ok(())
    }

    pub(crate) async fn perform(&self, case: Case) -> Result<Response, Failure> {
        let Reply { done, text } =
            self.send(case.request, case.dialect, case.names, case.effect == Effect::Read).await?;
        let markers = [Tenant::A, Tenant::B].into_iter().filter(|tenant| tenant.is_shown_in(&text));
        Ok(Response::Marked { done, markers: markers.collect() })
    }

    async fn send(
        &self,
        request: &Request,
        dialect: Dialect,
        names: Names,
        is_read: bool,
    ) -> Result<Reply, Failure> {
        let client = self.of(names.sender);
        match request {
            Request::Common(_, _, call) => {
                let response = client.perform(dialect, &call(names)).await?;
                let is_negative = matches!(
                    response,
                    Response::Written { done: false, .. } | Response::Lives { alive: false }
                );
                Ok(Reply { done: !is_negative, text: format!("{response:?}") })
            }
            Request::Http(line, body) => {
                let (method, path) = line.split_once(' ').expect("a line has a method and a path");
                let mut path = names.fill(path);
                if is_read {
                    let separator = if path.contains('?') { '&' } else { '?' };
                    let _ = write!(path, "{separator}{}", mode(names.stale));
                }
                let method: Method = method.parse().expect("the table has valid methods");
                match send(client.consul.request(method, &path).body(names.fill(body))).await {
                    Ok((status, _, text)) => {
                        Ok(Reply { done: status != StatusCode::NOT_FOUND && text.trim() != "false", text })
                    }
                    // A transaction that was rolled back.
                    Err(Failure::Fail(text)) if text.starts_with("409 ") => Ok(Reply { done: false, text }),
                    Err(failure) => Err(failure),
                }
            }
            Request::Native(_, call) => {
                Ok(Reply { done: true, text: call(client.native.reader(names.stale).clone(), names).await? })
            }
            Request::Watch(watched) => Box::pin(self.watch(*watched, dialect, names)).await,
        }
    }

    /// Opens a stream, lets the owner write a key, and returns what the stream then sends.
    async fn watch(&self, watched: Watched, dialect: Dialect, names: Names) -> Result<Reply, Failure> {
        let (client, prefix) = (self.of(names.sender), names.fill("$owner/"));
        let call = write_busy_key(Names::own(names.owner));
        let write = || timeout(WATCHED_WITHIN, self.of(names.owner).perform(Dialect::Consul, &call));
        let mut text = String::new();
        if let (Dialect::Etcd, Some(etcd)) = (dialect, &client.etcd) {
            let mut stream = etcd.watch(&prefix, None, WatchOptions::default()).await?;
            let _ = write().await;
            match timeout(WATCHED_WITHIN, stream.next()).await {
                Ok(WatchMessage::Ended(error)) => return Err(Failure::Fail(error)),
                message => text = format!("{message:?}"),
            }
        } else {
            let topic = match watched {
                Watched::Prefix => Topic::prefix(prefix),
                Watched::Everything => Topic::Everything,
            };
            let mut stream = client.native.stale().watch.topics([topic]).start().await?;
            let _ = write().await;
            let read = async {
                while !names.owner.is_shown_in(&text) {
                    let batch = stream.next().await?;
                    let _ = write!(text, "{batch:?}");
                }
                Ok::<_, Failure>(())
            };
            timeout(WATCHED_WITHIN, read).await.unwrap_or(Ok(()))?;
        }
        Ok(Reply { done: true, text })
    }
}
