//! Gets the code of a login from the person's browser: at a port of this machine, or pasted.

#![expect(clippy::disallowed_methods, reason = "this is the user's machine, not a node")]

use std::{collections::BTreeMap, io, process::Stdio, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use spine_client::{Client, proto as v1};
use spine_identity::InvitationSecret;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use crate::{Streams, exit::Failure};

/// Address to which the provider sends the browser back. Consul's command has the same.
pub(crate) const CALLBACK: &str = "http://localhost:8550/oidc/callback";
const PORT: &str = "127.0.0.1:8550";
/// Time after which a server refuses to finish a login.
const PATIENCE: Duration = Duration::from_mins(10);
/// Time for a call in which a server asks the provider, up to three times.
const CALL_TIME: Duration = Duration::from_mins(1);
/// Longest request of a browser, and longest code, in bytes.
const LINE_BYTES_MAX: u64 = 16 << 10;

pub(super) struct Options {
    pub(super) method: String,
    /// True if the browser runs on this machine.
    pub(super) opens: bool,
    pub(super) explain: bool,
}

type Parameters = BTreeMap<String, String>;

pub(super) async fn log_in(
    client: &Client,
    options: Options,
    streams: &mut Streams<'_>,
) -> Result<v1::FinishLoginResponse, Failure> {
    let Options { method, opens, explain } = options;
    let client = client.within(CALL_TIME);
    let busy = |error| {
        Failure::Other(format!("can't listen on {PORT}: {error}; end the other login, or use --no-browser"))
    };
    let listener = if opens { Some(TcpListener::bind(PORT).await.map_err(busy)?) } else { None };
    let client_nonce = hex::encode(InvitationSecret::random().expose());
    let redirect_uri = if opens { CALLBACK } else { "" }.to_owned();
    let request = v1::BeginLoginRequest { method, redirect_uri, client_nonce: client_nonce.clone() };
    let v1::BeginLoginResponse { url, state } = client.governance.begin_login(request).await?;
    writeln!(streams.err, "Log in at this address:\n\n{url}\n")?;
    let (code, issuer) = match listener {
        Some(listener) => {
            open(&url);
            let late = |_| {
                Failure::Other(
                    "no browser has come back; if it runs on another machine, use --no-browser".into(),
                )
            };
            let mut found = timeout(PATIENCE, callback(&listener, &state)).await.map_err(late)??;
            if let Some(error) = found.get("error") {
                let description = found.get("error_description").map_or_default(|text| format!(": {text}"));
                return Err(Failure::GuardFailed(format!("the provider says {error}{description}")));
            }
            (found.remove("code").unwrap_or_default(), found.remove("iss").unwrap_or_default())
        }
        None => (pasted_code(streams)?, String::new()),
    };
    Ok(client
        .governance
        .finish_login(v1::FinishLoginRequest { state, code, issuer, client_nonce, explain })
        .await?)
}

/// Starts the user's browser. The address is printed, so a failure needs no message.
fn open(url: &str) {
    let default = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
    let program = std::env::var_os("BROWSER").filter(|it| !it.is_empty()).unwrap_or_else(|| default.into());
    // A server names the address, and the program would open any kind.
    if url.starts_with("https://") || url.starts_with("http://") {
        let _ = std::process::Command::new(program)
            .arg(url)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
    }
}

/// Waits for the request with this `state`. Browsers also open connections that they never use.
async fn callback(listener: &TcpListener, state: &str) -> io::Result<Parameters> {
    let mut requests = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => requests.push(answer(accepted?.0, state)),
            // A pattern that doesn't match would leave the other requests unread until the next connection.
            Some(answered) = requests.next() => {
                if let Some(found) = answered {
                    return Ok(found);
                }
            }
        }
    }
}

async fn answer(mut stream: TcpStream, state: &str) -> Option<Parameters> {
    let mut head = Vec::new();
    while !head.windows(4).any(|end| end == b"\r\n\r\n") {
        let room = 4 * LINE_BYTES_MAX - head.len() as u64;
        (&mut stream).take(room).read_buf(&mut head).await.ok().filter(|read| *read > 0)?;
    }
    let first = String::from_utf8_lossy(&head);
    let query = first.split(' ').nth(1)?.split_once('?').map_or("", |(_, query)| query);
    let found: Parameters = url::form_urlencoded::parse(query.as_bytes()).into_owned().collect();
    let found = Some(found).filter(|found| found.get("state").is_some_and(|it| it == state));
    let (status, text) = if found.is_some() {
        ("200 OK", "Go back to your terminal.")
    } else {
        ("404 Not Found", "No login waits for this.")
    };
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{text}",
        text.len()
    );
    let _ = stream.write_all(response.as_bytes()).await;
    found
}

fn pasted_code(streams: &mut Streams<'_>) -> Result<String, Failure> {
    write!(streams.err, "Paste the code that the page shows: ")?;
    streams.err.flush()?;
    let line = spine_file::read_line(&mut io::BufReader::new(&mut *streams.input), LINE_BYTES_MAX)?;
    let code =
        line.map(|line| String::from_utf8_lossy(&line).trim().to_owned()).filter(|code| !code.is_empty());
    code.ok_or_else(|| {
        Failure::Usage("there is no code; `spine login` needs a person, or --bearer-token-file".into())
    })
}
