//! `cargo x bench`: cost and speed of servers, measured from outside on the real binary.
//!
//! Each figure is the median of several runs, with the minimum and the maximum. There is no pass or fail:
//! machines differ, and a figure can only be compared with others from the same run.
//!
//! | arguments | measured |
//! |---|---|
//! | | `--consul`, then `--etcd` |
//! | `--consul`, `--etcd` | Spine and that peer side by side, with targets and further options: see [`paired`] |
//! | `--page DIR…` | nothing: prints the page of results from the output of such runs |
//! | `--watchers` | one server: writes while a thousand clients watch one large service |
//! | `--grants` | puts to three servers that use TLS, without credentials and with thousands of grants |
//! | `--scale [--only install\|fanout]` | limits of three servers: see [`scale`] |
//! | `--fleet [--hosts N]` | three servers with the agents of 10,000 hosts: see [`fleet`] |
//! | `--change` | one status change in a small and in a large service, at real agents: see [`fleet::change`] |
//! | `--mirror` | first copy of a large registry, and the lag while clients move |
//! | `--mesh` | one server: changes of single endpoints, while hundreds of proxies are connected |
//! | `--embedded` | cost of a registry inside another program |
//!
//! `--quick` takes less time. `--smoke` only checks that everything works.

mod embedded;
mod fleet;
mod grants;
mod http;
mod load;
mod mesh;
mod mirror;
mod paired;
mod scale;
mod secure;
mod server;
mod table;
mod watchers;

use std::{error::Error, path::PathBuf, process::Command};

use self::paired::Peer;

/// The load shares its processors with the servers, and thousands of simulated agents allocate much.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type BenchResult<T = ()> = Result<T, Box<dyn Error>>;

const USAGE: &str = "[--consul | --etcd | --watchers | --grants | --scale [--only install|fanout] | --mesh | \
                     --fleet [--hosts N] | --change | --mirror | --embedded | --page DIR…] [--quick | --smoke]";

/// Size of a measurement.
#[derive(Clone, Copy)]
enum Size {
    Whole,
    Quick,
    Smoke,
}

impl Size {
    /// Plan for this size.
    fn pick<T>(self, whole: T, quick: T, smoke: T) -> T {
        match self {
            Self::Whole => whole,
            Self::Quick => quick,
            Self::Smoke => smoke,
        }
    }
}

fn main() -> BenchResult {
    server::raise_open_files();
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let mut arguments = arguments.iter().map(String::as_str).peekable();
    if arguments.next_if_eq(&paired::do_nothing::ARGUMENT).is_some() {
        return paired::do_nothing::serve(arguments.next().ok_or("the address to listen on is missing")?);
    }
    if let Some(what) = arguments.next_if(|it| ["--fleet", "--change"].contains(it)) {
        let measure = if what == "--fleet" { fleet::measure } else { fleet::change::measure };
        measure_previous_release()?;
        spine_tests::http::install_tls_provider();
        return measure(&arguments.collect::<Vec<_>>());
    }
    if arguments.next_if_eq(&"--page").is_some() {
        return paired::page::print(arguments);
    }
    if arguments.next_if_eq(&"--etcd").is_some() {
        return paired::measure(Peer::Etcd, arguments);
    }
    if arguments.next_if_eq(&"--consul").is_some() {
        return paired::measure(Peer::Consul, arguments);
    }
    let parts_of_it = ["--watchers", "--grants", "--scale", "--mesh", "--embedded", "--mirror"];
    let what = arguments.next_if(|it| parts_of_it.contains(it));
    let mut size = Size::Whole;
    let mut parts = scale::Part::ALL.to_vec();
    while let Some(argument) = arguments.next() {
        match argument {
            "--quick" => size = Size::Quick,
            "--smoke" => size = Size::Smoke,
            "--only" if what == Some("--scale") => {
                let part = arguments.next().and_then(scale::Part::named);
                parts = vec![part.ok_or("--only install or fanout")?];
            }
            other => return Err(format!("{other:?} is not understood; usage: bench {USAGE}").into()),
        }
    }
    spine_tests::http::install_tls_provider();
    match what {
        Some("--grants") => {
            use grants::Plan;
            grants::measure(&size.pick(Plan::WHOLE, Plan::QUICK, Plan::SMOKE))
        }
        Some("--scale") => {
            use scale::Plan;
            scale::measure(&size.pick(Plan::WHOLE, Plan::QUICK, Plan::SMOKE), &parts)
        }
        Some("--mesh") => {
            use mesh::Plan;
            mesh::measure(&size.pick(Plan::WHOLE, Plan::QUICK, Plan::SMOKE), &binary()?)
        }
        Some("--embedded") => embedded::measure(),
        Some("--mirror") => {
            use mirror::Plan;
            mirror::measure(&size.pick(Plan::WHOLE, Plan::QUICK, Plan::SMOKE))
        }
        Some("--watchers") => {
            use watchers::Plan;
            watchers::measure(&size.pick(Plan::WHOLE, Plan::QUICK, Plan::SMOKE), &binary()?)
        }
        _ => [Peer::Consul, Peer::Etcd].into_iter().try_for_each(|peer| {
            paired::measure(peer, size.pick(None, Some("--quick"), Some("--smoke")).into_iter())
        }),
    }
}

/// Runs the same measurement on the binary in `SPINE_OLD_BIN`, if that is set. Its failure is a result.
fn measure_previous_release() -> BenchResult {
    let Some(previous) = std::env::var_os("SPINE_OLD_BIN") else { return Ok(()) };
    println!("Previous release: {}", previous.display());
    let mut again = Command::new(std::env::current_exe()?);
    again.args(std::env::args_os().skip(1)).env("SPINE_BIN", previous).env_remove("SPINE_OLD_BIN");
    let status = again.status()?;
    println!("Previous release: {status}\n\nThis build: {}", binary()?.display());
    Ok(())
}

fn binary() -> BenchResult<PathBuf> {
    let binary = std::env::var_os("SPINE_BIN").ok_or("SPINE_BIN must name the binary to measure")?;
    Ok(binary.into())
}
