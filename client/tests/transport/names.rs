//! Names with several addresses.

use std::{
    future::{pending, ready},
    io,
    net::{Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use spine_client::{Builder, Client, Error, Topic};
use tokio::{net::TcpSocket, time::timeout};
use tonic::transport::{self, Identity, ServerTlsConfig};

use crate::{SOON, Server, server::AGENT, until, used};

const NAME: &str = "spine.test:8502";

/// Addresses of every name.
#[derive(Clone)]
struct Dns(Arc<Mutex<Vec<SocketAddr>>>);

impl Dns {
    fn of(addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self(Arc::new(Mutex::new(addresses.into_iter().collect())))
    }

    fn builder(&self, name: &str) -> Builder {
        let dns = self.clone();
        Client::builder(name).name_lookup(move |_| ready(Ok(dns.0.lock().unwrap().clone())))
    }
}

/// Socket that doesn't listen, with its address. No other test gets the port while it exists.
fn refusing() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

async fn pass(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

#[tokio::test]
async fn the_addresses_of_a_name_are_servers() {
    let servers = Server::several(3).await;
    servers[0].pause(true);
    let dns = Dns::of(servers.iter().map(|server| server.address));
    let (calling, watching) = (dns.builder(NAME).build().unwrap(), dns.builder(NAME).build().unwrap());
    let (got, watch) = tokio::join!(calling.kv.get("k"), watching.watch.topics([Topic::Everything]).start());
    assert_ne!(got.unwrap().unwrap().version, 0);
    watch.unwrap().next().await.unwrap();
    assert_eq!(servers[0].requests(), 2);
    assert_eq!(calling.servers(), [NAME]);
}

#[tokio::test]
async fn a_name_is_looked_up_again_when_its_server_fails() {
    let servers = Server::several(2).await;
    let dns = Dns::of([servers[0].address]);
    let client = dns.builder(NAME).deadline(Duration::from_millis(200)).build().unwrap();
    assert_eq!(used(&client).await, 0);
    *dns.0.lock().unwrap() = vec![servers[1].address];
    servers[0].pause(true);
    until("the new address is used", async || client.kv.get("k").await.is_ok()).await;
}

#[tokio::test]
async fn a_name_in_use_is_looked_up_from_time_to_time() {
    let servers = Server::several(2).await;
    let dns = Dns::of([servers[0].address]);
    let client = dns.builder(NAME).build().unwrap();
    assert_eq!(used(&client).await, 0);
    dns.0.lock().unwrap().clear();
    pass(Duration::from_secs(40)).await;
    assert_eq!(used(&client).await, 0, "a failed lookup changes nothing");
    *dns.0.lock().unwrap() = vec![servers[1].address];
    pass(Duration::from_secs(40)).await;
    until("the new address is used", async || used(&client).await == 1).await;
}

#[tokio::test]
async fn an_idle_client_sends_nothing_to_a_former_address() {
    let servers = Server::several(2).await;
    let dns = Dns::of([servers[0].address]);
    let client = || dns.builder(NAME).deadline(SOON).build().unwrap();
    let (calling, watching) = (client(), client());
    assert_eq!((used(&calling).await, used(&watching).await), (0, 0));
    *dns.0.lock().unwrap() = vec![servers[1].address];
    pass(Duration::from_hours(1)).await;
    assert_eq!(tokio::join!(used(&calling), used(&calling)), (1, 1));
    watching.watch.topics([Topic::Everything]).start().await.unwrap();
    assert_eq!(servers[0].requests(), 2);
}

#[tokio::test]
async fn a_watch_that_does_not_wait_for_a_server_finds_one_that_has_moved() {
    let (servers, (_socket, former)) = (Server::several(1).await, refusing());
    let dns = Dns::of([former]);
    let client = dns.builder(NAME).deadline(SOON).wait_for_server(false).build().unwrap();
    let start = || client.watch.topics([Topic::Everything]).start();
    start().await.unwrap_err();
    *dns.0.lock().unwrap() = vec![servers[0].address];
    pass(Duration::from_secs(2)).await;
    start().await.unwrap();
}

#[tokio::test]
async fn a_lookup_that_hangs_or_fails_keeps_the_deadline_and_applies_nothing() {
    let builder = Client::builder(NAME).deadline(Duration::from_millis(100));
    let hung = builder.clone().name_lookup(|_| pending()).build().unwrap();
    let failing = builder.name_lookup(|_| ready(Err(io::Error::other("no such name"))));
    let failing = failing.deadline(SOON).wait_for_server(false).build().unwrap();
    for (client, why) in [(hung, "the lookup of the name did not end in time"), (failing, "no such name")] {
        let wanted = Error::Unreachable(format!("{NAME}: {why}").into());
        assert_eq!(timeout(SOON, client.kv.put("k", "v")).await.unwrap().unwrap_err(), wanted);
        let watch = client.watch.topics([Topic::Everything]).start();
        assert_eq!(timeout(SOON, watch).await.unwrap().unwrap_err(), wanted);
    }

    let servers = Server::several(1).await;
    let both = Client::builder(&format!("{NAME},{}", servers[0].address));
    let client = both.name_lookup(|_| pending()).build().unwrap();
    let put = async || timeout(Duration::from_millis(200), client.kv.put("k", "v")).await;
    until("the other server is used", async || put().await.is_ok()).await;
}

#[tokio::test]
async fn a_name_with_both_versions_of_ip_is_one_server_and_may_be_an_agent() {
    let agent = Server::start(AGENT, transport::Server::builder()).await;
    let dns = Dns::of([(Ipv6Addr::LOCALHOST, agent.address.port()).into(), agent.address]);
    let client = dns.builder("localhost").deadline(SOON).wait_for_server(false).build().unwrap();
    client.kv.put("k", "v").await.unwrap();
    assert_eq!((client.host(), client.servers()), (Some("h100"), vec!["localhost:8502".to_owned()]));

    agent.pause(true);
    let error = client.within(Duration::from_millis(100)).kv.get("k").await.unwrap_err();
    assert_eq!(error.to_string(), "no server answers: localhost:8502 did not answer in time");
}

#[tokio::test]
async fn tls_checks_the_name_and_installs_no_provider() {
    let key = rcgen::generate_simple_self_signed(["spine.test".into()]).unwrap();
    let tls =
        ServerTlsConfig::new().identity(Identity::from_pem(key.cert.pem(), key.signing_key.serialize_pem()));
    // tonic's server would install one.
    let has_provider = || rustls::crypto::CryptoProvider::get_default().is_some();
    let client = |dns: &Dns, name| dns.builder(name).ca_certificates(key.cert.pem()).wait_for_server(false);
    let closed = [refusing(), refusing()];
    client(&Dns::of([closed[0].1]), NAME).build().unwrap().kv.get("k").await.unwrap_err();
    assert!(!has_provider());

    let server = Server::start(7, transport::Server::builder().tls_config(tls).unwrap()).await;
    let dns = Dns::of([closed[0].1, server.address, closed[1].1]);
    assert_eq!(used(&client(&dns, NAME).build().unwrap()).await, 7);
    let error = client(&dns, "other.test").deadline(SOON).build().unwrap().kv.get("k").await.unwrap_err();
    let wanted = format!("other.test:8502 ({}): it has no certificate for other.test,", server.address);
    assert!(error.to_string().contains(&wanted), "{error}");
}

#[tokio::test]
async fn a_self_signed_certificate_is_accepted_if_it_is_the_ca_and_has_the_name_and_is_valid() {
    let key = rcgen::KeyPair::generate().unwrap();
    let until = |year| {
        let mut params = rcgen::CertificateParams::new(["spine.test".into()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        params.self_signed(&key).unwrap().pem()
    };
    let (valid, other, expired) = (until(4000), until(4001), until(2001));
    for (shown, ca, name, problem) in [
        (&valid, &valid, NAME, None),
        (&valid, &valid, "other.test", Some("no certificate for other.test")),
        (&valid, &other, NAME, Some("name the file with that certificate")),
        (&expired, &expired, NAME, Some("has expired")),
    ] {
        let tls = ServerTlsConfig::new().identity(Identity::from_pem(shown, key.serialize_pem()));
        let server = Server::start(7, transport::Server::builder().tls_config(tls).unwrap()).await;
        let client = Dns::of([server.address]).builder(name).ca_certificates(ca.clone());
        let client = client.wait_for_server(false).build().unwrap();
        match problem {
            None => assert_eq!(used(&client).await, 7),
            Some(problem) => {
                let error = client.kv.get("k").await.unwrap_err();
                assert!(error.to_string().contains(problem), "{error}");
            }
        }
    }
}
