//! Processes of the programs that contend for locks. All have their default timing.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};
use spine_testbed::{process::Process, wait};

use super::{
    actions,
    fleet::{self, DATA, ETCD, Fleet, GRPC, HTTP, RESPONSE_TIMEOUT, STEP_WITHIN, address, host_of},
    record::{COMMAND_STOPS_IN, Contest, Program, Route, Side, Term, name},
};
use crate::{
    db, http,
    net::{Host, Node},
};

/// Starts a command of `consul lock` or `spine lock` again when it has ended, as a service manager does.
const RESTART_LOOP: &str = r#"while :; do "$@"; sleep 1; done"#;

/// Running programs.
pub(super) struct Programs {
    processes: Vec<Process>,
    /// Servers in the order in which programs get them. The first is the leader, which the faults hit.
    servers: [Node; 3],
    directory: PathBuf,
}

impl Programs {
    pub(super) fn new(fleet: &Fleet, directory: &Path) -> io::Result<Self> {
        fs::write(directory.join("holder.py"), include_str!("holder.py"))?;
        Ok(Self { processes: Vec::new(), servers: fleet.leader_first()?, directory: directory.to_owned() })
    }

    /// Returns the server of the programs that take only one address: a follower.
    pub(super) fn sole_server(&self) -> Node {
        self.servers[2]
    }

    /// Starts both sides of these contests. Returns when each incumbent acts and each replica runs.
    pub(super) fn start(&mut self, fleet: &Fleet, contests: &[Contest]) -> io::Result<()> {
        for contest in contests {
            self.start_side(fleet, *contest, Side::Incumbent)?;
        }
        for contest in contests {
            self.await_that(*contest, "acts", || !self.terms(*contest).is_empty())?;
            self.start_side(fleet, *contest, Side::Successor)?;
        }
        for contest in contests.iter().filter(|contest| contest.program.is_patroni()) {
            let api = address(host_of(Side::Successor), Ports::of(*contest).api);
            let is_replica = || http::get(api, "/replica", RESPONSE_TIMEOUT).is_ok_and(|it| it.is_success());
            self.await_that(*contest, "has a replica", is_replica)?;
        }
        let mut mixed = contests.iter().filter(|contest| contest.program == Program::Mixed);
        mixed.try_for_each(|contest| self.await_turns(*contest))
    }

    /// Waits until each program of both sides has held the lock. Then ends the turns on the incumbent's side, so
    /// that the fault hits a holder.
    fn await_turns(&self, contest: Contest) -> io::Result<()> {
        for program in contest.program.contenders() {
            let has_held = |side| !actions::terms(&self.actions(contest, side, program), side).is_empty();
            let expected = format!("has {} as its holder on both hosts", name(&program));
            self.await_that(contest, &expected, || has_held(Side::Incumbent) && has_held(Side::Successor))?;
        }
        for program in contest.program.contenders() {
            fs::remove_file(actions::turns_marker(&self.actions(contest, Side::Incumbent, program)))?;
        }
        let removed = actions::now();
        let is_kept = |term: &Term| term.side == Side::Incumbent && term.last > removed;
        self.await_that(contest, "stays with the incumbent", || self.terms(contest).iter().any(is_kept))
    }

    /// Waits for a condition of a contest, which `expected` describes.
    pub(super) fn await_that(
        &self,
        contest: Contest,
        expected: &str,
        mut holds: impl FnMut() -> bool,
    ) -> io::Result<()> {
        wait::until_ok(STEP_WITHIN, || holds().then_some(()).ok_or(())).map_err(|()| {
            let logs = self.directory.join(contest.name());
            io::Error::other(format!("{contest} never {expected}: see {}-*.log", logs.display()))
        })
    }

    /// Returns the terms of a contest so far, in the order of their starts.
    pub(super) fn terms(&self, contest: Contest) -> Vec<Term> {
        let mut terms = Vec::new();
        for program in contest.program.contenders() {
            let of_side = |side| actions::terms(&self.actions(contest, side, program), side);
            terms.extend([Side::Incumbent, Side::Successor].map(of_side).concat());
        }
        terms.sort_by_key(|term| term.first);
        terms
    }

    /// Returns the panics of all programs, and the programs that ended by themselves.
    pub(super) fn unexpected_failures(&mut self) -> io::Result<Vec<String>> {
        let failures = self.processes.iter_mut().map(Process::unexpected_failures);
        Ok(failures.collect::<io::Result<Vec<_>>>()?.concat())
    }

    fn start_side(&mut self, fleet: &Fleet, contest: Contest, side: Side) -> io::Result<()> {
        let mut programs = contest.program.contenders().into_iter();
        programs.try_for_each(|program| self.start_program(fleet, contest, side, program))
    }

    fn start_program(
        &mut self,
        fleet: &Fleet,
        contest: Contest,
        side: Side,
        program: Program,
    ) -> io::Result<()> {
        let mut log = self.file(contest, side, "log");
        let actions = self.actions(contest, side, program);
        if contest.program == Program::Mixed {
            log.set_extension(format!("{}.log", name(&program)));
            fs::write(actions::turns_marker(&actions), "")?;
        }
        let name = contest.name();
        let mut holder = Command::new(db::python()?);
        holder.arg("-B").arg(self.directory.join("holder.py")).arg(&actions);
        let command = match program {
            Program::PatroniConsul | Program::PatroniEtcd => {
                let postgres = address(host_of(side), Ports::of(contest).postgres);
                holder.args(["postgres", &postgres.ip().to_string(), &postgres.port().to_string()]);
                self.spawn(fleet, side, self.file(contest, side, "writer.log"), holder)?;
                self.patroni(contest, side)?
            }
            Program::ConsulLock => {
                let http = format!("-http-addr={}", self.addresses(contest, side, HTTP)[0]);
                under_lock(&db::program("consul")?, &["lock", "-shell=false", &http, &name], &holder)
            }
            Program::SpineLock => {
                let grpc = self.addresses(contest, side, GRPC).join(",");
                under_lock(&fleet::binary(fleet.target)?, &["lock", "--addr", &grpc, &name, "--"], &holder)
            }
            Program::Rust => {
                let mut rust = Command::new(env::current_exe()?);
                rust.arg("hold").arg(actions).args([name, self.addresses(contest, side, GRPC).join(",")]);
                rust
            }
            Program::Python => {
                let addresses = self.addresses(contest, side, HTTP);
                holder
                    .args(["lock", &name])
                    .args(addresses.iter().map(|address| format!("http://{address}")));
                holder
            }
            Program::Mixed => unreachable!("it is no contender"),
        };
        self.spawn(fleet, side, log, command)
    }

    fn spawn(&mut self, fleet: &Fleet, side: Side, log: PathBuf, mut command: Command) -> io::Result<()> {
        let mut process = Process::new(&log.display().to_string(), log);
        fleet.network().inside(Host::Node(host_of(side)), || process.start(&mut command))??;
        self.processes.push(process);
        Ok(())
    }

    fn addresses(&self, contest: Contest, side: Side, port: u16) -> Vec<String> {
        let nodes = match contest.route {
            Route::Agent => vec![host_of(side)],
            Route::Direct if contest.has_sole_server() => vec![self.sole_server()],
            Route::Direct => self.servers.to_vec(),
        };
        nodes.into_iter().map(|node| address(node, port).to_string()).collect()
    }

    fn patroni(&self, contest: Contest, side: Side) -> io::Result<Command> {
        let file = self.file(contest, side, "yml");
        fs::write(&file, self.patroni_settings(contest, side)?.to_string())?;
        // Postgres refuses to run as root, and needs a first process that reaps it.
        let mut patroni = Command::new("unshare");
        patroni.args([
            "--map-user=65534",
            "--map-group=65534",
            "--ipc",
            "--pid",
            "--mount-proc",
            "--kill-child",
        ]);
        patroni.arg(db::python()?).args(["-m", "patroni"]).arg(file);
        Ok(patroni)
    }

    fn patroni_settings(&self, contest: Contest, side: Side) -> io::Result<Value> {
        let (host, ports) = (host_of(side), Ports::of(contest));
        let (api, postgres) = (address(host, ports.api), address(host, ports.postgres));
        let data = self.directory.join(DATA).join(format!("{}-{host}", contest.name()));
        let mut settings = json!({
            "scope": contest.name(),
            "name": host.to_string(),
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {}, "initdb": ["no-sync", {"locale": "C"}, {"wal-segsize": "1"}]},
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "bin_dir": postgres_programs()?,
                "pgpass": data.with_extension("pgpass"),
                "data_dir": data,
                "pg_hba": ["host all all samenet trust", "host replication all samenet trust"],
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "parameters": {
                    "unix_socket_directories": "",
                    "fsync": "off",
                    "shared_buffers": "8MB",
                    "dynamic_shared_memory_type": "sysv",
                },
            },
        });
        if contest.program == Program::PatroniEtcd {
            settings["etcd3"] = json!({"hosts": self.addresses(contest, side, ETCD)});
        } else {
            settings["consul"] =
                json!({"host": self.addresses(contest, side, HTTP)[0], "register_service": true});
        }
        Ok(settings)
    }

    fn actions(&self, contest: Contest, side: Side, program: Program) -> PathBuf {
        let file = format!("{}-{}.{}.actions", contest.name(), host_of(side), name(&program));
        self.directory.join(DATA).join(file)
    }

    fn file(&self, contest: Contest, side: Side, extension: &str) -> PathBuf {
        self.directory.join(format!("{}-{}.{extension}", contest.name(), host_of(side)))
    }
}

/// Ports of a Patroni, which shares its host with those of the other contests.
struct Ports {
    api: u16,
    postgres: u16,
}

impl Ports {
    fn of(contest: Contest) -> Self {
        let offset = 2 * contest.program as u16 + contest.route as u16;
        Self { api: 8008 + offset, postgres: 5432 + offset }
    }
}

/// Returns the command that runs `holder` under the lock of a program, again and again.
fn under_lock(program: &Path, arguments: &[&str], holder: &Command) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", RESTART_LOOP, "sh"]).arg(program).args(arguments);
    shell.arg(holder.get_program()).args(holder.get_args());
    shell.args(["command", &COMMAND_STOPS_IN.as_secs().to_string()]);
    shell
}

/// Finds the programs of Debian's newest Postgres.
fn postgres_programs() -> io::Result<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let found = versions.map(|version| version.path().join("bin")).filter(|it| it.join("initdb").exists());
    found.max().ok_or_else(|| io::Error::other("Patroni needs Postgres: install Debian's package postgresql"))
}
