//! `cargo x bench --consul` and `--etcd`: Spine and a peer side by side, under one load generator.
//! `tests/BENCHMARKS.md` has the method and the options.
//!
//! A *turn* measures one side. A *pair* is a turn of Spine and a turn of its *peer*: Consul, etcd, rnacos, a
//! do-nothing server, or another Spine. A *step* is a [part] in one column, or a single pair of a part that
//! needs new clusters for each. The figures are saved after each step, so that a run can be resumed.

mod consul;
pub(crate) mod do_nothing;
mod etcd;
mod figure;
mod idle;
mod loads;
mod member;
mod options;
pub(crate) mod page;
mod part;
mod plan;
mod plot;
mod processes;
mod report;
mod step;
pub(crate) mod threads;
mod turn;

use std::{
    fs,
    num::NonZero,
    time::{Duration, Instant},
};

use tokio::signal::unix::{SignalKind, signal};

pub(crate) use self::options::Peer;
use self::{options::Options, report::Report, step::Step};
use crate::BenchResult;

/// File in the output directory with the figures of all finished steps.
const PROGRESS: &str = "progress.json";

/// Runs the benchmark with the arguments after `--consul` or `--etcd`.
pub(crate) fn measure<'a>(peer: Peer, arguments: impl Iterator<Item = &'a str>) -> BenchResult {
    let options = Options::parse(peer, arguments)?;
    fs::create_dir_all(&options.out)?;
    let conditions = conditions(&options)?;
    println!("{conditions}");
    let mut report = if options.resume {
        Report::resume(&options.out.join(PROGRESS), &conditions)?
    } else {
        Report::new(conditions)
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(async {
        let mut terminated = signal(SignalKind::terminate())?;
        // Dropping a step ends its servers and removes their data.
        tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Err("interrupted; continue with --resume".into()),
            _ = terminated.recv() => Err("terminated; continue with --resume".into()),
            // All clients are futures of this task. With tokio's budget for a task, most of their polls would
            // be in vain.
            outcome = tokio::task::unconstrained(Box::pin(run_steps(&options, &mut report))) => outcome,
        }
    });
    println!("\n{report}");
    fs::write(options.out.join("table.md"), report.to_string())?;
    if let Some(file) = &options.json {
        fs::write(file, format!("{:#}\n", report.to_json()))?;
    }
    plot::write_all(&report, &options.out)?;
    println!("The results are in {}", options.out.display());
    outcome
}

/// Runs the steps that the report lacks. A step that fails adds no figures, and doesn't stop the others.
async fn run_steps(options: &Options, report: &mut Report) -> BenchResult {
    let mut failed = Vec::new();
    for &part in &options.parts {
        for column in options.columns_of(part) {
            for number in 1..=part.steps(&options.plan) {
                let name = format!("{}, {}, step {number}", part.name, column.name());
                if report.has_step(&name) {
                    continue;
                }
                println!("{name}");
                let (began, stolen, mut step) = (Instant::now(), stolen_time()?, Step::new(options, column));
                match (part.measure)(&mut step).await {
                    Ok(()) => {
                        report.add_step(name, step.into_rows());
                        report.took += began.elapsed();
                        report.stolen += stolen_time()?.saturating_sub(stolen);
                        report.save(&options.out.join(PROGRESS))?;
                        println!("  took {:.1?}", began.elapsed());
                    }
                    Err(error) => {
                        println!("  FAILED: {error}");
                        failed.push(name);
                    }
                }
            }
        }
    }
    ensure(failed.is_empty(), || format!("steps failed: {}", failed.join("; ")))?;
    ensure(!report.is_empty(), || "nothing was measured; check --only, --column and --load".into())
}

/// Mean time since boot for which a core waited for the host of this virtual machine.
fn stolen_time() -> BenchResult<Duration> {
    let statistics = fs::read_to_string("/proc/stat")?;
    let ticks: u64 =
        statistics.split_whitespace().nth(8).ok_or("/proc/stat lacks the stolen time")?.parse()?;
    let cores = u32::try_from(statistics.lines().filter(|line| line.starts_with("cpu")).count() - 1)?;
    Ok(Duration::from_secs(ticks) / u32::try_from(rustix::param::clock_ticks_per_second())? / cores)
}

/// Describes the programs, the size and the machine. A run is resumed only under the same conditions.
fn conditions(options: &Options) -> BenchResult<String> {
    let processors = fs::read_to_string("/proc/cpuinfo")?;
    let mut models = processors.lines().filter(|line| line.starts_with("model name"));
    let model = models.find_map(|line| line.split_once(": "));
    let others = [("rnacos", &options.rnacos), ("previous release", &options.previous_release)];
    let others = others
        .map(|(name, program)| program.as_ref().map_or_default(|it| format!("\n- {name}: {it}")))
        .concat();
    Ok(format!(
        "- Spine: {}\n- peer: {}{others}\n- size: {}{}\n- machine: {} cores ({}), Linux {}, data in {}",
        options.spine,
        options.peer_program,
        options.plan.name,
        if options.loads.is_empty() {
            String::new()
        } else {
            format!(", only loads with {:?}", options.loads)
        },
        std::thread::available_parallelism().map_or(1, NonZero::get),
        model.map_or(std::env::consts::ARCH, |(_, model)| model),
        rustix::system::uname().release().to_string_lossy(),
        std::env::temp_dir().display(),
    ))
}

/// Fails with the message unless the condition holds.
fn ensure(condition: bool, message: impl FnOnce() -> String) -> BenchResult {
    if condition { Ok(()) } else { Err(message().into()) }
}

#[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
pub(crate) fn float(count: usize) -> f64 {
    count as f64
}
