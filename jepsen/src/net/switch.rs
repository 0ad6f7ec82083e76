//! Thread that moves packets between the hosts: it reads them from the TUN devices, applies the rules of the
//! matrix, and delivers them.

use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BinaryHeap},
    fs::File,
    io::{self, Read, Write},
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
};

use super::{
    Host, Link,
    matrix::{Direction, Matrix},
};

/// Handle of the running thread. Dropping it ends the thread.
#[derive(Debug)]
pub(super) struct Switch {
    stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Switch {
    /// Starts a thread that moves packets between these hosts' devices.
    pub(super) fn start(ports: Vec<(Host, File)>, matrix: Matrix, seed: u64) -> io::Result<Self> {
        let stopped = Arc::new(AtomicBool::new(false));
        let mover = PacketMover {
            ports,
            matrix,
            rng: StdRng::seed_from_u64(seed),
            in_transit: BinaryHeap::new(),
            admitted: 0,
            newest_delivered: BTreeMap::new(),
        };
        let thread = thread::Builder::new().name("switch".to_owned()).spawn({
            let stopped = Arc::clone(&stopped);
            move || mover.run(&stopped)
        })?;
        Ok(Self { stopped, thread: Some(thread) })
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.stopped.store(true, Relaxed);
        if let Some(thread) = self.thread.take() {
            // If it panicked, its message is already on standard error.
            let _ = thread.join();
        }
    }
}

struct PacketMover {
    ports: Vec<(Host, File)>,
    matrix: Matrix,
    rng: StdRng,
    in_transit: BinaryHeap<Reverse<PacketInTransit>>,
    admitted: u64,
    /// Greatest number of a delayed packet that has arrived, for each direction.
    newest_delivered: BTreeMap<Direction, u64>,
}

/// Packet in transit, which is due later. The packet that is due first is the smallest in the order.
struct PacketInTransit {
    due: Instant,
    /// Number that keeps the order of packets that are due at the same time.
    number: u64,
    direction: Direction,
    packet: Vec<u8>,
}

/// Longest wait for packets. It bounds the time until the end of the thread is noticed.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// Packets that are read from one device before the next device is served.
const BURST: usize = 64;

/// Most packets in transit. Beyond this number a slow link drops packets, like a router with a full queue.
const IN_TRANSIT_MAX: usize = 100_000;

impl PacketMover {
    fn run(mut self, stopped: &AtomicBool) {
        let mut buffer = vec![0; 65_536];
        while !stopped.load(Relaxed) {
            self.deliver_due();
            let ready = match self.wait() {
                Ok(ready) => ready,
                Err(Errno::INTR) => continue,
                Err(error) => panic!("the switch can't wait for packets: {error}"),
            };
            for port in ready {
                for _ in 0..BURST {
                    let (from, tun) = &mut self.ports[port];
                    let from = *from;
                    let Ok(length) = tun.read(&mut buffer) else { break };
                    self.take(from, &buffer[..length]);
                }
            }
        }
    }

    /// Waits until a packet arrives or the next one in transit is due. Returns the positions of the devices
    /// with packets.
    fn wait(&self) -> Result<Vec<usize>, Errno> {
        let until_due =
            self.in_transit.peek().map_or(WAIT_MAX, |Reverse(next)| next.due.duration_since(Instant::now()));
        let timeout = Timespec::try_from(until_due.min(WAIT_MAX)).expect("50 ms fit");
        let mut polled: Vec<PollFd<'_>> =
            self.ports.iter().map(|(_, tun)| PollFd::new(tun, PollFlags::IN)).collect();
        poll(&mut polled, Some(&timeout))?;
        let ready = polled.iter().enumerate();
        Ok(ready.filter(|(_, tun)| tun.revents().contains(PollFlags::IN)).map(|(port, _)| port).collect())
    }

    /// Applies the rules to a packet that a host has sent.
    fn take(&mut self, from: Host, packet: &[u8]) {
        let Some(to) = destination(packet).and_then(|address| self.matrix.owner(address)) else { return };
        let direction = (from, to);
        let Some(link) = self.matrix.admit(direction) else {
            return;
        };
        if self.happens(link.loss) || self.in_transit.len() >= IN_TRANSIT_MAX {
            self.matrix.count(direction, |counts| counts.lost += 1);
            return;
        }
        self.send(direction, link, packet);
        if self.happens(link.duplication) {
            self.matrix.count(direction, |counts| counts.duplicated += 1);
            self.send(direction, link, packet);
        }
    }

    fn send(&mut self, direction: Direction, link: Link, packet: &[u8]) {
        if link.delay.is_zero() && link.jitter.is_zero() {
            self.deliver(direction, packet);
            return;
        }
        let delay = link.delay + link.jitter.mul_f64(self.rng.random());
        self.admitted += 1;
        self.in_transit.push(Reverse(PacketInTransit {
            due: Instant::now() + delay,
            number: self.admitted,
            direction,
            packet: packet.to_vec(),
        }));
    }

    fn deliver_due(&mut self) {
        let now = Instant::now();
        while self.in_transit.peek().is_some_and(|Reverse(next)| next.due <= now) {
            if let Some(Reverse(due)) = self.in_transit.pop() {
                let newest = self.newest_delivered.entry(due.direction).or_default();
                *newest = due.number.max(*newest);
                self.matrix.count(due.direction, |counts| {
                    counts.delayed += 1;
                    counts.overtaken += u64::from(due.number < *newest);
                });
                self.deliver(due.direction, &due.packet);
            }
        }
    }

    fn deliver(&mut self, direction: Direction, packet: &[u8]) {
        let Some((_, tun)) = self.ports.iter_mut().find(|(host, _)| *host == direction.1) else {
            return;
        };
        if self.matrix.arrives(direction) {
            // A host that can't take the packet loses it, like every network card.
            let _ = tun.write(packet);
        }
    }

    fn happens(&mut self, chance: f64) -> bool {
        chance > 0.0 && self.rng.random_bool(chance.min(1.0))
    }
}

/// Returns the destination of an IPv4 packet. Other packets, such as the kernel's search for IPv6 routers,
/// have none.
fn destination(packet: &[u8]) -> Option<Ipv4Addr> {
    if packet.first()? >> 4 != 4 {
        return None;
    }
    let address: [u8; 4] = packet.get(16..20)?.try_into().ok()?;
    Some(address.into())
}

impl Ord for PacketInTransit {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.due, self.number).cmp(&(other.due, other.number))
    }
}

impl PartialOrd for PacketInTransit {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for PacketInTransit {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for PacketInTransit {}

#[cfg(test)]
mod tests {
    use super::destination;

    #[test]
    fn finds_the_addressee_of_ipv4_alone() {
        let mut packet = [0; 20];
        packet[0] = 0x45;
        packet[16..].copy_from_slice(&[10, 77, 0, 2]);
        assert_eq!(destination(&packet), Some([10, 77, 0, 2].into()));
        packet[0] = 0x60;
        assert_eq!(destination(&packet), None, "IPv6");
        assert_eq!(destination(&[0x45]), None, "too short");
    }
}
