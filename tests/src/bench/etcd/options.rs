//! Command line, and the programs that the environment names.

use std::{env, fmt, fs, num::NonZero, path::PathBuf, process::Command};

use super::{cluster::Column, parts::Part, plan::Plan, processes::output_of};
use crate::BenchResult;

const USAGE: &str = "bench --etcd [--quick | --smoke] [--only PART,…] [--pairs N] [--column open|production] \
                     [--load TEXT] [--json FILE] [--out DIR] [--resume]";

/// Settings of a run.
pub(super) struct Options {
    pub(super) spine: Program,
    pub(super) etcd: Program,
    pub(super) rnacos: Option<Program>,
    pub(super) plan: Plan,
    pub(super) parts: Vec<Part>,
    column: Option<Column>,
    /// Only loads whose name contains this text take turns.
    pub(super) load: String,
    pub(super) json: Option<PathBuf>,
    pub(super) out: PathBuf,
    pub(super) resume: bool,
}

impl Options {
    pub(super) fn parse<'a>(mut arguments: impl Iterator<Item = &'a str>) -> BenchResult<Self> {
        let mut options = Self {
            spine: Program::new(crate::binary()?)?,
            etcd: Program::new(env::var_os("ETCD_BIN").unwrap_or("etcd".into()).into())
                .map_err(|error| format!("{error}; install etcd-server, or name a binary in ETCD_BIN"))?,
            rnacos: env::var_os("RNACOS_BIN").map(|path| Program::new(path.into())).transpose()?,
            plan: Plan::WHOLE,
            parts: Part::ALL.to_vec(),
            column: None,
            load: String::new(),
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
                    let parts = value()?.split(',').map(|name| choose(Part::ALL, Part::name, name));
                    options.parts = parts.collect::<BenchResult<_>>()?;
                }
                "--pairs" => pairs = Some(value()?.parse().map_err(|_| "--pairs needs a number above 0")?),
                "--column" => options.column = Some(choose(Column::ALL, Column::name, value()?)?),
                "--load" => options.load = value()?.into(),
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
        options.out = out.unwrap_or_else(|| PathBuf::from("target/bench-etcd").join(options.plan.name));
        Ok(options)
    }

    /// Columns in which a part is measured.
    pub(super) fn columns_of(&self, part: Part) -> impl Iterator<Item = Column> {
        Column::ALL.into_iter().filter(move |&column| match self.column {
            Some(chosen) => column == chosen && (column == Column::Open || part.has_production_column()),
            None => column == Column::Open || self.plan.in_production.contains(&part),
        })
    }
}

/// Finds the choice with this name.
fn choose<T: Copy, const N: usize>(
    all: [T; N],
    name_of: fn(T) -> &'static str,
    name: &str,
) -> BenchResult<T> {
    let found = all.into_iter().find(|&choice| name_of(choice) == name);
    Ok(found.ok_or_else(|| format!("{name} is none of {}", all.map(name_of).join(", ")))?)
}

/// A measured binary.
#[derive(Clone)]
pub(super) struct Program {
    path: PathBuf,
    /// First line of its `--version`.
    version: String,
}

impl Program {
    fn new(path: PathBuf) -> BenchResult<Self> {
        let output = output_of(Command::new(&path).arg("--version"))?;
        let version = output.lines().next().unwrap_or_default().to_owned();
        Ok(Self { path, version })
    }

    pub(super) fn command(&self) -> Command {
        Command::new(&self.path)
    }

    /// Returns whether it is etcd. With etcd on both sides, the ratios show the noise of the machine.
    pub(super) fn is_etcd(&self) -> bool {
        self.version.starts_with("etcd")
    }

    /// Returns whether it is etcd 3.4, which reads more slowly than later versions.
    pub(super) fn is_etcd_3_4(&self) -> bool {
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
