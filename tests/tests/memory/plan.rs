//! Sizes and parts of a run.

use std::{env, fmt};

use crate::STEPS;

pub(crate) const MIB: u64 = 1 << 20;
/// Limit of the agent, and of each command.
pub(crate) const CLIENT_LIMIT: u64 = 128 * MIB;
/// True if this test is optimized, and with it the servers that it builds.
pub(crate) const IS_OPTIMIZED: bool = !cfg!(debug_assertions);

#[derive(Clone)]
pub(crate) struct Plan {
    /// Limit of a server, in bytes.
    pub(crate) limit: u64,
    /// Bytes by which a server may pass it.
    pub(crate) tolerance: u64,
    pub(crate) fillings: Vec<Filling>,
    pub(crate) steps: Vec<&'static str>,
    /// Parts of the names of the routes that are read. An empty one selects all.
    pub(crate) routes: Vec<String>,
    /// Share of the filling and of the floods.
    pub(crate) percent: usize,
    /// True if a process that passes its limit runs on.
    pub(crate) spares: bool,
}

/// Kind of the rows that fill the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Filling {
    Small,
    Large,
    Instances,
}

impl Plan {
    pub(crate) fn from_environment() -> Self {
        let number = |name: &str, default: usize| match env::var(name) {
            Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text}")),
            Err(_) => default,
        };
        let routes = env::var("SPINE_MEMORY_ROUTES").unwrap_or_default();
        Self {
            tolerance: 0,
            limit: number("SPINE_MEMORY_LIMIT", 512) as u64 * MIB,
            fillings: selected(
                "SPINE_MEMORY_FILLINGS",
                &[Filling::Large, Filling::Small, Filling::Instances],
            ),
            steps: selected("SPINE_MEMORY_STEPS", &STEPS.map(|step| step.name)),
            routes: routes.split(',').map(str::to_owned).collect(),
            percent: number("SPINE_MEMORY_PERCENT", 100),
            spares: env::var_os("SPINE_MEMORY_SPARE").is_some(),
        }
    }

    /// The case that CI runs. An optimized build runs it within the least limit that a server accepts.
    pub(crate) fn short() -> Self {
        Self {
            // A debug build takes 30 MiB more, for which the least limit has little room.
            limit: if IS_OPTIMIZED { 256 * MIB } else { 320 * MIB },
            // Its checkpoint takes up to 80 s instead of a few. Meanwhile braked writes add half a MiB a second.
            tolerance: if IS_OPTIMIZED { 0 } else { 40 * MIB },
            fillings: vec![Filling::Large],
            steps: vec!["lists", "crowds", "commands", "restore", "catch-up"],
            routes: vec!["GET /v1/kv/".to_owned()],
            // A debug build shows that responses are whole and no write is lost. When it is full, its peak
            // depends on the speed of the machine.
            percent: if IS_OPTIMIZED { 100 } else { 25 },
            ..Self::from_environment()
        }
    }

    /// This run's share of an amount.
    pub(crate) fn scaled(&self, amount: usize) -> usize {
        (amount * self.percent).div_ceil(100)
    }
}

/// The items that a variable names, or all of them.
fn selected<T: Copy + fmt::Display>(variable: &str, all: &[T]) -> Vec<T> {
    let Ok(names) = env::var(variable) else { return all.to_vec() };
    let known: Vec<_> = all.iter().map(T::to_string).collect();
    let find = |name| match known.iter().position(|known| known == name) {
        Some(at) => all[at],
        None => panic!("{variable} names {name}, which is none of {}", known.join(",")),
    };
    names.split_terminator(',').map(find).collect()
}

impl fmt::Display for Filling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Small => "small",
            Self::Large => "large",
            Self::Instances => "instances",
        })
    }
}
