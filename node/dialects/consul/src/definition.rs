//! Conversion of a client's services and checks to those of the core.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use spine_core::{
    CheckDefinition, CheckDetails, CheckId, CheckKind, GrpcProbe, HttpProbe, InstanceId, Locality, NodeName,
    Pace, Service, ServiceAddress, ServiceDetails, ServiceName, ServicePort, Status, TcpProbe, Thresholds,
    Ttl, Weights,
};

use super::{
    body::{CheckBody, LocalityBody, ServiceBody},
    error::Failure,
    proxy, unsupported,
};

/// Check definition with the details that exist since feature level 3.
pub(crate) type DetailedCheck = (CheckDefinition, CheckDetails);

/// Service from an agent's route, with its checks.
pub(crate) struct RegisteredService {
    pub(crate) service: Service,
    pub(crate) details: ServiceDetails,
    pub(crate) checks: Vec<DetailedCheck>,
}

/// Converts the body of `agent/service/register`. A sidecar must have been taken out before.
pub(crate) fn registered(mut body: ServiceBody) -> Result<RegisteredService, Failure> {
    // An empty `Check` counts as none, because clients without a check send one.
    let check = body.check.take().filter(|check| *check != CheckBody::default());
    let checks = check.into_iter().chain(std::mem::take(&mut body.checks)).collect();
    let details = service_details(&body)?;
    let mut service = service(body)?;
    // The port of a sidecar may still have to be assigned.
    if details.proxy.is_none() || service.port != 0 {
        tag_address(&mut service);
    }
    let checks = service_checks(&service, checks)?;
    Ok(RegisteredService { service, details, checks })
}

/// Converts a service.
pub(crate) fn service(body: ServiceBody) -> Result<Service, Failure> {
    let id = if body.id.is_empty() { &body.name } else { &body.id };
    Ok(Service {
        id: InstanceId::parse(id)?,
        name: ServiceName::parse(&body.name)?,
        kind: proxy::kind(&body.kind)?.into(),
        tags: body.tags.into_iter().map(Arc::from).collect(),
        address: body.address.into(),
        tagged_addresses: body
            .taggedaddresses
            .into_iter()
            .map(|(name, at)| (name.into(), ServiceAddress { address: at.address.into(), port: at.port }))
            .collect(),
        port: body.port,
        socket_path: body.socketpath.into(),
        meta: text_map(body.meta),
        weights: body.weights.map_or_else(Weights::default, |weights| Weights {
            passing: weights.passing.unwrap_or(1),
            warning: weights.warning.unwrap_or(1),
        }),
        enable_tag_override: body.enabletagoverride,
    })
}

/// Adds an instance's address as a tagged address for its IP version, like Consul agents.
pub(crate) fn tag_address(service: &mut Service) {
    let tags = match service.address.parse() {
        Ok(IpAddr::V4(_)) => ["lan_ipv4", "wan_ipv4"],
        Ok(IpAddr::V6(_)) => ["lan_ipv6", "wan_ipv6"],
        Err(_) => return,
    };
    for tag in tags {
        let tagged = service.tagged_addresses.entry(tag.into());
        tagged.or_insert_with(|| ServiceAddress { address: service.address.clone(), port: service.port });
    }
}

/// Returns true if an address includes a port, such as `10.0.0.1:80`.
pub(crate) fn has_port(address: &str) -> bool {
    let is_port = |port: &str| port.parse::<u16>().is_ok();
    match address.rsplit_once(':') {
        Some((host, port)) => (!host.contains(':') || host.ends_with(']')) && is_port(port),
        None => false,
    }
}

/// Details of a service that are not part of the core's `Service`.
pub(crate) fn service_details(body: &ServiceBody) -> Result<ServiceDetails, Failure> {
    let port = |port: &super::body::PortBody| ServicePort {
        name: port.name.as_str().into(),
        port: port.port,
        is_default: port.default,
    };
    let mut details = ServiceDetails::default();
    details.ports = body.ports.iter().map(port).collect();
    details.locality = locality(&body.locality);
    proxy::decode(body, &mut details)?;
    Ok(details)
}

pub(crate) fn locality(body: &LocalityBody) -> Locality {
    Locality { region: body.region.as_str().into(), zone: body.zone.as_str().into() }
}

/// Parses a status. `None` if it is empty, which selects the initial status of a check.
pub(crate) fn status(word: &str) -> Result<Option<Status>, Failure> {
    match word {
        "" => Ok(None),
        word => Status::parse(word).map(Some).ok_or_else(|| Failure::InvalidStatus(word.to_owned())),
    }
}

/// Converts a map whose keys are chosen by the client.
pub(crate) fn text_map(map: BTreeMap<String, String>) -> BTreeMap<Arc<str>, Arc<str>> {
    map.into_iter().map(|(key, value)| (key.into(), value.into())).collect()
}

/// Converts the checks that are registered with a service. A check without an ID gets `service:ID`, with a
/// number if there are several.
pub(crate) fn service_checks(
    service: &Service,
    bodies: Vec<CheckBody>,
) -> Result<Vec<DetailedCheck>, Failure> {
    let several = bodies.len() > 1;
    let numbered = bodies.into_iter().enumerate().map(|(n, mut body)| {
        if body.checkid.is_empty() && body.id.is_empty() {
            body.id = format!("service:{}", service.id);
            if several {
                body.id = format!("{}:{}", body.id, n + 1);
            }
        }
        if body.name.is_empty() {
            body.name = format!("Service '{}' check", service.name);
        }
        body.serviceid = service.id.to_string();
        check(body)
    });
    numbered.collect()
}

/// Converts a check.
pub(crate) fn check(body: CheckBody) -> Result<DetailedCheck, Failure> {
    let kind = kind(&body)?;
    let mut details = CheckDetails::default();
    match kind {
        CheckKind::Http(_) => details.follow_redirects = !body.disableredirects,
        CheckKind::Tcp(_) | CheckKind::Grpc(_) => {
            details.tls_skip_verify = body.tlsskipverify;
            details.tls_server_name = body.tlsservername.as_str().into();
        }
        CheckKind::Ttl(_) => {}
        // This is an alias check: clients define no other of this kind.
        CheckKind::External => {
            let named = |name: &str| (!name.is_empty()).then_some(name.to_owned());
            details.alias_service = named(&body.aliasservice).map(|id| InstanceId::parse(&id)).transpose()?;
            details.alias_node = named(&body.aliasnode).map(|name| NodeName::parse(&name)).transpose()?;
            details.monitor_kind = "alias".into();
        }
    }
    if body.failuresbeforewarning > body.failuresbeforecritical {
        return Err(Failure::InvalidCheck(
            "FailuresBeforeWarning can't be higher than FailuresBeforeCritical",
        ));
    }
    let id = [&body.checkid, &body.id, &body.name].into_iter().find(|id| !id.is_empty());
    let definition = CheckDefinition {
        id: CheckId::parse(id.map_or("", String::as_str))?,
        name: body.name.into(),
        notes: body.notes.into(),
        service: if body.serviceid.is_empty() { None } else { Some(InstanceId::parse(&body.serviceid)?) },
        status: status(&body.status)?,
        output: "".into(),
        kind,
        deregister_after: body.deregistercriticalserviceafter.ttl(),
        thresholds: Thresholds {
            success_before_passing: body.successbeforepassing,
            failures_before_warning: body.failuresbeforewarning,
            failures_before_critical: body.failuresbeforecritical,
        },
    };
    Ok((definition, details))
}

/// Shortest interval of a probe. Shorter ones are raised to it.
const INTERVAL_MIN: Ttl = Ttl::seconds(1);
/// Default timeout of a probe.
const TIMEOUT_DEFAULT: Ttl = Ttl::seconds(10);

/// Determines the kind of a check. A check must have exactly one.
fn kind(body: &CheckBody) -> Result<CheckKind, Failure> {
    if !body.script.is_empty() || !body.args.is_empty() || !body.scriptargs.is_empty() {
        return Err(Failure::ScriptsDisabled);
    }
    for (given, what) in [
        (&body.udp, "UDP checks"),
        (&body.h2ping, "H2PING checks"),
        (&body.osservice, "OSService checks"),
        (&body.dockercontainerid, "Docker checks"),
    ] {
        if !given.is_empty() {
            return Err(unsupported::error(what));
        }
    }
    if !body.aliasnode.is_empty() || !body.aliasservice.is_empty() {
        return Ok(CheckKind::External);
    }
    let probes = [&body.http, &body.tcp, &body.grpc].into_iter().filter(|target| !target.is_empty()).count();
    match (probes, body.ttl.ttl(), body.interval.ttl()) {
        (_, Some(_), Some(_)) => Err(Failure::InvalidCheck("Interval and TTL cannot both be specified")),
        (0, Some(ttl), None) => Ok(CheckKind::Ttl(ttl)),
        (0, None, _) => Err(Failure::InvalidCheck("TTL must be > 0 for TTL checks")),
        (1, None, Some(interval)) => {
            let timeout = body.timeout.ttl().unwrap_or(TIMEOUT_DEFAULT);
            Ok(probe(body, Pace { interval: interval.max(INTERVAL_MIN), timeout }))
        }
        (1, _, None) => Err(Failure::InvalidCheck(
            "Interval must be > 0 for Script, HTTP, H2PING, TCP, UDP or OSService checks",
        )),
        (_, _, _) => Err(Failure::InvalidCheck("only one of HTTP, TCP and GRPC can be specified")),
    }
}

fn probe(body: &CheckBody, pace: Pace) -> CheckKind {
    if !body.http.is_empty() {
        let header = body.header.iter().map(|(name, lines)| {
            (Arc::from(name.as_str()), lines.iter().map(|line| Arc::from(line.as_str())).collect())
        });
        CheckKind::Http(HttpProbe {
            url: body.http.as_str().into(),
            method: body.method.as_str().into(),
            header: header.collect(),
            body: body.body.as_str().into(),
            tls_skip_verify: body.tlsskipverify,
            tls_server_name: body.tlsservername.as_str().into(),
            disable_redirects: body.disableredirects,
            pace,
        })
    } else if !body.tcp.is_empty() {
        CheckKind::Tcp(TcpProbe { address: body.tcp.as_str().into(), tls: body.tcpusetls, pace })
    } else {
        // `HOST:PORT/SERVICE`: without a service, the health of the whole server is queried.
        let (address, service) = body.grpc.split_once('/').unwrap_or((&body.grpc, ""));
        CheckKind::Grpc(GrpcProbe {
            address: address.into(),
            service: service.into(),
            tls: body.grpcusetls,
            pace,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::has_port;

    #[test]
    fn addresses_with_a_port_are_recognized() {
        for address in ["10.0.0.1:80", "web.example:80", "[fd00::1]:80"] {
            assert!(has_port(address), "{address}");
        }
        for host in ["", "10.0.0.1", "web.example", "fd00::1", "[fd00::1]", "::80"] {
            assert!(!has_port(host), "{host}");
        }
    }
}
