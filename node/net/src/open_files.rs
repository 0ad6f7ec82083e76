//! Shares of the process's limit of open files.
//!
//! A server whose log can't open a file must stop. So a part of the limit, mostly a quarter, is kept from ordinary
//! clients:
//!
//! | kept for | eighths of that part | at a limit of 1,024 |
//! |---|---|---|
//! | the probes of checks | 4 | 192 |
//! | probes that other servers ask for | 1 | 48 |
//! | further connections, which serve only renewals | 1 | 48 |
//! | peers, and other outgoing connections | 1 | 48 |
//! | files: no socket gets these | 1 | 48 |
//!
//! Nothing counts the open files. The kernel gives each new one the lowest free number, so the number of a socket shows
//! how many are open. That includes those of a program that embeds a server.

use std::{
    io,
    os::{fd::AsRawFd, unix::net::UnixDatagram},
};

use rustix::process::{Resource, getrlimit};

/// Fewest files that are kept from clients, unless that is more than half of the limit.
const KEPT_MIN: usize = 384;
/// Most of them. Probes have their own bounds, and need no more.
const KEPT_MAX: usize = 16_384;

/// Limit of open files, and its shares.
#[derive(Clone, Copy, Debug)]
pub struct OpenFiles {
    limit: usize,
}

/// Number of an open file or socket. All lower numbers were in use when it was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Descriptor(pub usize);

impl OpenFiles {
    /// Present limit of this process. An operator may raise it while the process runs.
    pub fn of_process() -> Self {
        let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
        Self::with_limit(limit.unwrap_or(usize::MAX))
    }

    /// Shares of any limit.
    pub const fn with_limit(limit: usize) -> Self {
        Self { limit }
    }

    /// An ordinary connection of a client must have a lower number than this.
    pub fn for_clients(self) -> usize {
        self.limit - self.kept()
    }

    /// Number of further connections that serve only renewals.
    pub fn for_renewals(self) -> usize {
        self.kept().div_ceil(8)
    }

    /// Number of probes that may run at the same time.
    pub fn for_probes(self) -> usize {
        self.kept().div_ceil(2)
    }

    /// Checks that a new socket isn't among the last files.
    ///
    /// # Errors
    /// It is, and must be closed.
    pub fn check_socket(self, descriptor: Descriptor) -> io::Result<()> {
        self.check_leaves(descriptor, self.kept() / 8)
    }

    /// Checks that a client's request may open a socket, such as one to a recursor. That must leave some to the peers.
    ///
    /// # Errors
    /// Too few are left.
    pub fn check_room_for_client(self) -> io::Result<()> {
        self.check_leaves(Descriptor::lowest_free(), self.kept() / 4)
    }

    /// True if the next socket would be one of those that are kept from clients.
    pub(crate) fn are_short(self) -> bool {
        Descriptor::lowest_free().0 >= self.for_clients()
    }

    fn check_leaves(self, Descriptor(number): Descriptor, left: usize) -> io::Result<()> {
        if number < self.limit - left {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "this process has nearly reached its limit of {} open files; raise it (LimitNOFILE=, ulimit -Hn)",
            self.limit
        )))
    }

    fn kept(self) -> usize {
        (self.limit / 4).clamp(KEPT_MIN, KEPT_MAX).min(self.limit / 2)
    }
}

impl Descriptor {
    /// Number of a file or socket.
    pub fn of(file: &impl AsRawFd) -> Self {
        Self(usize::try_from(file.as_raw_fd()).expect("an open file has no negative number"))
    }

    /// Number that the next file would get. It exceeds every limit if there is none.
    pub fn lowest_free() -> Self {
        UnixDatagram::unbound().map_or(Self(usize::MAX), |socket| Self::of(&socket))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_renewals_and_probes_together_leave_sockets_to_the_peers_and_files_to_the_log() {
        for limit in [64, 256, 1_024, 4_096, 65_536, 1 << 20, usize::MAX] {
            let files = OpenFiles::with_limit(limit);
            let taken =
                files.for_clients() + files.for_renewals() + files.for_probes() + files.for_probes() / 4;
            assert!(files.check_socket(Descriptor(taken + 3)).is_ok(), "{limit}");
            assert!(files.check_leaves(Descriptor(taken + 3), files.kept() / 4).is_err(), "{limit}");
            assert!(files.check_socket(Descriptor(limit - 4)).is_err(), "{limit}");
        }
        let for_clients = [1_024, 4_096, 1 << 20].map(|limit| OpenFiles::with_limit(limit).for_clients());
        assert_eq!(for_clients, [640, 3_072, 1_032_192]);
    }
}
