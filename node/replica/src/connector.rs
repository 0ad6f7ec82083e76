//! Additions to the dialer of [`spine_net`]: one HTTP/1 exchange, and a client's certificate from files.

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::{SignatureScheme, client::ResolvesClientCert, sign::CertifiedKey};
use spine_net::{Stream, certified_key};

use crate::{
    limits::PROBE_HEAD_BYTES_MAX,
    tls::{PemFile, TlsError},
};

/// Sends one request, and passes the response to `read`. The connection ends when that returns.
///
/// # Errors
/// The head of the response didn't arrive, is malformed, or is larger than [`PROBE_HEAD_BYTES_MAX`].
pub async fn exchange<F: Future>(
    stream: Box<dyn Stream>,
    request: Request<Full<Bytes>>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> Result<F::Output, hyper::Error> {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(PROBE_HEAD_BYTES_MAX);
    let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    let answer = async {
        let response = sender.send_request(request).await?;
        Ok(read(response).await)
    };
    tokio::pin!(answer, connection);
    // The connection transfers the response, so both are polled here, without a separate task.
    tokio::select! {
        biased;
        answer = &mut answer => return answer,
        // The connection may end when the response has already arrived.
        _ = &mut connection => {}
    }
    answer.await
}

/// Certificate of a client. The files are read for each handshake, so a renewed certificate needs no restart.
///
/// # Errors
/// The files are unusable now.
pub fn identity_in(certificate: PemFile, key: PemFile) -> Result<Arc<dyn ResolvesClientCert>, TlsError> {
    let last = Mutex::new(identity(&certificate, &key)?);
    Ok(Arc::new(IdentityFiles { certificate, key, last }))
}

#[derive(Debug)]
struct IdentityFiles {
    certificate: PemFile,
    key: PemFile,
    /// Last usable content. While the files are replaced, they may not belong together.
    last: Mutex<Arc<CertifiedKey>>,
}

impl ResolvesClientCert for IdentityFiles {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let mut last = self.last.lock();
        if let Ok(identity) = identity(&self.certificate, &self.key) {
            *last = identity;
        }
        Some(last.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn identity(certificate: &PemFile, key: &PemFile) -> Result<Arc<CertifiedKey>, TlsError> {
    let identity = certified_key(certificate.certificates()?, key.private_key()?);
    identity.map(Arc::new).map_err(|source| TlsError::Unusable {
        certificate: certificate.clone(),
        key: key.clone(),
        source: source.into(),
    })
}
