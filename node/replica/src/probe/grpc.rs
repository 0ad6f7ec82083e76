//! gRPC probe: calls the target's standard health service.

use http::Uri;
use hyper_util::rt::TokioIo;
use spine_core::{GrpcProbe, Status};
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use super::{ProbeOptions, ProbeResult, net::NetProber};
use crate::{limits::PROBE_ANSWER_BYTES_MAX, world::net::host_and_port};
use spine_net::DialError;

#[derive(Debug, thiserror::Error)]
enum GrpcProbeError {
    #[error("not HOST:PORT")]
    Address,
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
    #[error("{}: {}", .0.code(), .0.message())]
    Answer(#[from] tonic::Status),
}

pub(super) async fn run(prober: &NetProber, probe: &GrpcProbe, options: &ProbeOptions) -> ProbeResult {
    let title = format!("gRPC check {}", probe.address);
    match ask(prober, probe, options).await {
        Ok(ServingStatus::Serving) => ProbeResult::new(Status::Passing, format!("{title}: success")),
        Ok(other) => ProbeResult::critical(format!("{title}: {}", other.as_str_name())),
        Err(error) => {
            let dial = if let GrpcProbeError::Dial(error) = &error { Some(error) } else { None };
            ProbeResult::failed(format!("{title}: {error}"), dial)
        }
    }
}

async fn ask(
    prober: &NetProber,
    probe: &GrpcProbe,
    options: &ProbeOptions,
) -> Result<ServingStatus, GrpcProbeError> {
    let channel = connect(prober, probe, options).await?;
    let mut client = HealthClient::new(channel).max_decoding_message_size(PROBE_ANSWER_BYTES_MAX);
    let request = HealthCheckRequest { service: probe.service.to_string() };
    Ok(client.check(request).await?.into_inner().status())
}

async fn connect(
    prober: &NetProber,
    probe: &GrpcProbe,
    options: &ProbeOptions,
) -> Result<Channel, GrpcProbeError> {
    let address = &probe.address;
    let (host, port) = host_and_port(address).ok_or(GrpcProbeError::Address)?;
    let scheme = if probe.tls { "https" } else { "http" };
    let origin: Uri = format!("{scheme}://{address}").parse().map_err(|_| GrpcProbeError::Address)?;
    let mut stream = prober.dial(host, port).await?;
    if probe.tls {
        let handshake = options.handshake(host, b"h2");
        stream = prober.tls.handshake(stream, handshake).await?;
    }
    // The connector is called only once. There is a single stream, and the probe ends with it.
    let mut stream = Some(TokioIo::new(stream));
    let connector = tower::service_fn(move |_: Uri| {
        let stream = stream.take().ok_or_else(|| std::io::Error::other("the connection was lost"));
        async { stream }
    });
    let endpoint = Endpoint::from(Uri::from_static("http://target")).origin(origin);
    Ok(endpoint.connect_with_connector(connector).await?)
}
