//! Five machines, each with its own network namespace, host name, home and `/var/lib`.
//!
//! Their only devices are TUN devices. Threads of the test move the packets, and so see all of them.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read, Write},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::Duration,
};

use regex::Regex;
use spine_testbed::{namespace::on_own_thread, process, sys};
use spine_tests::{console::Shell, spine_process, wait};
use tempfile::TempDir;

use crate::capture::Capture;

/// Time limit for a command, and for what follows from it on a loaded machine.
pub(crate) const WITHIN: Duration = Duration::from_mins(1);

pub(crate) const SERVERS: [&str; 3] = ["n1", "n2", "n3"];
/// Machine in whose network the test itself runs.
pub(crate) const HOST: &str = "web7";
pub(crate) const LAPTOP: &str = "laptop";
/// Machines with the last bytes of their addresses.
const MACHINES: [(&str, u8); 5] = [("n1", 1), ("n2", 2), ("n3", 3), (HOST, 7), (LAPTOP, 9)];

pub(crate) fn address(machine: &str) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, MACHINES.iter().find(|(name, _)| *name == machine).unwrap().1)
}

/// Other address at which the network finds a machine, once it has taken it.
pub(crate) fn second_address(machine: &str) -> Ipv4Addr {
    Ipv4Addr::from_bits(address(machine).to_bits() + 100)
}

/// First invitation of a role in a text.
pub(crate) fn invitation_in(text: &str, role: &str) -> Option<String> {
    let pattern = Regex::new(&format!(r"spine1-{role}-[\w-]+@[0-9.:,]+\d")).unwrap();
    pattern.find(text).map(|found| found.as_str().to_owned())
}

pub(crate) struct Site {
    shells: BTreeMap<&'static str, Shell>,
    /// Process id of the server or the agent of each machine.
    running: BTreeMap<String, String>,
    capture: Arc<Mutex<Capture>>,
    place: TempDir,
}

impl Site {
    /// Creates the machines. Nothing runs on them.
    pub(crate) fn new() -> Self {
        let place = tempfile::tempdir().unwrap();
        let bin = place.path().join("bin");
        fs::create_dir(&bin).unwrap();
        // A copy of the binary would take long, and a link keeps this version while another one is built.
        if fs::hard_link(spine_process::binary(), bin.join("spine")).is_err() {
            std::os::unix::fs::symlink(spine_process::binary(), bin.join("spine")).unwrap();
        }
        let (mut shells, mut devices) = (BTreeMap::new(), BTreeMap::new());
        for (name, _) in MACHINES {
            let (shell, device) = on_own_thread(|| {
                if name != HOST {
                    sys::unshare_network()?;
                }
                Ok((log_in(name, &bin, &place.path().join(name)), connect(name)?))
            })
            .unwrap();
            shells.insert(name, shell);
            devices.insert(second_address(name), device.try_clone().unwrap());
            devices.insert(address(name), device);
        }
        let (devices, capture) = (Arc::new(devices), Arc::<Mutex<Capture>>::default());
        for from in MACHINES.map(|(name, _)| address(name)) {
            let (devices, capture) = (devices.clone(), capture.clone());
            // It ends with the namespaces of the test.
            thread::spawn(move || forward(&devices[&from], &devices, &capture));
        }
        Self { shells, running: BTreeMap::new(), capture, place }
    }

    /// Runs a command. Returns the lines of its output, and its exit code.
    pub(crate) fn run(&mut self, machine: &str, command: &str) -> (Vec<String>, i32) {
        self.shells.get_mut(machine).unwrap().run(command, WITHIN)
    }

    /// Runs a command that must end with this code, and returns its output.
    #[track_caller]
    pub(crate) fn ends_with(&mut self, code: i32, machine: &str, command: &str) -> String {
        let (lines, ended) = self.run(machine, command);
        assert_eq!(ended, code, "{machine}: {command}: {lines:#?}");
        lines.join("\n")
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn must(&mut self, machine: &str, command: &str) -> String {
        self.ends_with(0, machine, command)
    }

    /// Runs a command that must end with this code and print this text, and returns its output.
    #[track_caller]
    pub(crate) fn says(&mut self, code: i32, machine: &str, command: &str, text: &str) -> String {
        let printed = self.ends_with(code, machine, command);
        assert!(printed.contains(text), "{machine}: {command} doesn't print {text:?}:\n{printed}");
        printed
    }

    /// Repeats a command until it succeeds and prints a text.
    #[track_caller]
    pub(crate) fn until_printed(&mut self, machine: &str, command: &str, text: &str) {
        let mut last = Vec::new();
        let is_printed = spine_testbed::wait::until_true(WITHIN, || {
            let (lines, code) = self.run(machine, command);
            last = lines;
            code == 0 && last.join("\n").contains(text)
        });
        assert!(is_printed, "{machine}: {command} doesn't print {text:?}: {last:#?}");
    }

    /// Starts the server or the agent of a machine, with an empty log.
    pub(crate) fn start(&mut self, machine: &str, command: &str) {
        let id = self.must(machine, &format!(": > ~/log; {command} >> ~/log 2>&1 < /dev/null & echo $!"));
        self.running.insert(machine.to_owned(), id);
    }

    pub(crate) fn stop(&mut self, machine: &str) {
        let id = self.running.remove(machine).unwrap();
        self.must(machine, &format!("kill {id}; wait {id}"));
    }

    /// Ends the server or the agent of a machine like a crash.
    pub(crate) fn kill(&mut self, machine: &str) {
        let id = self.running.remove(machine).unwrap();
        self.ends_with(137, machine, &format!("kill -9 {id}; wait {id}"));
    }

    /// Home directory of a machine. All machines see it under this path.
    pub(crate) fn home(&self, machine: &str) -> String {
        self.place.path().join(machine).display().to_string()
    }

    /// Output of the server or the agent of a machine.
    pub(crate) fn log(&self, machine: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.place.path().join(machine).join("log")).unwrap_or_default())
            .into()
    }

    pub(crate) fn until_logged(&self, machine: &str, text: &str) {
        wait::until_true(&format!("{machine} logs {text:?}"), WITHIN, || self.log(machine).contains(text));
    }

    /// File of a machine's identity, in the default data directory.
    pub(crate) fn identity_file(&self, machine: &str, name: &str) -> PathBuf {
        let data = if machine == HOST { "lib/spine-agent" } else { "lib/spine" };
        self.place.path().join(machine).join(data).join("identity").join(name)
    }

    pub(crate) fn capture(&self) -> MutexGuard<'_, Capture> {
        self.capture.lock().unwrap()
    }

    #[track_caller]
    pub(crate) fn assert_no_plain_text(&self) {
        let plain = self.capture().plain_text();
        assert!(plain.is_empty(), "{plain:#?}");
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for (machine, _) in MACHINES.into_iter().filter(|_| thread::panicking()) {
            let log = self.log(machine);
            let lines: Vec<_> = log.lines().collect();
            eprintln!("---- {machine} ----\n{}", lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}

/// Starts the shell of a machine, in the network namespace of this thread.
fn log_in(name: &str, bin: &Path, home: &Path) -> Shell {
    fs::create_dir_all(home.join("lib")).unwrap();
    let mut shell = Shell::new(bin, &[("HOME", home.display().to_string()), ("USER", "ann".to_owned())]);
    let steps = [
        "exec unshare --uts --mount bash --norc --noprofile",
        "unset ${!SPINE_@} ${!XDG_@} {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY",
        &format!("hostname {name} && mount --bind ~/lib /var/lib && cd"),
        // Without a terminal, curl prints its progress.
        "curl() { command curl -sS \"$@\"; }",
    ];
    for step in steps {
        let (lines, code) = shell.run(step, WITHIN);
        assert_eq!(code, 0, "{step}: {lines:?}");
    }
    shell
}

/// Gives the network namespace of this thread its device, and returns the other end of that.
fn connect(name: &str) -> io::Result<File> {
    let device = File::options().read(true).write(true).open("/dev/net/tun")?;
    sys::attach_tun(&device, "tun0")?;
    let ip = |line: &str| process::run(Command::new("ip").args(line.split(' ')));
    ip("link set lo up")?;
    ip(&format!("address add {}/24 dev tun0", address(name)))?;
    ip("link set tun0 mtu 9000 txqueuelen 5000 up")?;
    if SERVERS.contains(&name) {
        ip("route add default dev tun0")?;
    }
    Ok(device)
}

/// Delivers the packets of one machine. Those for other addresses than a machine's lead nowhere.
fn forward(mut from: &File, devices: &BTreeMap<Ipv4Addr, File>, capture: &Mutex<Capture>) {
    let mut buffer = vec![0; 65_536];
    while let Ok(length) = from.read(&mut buffer) {
        let packet = &buffer[..length];
        let destination = packet.get(16..20).filter(|_| packet[0] >> 4 == 4);
        let destination = destination.map(|bytes| Ipv4Addr::from(<[u8; 4]>::try_from(bytes).unwrap()));
        if let Some(mut device) = destination.and_then(|address| devices.get(&address)) {
            capture.lock().unwrap().record(packet);
            // A machine that can't take the packet loses it.
            let _ = device.write(packet);
        }
    }
}
