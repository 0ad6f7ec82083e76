//! Cost of an embedded registry: number of crates, and size of the optimized and stripped program in
//! `examples/embedded`.

use spine_tests::embedded;

use crate::BenchResult;

pub(crate) fn measure() -> BenchResult {
    let crates = embedded::crates()?;
    let program = embedded::build_optimized()?;
    #[expect(clippy::cast_precision_loss, reason = "the size of a program")]
    let mib = std::fs::metadata(&program)?.len() as f64 / 1_048_576.0;
    println!("{} crates, {mib:.1} MiB optimized and stripped", crates.len());
    Ok(())
}
