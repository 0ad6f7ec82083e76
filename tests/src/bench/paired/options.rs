//! Command line, and the programs that the environment names.

use std::{env, fmt, fs, num::NonZero, path::PathBuf, process::Command};

use serde::{Deserialize, Serialize};

use super::{consul, etcd, part::Part, plan::Plan};
use crate::{BenchResult, server::output_of};

const USAGE: &str = "bench --consul|--etcd [--quick | --smoke] [--only PART,…] [--pairs N] \
                     [--column open|production] [--load TEXT]… [--json FILE] [--out DIR] [--resume]";
/// Newest version of Consul on conda-forge.
const CONSUL_VERSION: &str = "1.7.3";

/// Settings of a run.
pub(crate) struct Options {
    pub(crate) spine: Program,
    pub(crate) peer: Peer,
    pub(crate) peer_program: Program,
    pub(crate) rnacos: Option<Program>,
    pub(crate) previous_release: Option<Program>,
    /// etcd's tool `benchmark`.
    pub(crate) etcd_tool: Option<PathBuf>,
    pub(crate) plan: Plan,
    pub(crate) parts: Vec<&'static Part>,
    column: Option<Column>,
    /// Only loads whose name contains one of these texts take turns. Without any, all do.
    pub(crate) loads: Vec<String>,
    pub(crate) json: Option<PathBuf>,
    pub(crate) out: PathBuf,
    pub(crate) resume: bool,
}

impl Options {
    pub(crate) fn parse<'a>(peer: Peer, mut arguments: impl Iterator<Item = &'a str>) -> BenchResult<Self> {
        let mut options = Self {
            spine: Program::new(crate::binary()?)?,
            peer,
            peer_program: peer.program()?,
            rnacos: Program::named_in("RNACOS_BIN")?,
            previous_release: Program::named_in("SPINE_OLD_BIN")?,
            etcd_tool: env::var_os("ETCD_BENCHMARK_BIN").map(PathBuf::from),
            plan: Plan::WHOLE,
            parts: peer.parts().iter().collect(),
            column: None,
            loads: Vec::new(),
            json: None,
            out: PathBuf::new(),
            resume: false,
        };
        let (mut pairs, mut out) = (None, None);
        while let Some(argument) = arguments.next() {
            let mut value = || arguments.next().ok_or_else(|| format!("{argument} needs a value"));
            match argument {
                "--quick" => options.plan = Plan::QUICK,
                "--smoke" => options.plan = Plan::SMOKE,
                "--only" => {
                    let parts = value()?.split(',').map(|name| choose(peer.parts(), |part| part.name, name));
                    options.parts = parts.collect::<BenchResult<_>>()?;
                }
                "--pairs" => pairs = Some(value()?.parse().map_err(|_| "--pairs needs a number above 0")?),
                "--column" => options.column = Some(*choose(&Column::ALL, |column| column.name(), value()?)?),
                "--load" => options.loads.push(value()?.into()),
                "--json" => options.json = Some(value()?.into()),
                "--out" => out = Some(value()?.into()),
                "--resume" => options.resume = true,
                other => return Err(format!("{other} is not understood; usage: {USAGE}").into()),
            }
        }
        if let Some(pairs) = pairs.map(NonZero::<usize>::get) {
            options.plan.pairs = pairs;
            options.plan.long_pairs = pairs;
            options.plan.failover_pairs = pairs;
        }
        let usual = format!("target/bench-{}/{}", peer.name().to_lowercase(), options.plan.name);
        options.out = out.unwrap_or(usual.into());
        Ok(options)
    }

    /// Columns in which a part is measured.
    pub(crate) fn columns_of(&self, part: &Part) -> impl Iterator<Item = Column> {
        let has = move |column| column == Column::Open || part.has_production_column;
        Column::ALL.into_iter().filter(move |&column| match self.column {
            Some(chosen) => column == chosen && has(column),
            None => column == Column::Open || self.plan.in_production.contains(&part.name),
        })
    }
}

/// Finds the choice with this name.
fn choose<'a, T>(all: &'a [T], name_of: fn(&T) -> &'static str, name: &str) -> BenchResult<&'a T> {
    let found = all.iter().find(|choice| name_of(choice) == name);
    let names: Vec<_> = all.iter().map(name_of).collect();
    Ok(found.ok_or_else(|| format!("{name} is none of {}", names.join(", ")))?)
}

/// Program beside which a run measures Spine.
#[derive(Clone, Copy)]
pub(crate) enum Peer {
    Consul,
    Etcd,
}

impl Peer {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Consul => consul::NAME,
            Self::Etcd => etcd::NAME,
        }
    }

    fn parts(self) -> &'static [Part] {
        match self {
            Self::Consul => consul::PARTS,
            Self::Etcd => etcd::PARTS,
        }
    }

    fn program(self) -> BenchResult<Program> {
        match self {
            Self::Consul => Program::new(match env::var_os("CONSUL_BIN") {
                Some(path) => path.into(),
                None => spine_x::cache::conda_program("consul", CONSUL_VERSION).map_err(|error| {
                    format!("{error}; install micromamba, or name a binary in CONSUL_BIN")
                })?,
            }),
            Self::Etcd => Ok(Program::new(env::var_os("ETCD_BIN").unwrap_or("etcd".into()).into())
                .map_err(|error| format!("{error}; install etcd-server, or name a binary in ETCD_BIN"))?),
        }
    }
}

/// Configuration of both sides.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Column {
    Open,
    /// TLS for clients and peers. Spine checks grants and keeps its audit trail; etcd has authentication.
    Production,
}

impl Column {
    pub(crate) const ALL: [Self; 2] = [Self::Open, Self::Production];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Production => "production",
        }
    }
}

/// A measured binary.
#[derive(Clone)]
pub(crate) struct Program {
    path: PathBuf,
    /// First line of its `--version`.
    version: String,
    /// Environment variables for each of its processes.
    settings: &'static [(&'static str, &'static str)],
}

impl Program {
    fn new(path: PathBuf) -> BenchResult<Self> {
        let output = output_of(Command::new(&path).arg("--version"))?;
        let version = output.lines().next().unwrap_or_default().to_owned();
        Ok(Self { path, version, settings: &[] })
    }

    /// Program that an environment variable names, if that is set.
    fn named_in(variable: &str) -> BenchResult<Option<Self>> {
        env::var_os(variable).map(|path| Self::new(path.into())).transpose()
    }

    /// The same Spine, with its log in sled.
    pub(crate) fn with_sled_log(&self) -> Self {
        Self { settings: &[("SPINE_LOG_ENGINE", "sled")], ..self.clone() }
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.envs(self.settings.iter().copied());
        command
    }

    /// Returns whether it is etcd. With etcd on both sides, the ratios show the noise of the machine.
    pub(crate) fn is_etcd(&self) -> bool {
        self.version.starts_with("etcd")
    }

    /// Returns whether it is Consul, which may also stand on both sides.
    pub(crate) fn is_consul(&self) -> bool {
        self.version.starts_with("Consul")
    }

    /// Returns whether it is etcd 3.4, which reads more slowly than later versions.
    pub(crate) fn is_etcd_3_4(&self) -> bool {
        self.version.starts_with("etcd Version: 3.4.")
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.version)?;
        // The time tells two builds of one version apart.
        match fs::metadata(&self.path).and_then(|file| file.modified()) {
            Ok(time) => write!(f, ", built {}", humantime::format_rfc3339_seconds(time)),
            Err(_) => Ok(()),
        }
    }
}
