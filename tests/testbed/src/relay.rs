//! TCP relay on the loopback interface that holds traffic back, or breaks connections at random points.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

const CONNECT_WITHIN: Duration = Duration::from_secs(1);

/// Relay to one server. It stops when it is dropped.
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    is_held: bool,
    is_stopped: bool,
    /// One of this many pieces of traffic breaks its connection; 0: none.
    break_one_in: u64,
    random: u64,
}

/// Fate of a piece of traffic.
enum Fate {
    Pass,
    /// The connection ends after this many bytes of the piece.
    Cut(usize),
    /// A response is replaced by a reset of its HTTP/2 stream with this error code, and the connection ends.
    Reset(u8),
}

impl Relay {
    /// Starts a relay on a free port. It passes everything on.
    ///
    /// # Errors
    /// No port is free.
    pub fn start(server: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let relay = Self { address: listener.local_addr()?, shared: Arc::default() };
        let shared = Arc::clone(&relay.shared);
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !shared.state().is_stopped) {
                let shared = Arc::clone(&shared);
                thread::spawn(move || shared.serve(&client, server));
            }
        });
        Ok(relay)
    }

    /// Address for clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Holds all traffic back, as a hung server does, or passes it on again.
    pub fn hold(&self, is_held: bool) {
        self.shared.update(|state| state.is_held = is_held);
    }

    /// Lets one of `one_in` pieces of traffic break its connection; 0: none. The seed decides which ones, and
    /// how.
    pub fn break_connections(&self, one_in: u64, seed: u64) {
        self.shared.update(|state| (state.break_one_in, state.random) = (one_in, seed));
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.update(|state| state.is_stopped = true);
        // This wakes the thread that accepts.
        let _ = TcpStream::connect_timeout(&self.address, CONNECT_WITHIN);
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_all();
    }

    fn serve(&self, client: &TcpStream, server: SocketAddr) -> io::Result<()> {
        let server = TcpStream::connect_timeout(&server, CONNECT_WITHIN)?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let copy = |from: &TcpStream, to: &TcpStream, is_response| {
            let _ = self.copy(from, to, is_response);
            // The other direction ends when its receiver closes, so that a request that was sent is executed.
            let _ = to.shutdown(if is_response { Shutdown::Both } else { Shutdown::Write });
        };
        thread::scope(|scope| {
            scope.spawn(|| copy(&server, client, true));
            copy(client, &server, false);
        });
        Ok(())
    }

    fn copy(&self, mut from: &TcpStream, mut to: &TcpStream, is_response: bool) -> io::Result<()> {
        let mut buffer = [0; 4096];
        loop {
            let length = from.read(&mut buffer)?;
            let piece = &buffer[..length];
            match self.fate(length) {
                Fate::Pass => to.write_all(piece)?,
                Fate::Cut(length) => return to.write_all(&piece[..length]),
                Fate::Reset(code) => {
                    let reset = reset_frame(piece, code).filter(|_| is_response);
                    return to.write_all(reset.as_deref().unwrap_or(piece));
                }
            }
        }
    }

    /// Waits while traffic is held back, and decides on a piece of this length.
    fn fate(&self, length: usize) -> Fate {
        let held = self.changed.wait_while(self.state(), |state| state.is_held && !state.is_stopped);
        let mut state = held.unwrap_or_else(PoisonError::into_inner);
        let one_in = state.break_one_in;
        if length == 0 || state.is_stopped {
            Fate::Cut(0)
        } else if one_in == 0 || state.draw(one_in) > 0 {
            Fate::Pass
        } else if state.draw(2) == 0 {
            Fate::Cut(usize::try_from(state.draw(length as u64)).unwrap_or_default())
        } else {
            // HTTP/2 has 14 error codes.
            Fate::Reset(u8::try_from(state.draw(14)).unwrap_or_default())
        }
    }
}

impl State {
    /// Draws a number below `bound`, from a linear congruential generator.
    fn draw(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % bound
    }
}

/// Frame that resets the stream of a piece, if that begins with a DATA or HEADERS frame of HTTP/2.
fn reset_frame(piece: &[u8], code: u8) -> Option<Vec<u8>> {
    let [0, _, _, 0 | 1, _flags, stream @ ..] = piece.first_chunk::<9>()? else { return None };
    Some([&[0, 0, 4, 3, 0], &stream[..], &[0, 0, 0, code]].concat())
}
