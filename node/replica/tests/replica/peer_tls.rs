//! TLS between servers: strangers and clients are refused, running clusters go over to it, and certificates
//! are replaced.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "strangers are part of the world outside; a test that can't go on fails"
)]

use std::{fs, io, os::unix::fs::PermissionsExt, sync::Arc, time::Duration};

use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore, pki_types::ServerName};
use spine_fixtures::{
    certificates::{Certificates, KeyFiles},
    clock::ManualClock,
    cluster::{Cluster, Writer, patient_timing},
    wait::until_true,
};
use spine_proto::internal::v1::{
    self as proto, forward_client::ForwardClient, members_client::MembersClient, raft_client::RaftClient,
};
use spine_replica::{
    limits::HANDSHAKE_TIME_MAX,
    peer::{Links, PeerTls, PeerTlsSettings, Port},
    raft::Timing,
    startup::{MemberTls, hello::ask_introduction},
    tls::{PemFile, TlsMode, server_name},
    world::net::{Net, OsNet, Stream},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    runtime::Handle,
};
use tokio_rustls::TlsConnector;
use tonic::{
    Code, Status,
    service::Routes,
    transport::{Channel, Endpoint},
};

/// Time limit for a cluster to go over to another mode. Servers introduce themselves every five seconds.
const PATIENCE: Duration = Duration::from_mins(1);

fn requires_tls(cluster: &Cluster, number: usize) -> bool {
    cluster.node(number).peer_tls().is_some_and(MemberTls::is_required)
}

async fn until_required(cluster: &Cluster) {
    until_true("all require TLS", PATIENCE, async || (0..3).all(|number| requires_tls(cluster, number)))
        .await;
}

/// TLS configuration of a client that trusts a CA and shows this certificate, if any.
fn client_config(certificates: &Certificates, shown: Option<&KeyFiles>) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    for root in PemFile::new("", &certificates.ca()).certificates().unwrap() {
        roots.add(root).unwrap();
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(spine_net::crypto_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let mut config = match shown {
        Some(shown) => builder
            .with_client_auth_cert(
                PemFile::new("", &shown.certificate).certificates().unwrap(),
                PemFile::new("", &shown.key).private_key().unwrap(),
            )
            .unwrap(),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    config
}

/// Connects to a port for servers as somebody who is no server, with TLS or without.
async fn connect(address: &str, config: Option<ClientConfig>) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(address).await?;
    let Some(config) = config else {
        return Ok(Box::new(stream));
    };
    let name = ServerName::try_from(server_name("dc1")).unwrap();
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    Ok(Box::new(stream))
}

async fn channel(address: String, config: Option<ClientConfig>) -> Result<Channel, tonic::transport::Error> {
    let connector = tower::service_fn(move |_: http::Uri| {
        let (address, config) = (address.clone(), config.clone());
        async move { connect(&address, config).await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://peer").connect_with_connector(connector).await
}

/// Acts like a member of the cluster towards a node: asks it to admit a server, to vote, to append and to
/// forward. Returns the result of each request.
async fn act_as_member(
    cluster: &Cluster,
    number: usize,
    config: Option<ClientConfig>,
) -> Vec<Result<(), Status>> {
    let address = cluster.settings(number).peer_address.to_string();
    let channel = match channel(address, config).await {
        Ok(channel) => channel,
        Err(error) => return vec![Err(Status::from_error(error.into()))],
    };
    let (target, other) = (cluster.node(number).identity(), cluster.node((number + 1) % 3).identity());
    let header =
        proto::Header { cluster_id: target.cluster.to_bytes(), from: other.node, to: target.node, boot: 1 };
    let join = proto::JoinRequest {
        me: Some(proto::Server { name: "stranger".to_owned(), peer_address: "127.0.0.1:1".to_owned() }),
        node_id: 1,
        rules: spine_core::RULES_KNOWN,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..proto::JoinRequest::default()
    };
    let vote = proto::VoteRequest {
        header: Some(header.clone()),
        vote: Some(proto::Vote::default()),
        ..proto::VoteRequest::default()
    };
    let append = proto::AppendRequest {
        header: Some(header.clone()),
        vote: Some(proto::Vote::default()),
        ..proto::AppendRequest::default()
    };
    let read = proto::ReadIndexRequest { header: Some(header), term: None };
    let mut raft = RaftClient::new(channel.clone());
    vec![
        MembersClient::new(channel.clone()).join(join).await.map(drop),
        raft.pre_vote(vote).await.map(drop),
        raft.heartbeat(append).await.map(drop),
        ForwardClient::new(channel).read_index(read).await.map(drop),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_and_clients_cannot_act_as_servers() {
    let (certificates, others) = (Certificates::new(), Certificates::new());
    let cluster =
        Cluster::start_with(|settings| settings.peer_tls = Some(certificates.peers(TlsMode::Require))).await;
    assert!((0..3).all(|number| requires_tls(&cluster, number)), "a new cluster never accepts plain text");
    let writer = Writer::start("tls", cluster.registry(0));
    writer.until_more(20).await;
    let members = cluster.node(0).roster().unwrap().members.len();
    for (who, config) in [
        ("nobody", None),
        ("a client without a certificate", Some(client_config(&certificates, None))),
        ("a client of the same CA", Some(client_config(&certificates, Some(&certificates.client())))),
        ("a server of another CA", Some(client_config(&certificates, Some(&others.server())))),
        (
            "a server of another datacenter",
            Some(client_config(&certificates, Some(&certificates.server_named("server.dc2.spine")))),
        ),
        (
            "a service of the same CA, whose certificate has several names",
            Some(client_config(&certificates, Some(&certificates.server_named("web.dc1.spine")))),
        ),
    ] {
        for number in 0..3 {
            for answer in act_as_member(&cluster, number, config.clone()).await {
                let refused = answer.expect_err(who);
                assert_ne!(refused.code(), Code::InvalidArgument, "{who}: the request was read");
                assert!(
                    refused.code() == Code::FailedPrecondition && config.is_none()
                        || refused.code() != Code::FailedPrecondition,
                    "{who}: {refused:?}"
                );
            }
        }
    }
    assert_eq!(cluster.node(0).roster().unwrap().members.len(), members);
    // One of the servers is answered.
    let server = Some(client_config(&certificates, Some(&certificates.server())));
    let answers = act_as_member(&cluster, 0, server).await;
    let is_read = |answer: &Result<(), Status>| match answer {
        Ok(()) => true,
        // Both votes are empty.
        Err(refused) => refused.code() == Code::InvalidArgument,
    };
    assert!(answers.iter().all(is_read), "{answers:?}");
    writer.until_more(20).await;
    writer.stop().await.are_in(&cluster.state(0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_tls_learns_what_to_do() {
    let certificates = Certificates::new();
    let cluster =
        Cluster::start_with(|settings| settings.peer_tls = Some(certificates.peers(TlsMode::Require))).await;
    let address = cluster.settings(0).peer_address.to_string();
    let plain = Links::new(Arc::new(OsNet), Timing::default());
    let refused = ask_introduction(&plain, &address).await.unwrap_err().to_string();
    assert!(refused.contains("accepts only TLS") && refused.contains("--peer-tls"), "{refused}");
    // One that prefers TLS learns it from the refusal, and uses it from then on.
    let tls = PeerTls::new(&certificates.peers(TlsMode::Prefer)).unwrap();
    let preferring = Links::new(Arc::new(OsNet), Timing::default()).with_tls(Some(Arc::new(tls)));
    assert!(ask_introduction(&preferring, &address).await.is_err());
    assert_eq!(ask_introduction(&preferring, &address).await.unwrap().name, "n0");
    cluster.stop().await;
}

/// Restarts the nodes one after the other with other settings, while the others serve.
async fn roll(cluster: &mut Cluster, writer: &Writer, certificates: &Certificates, mode: Option<TlsMode>) {
    for number in 0..3 {
        cluster.stop_one(number).await;
        cluster.set_tls(number, mode.map(|mode| certificates.peers(mode)));
        cluster.revive(number).await;
        cluster.until_ready(number).await;
        writer.until_more(10).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_goes_over_to_tls_and_back_without_a_lost_write() {
    let certificates = Certificates::new();
    let mut cluster = Cluster::start_with(|settings| settings.timing = patient_timing()).await;
    // A node that doesn't restart while its clients write.
    cluster.join().await;
    cluster.set_tls(3, None);
    let writer = Writer::start("over", cluster.registry(3));
    writer.until_more(20).await;
    roll(&mut cluster, &writer, &certificates, Some(TlsMode::Prefer)).await;
    // Plain text stays possible as long as one member needs it.
    roll(&mut cluster, &writer, &certificates, Some(TlsMode::Require)).await;
    assert!((0..3).all(|number| !requires_tls(&cluster, number)), "one member speaks no TLS");
    let mut written = vec![writer.stop().await];
    cluster.stop_one(3).await;
    cluster.set_tls(3, Some(certificates.peers(TlsMode::Prefer)));
    cluster.revive(3).await;
    let writer = Writer::start("required", cluster.registry(3));
    until_required(&cluster).await;
    writer.until_more(20).await;

    // A later start refuses plain text at once, whoever else runs.
    for number in 0..3 {
        cluster.stop_one(number).await;
        cluster.revive(number).await;
        assert!(requires_tls(&cluster, number), "it doesn't ask again");
        writer.until_more(10).await;
    }
    roll(&mut cluster, &writer, &certificates, Some(TlsMode::Prefer)).await;
    assert!((0..3).all(|number| !requires_tls(&cluster, number)));
    written.push(writer.stop().await);
    cluster.stop_one(3).await;
    cluster.set_tls(3, None);
    cluster.revive(3).await;
    let writer = Writer::start("back", cluster.registry(3));
    roll(&mut cluster, &writer, &certificates, None).await;
    written.push(writer.stop().await);
    cluster.until_equal(&[0, 1, 2, 3]).await;
    for written in written {
        written.are_in(&cluster.state(0));
    }
    cluster.stop().await;
}

/// With a CA that the others don't know, one member of a cluster that prefers TLS falls back to plain text.
#[tokio::test(flavor = "multi_thread")]
async fn wrong_certificates_stop_no_cluster_that_prefers_tls() {
    let (certificates, others) = (Certificates::new(), Certificates::new());
    let mut cluster =
        Cluster::start_with(|settings| settings.peer_tls = Some(certificates.peers(TlsMode::Prefer))).await;
    let writer = Writer::start("wrong", cluster.registry(0));
    writer.until_more(20).await;
    cluster.stop_one(2).await;
    cluster.set_tls(2, Some(others.peers(TlsMode::Require)));
    cluster.revive(2).await;
    cluster.until_ready(2).await;
    writer.until_more(20).await;
    until_true("each server has tried TLS with the third", PATIENCE, async || {
        let plain = |number| cluster.node(number).peer_tls().unwrap().plain_peers().join("; ");
        plain(0).contains("n2 at ")
            && plain(1).contains("n2 at ")
            && plain(2).matches("its certificate is refused").count() == 2
    })
    .await;
    assert!(!requires_tls(&cluster, 2), "it can't speak TLS with the others");
    writer.until_more(20).await;
    let written = writer.stop().await;
    cluster.until_equal(&[0, 1, 2]).await;
    written.are_in(&cluster.state(2));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_requires_tls_joins_a_cluster_that_prefers_it() {
    let certificates = Certificates::new();
    let mut cluster =
        Cluster::start_with(|settings| settings.peer_tls = Some(certificates.peers(TlsMode::Prefer))).await;
    cluster.join_with_tls(certificates.peers(TlsMode::Require)).await;
    assert!(requires_tls(&cluster, 3), "it has never needed plain text");
    cluster.until_ready(3).await;
    cluster.until_equal(&[0, 1, 2, 3]).await;
    until_true("TLS works with the newcomer", PATIENCE, async || {
        let mut others = (0..3).map(|number| cluster.node(number).peer_tls().unwrap().plain_peers());
        others.all(|plain| plain.is_empty())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_certificates_are_used_without_a_restart() {
    let (old, new) = (Certificates::new(), Certificates::new());
    let cluster = Cluster::start_with(|settings| settings.peer_tls = Some(old.peers(TlsMode::Require))).await;
    let writer = Writer::start("renew", cluster.registry(0));
    let both = old.directory().join("both.pem");
    let cas = [old.ca(), new.ca()].map(|ca| fs::read_to_string(ca).unwrap());
    fs::write(&both, cas.concat()).unwrap();
    let reload = |settings: &dyn Fn() -> PeerTlsSettings| {
        for number in 0..3 {
            cluster.node(number).peer_tls().unwrap().reload(&settings()).unwrap();
        }
    };
    let address = cluster.settings(0).peer_address.to_string();
    let accepted = async |certificates: &Certificates| {
        let config = client_config(certificates, Some(&certificates.server()));
        let Ok(mut stream) = connect(&address, Some(config)).await else {
            return false;
        };
        stream.read_u8().await.is_ok()
    };
    assert!(accepted(&old).await && !accepted(&new).await);
    // Each step leaves certificates and CAs that fit those of the step before.
    reload(&|| PeerTlsSettings { ca: both.clone(), ..old.peers(TlsMode::Require) });
    reload(&|| PeerTlsSettings { ca: both.clone(), ..new.peers(TlsMode::Require) });
    reload(&|| new.peers(TlsMode::Require));
    assert!(accepted(&new).await && !accepted(&old).await);
    writer.until_more(20).await;
    writer.stop().await.are_in(&cluster.state(0));
    cluster.stop().await;
}

#[test]
fn a_certificate_that_the_others_would_refuse_is_found_at_the_start() {
    let (certificates, others) = (Certificates::new(), Certificates::new());
    let readable = certificates.server();
    fs::set_permissions(&readable.key, fs::Permissions::from_mode(0o640)).unwrap();
    let peers = |files| certificates.peers_with(TlsMode::Require, files);
    for (settings, problem) in [
        (peers(certificates.client()), "serverAuth"),
        (peers(certificates.server_named("server.dc2.spine")), "lacks the name server.dc1.spine"),
        (peers(others.server()), "no CA in --peer-tls-ca has signed it"),
        (peers(readable), "--peer-tls-key: the private key"),
    ] {
        let refused = PeerTls::new(&settings).unwrap_err().to_string();
        assert!(refused.starts_with("--peer-tls-") && refused.contains(problem), "{refused}");
        assert!(!refused.contains("BEGIN"), "{refused}");
    }
    // The certificate of another datacenter fits with its name.
    let named = PeerTlsSettings {
        name: "server.dc2.spine".to_owned(),
        ..peers(certificates.server_named("server.dc2.spine"))
    };
    PeerTls::new(&named).unwrap();
}

#[tokio::test]
async fn who_does_not_end_the_handshake_is_given_up() {
    const MOMENT: Duration = Duration::from_secs(2);
    let tls = PeerTls::new(&Certificates::new().peers(TlsMode::Prefer)).unwrap();
    let listener = OsNet.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let port = Port::serve(listener, Routes::default(), Some(Arc::new(tls)), &Handle::current()).unwrap();
    for begin in [&[][..], &[22, 3, 1, 2, 0]] {
        let mut silent = TcpStream::connect(port.address()).await.unwrap();
        silent.write_all(begin).await.unwrap();
        let mut said = Vec::new();
        let (took, _) = ManualClock::start().took(silent.read_to_end(&mut said)).await;
        assert!(took + MOMENT >= HANDSHAKE_TIME_MAX && took <= HANDSHAKE_TIME_MAX + MOMENT, "{took:?}");
    }
}

#[tokio::test]
async fn a_server_with_a_revoked_certificate_is_refused() {
    let certificates = Certificates::new();
    let (valid, revoked) = (certificates.server(), certificates.server());
    let crl = certificates.revoke(&revoked);
    let tls = |files, crl| {
        PeerTls::new(&PeerTlsSettings { crl: Some(crl), ..certificates.peers_with(TlsMode::Require, files) })
    };
    let listener = OsNet.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let own = Arc::new(tls(certificates.server(), crl.clone()).unwrap());
    let port = Port::serve(listener, Routes::default(), Some(own), &Handle::current()).unwrap();
    for (files, is_accepted) in [(&valid, true), (&revoked, false)] {
        let config = client_config(&certificates, Some(files));
        let greeted = async { connect(&port.address().to_string(), Some(config)).await?.read_u8().await };
        assert_eq!(greeted.await.is_ok(), is_accepted);
    }
    assert!(tls(revoked, crl).unwrap_err().to_string().contains("it is revoked"));
    assert!(tls(valid, certificates.ca()).unwrap_err().to_string().starts_with("--peer-tls-crl"));
}
