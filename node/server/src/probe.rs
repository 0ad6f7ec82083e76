//! One request to a server's own HTTP port, for the probes of a container whose image has no other program.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, Uri, header::HOST};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use spine_net::{OsNet, dial_address};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a `GET` in plain text and without a credential.
///
/// # Errors
/// The text says why there was no response with status 200.
pub async fn get(url: &str) -> Result<(), String> {
    let url = url.parse::<Uri>().ok().filter(|url| url.scheme_str() == Some("http"));
    let (Some(server), Some(path)) =
        url.map(Uri::into_parts).map_or_default(|url| (url.authority, url.path_and_query))
    else {
        return Err("expected a URL such as http://127.0.0.1:8500/readyz".to_owned());
    };
    let status = async {
        let stream = dial_address(&OsNet, server.as_str()).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let request = Request::get(path.as_str()).header(HOST, server.as_str()).body(Empty::<Bytes>::new())?;
        Ok::<_, Box<dyn std::error::Error>>(sender.send_request(request).await?.status())
    };
    match tokio::time::timeout(TIMEOUT, status).await {
        Ok(Ok(StatusCode::OK)) => Ok(()),
        Ok(Ok(status)) => Err(format!("{server} answers {status}")),
        Ok(Err(error)) => Err(format!("{server}: {error}")),
        Err(_) => Err(format!("{server} doesn't answer within {TIMEOUT:?}")),
    }
}
