//! Fields `Kind`, `Proxy` and `Connect` of a service, in requests.

use std::sync::Arc;

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use spine_core::{
    ServiceDetails,
    mesh::{PROXY_KIND, Proxy, SIDECAR_SUFFIX, Upstream},
};
use spine_model::config_entry::{Check, settings::UpstreamSettings};

use super::{
    body::{ServiceBody, says_nothing},
    error::Failure,
    unsupported,
};

#[derive(Default, Deserialize)]
#[serde(default)]
struct ProxyBody {
    destinationservicename: Arc<str>,
    destinationserviceid: Arc<str>,
    localserviceaddress: Arc<str>,
    localserviceport: u16,
    localservicesocketpath: String,
    mode: String,
    config: Map<String, Value>,
    /// List, or one object, which is what a single block in HCL becomes.
    upstreams: Value,
    expose: Value,
    envoyextensions: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct UpstreamBody {
    destinationtype: String,
    destinationname: Arc<str>,
    destinationport: Arc<str>,
    destinationpeer: String,
    datacenter: Arc<str>,
    localbindaddress: Arc<str>,
    localbindport: u16,
    localbindsocketpath: String,
    config: Map<String, Value>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ConnectBody {
    native: bool,
    sidecarservice: Value,
}

/// Kind of a service as it is stored.
pub(crate) fn kind(kind: &str) -> Result<&'static str, Failure> {
    match kind {
        "" | "typical" => Ok(""),
        PROXY_KIND => Ok(PROXY_KIND),
        other => Err(unsupported::error(format!("services of kind {other:?}"))),
    }
}

/// Decodes `Proxy` and `Connect`. A sidecar must have been taken out before.
pub(crate) fn decode(body: &ServiceBody, details: &mut ServiceDetails) -> Result<(), Failure> {
    let connect: ConnectBody = read("Connect", body.connect.as_ref())?;
    if !says_nothing(&connect.sidecarservice) {
        return Err(Failure::bad_request(
            "Connect.SidecarService is only for services at /v1/agent/service/register",
        ));
    }
    let is_proxy = kind(&body.kind)? == PROXY_KIND;
    if is_proxy && connect.native {
        return Err(Failure::bad_request("A proxy can't be Connect.Native"));
    }
    details.is_mesh_native = connect.native;
    if is_proxy || body.proxy.as_ref().is_some_and(|proxy| !says_nothing(proxy)) {
        details.proxy = Some(proxy(read("Proxy", body.proxy.as_ref())?)?.into());
    }
    Ok(())
}

/// Sidecar within the registration of its instance.
pub(crate) struct SidecarBody {
    /// Sidecar as a service of its own.
    pub(crate) service: ServiceBody,
    /// True if the client set none of its fields.
    pub(crate) is_empty: bool,
}

/// Takes `Connect.SidecarService` out of a service.
pub(crate) fn take_sidecar(body: &mut ServiceBody) -> Result<Option<SidecarBody>, Failure> {
    let sidecar = body.connect.as_mut().and_then(|connect| connect.get_mut("sidecarservice"));
    let Some(sidecar) =
        sidecar.map(Value::take).filter(|sidecar| sidecar.is_object() || !says_nothing(sidecar))
    else {
        return Ok(None);
    };
    let mut service: ServiceBody = read("Connect.SidecarService", Some(&sidecar))?;
    service.kind = PROXY_KIND.into();
    if service.id.is_empty() {
        let id = if body.id.is_empty() { &body.name } else { &body.id };
        service.id = format!("{id}{SIDECAR_SUFFIX}");
    }
    if service.name.is_empty() {
        service.name = format!("{}{SIDECAR_SUFFIX}", body.name);
    }
    Ok(Some(SidecarBody { service, is_empty: says_nothing(&sidecar) }))
}

/// Reads a structure. An empty value of any type counts as a missing one.
fn read<T: Default + DeserializeOwned>(name: &str, value: Option<&Value>) -> Result<T, Failure> {
    match value.filter(|value| !says_nothing(value)) {
        None => Ok(T::default()),
        Some(value @ Value::Object(_)) => serde_path_to_error::deserialize(value)
            .map_err(|error| Failure::Decode(format!("{name}.{error}"))),
        Some(_) => Err(Failure::Decode(format!("{name}: it must be an object"))),
    }
}

fn proxy(body: ProxyBody) -> Result<Proxy, Failure> {
    refuse([
        (!matches!(&*body.mode, "" | "direct"), "transparent proxies"),
        (!body.localservicesocketpath.is_empty(), "proxies for Unix sockets"),
        (!says_nothing(&body.expose), "Proxy.Expose"),
        (!says_nothing(&body.envoyextensions), "Proxy.EnvoyExtensions"),
    ])?;
    let upstreams = match &body.upstreams {
        Value::Null => &[],
        Value::Array(list) => list.as_slice(),
        one => std::slice::from_ref(one),
    };
    let upstreams = upstreams.iter().map(|value| upstream(read("Proxy.Upstreams", Some(value))?));
    let metrics = body.config.get("envoy_prometheus_bind_addr");
    let metrics_port = metrics.and_then(|address| address.as_str()?.rsplit_once(':')?.1.parse().ok());
    let mut proxy = Proxy::default();
    proxy.upstreams = upstreams.collect::<Result<_, _>>()?;
    proxy.metrics_port = metrics_port.unwrap_or(0);
    proxy.destination = body.destinationservicename;
    proxy.destination_id = body.destinationserviceid;
    proxy.local_address = body.localserviceaddress;
    proxy.local_port = body.localserviceport;
    proxy.config = config_text(body.config);
    Ok(proxy)
}

fn upstream(body: UpstreamBody) -> Result<Upstream, Failure> {
    refuse([
        (!matches!(&*body.destinationtype, "" | "service"), "upstreams that aren't services"),
        (!body.destinationpeer.is_empty(), "upstreams at peers"),
        (!body.localbindsocketpath.is_empty(), "upstreams on Unix sockets"),
    ])?;
    let settings = UpstreamSettings::parse(body.config.clone()).map_err(|error| error.to_string());
    if let Err(problem) = settings.and_then(|settings| settings.check()) {
        return Err(Failure::bad_request(format!(
            "Config of upstream {:?}: {problem}",
            body.destinationname
        )));
    }
    let mut upstream = Upstream::default();
    upstream.service = body.destinationname;
    upstream.port_name = body.destinationport;
    upstream.datacenter = body.datacenter;
    upstream.bind_address = body.localbindaddress;
    upstream.bind_port = body.localbindport;
    upstream.config = config_text(body.config);
    Ok(upstream)
}

/// Refuses the first of these features that is used.
fn refuse<const N: usize>(features: [(bool, &str); N]) -> Result<(), Failure> {
    let used = features.into_iter().find(|(is_used, _)| *is_used);
    used.map_or(Ok(()), |(_, what)| Err(unsupported::error(what)))
}

fn config_text(config: Map<String, Value>) -> Arc<str> {
    if config.is_empty() { Arc::default() } else { Value::Object(config).to_string().into() }
}
