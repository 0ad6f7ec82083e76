//! The client's connection to one port of one server.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use http::{HeaderMap, Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioIo;
use prost::Message;
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use spine_replica::world::net::Stream;
use tokio_rustls::TlsConnector;

use crate::{
    cluster::{Cluster, Role, Security},
    meter::uncounted,
    requests::Api,
};

pub(crate) struct Connection {
    sender: Sender,
    grant: Option<String>,
}

enum Sender {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

/// Runs the tasks of the client's HTTP/2.
#[derive(Clone)]
struct UncountedTasks;

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for UncountedTasks {
    fn execute(&self, task: F) {
        tokio::spawn(uncounted(task));
    }
}

impl Connection {
    pub(crate) async fn open(cluster: &Cluster, role: Role, api: Api) -> Self {
        let socket = turmoil::net::TcpStream::connect((cluster.server(role), api.port())).await.unwrap();
        let (stream, grant): (Box<dyn Stream>, _) = match cluster.security {
            Security::Open => (Box::new(socket), None),
            Security::Secure => {
                let stream = tls(cluster, api).connect("localhost".try_into().unwrap(), socket).await;
                (Box::new(stream.unwrap()), Some(cluster.grant()))
            }
        };
        let sender = if api == Api::Consul {
            let (sender, driver) = http1::handshake(TokioIo::new(stream)).await.unwrap();
            tokio::spawn(uncounted(driver));
            Sender::Http1(sender)
        } else {
            let (sender, driver) = http2::handshake(UncountedTasks, TokioIo::new(stream)).await.unwrap();
            tokio::spawn(uncounted(driver));
            Sender::Http2(sender)
        };
        Self { sender, grant }
    }

    /// Makes a request of HTTP/1.1 that must succeed.
    pub(crate) async fn http(&mut self, method: Method, path: &str, body: String) {
        let head = Request::builder().method(method).uri(path).header(header::HOST, "localhost");
        self.send(head, body.into()).await;
    }

    /// Makes a gRPC call that must succeed.
    pub(crate) async fn grpc(&mut self, path: &str, message: impl Message) {
        let mut body = vec![0];
        body.put_u32(message.encoded_len().try_into().unwrap());
        message.encode(&mut body).unwrap();
        let head = Request::post(format!("http://localhost{path}"))
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers");
        let status = self.send(head, body.into()).await;
        assert_eq!(status["grpc-status"], "0", "{path}: {status:?}");
    }

    /// Returns the trailers of the response, or else its headers.
    async fn send(&mut self, mut head: http::request::Builder, body: Bytes) -> HeaderMap {
        if let Some(grant) = &self.grant {
            head = head.header(header::AUTHORIZATION, format!("Bearer {grant}"));
        }
        let request = head.body(Full::new(body)).unwrap();
        let response = match &mut self.sender {
            Sender::Http1(sender) => sender.send_request(request).await,
            Sender::Http2(sender) => sender.send_request(request).await,
        };
        let (head, body) = response.unwrap().into_parts();
        let body = body.collect().await.unwrap();
        let trailers = body.trailers().cloned();
        assert_eq!(head.status, StatusCode::OK, "{:?}", body.to_bytes());
        trailers.unwrap_or(head.headers)
    }
}

fn tls(cluster: &Cluster, api: Api) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(cluster.certificates.ca()).unwrap()).unwrap();
    let mut config = ClientConfig::builder_with_provider(Arc::new(spine_net::crypto_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![if api == Api::Consul { "http/1.1" } else { "h2" }.into()];
    Arc::new(config).into()
}
