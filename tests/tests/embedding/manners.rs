//! Things of its process that an embedded server leaves alone. Each test has a process of its own.

use std::{
    env,
    ffi::OsStr,
    fs, io,
    os::unix::net::UnixDatagram,
    process::Command,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::future::join_all;
use rustls::crypto::CryptoProvider;
use spine_fixtures::node::{self, write};
use spine_node::{Node, Options, Server, Uncounted, World};
use spine_replica::limits::RAFT_EVENT_BURST_MAX;
use spine_tests::wait;
use tokio::{net::TcpListener, runtime::Runtime, time::timeout};
use tracing_subscriber::{Layer, filter::LevelFilter, fmt, layer::SubscriberExt, util::SubscriberInitExt};

use crate::hosts::{WITHIN, config, founders, leader, options};

/// Runs `body` in a new process, which has these variables. `test` is the name of the calling test.
pub(crate) fn alone(test: &str, variables: &[(&str, &OsStr)], body: impl Future<Output = ()>) {
    const MARK: &str = "EMBEDDING_TEST_IS_ALONE";
    if env::var_os(MARK).is_some() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        return runtime.block_on(body);
    }
    let mut command = Command::new(env::current_exe().unwrap());
    let ran = command.args(["--exact", test]).env(MARK, "").envs(variables.iter().copied()).output().unwrap();
    let said = String::from_utf8_lossy(&ran.stdout);
    assert!(
        ran.status.success() && said.contains(" 1 passed"),
        "{said}{}",
        String::from_utf8_lossy(&ran.stderr)
    );
}

#[test]
fn a_server_tells_systemd_nothing_and_ignores_the_variables_of_its_program() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("notify");
    let systemd = UnixDatagram::bind(&socket).unwrap();
    let nonsense = ["TOKIO_WORKER_THREADS", "SPINE_NAME", "SPINE_CONFIG", "SPINE_GRPC_ADDR", "RUST_LOG"];
    let mut variables = nonsense.map(|name| (name, OsStr::new("= ="))).to_vec();
    variables.extend([("NOTIFY_SOCKET", socket.as_os_str()), ("WATCHDOG_USEC", OsStr::new("1000"))]);
    let test = "manners::a_server_tells_systemd_nothing_and_ignores_the_variables_of_its_program";
    alone(test, &variables, async {
        let [first, others @ ..] = founders(directory.path());
        let mut first = Server::start(first, World::real());
        // The binary reports each second why it waits.
        assert!(timeout(Duration::from_millis(1_500), &mut first).await.is_err());
        let starts = others.map(|config| Server::start(config, World::real()));
        for server in join_all(starts.into_iter().chain([first])).await {
            server.unwrap().stop().await.unwrap();
        }
    });
    systemd.set_nonblocking(true).unwrap();
    assert_eq!(systemd.recv(&mut [0; 100]).map_err(|error| error.kind()), Err(io::ErrorKind::WouldBlock));
}

#[test]
fn a_server_neither_needs_nor_installs_a_default_crypto_provider() {
    let (runtime, directory) = (Runtime::new().unwrap(), tempfile::tempdir().unwrap());
    let s3 = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("http://{}", s3.local_addr().unwrap());
    let asked = directory.path().join("asked");
    let marked = asked.clone();
    runtime.spawn(async move {
        let _connection = s3.accept().await.unwrap();
        fs::write(marked, "").unwrap();
    });
    let variables = [
        ("AWS_ENDPOINT_URL", url.as_ref()),
        ("AWS_ACCESS_KEY_ID", "id".as_ref()),
        ("AWS_SECRET_ACCESS_KEY", "secret".as_ref()),
        ("NO_PROXY", "*".as_ref()),
        ("S3_WAS_ASKED", asked.as_os_str()),
    ];
    alone("manners::a_server_neither_needs_nor_installs_a_default_crypto_provider", &variables, async {
        let options = Options {
            backup_to: Some("s3://bucket/spine".parse().unwrap()),
            otlp_endpoint: Some(url.clone()),
            ..options(directory.path(), "n1")
        };
        let _server = Server::start(config(options), World::real()).await.unwrap();
        let asked = env::var_os("S3_WAS_ASKED").unwrap();
        wait::until_true("the server asks S3", WITHIN, || fs::exists(&asked).unwrap());
        assert!(CryptoProvider::get_default().is_none());
    });
}

/// Names of this process's threads but sled's, and the number of its descriptors.
fn threads_and_descriptors() -> (Vec<String>, usize) {
    let name = |task: io::Result<fs::DirEntry>| fs::read_to_string(task.ok()?.path().join("comm")).ok();
    let mut threads: Vec<_> = fs::read_dir("/proc/self/task").unwrap().filter_map(name).collect();
    threads.retain(|name| !name.starts_with("sled"));
    (threads, fs::read_dir("/proc/self/fd").unwrap().count())
}

#[test]
fn no_thread_and_no_descriptor_is_left() {
    alone("manners::no_thread_and_no_descriptor_is_left", &[], async {
        let directory = tempfile::tempdir().unwrap();
        let configs = founders(directory.path());
        let before = threads_and_descriptors();
        for is_dropped in [false, true] {
            let starts = configs.clone().map(|config| Server::start(config, World::real()));
            let servers: Vec<_> = join_all(starts).await.into_iter().map(Result::unwrap).collect();
            let node = Node::start(
                node::settings(&directory.path().join("alone")),
                World::real(),
                Arc::new(Uncounted),
            );
            let node = node.await.unwrap();
            for server in &servers {
                server.client().unwrap().within(WITHIN).kv.put("key", "value").await.unwrap();
            }
            if is_dropped {
                drop((servers, node));
            } else {
                join_all(servers.into_iter().map(Server::stop)).await.into_iter().for_each(Result::unwrap);
                node.stop().await.unwrap();
            }
            let is_clean = async || (threads_and_descriptors() == before).then_some(());
            let cleaned = spine_fixtures::wait::until(WITHIN, is_clean).await;
            assert!(cleaned.is_some(), "{before:?} became {:?}", threads_and_descriptors());
        }
    });
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn the_subscriber_of_the_program_hears_of_a_lost_peer_but_not_of_each_attempt() {
    alone(
        "manners::the_subscriber_of_the_program_hears_of_a_lost_peer_but_not_of_each_attempt",
        &[],
        async {
            let (directory, log) = (tempfile::tempdir().unwrap(), Log::default());
            let writer = log.clone();
            let layer = fmt::layer().with_ansi(false).with_writer(move || writer.clone());
            tracing_subscriber::registry().with(layer.with_filter(LevelFilter::INFO)).init();
            let starts = founders(directory.path()).map(|config| Server::start(config, World::real()));
            let mut servers: Vec<_> = join_all(starts).await.into_iter().map(Result::unwrap).collect();
            let leads = leader(servers.iter().map(Server::registry));
            let registry = servers[leads].registry();
            assert!(log.text().contains("storage opened"));

            drop(servers.remove((leads + 1) % 3));
            write(&*registry, "key", "value").await;
            let warnings =
                || log.text().matches("openraft::replication: ReplicationCore recv RPCError").count();
            spine_fixtures::wait::until_true("the leader warns", WITHIN, async || warnings() > 0).await;
            // The leader tries ten times a second. Each of the servers may have led.
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert!(warnings() <= 3 * RAFT_EVENT_BURST_MAX as usize, "{}", log.text());
        },
    );
}
