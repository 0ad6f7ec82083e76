//! `cargo x bench`: cost and speed of servers, measured from outside on the real binary.
//!
//! Each figure is the median of several runs, with the minimum and the maximum. There is no pass or fail:
//! machines differ, and a figure can only be compared with others from the same run.
//!
//! | arguments | measured |
//! |---|---|
//! | | one server: starts, keys, and instances that renew their checks; then `--everyday` and `--watchers` |
//! | `--everyday` | registrations to one server and to one that only reads them, and renewals to three servers |
//! | `--watchers` | one server: writes while a thousand clients watch one large service |
//! | `--puts` | puts to three servers by more and more clients, with either engine of the log |
//! | `--grants` | puts to three servers that use TLS, without credentials and with thousands of grants |
//! | `--scale [--only keys\|install\|fanout]` | limits of three servers: see [`scale`] |
//! | `--mirror` | first copy of a large registry, and the lag while clients move |
//! | `--mesh` | one server: changes of single endpoints, while hundreds of proxies are connected |
//! | `--embedded` | cost of a registry inside another program |
//! | `--etcd` | Spine and etcd side by side, with targets and further options: see [`etcd`] |
//!
//! `--quick` takes less time. `--smoke` only checks that everything works.

#![expect(clippy::print_stdout, reason = "its figures are its output")]

mod embedded;
mod etcd;
mod everyday;
mod grants;
mod http;
mod load;
mod mesh;
mod mirror;
mod puts;
mod scale;
mod server;
mod table;
mod watchers;

use std::{error::Error, path::PathBuf};

use self::{
    load::{Fleet, Keys},
    server::Server,
    table::Table,
};

type BenchResult<T = ()> = Result<T, Box<dyn Error>>;

const USAGE: &str = "[--everyday | --watchers | --puts | --grants | --scale [--only keys|install|fanout] | \
                     --mesh | --mirror | --embedded | --etcd] [--quick | --smoke]";

/// Size of the load, and number of runs.
struct Plan {
    runs: usize,
    keys: usize,
    writers: usize,
    value_bytes: usize,
    instances: usize,
    /// Interval between two renewals of an instance.
    heartbeat_seconds: u64,
    /// Duration of the measurement with nothing but renewals.
    steady_seconds: u64,
}

impl Plan {
    /// Enough runs for figures that can be compared.
    const WHOLE: Self = Self {
        runs: 5,
        keys: 100_000,
        writers: 64,
        value_bytes: 256,
        instances: 10_000,
        heartbeat_seconds: 10,
        steady_seconds: 30,
    };
    /// At most ten minutes: the same load with fewer runs.
    const QUICK: Self = Self { runs: 3, steady_seconds: 20, ..Self::WHOLE };

    /// Checks on the debug build that everything works, as CI does. Gives no usable figures.
    const SMOKE: Self = Self { runs: 1, keys: 10_000, instances: 1_000, steady_seconds: 5, ..Self::WHOLE };
}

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
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let mut arguments = arguments.iter().map(String::as_str).peekable();
    if arguments.next_if_eq(&everyday::READER).is_some() {
        return everyday::read_only(arguments.next().ok_or("the address to listen on is missing")?);
    }
    if arguments.next_if_eq(&etcd::do_nothing::ARGUMENT).is_some() {
        return etcd::do_nothing::serve(arguments.next().ok_or("the address to listen on is missing")?);
    }
    if arguments.next_if_eq(&"--etcd").is_some() {
        return etcd::measure(arguments);
    }
    let parts_of_it =
        ["--everyday", "--watchers", "--puts", "--grants", "--scale", "--mesh", "--embedded", "--mirror"];
    let what = arguments.next_if(|it| parts_of_it.contains(it));
    let mut size = Size::Whole;
    let mut parts = scale::Part::ALL.to_vec();
    while let Some(argument) = arguments.next() {
        match argument {
            "--quick" => size = Size::Quick,
            "--smoke" => size = Size::Smoke,
            "--only" if what == Some("--scale") => {
                let part = arguments.next().and_then(scale::Part::named);
                parts = vec![part.ok_or("--only keys, install or fanout")?];
            }
            other => return Err(format!("{other:?} is not understood; usage: bench {USAGE}").into()),
        }
    }
    spine_tests::http::install_tls_provider();
    match what {
        Some("--puts") => {
            use puts::PutsPlan;
            puts::measure(&size.pick(PutsPlan::WHOLE, PutsPlan::QUICK, PutsPlan::SMOKE))
        }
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
        Some("--everyday") => measure_everyday(size),
        Some("--watchers") => measure_watchers(size),
        _ => {
            let plan = size.pick(Plan::WHOLE, Plan::QUICK, Plan::SMOKE);
            tokio::runtime::Runtime::new()?.block_on(measure_all(&plan))?;
            measure_everyday(size)?;
            measure_watchers(size)
        }
    }
}

fn measure_everyday(size: Size) -> BenchResult {
    use everyday::Plan;
    everyday::measure(&size.pick(Plan::WHOLE, Plan::QUICK, Plan::SMOKE), &binary()?)
}

fn measure_watchers(size: Size) -> BenchResult {
    use watchers::Plan;
    watchers::measure(&size.pick(Plan::WHOLE, Plan::QUICK, Plan::SMOKE), &binary()?)
}

fn binary() -> BenchResult<PathBuf> {
    let binary = std::env::var_os("SPINE_BIN").ok_or("SPINE_BIN must name the binary to measure")?;
    Ok(binary.into())
}

async fn measure_all(plan: &Plan) -> BenchResult {
    let binary = binary()?;
    let mut table = Table::default();
    for run in 1..=plan.runs {
        println!("run {run} of {}", plan.runs);
        measure(plan, &binary, &mut table).await?;
    }
    println!(
        "\n{} keys of {} bytes by {} writers, {} instances with a heartbeat each {} s\n{table}",
        plan.keys, plan.value_bytes, plan.writers, plan.instances, plan.heartbeat_seconds
    );
    Ok(())
}

/// One run on a new data directory.
async fn measure(plan: &Plan, binary: &std::path::Path, table: &mut Table) -> BenchResult {
    let place = tempfile::tempdir()?;
    let mut server = Server::start(binary, place.path())?;
    table.add("first start to ready, ms", server.ready_ms());

    let keys = Keys { count: plan.keys, value_bytes: plan.value_bytes, writers: plan.writers };
    let before = server.usage()?;
    let put = keys.load(&server.grpc).await?;
    let after = server.usage()?;
    table.add("load keys, s", put.seconds);
    table.add("puts/s", put.rate());
    table.add("put p50, ms", put.percentile_ms(50));
    table.add("put p99, ms", put.percentile_ms(99));
    table.add("server CPU per put, us", (after.cpu_seconds - before.cpu_seconds) * 1e6 / put.count());
    table.add("memory after keys, MiB", after.rss_mib);

    let fleet = Fleet { size: plan.instances, writers: plan.writers };
    let registered = fleet.register(&server.grpc).await?;
    table.add("register instances, s", registered.seconds);
    table.add("registrations/s", registered.rate());
    let before = server.usage()?;
    table.add("memory after instances, MiB", before.rss_mib);
    let beats = fleet.heartbeat(&server.grpc, plan.heartbeat_seconds, plan.steady_seconds).await?;
    let after = server.usage()?;
    table.add("heartbeats/s", beats.rate());
    table.add("heartbeat p50, ms", beats.percentile_ms(50));
    table.add("heartbeat p99, ms", beats.percentile_ms(99));
    table.add(
        "CPU under heartbeats, % of a core",
        (after.cpu_seconds - before.cpu_seconds) * 100.0 / beats.seconds,
    );

    server.terminate()?;
    server = Server::start(binary, place.path())?;
    table.add("restart after SIGTERM to ready, ms", server.ready_ms());
    table.add("memory after restart, MiB", server.usage()?.rss_mib);
    server.kill()?;
    server = Server::start(binary, place.path())?;
    table.add("restart after kill -9 to ready, ms", server.ready_ms());
    let found = keys.count(&server.grpc).await?;
    if found != plan.keys as u64 {
        return Err(format!("{found} keys of {} after the restarts", plan.keys).into());
    }
    server.terminate()
}
