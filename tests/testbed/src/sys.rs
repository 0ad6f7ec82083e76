//! System calls that no safe library offers. This is the only module in which unsafe code is allowed.

#![allow(unsafe_code)]

use std::{fs::File, io, path::Path};

use rustix::{
    ioctl::{Opcode, Setter, ioctl},
    thread::{UnshareFlags, unshare_unsafe},
};

/// `_IOR('X', 125, __u32)` of the kernel's `fs/ext4/ext4.h`.
const EXT4_IOC_SHUTDOWN: Opcode = 0x8004_587d;

/// Shuts the file system down without flushing its journal. Unflushed data is lost, as in a power failure.
const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;

/// Cuts the power of the ext4 file system that is mounted at `mount`. From now on nothing reaches its disk,
/// and every write and flush fails. It can only be unmounted. Needs root.
pub fn cut_power(mount: &Path) -> io::Result<()> {
    let root = File::open(mount)?;
    // SAFETY: this request reads one `__u32` behind the pointer. Another file system answers ENOTTY and reads
    // nothing.
    unsafe { ioctl(root, Setter::<EXT4_IOC_SHUTDOWN, u32>::new(EXT4_GOING_FLAGS_NOLOGFLUSH)) }?;
    Ok(())
}

/// `_IOW('T', 202, int)` of the kernel's `linux/if_tun.h`. Its real argument is an `ifreq`.
const TUNSETIFF: Opcode = 0x4004_54ca;

/// Flags of a layer 3 device whose packets have no header from the driver.
const IFF_TUN_NO_PI: u16 = 0x0001 | 0x1000;

/// Part of the kernel's `struct ifreq` that `TUNSETIFF` reads, padded to the full length.
#[repr(C)]
struct InterfaceRequest {
    name: [u8; 16],
    flags: u16,
    padding: [u8; 22],
}

/// Creates the TUN device `name` in the calling thread's network namespace, and connects it to `device`, an
/// open `/dev/net/tun`. Packets that the kernel sends to the device can be read from the file, and packets
/// that are written to the file reach the kernel. The device is removed when the file is closed. Needs root.
pub fn attach_tun(device: &File, name: &str) -> io::Result<()> {
    let mut request = InterfaceRequest { name: [0; 16], flags: IFF_TUN_NO_PI, padding: [0; 22] };
    // The last byte stays zero, because the kernel needs a terminated string.
    for (place, byte) in request.name[..15].iter_mut().zip(name.bytes()) {
        *place = byte;
    }
    // SAFETY: the request reads and writes one `struct ifreq` behind the pointer, and `InterfaceRequest` is
    // as long as that on every 64-bit Linux. The kernel writes only the name of the device, which is the
    // requested one.
    unsafe { ioctl(device, Setter::<TUNSETIFF, InterfaceRequest>::new(request)) }?;
    Ok(())
}

/// Moves the calling thread, and no other, to a new network namespace. Needs root.
pub fn unshare_network() -> io::Result<()> {
    // SAFETY: this is dangerous only for the table of open files, and that stays shared.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?;
    Ok(())
}

/// Moves the calling thread, and no other, to a new network namespace and a new mount namespace, and its
/// future children to a new PID namespace. Needs root.
pub fn unshare_namespaces() -> io::Result<()> {
    let flags = UnshareFlags::NEWNET | UnshareFlags::NEWNS | UnshareFlags::NEWPID;
    // SAFETY: here too the table of open files stays shared.
    unsafe { unshare_unsafe(flags) }?;
    Ok(())
}
