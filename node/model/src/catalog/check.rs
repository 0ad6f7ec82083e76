//! Checks that a server or a host agent runs, or expects reports for.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::Value;
use spine_core::{
    CheckDefinition, CheckDetails, CheckId, CheckKind, GrpcProbe, HttpProbe, InstanceId, NodeName, Pace,
    Service, Status, TcpProbe, Thresholds, Ttl, limits::OUTPUT_BYTES_MAX,
};

use super::{InvalidDefinition, optional, refuse};
use crate::{Ignored, NoEffect, duration::GoDuration, says_nothing};

/// Shortest interval of a probe. Shorter ones are raised to it.
const INTERVAL_MIN: Ttl = Ttl::seconds(1);
/// Default timeout of a probe.
const TIMEOUT_DEFAULT: Ttl = Ttl::seconds(10);

/// Check definition with its details.
pub type DetailedCheck = (CheckDefinition, CheckDetails);

body! {
    /// Check of `agent/check/register`, of a file, or within a service.
    ///
    /// A new field needs its line here, in [`CheckBody::convert`] and in [`CheckBody::of`]. A field that
    /// doesn't survive the way through both is reported as having no effect.
    #[allow(clippy::struct_excessive_bools, reason = "Consul's fields")]
    pub struct CheckBody {
        "ID" id: String,
        "CheckID" check_id: String,
        "Name" name: String,
        "Notes" notes: String,
        "Status" status: String,
        "ServiceID" service_id: String,
        "TTL" ttl: GoDuration,
        "HTTP" http: String,
        "TCP" tcp: String,
        "GRPC" grpc: String,
        "UDP" udp: String,
        "H2PING" h2ping: String,
        "OSService" os_service: String,
        "DockerContainerID" docker_container_id: String,
        "Shell" shell: String,
        "AliasNode" alias_node: String,
        "AliasService" alias_service: String,
        "Args" args: Vec<String>,
        "ScriptArgs" script_args: Vec<String>,
        "Script" script: String,
        "Interval" interval: GoDuration,
        "Timeout" timeout: GoDuration,
        "Method" method: String,
        "Header" header: BTreeMap<Arc<str>, Vec<Arc<str>>>,
        "Body" body: String,
        "TLSServerName" tls_server_name: String,
        "TLSSkipVerify" tls_skip_verify: bool,
        "DisableRedirects" disable_redirects: bool,
        "TCPUseTLS" tcp_use_tls: bool,
        "GRPCUseTLS" grpc_use_tls: bool,
        "H2PingUseTLS" h2ping_use_tls: NoEffect,
        "DeregisterCriticalServiceAfter" deregister_critical_service_after: GoDuration,
        "SuccessBeforePassing" success_before_passing: u32,
        "FailuresBeforeWarning" failures_before_warning: u32,
        "FailuresBeforeCritical" failures_before_critical: u32,
        "OutputMaxSize" output_max_size: Value,
        "Token" token: NoEffect,
        "ProxyHTTP" proxy_http: NoEffect,
        "ProxyGRPC" proxy_grpc: NoEffect,
    }
}

impl CheckBody {
    /// True if it defines nothing. Clients without a check send such a one.
    pub fn is_empty(&self) -> bool {
        *self == Self { output_max_size: self.output_max_size.clone(), ..Self::default() }
    }

    /// Id of the check, which is its name unless it has one.
    pub fn own_id(&self) -> &str {
        [&self.check_id, &self.id].into_iter().find(|id| !id.is_empty()).unwrap_or(&self.name)
    }

    /// Gives the check of a service what it has left to the service. A check without an id gets `service:ID`,
    /// with its `number` from 1 if the service has several.
    pub fn complete(&mut self, service: &Service, number: Option<usize>, ignored: &mut Ignored) {
        if self.check_id.is_empty() && self.id.is_empty() {
            self.id = match number {
                Some(number) => format!("service:{}:{number}", service.id),
                None => format!("service:{}", service.id),
            };
        }
        if self.name.is_empty() {
            self.name = format!("Service '{}' check", service.name);
        }
        if !self.service_id.is_empty() && self.service_id != service.id.as_str() {
            ignored.add("ServiceID");
        }
        self.service_id = service.id.to_string();
    }

    /// Converts the check.
    pub fn convert(&self, ignored: &mut Ignored) -> Result<DetailedCheck, InvalidDefinition> {
        if self.name.is_empty() {
            return Err(InvalidDefinition::Inconsistent("Missing check name"));
        }
        let kind = self.kind()?;
        let mut details = CheckDetails::default();
        match kind {
            CheckKind::Http(_) => details.follow_redirects = !self.disable_redirects,
            CheckKind::Tcp(_) | CheckKind::Grpc(_) => {
                details.tls_skip_verify = self.tls_skip_verify;
                details.tls_server_name = self.tls_server_name.as_str().into();
            }
            CheckKind::Ttl(_) => {}
            // This is an alias check: clients define no other of this kind.
            CheckKind::External => {
                details.alias_service = optional(&self.alias_service, InstanceId::parse)?;
                details.alias_node = optional(&self.alias_node, NodeName::parse)?;
                details.monitor_kind = "alias".into();
            }
        }
        if self.failures_before_warning > self.failures_before_critical {
            return Err(InvalidDefinition::Inconsistent(
                "Invalid check: FailuresBeforeWarning can't be higher than FailuresBeforeCritical",
            ));
        }
        let definition = CheckDefinition {
            id: CheckId::parse(self.own_id())?,
            name: self.name.as_str().into(),
            notes: self.notes.as_str().into(),
            service: optional(&self.service_id, InstanceId::parse)?,
            status: status(&self.status)?,
            output: "".into(),
            kind,
            deregister_after: self.deregister_critical_service_after.ttl(),
            thresholds: Thresholds {
                success_before_passing: self.success_before_passing,
                failures_before_warning: self.failures_before_warning,
                failures_before_critical: self.failures_before_critical,
            },
        };
        let is_met = |name: &str| match name {
            "ID" => self.id == self.own_id(),
            "OutputMaxSize" => {
                says_nothing(&self.output_max_size) || self.output_max_size == OUTPUT_BYTES_MAX
            }
            _ => false,
        };
        for name in self.lost_in(&Self::of(&definition, &details)).filter(|name| !is_met(name)) {
            ignored.add(name);
        }
        Ok((definition, details))
    }

    /// Check whose conversion gives this definition, if there is one.
    pub fn of(definition: &CheckDefinition, details: &CheckDetails) -> Self {
        Self {
            check_id: definition.id.to_string(),
            name: definition.name.to_string(),
            notes: definition.notes.to_string(),
            status: definition.status.map_or("", Status::as_str).to_owned(),
            service_id: definition.service.as_ref().map_or("", InstanceId::as_str).to_owned(),
            alias_service: details.alias_service.as_ref().map_or("", InstanceId::as_str).to_owned(),
            alias_node: details.alias_node.as_ref().map_or("", NodeName::as_str).to_owned(),
            ..Self::of_behaviour(definition, details)
        }
    }

    /// The part of [`of`](Self::of) that says how the check is run, without its names and its status.
    pub(crate) fn of_behaviour(definition: &CheckDefinition, details: &CheckDetails) -> Self {
        let common = Self {
            deregister_critical_service_after: definition.deregister_after.map_or_default(Into::into),
            success_before_passing: definition.thresholds.success_before_passing,
            failures_before_warning: definition.thresholds.failures_before_warning,
            failures_before_critical: definition.thresholds.failures_before_critical,
            ..Self::default()
        };
        let with_tls = |body| Self {
            tls_skip_verify: details.tls_skip_verify,
            tls_server_name: details.tls_server_name.to_string(),
            ..body
        };
        let (body, pace) = match &definition.kind {
            CheckKind::External => return common,
            CheckKind::Ttl(ttl) => return Self { ttl: (*ttl).into(), ..common },
            CheckKind::Http(probe) => {
                let body = Self {
                    http: probe.url.to_string(),
                    method: probe.method.to_string(),
                    header: probe.header.clone(),
                    body: probe.body.to_string(),
                    tls_skip_verify: probe.tls_skip_verify,
                    tls_server_name: probe.tls_server_name.to_string(),
                    disable_redirects: probe.disable_redirects,
                    ..common
                };
                (body, probe.pace)
            }
            CheckKind::Tcp(probe) => (
                with_tls(Self { tcp: probe.address.to_string(), tcp_use_tls: probe.tls, ..common }),
                probe.pace,
            ),
            CheckKind::Grpc(GrpcProbe { address, service, tls, pace }) => {
                let grpc =
                    if service.is_empty() { address.to_string() } else { format!("{address}/{service}") };
                (with_tls(Self { grpc, grpc_use_tls: *tls, ..common }), *pace)
            }
        };
        Self { interval: pace.interval.into(), timeout: pace.timeout.into(), ..body }
    }

    /// Determines the kind. A check must have exactly one.
    fn kind(&self) -> Result<CheckKind, InvalidDefinition> {
        if !self.script.is_empty() || !self.args.is_empty() || !self.script_args.is_empty() {
            return Err(InvalidDefinition::Inconsistent("Scripts are disabled on this agent"));
        }
        refuse([
            (!self.udp.is_empty(), "UDP checks"),
            (!self.h2ping.is_empty(), "H2PING checks"),
            (!self.os_service.is_empty(), "OSService checks"),
            (!self.docker_container_id.is_empty(), "Docker checks"),
        ])?;
        if !self.alias_node.is_empty() || !self.alias_service.is_empty() {
            return Ok(CheckKind::External);
        }
        let probes = [&self.http, &self.tcp, &self.grpc].into_iter().filter(|target| !target.is_empty());
        let problem = match (probes.count(), self.ttl.ttl(), self.interval.ttl()) {
            (0, Some(ttl), None) => return Ok(CheckKind::Ttl(ttl)),
            (1, None, Some(interval)) => {
                let timeout = self.timeout.ttl().unwrap_or(TIMEOUT_DEFAULT);
                return Ok(self.probe(Pace { interval: interval.max(INTERVAL_MIN), timeout }));
            }
            (_, Some(_), Some(_)) => "Invalid check: Interval and TTL cannot both be specified",
            (0, None, _) => "Invalid check: TTL must be > 0 for TTL checks",
            (1, _, None) => {
                "Invalid check: Interval must be > 0 for Script, HTTP, H2PING, TCP, UDP or OSService checks"
            }
            (_, _, _) => "Invalid check: only one of HTTP, TCP and GRPC can be specified",
        };
        Err(InvalidDefinition::Inconsistent(problem))
    }

    fn probe(&self, pace: Pace) -> CheckKind {
        if !self.http.is_empty() {
            CheckKind::Http(HttpProbe {
                url: self.http.as_str().into(),
                method: self.method.as_str().into(),
                header: self.header.clone(),
                body: self.body.as_str().into(),
                tls_skip_verify: self.tls_skip_verify,
                tls_server_name: self.tls_server_name.as_str().into(),
                disable_redirects: self.disable_redirects,
                pace,
            })
        } else if !self.tcp.is_empty() {
            CheckKind::Tcp(TcpProbe { address: self.tcp.as_str().into(), tls: self.tcp_use_tls, pace })
        } else {
            // `HOST:PORT/SERVICE`: without a service, the health of the whole server is queried.
            let (address, service) = self.grpc.split_once('/').unwrap_or((&self.grpc, ""));
            let (address, service) = (address.into(), service.into());
            CheckKind::Grpc(GrpcProbe { address, service, tls: self.grpc_use_tls, pace })
        }
    }
}

/// Parses a status. `None` if it is empty, which selects the initial status of a check.
pub(super) fn status(word: &str) -> Result<Option<Status>, InvalidDefinition> {
    match word {
        "" => Ok(None),
        word => Status::parse(word).map(Some).ok_or_else(|| InvalidDefinition::Status(word.to_owned())),
    }
}
