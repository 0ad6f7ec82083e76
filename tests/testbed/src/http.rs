//! HTTP client for the requests of the harness itself. Each request blocks its thread and uses a new
//! connection, without any cache. So a response is never older than the call.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

/// HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// Status code.
    pub status: u16,
    /// Names, in lower case, and values of the headers.
    headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl Response {
    /// Returns whether the status is a success (2xx).
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Returns the value of a header, by its name in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| value.as_str())
    }

    /// Returns the body as text; empty if it isn't UTF-8.
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap_or_default()
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let end = bytes.windows(4).position(|four| four == b"\r\n\r\n")?;
        let head = std::str::from_utf8(&bytes[..end]).ok()?;
        let mut lines = head.split("\r\n");
        let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
        let headers = lines.filter_map(|line| line.split_once(": "));
        let response = Self {
            status,
            headers: headers.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned())).collect(),
            body: bytes[end + 4..].to_vec(),
        };
        // If a server dies during its response, there is no response.
        let is_whole =
            response.header("content-length").is_none_or(|length| length.parse() == Ok(response.body.len()));
        is_whole.then_some(response)
    }
}

/// Sends a GET request for `path`. No step of the exchange may take longer than `timeout`.
///
/// # Errors
/// There was no connection, no response in time, or no valid HTTP response.
pub fn get(server: SocketAddr, path: &str, timeout: Duration) -> io::Result<Response> {
    call(server, "GET", path, &[], timeout)
}

/// Sends `body` to `path` with a PUT request; otherwise like [`get`].
///
/// # Errors
/// The errors of [`get`]. The request may have taken effect nevertheless.
pub fn put(server: SocketAddr, path: &str, body: &[u8], timeout: Duration) -> io::Result<Response> {
    call(server, "PUT", path, body, timeout)
}

fn call(
    server: SocketAddr,
    method: &str,
    path: &str,
    body: &[u8],
    timeout: Duration,
) -> io::Result<Response> {
    Request { server, method, path, token: None, body }.send(connect(server, timeout)?)
}

/// Opens a connection on which no step may take longer than `timeout`.
///
/// # Errors
/// There was no connection in time.
pub fn connect(server: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&server, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// HTTP request, for a caller that brings the connection.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// Address of the server.
    pub server: SocketAddr,
    /// Method, such as `GET`.
    pub method: &'a str,
    /// Path with the query.
    pub path: &'a str,
    /// Credential of Consul's API.
    pub token: Option<&'a str>,
    /// The body.
    pub body: &'a [u8],
}

impl Request<'_> {
    /// Sends the request on a new connection.
    ///
    /// # Errors
    /// There was no response in time, or no valid HTTP response.
    pub fn send(self, mut stream: impl Read + Write) -> io::Result<Response> {
        let Self { server, method, path, token, body } = self;
        let token = token.map_or_default(|token| format!("X-Consul-Token: {token}\r\n"));
        // With HTTP 1.0 the server closes the connection at the end, and doesn't send the body in chunks.
        let length = body.len();
        let head =
            format!("{method} {path} HTTP/1.0\r\nHost: {server}\r\n{token}Content-Length: {length}\r\n\r\n");
        stream.write_all(&[head.as_bytes(), body].concat())?;
        let mut response = Vec::new();
        stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response)?;
        Response::parse(&response).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{server}{path}: the response is not complete HTTP"),
            )
        })
    }
}

/// Most bytes of a response that are read.
const RESPONSE_BYTES_MAX: u64 = 16 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::Response;

    #[test]
    fn reads_an_answer_or_sees_that_it_is_none() {
        let whole = b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\nDate: today\r\n\r\nhi";
        let response = Response::parse(whole).unwrap();
        assert_eq!((response.status, response.text()), (200, "hi"));
        assert_eq!(response.header("date"), Some("today"));
        assert_eq!(Response::parse(&whole[..whole.len() - 1]), None, "broken off");
        assert_eq!(Response::parse(b"SSH-2.0-OpenSSH\r\n\r\n"), None);
    }
}
