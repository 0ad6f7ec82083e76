//! Consul's API of a server that has had no leader since its start.
//!
//! Such a server has no state that it could trust, so it can check no credential. It only says what needs no
//! right: its own name, addresses and release, and that it knows no leader and no other server.

use std::sync::Arc;

use axum::{extract::Request, response::Response};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use spine_core::{MemberView, access::Mode};
use spine_registry::{
    fair::{Client, Turns},
    memory::Budget,
    registry::Error,
};

use super::{listeners::Listeners, server};
use crate::{HOST, call::HandlerResult, params::Params, reply::Reply, routes::check_realm};

/// Server that isn't ready yet, as its settings describe it.
#[derive(Clone, Debug)]
pub struct StartingServer {
    /// Name, addresses and release. The ids aren't known yet.
    pub own: MemberView,
    /// Name of the datacenter.
    pub datacenter: Arc<str>,
    /// Ports for DNS and gRPC.
    pub listeners: Listeners,
    /// Mode that it is configured with.
    pub mode: Mode,
}

impl StartingServer {
    /// Answers a request below `/v1/`. Most get Consul's error for a missing leader, so that clients retry.
    pub fn answer(&self, request: &Request) -> Response {
        let reply = self.reply(request).unwrap_or_else(|failure| failure.reply());
        reply.into_response(&Turns::new(1, 0), &Client::Local)
    }

    fn reply(&self, request: &Request) -> HandlerResult {
        // The agent of a host asks another server after this error.
        if request.method() != Method::GET || request.headers().contains_key(HOST) {
            return Err(Error::NoLeader.into());
        }
        let params = Params::parse(request.uri().query().unwrap_or_default());
        let value = match request.uri().path() {
            "/v1/status/leader" => json!(""),
            "/v1/status/peers" => json!([]),
            "/v1/agent/members" => {
                json!(server::listed(std::slice::from_ref(&self.own), &self.datacenter, &params)?)
            }
            // In the mode `all` it needs a right. A part of it won't do: Nomad reads it only once.
            "/v1/agent/self" if self.mode != Mode::All => self.description(),
            _ => return Err(Error::NoLeader.into()),
        };
        check_realm(&self.datacenter, &params)?;
        // None of these responses is long.
        Ok(Reply::json(StatusCode::OK, &value, params.is_pretty(), &Budget::unlimited()))
    }

    fn description(&self) -> Value {
        let member = &self.own.member;
        let mut wire = server::description(&member.name, Some(&self.own), &self.datacenter, &member.version);
        wire["Stats"] = json!({
            "agent": { "ready": "false" },
            "consul": { "server": "true", "leader": "false", "leader_addr": "", "known_servers": "1" },
        });
        wire["Meta"] = json!({});
        self.listeners.add_to(wire)
    }
}
