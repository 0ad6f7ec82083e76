//! Opens a connection to a host, at the first of its addresses that accepts it.

use std::{collections::VecDeque, io, net::SocketAddr, sync::Arc, time::Duration};

use futures::future::select_all;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::time::sleep;
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{Denied, Guard, Net, OpenFiles, Stream, explain_tls, host_and_port};

/// Time after which a name's next address is tried as well, as RFC 8305 advises. A dead machine sends no refusal.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// Attempts that wait at the same time. A further one ends the oldest, so that no name can take many open files. Its
/// address gets one more attempt.
const ATTEMPTS_MAX: usize = 3;

/// Error while connecting to a host.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The name can't be resolved.
    #[error("can't resolve {0:?}: {1}")]
    Unresolved(String, io::Error),
    /// The name has no address.
    #[error("{0:?} has no address")]
    NoAddress(String),
    /// The guard allows none of the addresses.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// No address accepts a connection. This one has refused it, or else failed last.
    #[error("{0}: {1}")]
    Connect(SocketAddr, io::Error),
    /// The TLS handshake failed.
    #[error("TLS: {}", explained(.0))]
    Tls(io::Error),
}

fn explained(error: &io::Error) -> String {
    explain_tls(error).map_or_else(|| error.to_string(), str::to_owned)
}

impl DialError {
    /// True if this server may not connect to the target. The error says nothing about the target then.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Denied(_))
    }

    /// True if the target's machine has answered that nothing listens on the port.
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Connect(_, error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

/// Connects to a host, at an address that `guard` allows. Only a host that an operator has configured may go without a
/// guard.
///
/// The name is resolved once, and the same addresses are checked and connected to. So a name that later resolves to
/// something else can't bypass the check.
///
/// # Errors
/// [`DialError`], once every address has failed.
pub async fn dial(
    net: &dyn Net,
    host: &str,
    port: u16,
    guard: Option<&Guard>,
) -> Result<Box<dyn Stream>, DialError> {
    let found =
        net.resolve(host, port).await.map_err(|error| DialError::Unresolved(host.to_owned(), error))?;
    let mut failure = None;
    let mut untried = VecDeque::new();
    for address in found {
        match guard.map_or(Ok(()), |guard| guard.check(address)) {
            Ok(()) => untried.push_back(address),
            Err(denied) => _ = failure.get_or_insert(DialError::Denied(denied)),
        }
    }
    let mut attempts = Vec::new();
    let mut repeated = Vec::new();
    loop {
        if let Some(address) = untried.pop_front() {
            // The shares of the open files allow one socket for each probe.
            let kept =
                if attempts.is_empty() || OpenFiles::of_process().are_short() { 0 } else { ATTEMPTS_MAX - 1 };
            for (ended, _) in attempts.drain(..attempts.len().saturating_sub(kept)) {
                // It may only be slow, and the others may refuse.
                if !repeated.contains(&ended) {
                    repeated.push(ended);
                    untried.push_back(ended);
                }
            }
            attempts.push((address, net.connect(address)));
        }
        if attempts.is_empty() {
            return Err(failure.unwrap_or_else(|| DialError::NoAddress(host.to_owned())));
        }
        let (result, position) = tokio::select! {
            biased;
            (result, position, _) = select_all(attempts.iter_mut().map(connecting)) => (result, position),
            () = sleep(NEXT_ADDRESS_AFTER), if !untried.is_empty() => continue,
        };
        let address = attempts.remove(position).0;
        match result {
            Ok(stream) => return Ok(stream),
            // A refusal is an observation of the target. Another error may only say that this machine lacks IPv6.
            Err(_) if failure.as_ref().is_some_and(DialError::is_refused) => {}
            Err(error) => failure = Some(DialError::Connect(address, error)),
        }
    }
}

fn connecting<F>((_, future): &mut (SocketAddr, F)) -> &mut F {
    future
}

/// Connects to `HOST:PORT`, which an operator has configured. The error doesn't repeat that address.
pub async fn dial_address(net: &dyn Net, address: &str) -> io::Result<Box<dyn Stream>> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, format!("{address:?} is not HOST:PORT"));
    let (host, port) = host_and_port(address).ok_or_else(invalid)?;
    dial(net, host, port, None).await.map_err(|error| match error {
        DialError::Unresolved(_, error) | DialError::Connect(_, error) | DialError::Tls(error) => error,
        DialError::NoAddress(_) | DialError::Denied(_) => io::Error::new(io::ErrorKind::NotFound, error),
    })
}

/// Makes the TLS handshake with the server `name`. The result tells which protocol the server has chosen.
pub async fn handshake(
    stream: Box<dyn Stream>,
    name: ServerName<'static>,
    config: Arc<ClientConfig>,
) -> io::Result<TlsStream<Box<dyn Stream>>> {
    TlsConnector::from(config).connect(name, stream).await
}

/// Makes the TLS handshake for a caller that needs only the stream.
///
/// # Errors
/// [`DialError::Tls`].
pub async fn secure(
    stream: Box<dyn Stream>,
    name: ServerName<'static>,
    config: Arc<ClientConfig>,
) -> Result<Box<dyn Stream>, DialError> {
    Ok(Box::new(handshake(stream, name, config).await.map_err(DialError::Tls)?))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use async_trait::async_trait;
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::Listener;

    /// Network in which a name lists the behaviours of its addresses, such as `silent,open`.
    #[derive(Debug, Default)]
    struct ScriptedNet {
        /// Its further references are the attempts that wait.
        waiting: Arc<()>,
        most_waiting: AtomicUsize,
    }

    const BEHAVIOURS: [&str; 7] = ["open", "slow", "silent", "refused", "unreachable", "denied", "lagging"];

    #[async_trait]
    impl Net for ScriptedNet {
        async fn listen(&self, _: SocketAddr) -> io::Result<Arc<dyn Listener>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
            let waiting = self.waiting.clone();
            self.most_waiting.fetch_max(Arc::strong_count(&waiting) - 1, Ordering::Relaxed);
            match BEHAVIOURS[usize::from(address.port())] {
                "slow" => sleep(Duration::from_millis(600)).await,
                "lagging" => sleep(Duration::from_secs(1)).await,
                "silent" => std::future::pending().await,
                "refused" => return Err(io::ErrorKind::ConnectionRefused.into()),
                "unreachable" => return Err(io::ErrorKind::NetworkUnreachable.into()),
                _ => {}
            }
            Ok(Box::new(tokio::io::empty()))
        }

        async fn resolve(&self, host: &str, _: u16) -> io::Result<Vec<SocketAddr>> {
            let address = |behaviour| {
                let port = BEHAVIOURS.iter().position(|it| *it == behaviour).unwrap();
                let network = if behaviour == "denied" { 11 } else { 10 };
                SocketAddr::from(([network, 0, 0, 1], u16::try_from(port).unwrap()))
            };
            Ok(host.split(',').map(address).collect())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_address_that_accepts_is_used() {
        let guard = Guard::new(Some(vec!["10.0.0.0/8".parse().unwrap()]), []);
        for (name, milliseconds, expected) in [
            ("open,silent", 0, "connected"),
            ("refused,open", 0, "connected"),
            ("silent,open", 250, "connected"),
            ("slow,silent", 600, "connected"),
            ("silent,silent,silent,silent,silent,open", 1_250, "connected"),
            ("lagging,silent,silent,refused", 1_750, "connected"),
            ("silent,refused", 9_000, "timeout"),
            ("silent,denied", 9_000, "timeout"),
            ("refused,unreachable", 0, "10.0.0.1:3: connection refused"),
            ("denied,unreachable", 0, "10.0.0.1:4: network unreachable"),
            ("denied", 0, "11.0.0.1 is not in a network that --probe-allow names"),
        ] {
            let net = ScriptedNet::default();
            let began = Instant::now();
            let outcome = match timeout(Duration::from_secs(9), dial(&net, name, 0, Some(&guard))).await {
                Ok(Ok(_)) => "connected".to_owned(),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "timeout".to_owned(),
            };
            assert_eq!((began.elapsed().as_millis(), &*outcome), (milliseconds, expected), "{name}");
            assert!(net.most_waiting.into_inner() <= ATTEMPTS_MAX, "{name}");
        }
    }
}
