//! Containers without an engine. Each has the image's files and user, a host name, and an address that DNS
//! knows.

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use spine_testbed::process::Process;
use spine_tests::{compat::must, wait};

use crate::{SOON, image::Image, overlay, run, status_of, strings, text};

/// Bridge with a DNS server, and a network namespace for each host.
pub(crate) struct Network {
    place: PathBuf,
    addresses: BTreeMap<String, Ipv4Addr>,
    _dns: Process,
}

impl Network {
    pub(crate) const RESOLV_CONF: &str = "nameserver 10.77.0.1\n";

    /// Creates a host for each DNS name. The first label is its host name.
    pub(crate) fn new(place: &Path, names: &[String]) -> Self {
        assert!(spine_testbed::namespace::is_inside());
        run("ip link add name hosts up type bridge");
        run("ip address add 10.77.0.1/24 dev hosts");
        let mut dnsmasq = Command::new("dnsmasq");
        dnsmasq.args(["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"]);
        let mut addresses = BTreeMap::new();
        for (name, number) in names.iter().zip(2..) {
            let host = name.split('.').next().unwrap();
            let address = Ipv4Addr::new(10, 77, 0, number);
            run(&format!("ip netns add {host}"));
            run(&format!("ip link add veth{number} up master hosts type veth peer name eth0 netns {host}"));
            run(&format!("ip -n {host} address add {address}/24 dev eth0"));
            run(&format!("ip -n {host} link set eth0 up"));
            run(&format!("ip -n {host} link set lo up"));
            run(&format!("ip -n {host} route add default via 10.77.0.1"));
            dnsmasq.arg(format!("--host-record={name},{address}"));
            addresses.insert(host.to_owned(), address);
        }
        let mut dns = Process::new("dnsmasq", place.join("dnsmasq.log"));
        dns.start(&mut dnsmasq).unwrap();
        dns.await_ready(SOON, || TcpStream::connect("10.77.0.1:53").is_ok()).unwrap();
        Self { place: place.to_owned(), addresses, _dns: dns }
    }

    pub(crate) fn address(&self, host: &str) -> Ipv4Addr {
        self.addresses[host]
    }
}

/// Container, running or not. Dropping it kills its process.
pub(crate) struct Container {
    pub(crate) host: String,
    pub(crate) address: Ipv4Addr,
    pub(crate) arguments: Vec<String>,
    pub(crate) variables: BTreeMap<String, String>,
    image_variables: BTreeMap<String, String>,
    entrypoint: Vec<String>,
    user: String,
    root: PathBuf,
    process: Process,
}

impl Container {
    pub(crate) fn new(image: &Image, network: &Network, host: &str) -> Self {
        let place = network.place.join(host);
        let root = overlay(&image.files, &place);
        fs::write(root.join("etc/resolv.conf"), Network::RESOLV_CONF).unwrap();
        // The static binary reads its random numbers from these devices, which every engine provides.
        let devices = root.join("dev");
        fs::create_dir_all(&devices).unwrap();
        must(Command::new("cp").args(["--archive", "/dev/random", "/dev/urandom"]).arg(devices));
        Self {
            host: host.to_owned(),
            address: network.address(host),
            arguments: strings(&image.config["Cmd"]),
            variables: BTreeMap::new(),
            image_variables: strings(&image.config["Env"])
                .iter()
                .map(|variable| variable.split_once('=').unwrap())
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            entrypoint: strings(&image.config["Entrypoint"]),
            user: text(&image.config["User"]).to_owned(),
            root,
            process: Process::new(host, place.join("log")),
        }
    }

    /// Location of one of the container's paths outside of it.
    pub(crate) fn path(&self, inside: &str) -> PathBuf {
        self.root.join(inside.trim_start_matches('/'))
    }

    /// Mounts a volume with the owner that its directory has in the image, and returns its location.
    pub(crate) fn add_volume(&self, inside: &str) -> PathBuf {
        let path = self.path(inside);
        fs::create_dir_all(&path).unwrap();
        must(Command::new("mount").arg("--bind").args([&path, &path]));
        path
    }

    /// Mounts a file or a directory that the container can't change.
    pub(crate) fn mount_read_only(&self, outside: &Path, inside: &str) {
        must(Command::new("mount").args(["--bind", "-o", "ro"]).arg(outside).arg(self.path(inside)));
    }

    /// Runs `binary` in the place of the image's, until [`upgrade`](Self::upgrade).
    pub(crate) fn downgrade(&self, binary: &Path) {
        self.mount_read_only(binary, &self.entrypoint[0]);
    }

    /// Stops the container, and gives it the image's binary back.
    pub(crate) fn upgrade(&mut self) {
        self.stop();
        must(Command::new("umount").arg(self.path(&self.entrypoint[0])));
    }

    /// Stops the container, and empties its data directory.
    pub(crate) fn lose_data(&mut self) {
        self.stop();
        must(Command::new("find").arg(self.data()).args(["-mindepth", "1", "-delete"]));
    }

    fn data(&self) -> PathBuf {
        self.path(&self.variables["SPINE_DATA_DIR"])
    }

    /// Checks that other hosts reach only HTTPS, with a certificate for `name`, and can't write there.
    pub(crate) fn assert_secure(&self, name: &str) {
        let ca = self.data().join("identity/ca.pem");
        let route = format!("{name}:8501:{}", self.address);
        let options = ["--cacert", ca.to_str().unwrap(), "--resolve", &route];
        assert_eq!(status_of("PUT", &format!("https://{name}:8501/v1/kv/stranger"), &options), 403);
        assert!(TcpStream::connect((self.address, 8500)).is_err());
    }

    /// Checks that the server has no certificate, and that other hosts write without TLS and credential.
    pub(crate) fn assert_open(&self) {
        let url = format!("http://{}:8500/v1/kv/stranger", self.address);
        wait::until_true("a write without a credential", SOON, || status_of("PUT", &url, &[]) == 200);
        self.await_spine(&format!("kv put stranger 1 --addr {}:8502", self.address));
        assert!(TcpStream::connect((self.address, 8501)).is_err());
        assert!(!self.data().join("identity").exists());
    }

    /// Makes everything but the volumes read-only.
    pub(crate) fn make_read_only(&self) {
        must(Command::new("mount").args(["-o", "remount,bind,ro"]).arg(&self.root));
    }

    pub(crate) fn start(&mut self) {
        let mut command = self.exec();
        command.args(&self.entrypoint).args(&self.arguments);
        self.process.start(&mut command).unwrap();
    }

    pub(crate) fn await_ready(&mut self, is_ready: impl Fn(&Self) -> bool) {
        wait::until_true(&format!("{} is ready", self.host), SOON, || {
            assert_eq!(self.process.await_end(Duration::ZERO).unwrap(), None);
            is_ready(self)
        });
    }

    /// Sends SIGTERM, and checks that the program ends without an error.
    pub(crate) fn stop(&mut self) {
        assert!(self.process.stop(SOON).unwrap().unwrap().success());
    }

    /// Command that runs its further arguments in the container.
    pub(crate) fn exec(&self) -> Command {
        let mut command = Command::new("ip");
        command
            .env_clear()
            .envs(&self.image_variables)
            .env("PATH", "/usr/sbin:/usr/bin")
            .envs(&self.variables);
        command.args(["netns", "exec", &self.host, "unshare", "--uts"]);
        command.args(["sh", "-ec", "hostname $0; exec \"$@\"", &self.host]);
        command.args(["chroot", "--userspec", &self.user]).arg(&self.root);
        command
    }

    /// Runs the command line in the container. Returns its output or its error message.
    pub(crate) fn spine(&self, line: &str) -> Result<String, String> {
        let ended = self.exec().arg("spine").args(line.split(' ')).output().unwrap();
        if ended.status.success() {
            Ok(String::from_utf8(ended.stdout).unwrap())
        } else {
            Err(String::from_utf8(ended.stderr).unwrap())
        }
    }

    /// Output of the command line. It is repeated until it succeeds, because an election may be going on.
    pub(crate) fn await_spine(&self, line: &str) -> String {
        let mut error = String::new();
        let output = spine_testbed::wait::until(SOON, || self.spine(line).map_err(|last| error = last).ok());
        output.unwrap_or_else(|| panic!("spine {line}: {error}"))
    }
}

/// Waits until each server lists all of them as live voters.
pub(crate) fn await_cluster(servers: &[Container]) {
    for server in servers {
        wait::until_true("all servers vote", SOON, || {
            let members = server.await_spine("members");
            let voters = members.lines().filter(|line| line.contains(" votes ") && line.contains(" alive "));
            voters.count() == servers.len()
        });
    }
}
