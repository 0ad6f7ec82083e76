//! `dig`, HAProxy and nginx against the DNS port of `spine dev`, while instances come and go. And servers
//! whose own DNS server is silent.
//!
//! Each test has a network namespace of its own, where the default ports are free. Needs root, and the
//! programs, which `cargo x compat` installs.

use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead, BufReader, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    path::Path,
    process::{Child, Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use spine_testbed::process::Process;
use spine_tests::{
    http, namespace,
    spine_process::{self, SpineProcess, free_address},
    wait,
};

/// Time limit for a change to reach a proxy on a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);
/// Port of all instances.
const PORT: u16 = 9_000;

/// Address of an instance. The whole network 127.0.0.0/8 is this machine.
fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, number)
}

/// Registers an instance of `web` with a check that only its service reports.
fn register(server: &SpineProcess, number: u8) {
    let address = address(number);
    let body = format!(
        r#"{{"ID":"web-{number}","Name":"web","Address":"{address}","Port":{PORT},
            "Check":{{"CheckID":"web-{number}","TTL":"10m","Status":"passing"}}}}"#
    );
    server.put("/v1/agent/service/register", &body);
}

fn set_health(server: &SpineProcess, number: u8, is_passing: bool) {
    let status = if is_passing { "pass" } else { "fail" };
    server.put(&format!("/v1/agent/check/{status}/web-{number}"), "");
}

/// Lines that `dig` prints.
fn dig(arguments: &[&str]) -> Vec<String> {
    let mut dig = Command::new("dig");
    dig.args(["@127.0.0.1", "-p", "8600"]).args(arguments);
    let output = dig.output().expect("dig is installed");
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    let text = String::from_utf8(output.stdout).expect("dig prints text");
    text.lines().map(str::to_owned).collect()
}

#[test]
fn dig_finds_services() {
    namespace::sealed("dig_finds_services", || {
        let server = SpineProcess::dev();
        (1..=40).for_each(|number| register(&server, number));
        let short = |name: &str, more: &[&str]| dig(&[&["+short", name], more].concat());
        assert_eq!(short("web.service.consul", &[]).len(), 40);
        assert_eq!(short("web.service.consul", &["+noedns"]).len(), 3);
        // The list of places is too long for a datagram, so dig asks again over TCP.
        let places = short("_web._tcp.service.consul", &["SRV"]);
        assert_eq!(places.len(), 40);
        assert!(places.contains(&"1 1 9000 7f000107.addr.dc1.consul.".to_owned()), "{places:?}");
        assert_eq!(short("7f000107.addr.dc1.consul", &[]), ["127.0.1.7"]);
        let whole = dig(&["none.service.consul"]).join("\n");
        assert!(whole.contains("status: NXDOMAIN") && whole.contains("hostmaster.consul."), "{whole}");
        assert!(
            !whole.contains("WARNING") || whole.contains("recursion requested but not available"),
            "{whole}"
        );
        assert!(dig(&["example.com"]).join("\n").contains("status: REFUSED"));
    });
}

#[test]
fn dig_finds_nodes_queries_and_the_zone() {
    namespace::sealed("dig_finds_nodes_queries_and_the_zone", || {
        let server = SpineProcess::dev_with(&["--name", "n1"]);
        register(&server, 7);
        let node = r#"{"Node":"db","Address":"10.0.0.5","NodeMeta":{"rack":"r1"}}"#;
        server.put("/v1/catalog/register", node);
        let query = http::post(&server.url("/v1/query"), r#"{"Name":"front","Service":{"Service":"web"}}"#);
        assert!(query.is_some_and(|answer| answer.status().is_success()));
        for (name, kind, expected) in [
            ("db.node.consul", "A", "10.0.0.5"),
            ("db.node.dc1.consul", "TXT", r#""rack=r1""#),
            ("0a000005.addr.dc1.consul", "A", "10.0.0.5"),
            ("5.0.0.10.in-addr.arpa", "PTR", "db.node.dc1.consul."),
            ("7.1.0.127.in-addr.arpa", "PTR", "web.service.consul."),
            ("front.query.consul", "A", "127.0.1.7"),
            ("_front._tcp.query.consul", "SRV", "1 1 9000 7f000107.addr.dc1.consul."),
            ("consul", "NS", "n1.node.dc1.consul."),
        ] {
            assert_eq!(dig(&["+short", name, kind]), [expected], "{name} {kind}");
        }
        // Each of these has the SOA record: as its answer, or as the authority of a negative one.
        for (name, kind, status, counts) in [
            ("consul", "SOA", "NOERROR", "ANSWER: 1"),
            ("db.node.consul", "AAAA", "NOERROR", "ANSWER: 0, AUTHORITY: 1"),
            ("none.node.consul", "A", "NXDOMAIN", "ANSWER: 0, AUTHORITY: 1"),
        ] {
            let whole = dig(&[name, kind]).join("\n");
            assert!(
                [status, counts, "hostmaster.consul."].iter().all(|part| whole.contains(part)),
                "{whole}"
            );
        }
    });
}

/// Changes of the instances' health, and when they were made.
#[derive(Default)]
struct Changes {
    /// Number of changes that were begun.
    begun: AtomicU64,
    /// Instance that is critical, with the number of the change.
    critical: Mutex<Option<(u8, u64)>>,
}

#[test]
fn no_lookup_names_a_critical_instance() {
    const INSTANCES: u8 = 40;
    namespace::sealed("no_lookup_names_a_critical_instance", || {
        let server = SpineProcess::dev();
        (1..=INSTANCES).for_each(|number| register(&server, number));
        let (changes, is_over) = (Changes::default(), AtomicBool::new(false));
        let mut judged = 0;
        thread::scope(|scope| {
            let changer = scope.spawn(|| {
                for number in (1..=INSTANCES).cycle() {
                    if is_over.load(Ordering::SeqCst) {
                        break;
                    }
                    set_health(&server, number, false);
                    let change = changes.begun.load(Ordering::SeqCst);
                    *changes.critical.lock().expect("no panic") = Some((number, change));
                    // Some lookups begin and end while it is critical.
                    thread::park_timeout(Duration::from_millis(200));
                    *changes.critical.lock().expect("no panic") = None;
                    changes.begun.fetch_add(1, Ordering::SeqCst);
                    set_health(&server, number, true);
                }
            });
            scopeguard::defer! { is_over.store(true, Ordering::SeqCst); }
            let end = Instant::now() + Duration::from_secs(20);
            while Instant::now() < end || judged < 20 {
                assert!(!changer.is_finished(), "the health of the instances isn't changed any more");
                let before = *changes.critical.lock().expect("no panic");
                let places = dig(&["+short", "web.service.consul", "SRV"]);
                let after = *changes.critical.lock().expect("no panic");
                let named: BTreeSet<&str> =
                    places.iter().filter_map(|place| place.split(' ').nth(3)).collect();
                assert!(named.len() >= usize::from(INSTANCES) - 2, "an answer was cut: {places:?}");
                if let (Some((number, _)), true) = (before, before == after) {
                    let critical = format!("7f0001{number:02x}.addr.dc1.consul.");
                    assert!(!named.contains(&*critical), "{critical} is critical: {places:?}");
                    assert_eq!(named.len(), usize::from(INSTANCES) - 1);
                    judged += 1;
                }
            }
        });
    });
}

/// HTTP server of an instance, which counts its requests.
struct Instance {
    number: u8,
    answered: Arc<AtomicU64>,
}

impl Instance {
    fn start(number: u8) -> Self {
        let listener = TcpListener::bind((address(number), PORT)).expect("the port is free in the namespace");
        let answered = Arc::<AtomicU64>::default();
        let count = answered.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
                if lines.any(|line| line.is_empty()) {
                    count.fetch_add(1, Ordering::SeqCst);
                    let _ = (&stream).write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n");
                }
            }
        });
        Self { number, answered }
    }

    fn answered(&self) -> u64 {
        self.answered.load(Ordering::SeqCst)
    }
}

/// Proxy process. Dropping it kills it.
struct Proxy {
    process: Child,
    address: SocketAddr,
}

impl Proxy {
    fn start(command: &mut Command, address: SocketAddr) -> Self {
        let process = command.stdin(Stdio::null()).spawn().expect("the proxy is installed");
        Self { process, address }
    }

    /// Sends a request, and returns whether an instance has answered it.
    fn is_answered(&self) -> bool {
        http::is_ok(&format!("http://{}/", self.address))
    }

    /// Waits until the requests reach exactly the expected instances.
    ///
    /// It counts the requests of all clients, at the instances. Those of one client can miss an instance for
    /// long, because all clients share the proxy's round robin.
    fn await_instances(&self, instances: &[Instance], expected: &[u8]) {
        let what = format!("the proxy uses the instances {expected:?}");
        wait::until_true(&what, PATIENCE, || {
            let before: Vec<_> = instances.iter().map(Instance::answered).collect();
            let all_succeed = (0..100).all(|_| self.is_answered());
            let reached = instances.iter().zip(before).filter(|(one, before)| one.answered() > *before);
            all_succeed && reached.map(|(one, _)| &one.number).eq(expected)
        });
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Lets instances come and go while clients send requests through a proxy. No request may fail, and none may
/// reach an instance that has been critical for some time.
fn keeps_up(server: &SpineProcess, proxy: &Proxy) {
    let instances: Vec<_> = (1..=8).map(Instance::start).collect();
    (1..=6).for_each(|number| register(server, number));
    proxy.await_instances(&instances, &[1, 2, 3, 4, 5, 6]);
    let (is_over, sent) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !is_over.load(Ordering::SeqCst) {
                    assert!(proxy.is_answered(), "a request failed");
                    sent.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        scopeguard::defer! { is_over.store(true, Ordering::SeqCst); }
        for critical in [3, 5] {
            set_health(server, critical, false);
            let rest: Vec<u8> = (1..=6).filter(|number| *number != critical).collect();
            proxy.await_instances(&instances, &rest);
            let instance = &instances[usize::from(critical) - 1];
            let (before, enough) = (instance.answered(), sent.load(Ordering::SeqCst) + 100);
            wait::until_true("requests are sent", PATIENCE, || sent.load(Ordering::SeqCst) > enough);
            assert_eq!(instance.answered(), before, "a critical instance got requests");
            set_health(server, critical, true);
        }
        register(server, 7);
        server.put("/v1/agent/service/deregister/web-1", "");
        register(server, 8);
        proxy.await_instances(&instances, &[2, 3, 4, 5, 6, 7, 8]);
    });
}

#[test]
fn haproxy_follows_places() {
    namespace::sealed("haproxy_follows_places", || {
        let (server, address) = (SpineProcess::dev(), free_address());
        let configuration = format!(
            "resolvers spine\n  nameserver local 127.0.0.1:8600\n  accepted_payload_size 8192\n  hold valid 1s\n  hold nx 1s\n\
             defaults\n  mode http\n  timeout connect 5s\n  timeout client 10s\n  timeout server 10s\n\
             listen web\n  bind {address}\n  balance roundrobin\n\
             \x20 server-template web 10 _web._tcp.service.consul resolvers spine resolve-prefer ipv4 init-addr none\n"
        );
        let file = Path::new("/tmp").join(format!("haproxy-{}.cfg", address.port()));
        fs::write(&file, configuration).expect("a temporary file");
        let proxy = Proxy::start(Command::new("haproxy").arg("-db").arg("-f").arg(&file), address);
        keeps_up(&server, &proxy);
        fs::remove_file(file).expect("written above");
    });
}

#[test]
fn nginx_follows_addresses() {
    namespace::sealed("nginx_follows_addresses", || {
        let address = free_address();
        // nginx takes 512 bytes in a datagram. It is told to ask for the rest over TCP.
        let server = SpineProcess::dev_with(&["--dns-truncate"]);
        let place = tempfile::tempdir().expect("a temporary directory");
        let configuration = format!(
            "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}\n\
             http {{\n  access_log off;\n  resolver 127.0.0.1:8600 valid=1s ipv6=off;\n\
             \x20 server {{\n    listen {address};\n    location / {{\n      set $service web.service.consul;\n\
             \x20     proxy_pass http://$service:{PORT};\n    }}\n  }}\n}}\n"
        );
        let file = place.path().join("nginx.conf");
        fs::write(&file, configuration).expect("a temporary file");
        let mut nginx = Command::new("nginx");
        nginx.arg("-p").arg(place.path()).arg("-c").arg(&file);
        let proxy = Proxy::start(&mut nginx, address);
        keeps_up(&server, &proxy);
    });
}

/// Becomes the namespace's DNS server. A lookup gives up after a minute, which is longer than these tests wait.
fn silent_dns_server(directory: &Path) -> UdpSocket {
    let settings = directory.join("resolv.conf");
    fs::write(&settings, "nameserver 127.0.0.1\noptions timeout:30 attempts:2\n").unwrap();
    rustix::mount::mount_bind(&settings, "/etc/resolv.conf").unwrap();
    UdpSocket::bind("127.0.0.1:53").unwrap()
}

#[test]
fn a_silent_dns_server_does_not_outlast_the_timeout_of_a_command() {
    namespace::sealed("a_silent_dns_server_does_not_outlast_the_timeout_of_a_command", || {
        let directory = tempfile::tempdir().unwrap();
        let _silent = silent_dns_server(directory.path());
        let start = Instant::now();
        let mut get = Command::new(spine_process::binary());
        let output =
            get.args(["kv", "get", "k", "--addr", "a.test:8502", "--timeout", "1s"]).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("the lookup of the name did not end in time"), "{error}");
        assert!(start.elapsed() < PATIENCE / 2, "{:?}", start.elapsed());
    });
}

#[test]
fn a_silent_dns_server_does_not_delay_a_stop() {
    namespace::sealed("a_silent_dns_server_does_not_delay_a_stop", || {
        let directory = tempfile::tempdir().unwrap();
        let silent = silent_dns_server(directory.path());
        namespace::hosts(&["a.test", "b.test"], directory.path());
        let [mut a, mut b] = [("a", "127.0.0.1:8500"), ("b", "off")].map(|(name, http)| {
            let mut serve = Command::new(spine_process::binary());
            serve.args(["serve", "--governance", "open", "--grpc-addr", "off", "--http-addr", http]);
            serve.args(["--name", name, "--initial-cluster", "a=a.test:8300,b=b.test:8310", "--data-dir"]);
            let mut server = Process::new(name, directory.path().join(format!("{name}.log")));
            server.start(serve.arg(directory.path().join(name))).unwrap();
            server
        });
        let is_ready =
            || Command::new("curl").args(["-sf", "127.0.0.1:8500/readyz"]).status().unwrap().success();
        a.await_ready(PATIENCE, is_ready).unwrap();

        fs::write(directory.path().join("hosts"), "127.0.0.1 localhost a.test\n").unwrap();
        b.kill().unwrap();
        silent.set_read_timeout(Some(PATIENCE)).unwrap();
        silent.recv(&mut [0; 512]).expect("a looks for b");
        assert!(a.stop(PATIENCE / 2).unwrap().is_some_and(|status| status.success()), "{}", a.output());
    });
}
