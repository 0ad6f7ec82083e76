//! Machines of a run. Each has an address, a home directory, and at most one server or agent.
//!
//! Commands run as a user without privileges. So they keep their files in the home directory, and can't change
//! the real machine.

pub(crate) mod cluster;

use std::{
    collections::BTreeMap,
    fmt,
    fs::{self, File, Permissions},
    io::{self, Read, Seek, Write},
    net::Ipv4Addr,
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use rustix::{
    mount::{mount_bind, mount_bind_recursive},
    process::Signal,
};
use spine_testbed::{process::Process, wait};

use crate::{
    db::fake_clock::FakeClock,
    net::{Host, Matrix, Network, Node},
};

/// Time limit of each command, and of each wait for a cluster. `cargo x` builds the servers like this program,
/// and only optimized ones are judged by their speed.
pub(crate) const PATIENCE: Duration = Duration::from_secs(if cfg!(debug_assertions) { 120 } else { 90 });
/// Place of the run's directory in its mount namespace. The user may be unable to reach the real one.
const ROOT: &str = "/srv";
/// Directory to which the servers write backups.
pub(crate) const SCHEDULED_BACKUPS: &str = "/srv/backups";
/// Directory that all machines see, in the place of copying files between them.
pub(crate) const SHARED: &str = "/srv/shared";
/// Data directory of a server, within the home directory.
pub(crate) const SERVER_DATA: &str = ".local/state/spine/server";
const HOMES: &str = "/srv/home";
/// Configuration file of a server, within the home directory. It stands in for that of the package.
const CONFIG: &str = "spine.toml";
pub(crate) const BINARY: &str = "/srv/bin/spine";
/// Script in the place of systemd's command. Whatever it is asked, it prints the file [`SYSTEM_STATE`].
const SYSTEMCTL: &str = "/srv/bin/systemctl";
/// File in the home directory with the machine's state, in the words of `systemctl is-system-running`.
const SYSTEM_STATE: &str = "system-state";
const TRANSCRIPT: &str = "/srv/steps.log";
/// Commands that have no option `--timeout`.
const WITHOUT_TIMEOUT: [&str; 8] = ["init", "join", "serve", "agent", "move", "restore", "context", "grant"];
/// ID of the user and the group `nobody`.
const USER: u32 = 65534;
/// Number of addresses. They are given in turn, so a long run uses one again.
const ADDRESSES: u8 = 30;

/// All machines, and the record of what was typed on them.
pub(crate) struct Site {
    machines: BTreeMap<String, Machine>,
    network: Arc<Network>,
    /// Address that was given last.
    last_given: u8,
    /// True if an address without a machine drops packets. Otherwise it refuses connections.
    is_vacancy_silent: bool,
    pub(crate) is_slow: bool,
    /// The binary, or a script that adds a defect to it.
    pub(crate) program: PathBuf,
    transcript: File,
    /// Record of the commands by which the harness looks at the cluster.
    checks_log: File,
}

struct Machine {
    host: Host,
    process: Process,
    /// Command of its server or agent.
    service: Option<String>,
}

/// Way into the network of a machine, for another thread.
#[derive(Clone)]
pub(crate) struct Place {
    network: Arc<Network>,
    pub(crate) host: Host,
}

impl Place {
    /// Runs `work` there.
    pub(crate) fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        self.network.inside(self.host, work)
    }
}

/// Command that has ended.
#[derive(Clone, Debug)]
pub(crate) struct Output {
    /// The machine's prompt, and the command.
    typed: String,
    /// Exit code. `None` if it was killed.
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Site {
    /// Creates the directories and the network, without a machine.
    pub(crate) fn build(directory: &Path, program: &Path, seed: u64) -> io::Result<Self> {
        fs::create_dir_all(directory.join("bin"))?;
        let binary = directory.join("bin/spine");
        File::create(&binary)?;
        mount_bind(program, &binary)?;
        mount_bind_recursive(directory, ROOT)?;
        fs::write(SYSTEMCTL, format!("#!/bin/sh\ncat \"$HOME/{SYSTEM_STATE}\"\n"))?;
        fs::set_permissions(SYSTEMCTL, Permissions::from_mode(0o755))?;
        for directory in [HOMES, SHARED, SCHEDULED_BACKUPS] {
            create_for_user(Path::new(directory))?;
        }
        Ok(Self {
            machines: BTreeMap::new(),
            network: Network::start(ADDRESSES, seed)?.into(),
            last_given: 0,
            is_vacancy_silent: seed.is_multiple_of(2),
            is_slow: false,
            program: BINARY.into(),
            transcript: File::create(TRANSCRIPT)?,
            checks_log: File::create(Path::new(ROOT).join("checks.log"))?,
        })
    }

    /// Adds a machine with an empty disk.
    pub(crate) fn add(&mut self, name: &str) -> io::Result<()> {
        self.install(name)?;
        let process = Process::new(name, Path::new(ROOT).join(format!("{name}.log")));
        let host = self.vacant_address()?;
        self.machines.insert(name.to_owned(), Machine { host, process, service: None });
        self.update_network();
        self.note(&format!("# {name} is a new machine at {}", host.address()))
    }

    /// Destroys a machine.
    pub(crate) fn remove(&mut self, name: &str) -> io::Result<()> {
        self.machines.remove(name);
        self.update_network();
        fs::remove_dir_all(home(name))?;
        self.note(&format!("# {name} is gone"))
    }

    /// Empties the disk of a machine that runs nothing.
    pub(crate) fn wipe(&mut self, name: &str) -> io::Result<()> {
        fs::remove_dir_all(home(name))?;
        self.install(name)?;
        self.note(&format!("# {name} has an empty disk"))
    }

    /// Shuts a machine down, and gives it another address.
    pub(crate) fn readdress(&mut self, name: &str) -> io::Result<()> {
        self.stop(name)?;
        self.machine(name).host = self.vacant_address()?;
        self.update_network();
        self.note(&format!("# {name} has the address {} now", self.address(name)))
    }

    /// Gives a machine another address while it runs. A second call gives the first one back.
    pub(crate) fn change_address(&mut self, name: &str) -> io::Result<()> {
        self.network.change_address(self.machines[name].host)?;
        self.note(&format!("# {name} has the address {} now", self.address(name)))
    }

    pub(crate) fn address(&self, name: &str) -> Ipv4Addr {
        self.matrix().address(self.machines[name].host)
    }

    /// Starts the server or the agent of a machine, in the place of the one that runs.
    pub(crate) fn start(&mut self, name: &str, line: &str) -> io::Result<()> {
        self.start_with_clock(name, line, None)
    }

    /// The same, with a wall clock of its own until its next start.
    pub(crate) fn start_with_clock(
        &mut self,
        name: &str,
        line: &str,
        clock: Option<&FakeClock>,
    ) -> io::Result<()> {
        self.stop(name)?;
        self.note(&format!("{name}$ {line} &"))?;
        let mut command = self.command(name, line);
        command.envs(clock.into_iter().flat_map(FakeClock::environment));
        let machine = self.machines.get_mut(name).expect("the machine exists");
        machine.service = Some(line.to_owned());
        self.network.inside(machine.host, || machine.process.start(&mut command))?
    }

    /// Starts the server or the agent of a machine as it was started last.
    pub(crate) fn start_again(&mut self, name: &str) -> io::Result<()> {
        let line = self.machine(name).service.clone().expect("it has run before");
        self.start(name, &line)
    }

    pub(crate) fn stop(&mut self, name: &str) -> io::Result<()> {
        self.machine(name)
            .process
            .stop(PATIENCE)?
            .map_or(Ok(()), |_| self.note(&format!("# {name} is stopped")))
    }

    /// Stops the servers or agents of several machines at once, as systemd does for a shutdown.
    pub(crate) fn shut_down(&mut self, names: &[&str]) -> io::Result<()> {
        for name in names {
            fs::write(home(name).join(SYSTEM_STATE), "stopping")?;
            self.process(name).signal(Signal::TERM)?;
        }
        for name in names {
            self.machine(name).process.await_end(PATIENCE)?;
            self.kill(name)?;
            fs::write(home(name).join(SYSTEM_STATE), "running")?;
        }
        Ok(())
    }

    /// Starts a further command on a machine. It runs as root, because it may start a program that is installed where
    /// the user can't read.
    pub(crate) fn start_beside(&mut self, name: &str, label: &str, line: &str) -> io::Result<Process> {
        self.note(&format!("{name}# {line} &"))?;
        let mut command = self.command(name, line);
        command.uid(0).gid(0);
        let mut process = Process::new(label, Path::new(ROOT).join(format!("{label}.log")));
        self.inside(name, || process.start(&mut command))??;
        Ok(process)
    }

    pub(crate) fn kill(&mut self, name: &str) -> io::Result<()> {
        self.machine(name).process.kill()?;
        self.note(&format!("# {name} is killed"))
    }

    /// Server or agent of a machine.
    pub(crate) fn process(&self, name: &str) -> &Process {
        &self.machines[name].process
    }

    /// Returns the panics and the unexpected ends of servers and agents since the last call.
    pub(crate) fn unexpected_failures(&mut self) -> io::Result<Vec<String>> {
        let failures = self.machines.values_mut().map(|machine| machine.process.unexpected_failures());
        Ok(failures.collect::<io::Result<Vec<_>>>()?.concat())
    }

    /// Runs a command of a task, and kills it after `limit`.
    pub(crate) fn run(&mut self, name: &str, line: &str, limit: Duration) -> io::Result<Output> {
        let output = self.execute(name, line, limit)?;
        write!(self.transcript, "{output}")?;
        Ok(output)
    }

    /// Runs a command of a task, and kills it while it works.
    pub(crate) fn interrupt(&mut self, name: &str, line: &str, delay: Duration) -> io::Result<Output> {
        // On an overloaded machine, the command wouldn't have begun by then.
        self.run(name, line, if self.is_slow { delay * 6 } else { delay })
    }

    /// Runs a command of a check. It stays out of the transcript.
    pub(crate) fn ask(&self, name: &str, line: &str) -> io::Result<Output> {
        let output = self.execute(name, line, PATIENCE)?;
        write!(&self.checks_log, "{output}")?;
        Ok(output)
    }

    /// Runs `work` in the network of a machine.
    pub(crate) fn inside<T: Send>(&self, name: &str, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        self.network.inside(self.machines[name].host, work)
    }

    pub(crate) fn place(&self, name: &str) -> Place {
        Place { network: self.network.clone(), host: self.machines[name].host }
    }

    /// Rules of the network. Each new or removed machine heals it.
    pub(crate) fn matrix(&self) -> &Matrix {
        self.network.matrix()
    }

    /// Adds a line to the transcript, and to the record of the checks.
    pub(crate) fn note(&mut self, line: &str) -> io::Result<()> {
        writeln!(self.checks_log, "{line}")?;
        writeln!(self.transcript, "{line}")
    }

    pub(crate) fn transcript(&mut self) -> io::Result<String> {
        self.transcript.flush()?;
        fs::read_to_string(TRANSCRIPT)
    }

    /// Ends all machines, and keeps only the logs.
    pub(crate) fn remove_data(self) -> io::Result<()> {
        drop(self.machines);
        [HOMES, SHARED, SCHEDULED_BACKUPS].into_iter().try_for_each(fs::remove_dir_all)
    }

    fn execute(&self, name: &str, line: &str, limit: Duration) -> io::Result<Output> {
        // A pipe could fill up while nobody reads it.
        let (stdout, stderr) = (tempfile::tempfile()?, tempfile::tempfile()?);
        let mut command = self.command(name, line);
        command.stdin(Stdio::null()).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        let mut child = self.inside(name, || command.spawn())??;
        if wait::until(limit, || child.try_wait().transpose()).is_none() {
            child.kill()?;
        }
        let code = child.wait()?.code();
        Ok(Output { typed: format!("{name}$ {line}"), code, stdout: text(stdout)?, stderr: text(stderr)? })
    }

    /// Makes a command of a line that begins with `spine`, and needs no quotes.
    fn command(&self, name: &str, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(line.split_whitespace().skip(1)).current_dir(home(name)).uid(USER).gid(USER);
        command
            .env_clear()
            .env("PATH", "/srv/bin:/usr/bin:/bin")
            .env("HOME", home(name))
            .env("SPINE_CONFIG", home(name).join(CONFIG));
        if self.is_slow && line.split_whitespace().nth(1).is_some_and(|it| !WITHOUT_TIMEOUT.contains(&it)) {
            command.arg("--timeout=15s");
        }
        command
    }

    fn install(&self, name: &str) -> io::Result<()> {
        create_for_user(&home(name))?;
        fs::write(home(name).join(SYSTEM_STATE), "running")?;
        let data = home(name).join(SERVER_DATA);
        let timing = if self.is_slow { "peer-round-trip = \"400ms\"\n" } else { "" };
        let settings =
            format!("data-dir = \"{}\"\nbackup-to = \"{SCHEDULED_BACKUPS}\"\n{timing}", data.display());
        fs::write(home(name).join(CONFIG), settings)
    }

    fn machine(&mut self, name: &str) -> &mut Machine {
        self.machines.get_mut(name).expect("the machine exists")
    }

    fn is_vacant(&self, host: Host) -> bool {
        self.machines.values().all(|machine| machine.host != host)
    }

    fn vacant_address(&mut self) -> io::Result<Host> {
        let mut in_turn = (0..ADDRESSES).map(|offset| (self.last_given + offset) % ADDRESSES + 1);
        let found = in_turn.find(|number| self.is_vacant(Host::Node(Node(*number))));
        self.last_given =
            found.ok_or_else(|| io::Error::other("all addresses are in use: take fewer steps"))?;
        Ok(Host::Node(Node(self.last_given)))
    }

    fn update_network(&self) {
        let hosts = || Node::first(ADDRESSES).map(Host::Node);
        let silent = hosts().filter(|host| self.is_vacancy_silent && self.is_vacant(*host));
        self.network.matrix().heal();
        self.network.matrix().cut(silent.flat_map(|to| hosts().map(move |from| (from, to))).collect());
    }
}

impl Output {
    pub(crate) fn is_success(&self) -> bool {
        self.code == Some(0)
    }

    /// True if the command has ended with one of Spine's codes for an error, and not by a panic or a signal.
    pub(crate) fn is_error(&self) -> bool {
        matches!(self.code, Some(1..=8))
    }

    /// Everything that the command has printed.
    pub(crate) fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.typed)?;
        self.text().lines().try_for_each(|line| writeln!(f, "    {line}"))?;
        match self.code {
            Some(0) => Ok(()),
            Some(code) => writeln!(f, "    [exit code {code}]"),
            None => writeln!(f, "    [killed]"),
        }
    }
}

/// Home directory of a machine.
pub(crate) fn home(name: &str) -> PathBuf {
    Path::new(HOMES).join(name)
}

fn create_for_user(directory: &Path) -> io::Result<()> {
    fs::create_dir(directory)?;
    chown(directory, Some(USER), Some(USER))
}

fn text(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
