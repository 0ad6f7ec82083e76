//! Small HTTP service whose health can be set.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, timeout},
};

use crate::history::InstanceState;

/// Time for which a flapping service is healthy, and then unhealthy.
const FLAP: Duration = Duration::from_millis(700);
/// Longest time that a connection is kept open without a request, or without an answer.
const HELD: Duration = Duration::from_secs(30);
/// Pause between attempts to bind a port that the system has not released yet.
const REBIND_PAUSE: Duration = Duration::from_millis(20);

/// The service. Dropping it stops it.
#[derive(Debug)]
pub(crate) struct Instance {
    address: SocketAddr,
    state: watch::Sender<InstanceState>,
    task: AbortHandle,
}

impl Instance {
    /// Starts a healthy service on a free port of `host`.
    pub(crate) async fn start(host: IpAddr) -> io::Result<Self> {
        Self::start_at((host, 0).into()).await
    }

    /// Starts a healthy service at an address.
    pub(crate) async fn start_at(address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        let (state, changes) = watch::channel(InstanceState::Up);
        let task = tokio::spawn(serve(listener, address, changes)).abort_handle();
        Ok(Self { address, state, task })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the behaviour from now on. Existing connections are closed, unless the service hangs: a closed
    /// connection is a sign of life, which a silent service doesn't give.
    pub(crate) fn set(&self, state: InstanceState) {
        self.state.send_replace(state);
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(listener: TcpListener, address: SocketAddr, mut state: watch::Receiver<InstanceState>) {
    let (mut listener, born) = (Some(listener), Instant::now());
    let mut connections = JoinSet::new();
    loop {
        if *state.borrow_and_update() == InstanceState::Stopped {
            listener = None;
        } else if listener.is_none() {
            listener = TcpListener::bind(address).await.ok();
            if listener.is_none() {
                sleep(REBIND_PAUSE).await;
                continue;
            }
        }
        let accepted = async {
            if let Some(listener) = &listener {
                listener.accept().await
            } else {
                std::future::pending().await
            }
        };
        tokio::select! {
            biased;
            changed = state.changed() => {
                if changed.is_err() {
                    return;
                }
                if *state.borrow() != InstanceState::Hung {
                    connections.abort_all();
                }
            }
            accepted = accepted => {
                if let Ok((stream, _)) = accepted {
                    connections.spawn(answer(stream, state.clone(), born));
                }
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Responds to requests, one after another, until the other side closes the connection.
async fn answer(
    mut stream: TcpStream,
    state: watch::Receiver<InstanceState>,
    born: Instant,
) -> io::Result<()> {
    let mut request = Vec::new();
    loop {
        if timeout(HELD, stream.read_buf(&mut request)).await?? == 0 {
            return Ok(());
        }
        if !request.ends_with(b"\r\n\r\n") {
            continue;
        }
        request.clear();
        let state = *state.borrow();
        let is_well = match state {
            InstanceState::Up => true,
            InstanceState::Failing | InstanceState::Stopped => false,
            InstanceState::Hung => {
                sleep(HELD).await;
                return Ok(());
            }
            InstanceState::Flapping => (born.elapsed().as_millis() / FLAP.as_millis()).is_multiple_of(2),
        };
        let status = if is_well { "200 OK" } else { "500 Internal Server Error" };
        let answer = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
        stream.write_all(answer.as_bytes()).await?;
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\n\r\n";

    /// A probe that is under way would otherwise observe a failure, which no outage holds.
    #[tokio::test]
    async fn a_service_that_begins_to_hang_closes_no_connection() {
        let instance = Instance::start(Ipv4Addr::LOCALHOST.into()).await.unwrap();
        let mut probe = TcpStream::connect(instance.address()).await.unwrap();
        let mut response = Vec::new();
        probe.write_all(REQUEST).await.unwrap();
        probe.read_buf(&mut response).await.unwrap();
        assert!(response.starts_with(b"HTTP/1.1 200"));

        instance.set(InstanceState::Hung);
        probe.write_all(REQUEST).await.unwrap();
        let heard = timeout(Duration::from_millis(200), probe.read_buf(&mut response)).await;
        assert!(heard.is_err(), "{heard:?}");
    }
}
