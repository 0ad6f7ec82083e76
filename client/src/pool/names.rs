//! Addresses as they are configured or advertised, and the lookup of the names in them.
//!
//! Lookups run on the background runtime, one at a time for each name. So a hung lookup holds no caller beyond its
//! deadline, and keeps no runtime from shutting down.

use std::{
    fmt, io,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use tokio::{net::lookup_host, sync::watch, time::Instant};
use tonic::transport::Endpoint;

use super::connections::{MachineAddress, with_keep_alive};
use crate::{
    Builder,
    address::host_and_port,
    error::{Error, Result},
    limits::ADDRESSES_PER_NAME_MAX,
    runtime,
    tls::ClientTlsConfig,
};

/// Name of this library in its requests. An agent hides the servers from releases that send none.
const USER_AGENT: &str = concat!("spine-client/", env!("CARGO_PKG_VERSION"));
/// Name in place of the address of a server in this process.
pub(crate) const IN_PROCESS: &str = "in-process";

/// Address of one server, or of several with the same name.
#[derive(Debug)]
pub(super) struct Name {
    /// `HOST:PORT`.
    pub(super) address: Arc<str>,
    pub(super) endpoint: Endpoint,
    pub(super) uses_tls: bool,
    /// False for an IP address.
    pub(super) needs_lookup: bool,
    last_lookup: Mutex<Option<LookupOutcome>>,
}

/// Outcome of a lookup, which may still be running.
#[derive(Clone, Debug)]
pub(super) struct LookupOutcome {
    pub(super) started: Instant,
    /// Time between the start of the previous lookup and that of this one.
    pub(super) since_previous: Duration,
    /// `None` while it runs.
    ended: watch::Receiver<Option<Result<(), Arc<io::Error>>>>,
}

impl Name {
    pub(super) fn new(written: &str, tls: Option<&ClientTlsConfig>) -> Result<Arc<Self>> {
        let wrong = || Error::Config(format!("{written:?} is not an address; use HOST:PORT"));
        let address = host_and_port(written).ok_or_else(wrong)?;
        let endpoint = match tls {
            None => Endpoint::from_shared(format!("http://{address}")).map_err(|_| wrong())?,
            #[cfg(not(feature = "tls"))]
            Some(tls) => match *tls {},
            #[cfg(feature = "tls")]
            Some(tls) => tls
                .secure(Endpoint::from_shared(format!("https://{address}")).map_err(|_| wrong())?)
                .map_err(|error| {
                    Error::Config(format!(
                        "the certificates for TLS are unusable: {}",
                        crate::error::innermost(&error)
                    ))
                })?,
        };
        Ok(Arc::new(Self {
            endpoint: with_keep_alive(endpoint.user_agent(USER_AGENT).expect("it is a valid header")),
            uses_tls: tls.is_some(),
            needs_lookup: address.parse::<SocketAddr>().is_err(),
            address: address.into(),
            last_lookup: Mutex::default(),
        }))
    }

    pub(super) fn in_process() -> Arc<Self> {
        Arc::new(Self {
            address: IN_PROCESS.into(),
            endpoint: Endpoint::from_static("http://in-process"),
            uses_tls: false,
            needs_lookup: false,
            last_lookup: Mutex::default(),
        })
    }

    /// Starts a lookup, unless one runs or has started within `fresh_for`. Returns the outcome of the newest.
    /// `found` makes the function that takes its servers.
    pub(super) fn look_up<F: FnOnce(&[MachineAddress]) + Send + 'static>(
        &self,
        lookup: &NameLookup,
        fresh_for: Duration,
        found: impl FnOnce() -> F,
    ) -> LookupOutcome {
        let mut last = self.last_lookup.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(outcome) = &*last
            && (outcome.started.elapsed() < fresh_for || outcome.is_running())
        {
            return outcome.clone();
        }
        let (report, ended) = watch::channel(None);
        let (lookup, address, found) = (lookup.clone(), self.address.to_string(), found());
        let looking = async move {
            let machines = machines(lookup.0(address).await?);
            if machines.is_empty() {
                return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
            }
            found(&machines);
            Ok(())
        };
        match runtime::background() {
            Ok(background) => drop(background.spawn(async move {
                tokio::select! {
                    ended = looking => drop(report.send(Some(ended.map_err(Arc::new)))),
                    () = report.closed() => {}
                }
            })),
            Err(error) => drop(report.send(Some(Err(Arc::new(io::Error::other(error)))))),
        }
        let since_previous = last.as_ref().map_or(Duration::ZERO, |previous| previous.started.elapsed());
        last.insert(LookupOutcome { started: Instant::now(), since_previous, ended }).clone()
    }
}

impl LookupOutcome {
    pub(super) fn is_running(&self) -> bool {
        self.ended.borrow().is_none() && self.ended.has_changed().is_ok()
    }

    pub(super) async fn wait(mut self) -> Result<(), Arc<io::Error>> {
        let ended = self.ended.wait_for(Option::is_some).await.ok().and_then(|ended| ended.clone());
        ended.unwrap_or_else(|| Err(Arc::new(io::Error::other("the lookup of the name was interrupted"))))
    }
}

/// Servers behind the addresses of a name, in the order in which they are tried.
fn machines(found: Vec<SocketAddr>) -> Vec<MachineAddress> {
    let is_ipv6 = found.first().is_some_and(SocketAddr::is_ipv6);
    let (mut preferred, mut others) = (Vec::new(), Vec::new());
    for address in found {
        let version = if address.is_ipv6() == is_ipv6 { &mut preferred } else { &mut others };
        if version.len() < ADDRESSES_PER_NAME_MAX && !version.contains(&address) {
            version.push(address);
        }
    }
    // One address in each version of IP, as `localhost` has, is one server. As two servers, each would get only a part
    // of a call's time.
    if let (&[address], &[fallback]) = (&preferred[..], &others[..]) {
        return vec![MachineAddress { address, fallback: Some(fallback) }];
    }
    // The versions of IP alternate, because one of them may have no route.
    let alternating = (0..ADDRESSES_PER_NAME_MAX).flat_map(|at| [preferred.get(at), others.get(at)]);
    alternating.flatten().copied().map(MachineAddress::at).take(ADDRESSES_PER_NAME_MAX).collect()
}

/// Function from `HOST:PORT` to socket addresses. Default: the resolver of the system.
#[derive(Clone)]
pub(crate) struct NameLookup(Arc<dyn Fn(String) -> Lookup + Send + Sync>);

type Lookup = BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

impl Default for NameLookup {
    fn default() -> Self {
        Self(Arc::new(|address| async { Ok(lookup_host(address).await?.collect()) }.boxed()))
    }
}

impl fmt::Debug for NameLookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NameLookup").finish_non_exhaustive()
    }
}

impl Builder {
    /// Replaces the resolver of the system, for tests. `lookup` gets `HOST:PORT`, and must not block.
    #[doc(hidden)]
    #[must_use]
    pub fn name_lookup<F>(mut self, lookup: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        self.0.lookup = NameLookup(Arc::new(move |address| lookup(address).boxed()));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(found: &str) -> Vec<String> {
        let machines = machines(found.split(' ').map(|address| address.parse().unwrap()).collect());
        machines.iter().map(|machine| machine.address.to_string()).collect()
    }

    #[test]
    fn addresses_become_a_limited_number_of_servers() {
        assert_eq!(servers("[::1]:1 127.0.0.1:1 127.0.0.1:1"), ["[::1]:1"]);
        assert_eq!(servers("[::1]:1 [::1]:2 127.0.0.1:1"), ["[::1]:1", "127.0.0.1:1", "[::1]:2"]);
        let many: Vec<_> = (1..100).map(|port| format!("127.0.0.1:{port} [::1]:{port}")).collect();
        assert_eq!(servers(&many.join(" ")).len(), ADDRESSES_PER_NAME_MAX);
    }
}
