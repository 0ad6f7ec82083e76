//! Network namespace: the devices, addresses and ports of one host.

use std::{
    fs::{File, OpenOptions},
    io,
    net::Ipv4Addr,
    os::{fd::AsFd, unix::fs::OpenOptionsExt},
    process::Command,
};

use rustix::{
    fs::OFlags,
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use spine_testbed::{namespace::on_own_thread, process::run, sys};

/// Handle of a namespace. The namespace has no name, so it ends with its last process and socket and with
/// this handle.
#[derive(Debug)]
pub(super) struct Namespace(File);

impl Namespace {
    /// Returns the namespace of the calling thread.
    pub(super) fn own() -> io::Result<Self> {
        File::open("/proc/thread-self/ns/net").map(Self)
    }

    /// Creates a namespace that has only a loopback device.
    pub(super) fn fresh() -> io::Result<Self> {
        // A separate thread, because one that has left the process's network is of no other use.
        on_own_thread(|| {
            sys::unshare_network()?;
            Self::own()
        })
    }

    /// Runs `work` on a thread inside the namespace.
    pub(super) fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        on_own_thread(|| {
            move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))?;
            Ok(work())
        })
    }

    /// Gives the host its address on a TUN device, and returns the file at the other end of that device.
    /// Reading the file never blocks.
    pub(super) fn attach(&self, address: Ipv4Addr) -> io::Result<File> {
        self.inside(|| {
            let tun = OpenOptions::new()
                .read(true)
                .write(true)
                .custom_flags(OFlags::NONBLOCK.bits().cast_signed())
                .open("/dev/net/tun")?;
            sys::attach_tun(&tun, DEVICE)?;
            ip(&["link", "set", "lo", "up"])?;
            ip(&["addr", "add", &format!("{address}/24"), "dev", DEVICE])?;
            ip(&["link", "set", DEVICE, "mtu", MTU, "txqueuelen", QUEUE, "up"])?;
            Ok(tun)
        })?
    }

    /// Replaces the host's address. Its sockets stay open.
    pub(super) fn replace_address(&self, old: Ipv4Addr, new: Ipv4Addr) -> io::Result<()> {
        self.inside(|| {
            ip(&["addr", "del", &format!("{old}/24"), "dev", DEVICE])?;
            ip(&["addr", "add", &format!("{new}/24"), "dev", DEVICE])
        })?
    }
}

/// The device's name in each namespace.
const DEVICE: &str = "tun0";

/// Longest packet, in bytes. With Ethernet's 1500 the switch would have to move more packets.
const MTU: &str = "9000";

/// Packets that may wait for the switch. The switch has only one thread, and a burst must not look like
/// packet loss.
const QUEUE: &str = "5000";

fn ip(arguments: &[&str]) -> io::Result<()> {
    run(Command::new("ip").args(arguments))
}
