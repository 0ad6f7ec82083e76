//! Tests of the faults of packets, with datagrams between two hosts.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    time::{Duration, Instant},
};

use super::require;
use crate::{
    net::{Host, Network, Node, Partition},
    schedule::PacketFault,
};

/// Time limit for a packet. A packet that has not arrived by then was dropped.
const PACKET: Duration = Duration::from_millis(300);
/// Delay to test, in one direction.
const DELAY: Duration = Duration::from_millis(20);
/// Number of packets that are sent over a disturbed link.
const SENT: u8 = 50;

const NODES: [Node; 2] = [Node(1), Node(2)];

pub(super) fn partition() -> io::Result<String> {
    let network = Network::start(2, 1)?;
    let (one, two) = (socket(&network, Host::Node(NODES[0]))?, socket(&network, Host::Node(NODES[1]))?);
    let clients = socket(&network, Host::Clients)?;
    let passes = |from: &UdpSocket, to: &UdpSocket| {
        from.send_to(&[0], to.local_addr()?)?;
        receive(to).map(|packet| packet.is_some())
    };
    require(passes(&one, &two)? && passes(&two, &one)?, "nodes don't reach each other")?;
    require(passes(&clients, &one)?, "clients don't reach a node")?;

    let mute = Partition::Mute(NODES[0]).directions(&NODES);
    network.matrix().cut(mute.clone());
    require(!passes(&one, &two)?, "a cut direction lets packets pass")?;
    require(passes(&two, &one)?, "the other direction is cut as well")?;
    require(passes(&clients, &one)?, "clients are cut off as well")?;
    let dropped = network.matrix().dropped(&mute);
    require(dropped == 1, "the dropped packet wasn't counted")?;

    network.matrix().heal();
    require(passes(&one, &two)?, "a healed direction stays cut")?;
    Ok(format!("one direction cut, {dropped} packet dropped"))
}

pub(super) fn delay() -> io::Result<String> {
    let Arrivals { numbers, first_after } = send(PacketFault::Delay(DELAY))?;
    require(numbers.into_iter().eq(0..SENT), "a slow direction loses or reorders packets")?;
    require(first_after >= DELAY, "a slow direction isn't slow")?;
    Ok(format!("{DELAY:?} of delay took {first_after:.1?}"))
}

pub(super) fn loss() -> io::Result<String> {
    let arrived = send(PacketFault::Loss(50))?.numbers.len();
    require((1..usize::from(SENT)).contains(&arrived), "no packet is lost, or all are")?;
    Ok(format!("{arrived} of {SENT} packets arrived"))
}

pub(super) fn duplication() -> io::Result<String> {
    let arrived = send(PacketFault::Duplication(100))?.numbers.len();
    require(arrived == 2 * usize::from(SENT), "not every packet arrives twice")?;
    Ok(format!("{SENT} packets arrived as {arrived}"))
}

pub(super) fn reordering() -> io::Result<String> {
    let numbers = send(PacketFault::Reordering(DELAY))?.numbers;
    require(numbers.len() == usize::from(SENT) && !numbers.is_sorted(), "packets are lost, or in order")?;
    Ok(format!("the first to arrive were {:?}", &numbers[..4]))
}

/// Packets that have passed a disturbed link.
struct Arrivals {
    numbers: Vec<u8>,
    first_after: Duration,
}

fn send(fault: PacketFault) -> io::Result<Arrivals> {
    let network = Network::start(2, 1)?;
    let [from, to] = NODES.map(Host::Node);
    let (sender, receiver) = (socket(&network, from)?, socket(&network, to)?);
    network.matrix().set_links([(from, to)], fault.link());
    let start = Instant::now();
    for number in 0..SENT {
        sender.send_to(&[number], receiver.local_addr()?)?;
    }
    let mut numbers = Vec::from_iter(receive(&receiver)?);
    let first_after = start.elapsed();
    while let Some(number) = receive(&receiver)? {
        numbers.push(number);
    }
    Ok(Arrivals { numbers, first_after })
}

fn socket(network: &Network, host: Host) -> io::Result<UdpSocket> {
    let socket = network.inside(host, || UdpSocket::bind(SocketAddr::from((host.address(), 4000))))??;
    socket.set_read_timeout(Some(PACKET))?;
    Ok(socket)
}

/// Returns the byte of the next packet, if one comes in time.
fn receive(socket: &UdpSocket) -> io::Result<Option<u8>> {
    let mut packet = [0];
    match socket.recv(&mut packet) {
        Ok(_) => Ok(Some(packet[0])),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(error),
    }
}
