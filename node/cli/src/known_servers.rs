//! Cache of the servers of recently used clusters. If a command can't reach any of the servers that it was
//! given, it uses other servers of the same cluster.

#![expect(clippy::disallowed_methods, reason = "these are the user's files, not the node's")]

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use futures::future::select_ok;
use spine_client::Client;
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use tokio::{net::TcpStream, time::timeout};

/// Age limit of a cache file. After this time, another cluster may use the same addresses.
const AGE_MAX: Duration = Duration::from_hours(24);
/// Age after which a cache file is refreshed.
const REFRESH_AFTER: Duration = Duration::from_hours(1);
/// The same if no other server is known. The first server of a cluster is soon joined by others.
const REFRESH_EMPTY_AFTER: Duration = Duration::from_secs(10);
/// Length limit of the part of a file name that stands for the addresses.
const NAME_CHARS_MAX: usize = 200;
/// Timeout for a connection to a server, and for its list of members.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Cached servers of the cluster that was used with certain addresses.
pub(super) struct KnownServers {
    directory: PathBuf,
    file: PathBuf,
}

impl KnownServers {
    pub(super) fn new(directory: &Path, addresses: &str, has_tls: bool) -> Self {
        let plain = |c: char| {
            if c.is_ascii_alphanumeric() || c == '.' { c } else { '_' }
        };
        let name: String = addresses.chars().take(NAME_CHARS_MAX).map(plain).collect();
        // A command without TLS must not get the servers that one with TLS has learned through an agent.
        let extension = if has_tls { ".tls" } else { ".plain" };
        Self { directory: directory.to_owned(), file: directory.join(name + extension) }
    }

    /// Addresses of the cluster's other servers, if any are known that a client like this one may use.
    pub(super) fn others_for(&self, client: &Client) -> Option<String> {
        // A command without a credential may have learned them.
        self.others().filter(|others| others.split(',').all(|address| client.may_use(address)))
    }

    fn others(&self) -> Option<String> {
        age(&self.file).filter(|age| *age < AGE_MAX)?;
        spine_file::read_text(&self.file, SMALL_FILE_BYTES_MAX).ok().filter(|others| !others.is_empty())
    }

    /// True if the addresses were those of a host's agent, and a write to this node is one for that agent.
    pub(super) fn needs_agent(&self, node: &str) -> bool {
        let host = spine_file::read_text(self.host_file(), SMALL_FILE_BYTES_MAX);
        host.is_ok_and(|host| node.is_empty() || node.eq_ignore_ascii_case(&host))
    }

    /// File with the node of that agent.
    fn host_file(&self) -> PathBuf {
        self.file.with_extension("host")
    }

    /// Refreshes the cache if it is old. Errors are ignored, because no command depends on it.
    pub(super) async fn learn(&self, client: &Client) {
        let fresh_for = if self.others().is_some() { REFRESH_AFTER } else { REFRESH_EMPTY_AFTER };
        if age(&self.file).is_some_and(|age| age < fresh_for) {
            return;
        }
        let Ok(members) = client.within(TIMEOUT).stale().members.list().await else {
            return;
        };
        let named = client.servers();
        let others: Vec<_> = members
            .into_iter()
            .map(|member| member.grpc_address)
            .filter(|address| client.may_use(address) && !address.is_empty() && !named.contains(address))
            .collect();
        let _ = self.write(&others.join(","));
        let _ = match client.host() {
            Some(host) => fs::write(self.host_file(), host),
            None => fs::remove_file(self.host_file()),
        };
    }

    fn write(&self, others: &str) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        for file in fs::read_dir(&self.directory)? {
            let file = file?.path();
            if age(&file).is_some_and(|age| age >= AGE_MAX) {
                fs::remove_file(file)?;
            }
        }
        fs::write(&self.file, others)
    }
}

/// Returns true if one of the client's servers accepts a connection.
pub(super) async fn can_connect(client: &Client) -> bool {
    let servers = client.servers();
    let connecting = servers.iter().map(|address| Box::pin(TcpStream::connect(address)));
    timeout(TIMEOUT, select_ok(connecting)).await.is_ok_and(|first| first.is_ok())
}

fn age(file: &Path) -> Option<Duration> {
    fs::metadata(file).ok()?.modified().ok()?.elapsed().ok()
}
