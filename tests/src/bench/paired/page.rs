//! `cargo x bench --page DIR…`: the page of results, from the output directories of finished runs.

use std::{fmt::Write, path::Path};

use super::{
    PROGRESS,
    figure::{Better, Row},
    options::Column,
    report::{Report, rounded},
    turn::{P50, P99},
};
use crate::BenchResult;

const INTRODUCTION: &str = "\
# Performance beside Consul and etcd

`cargo x bench --page` generates this page. [BENCHMARKS.md](../BENCHMARKS.md) has the method, and says where the systems
do different work. Figures are medians. A ratio is Spine : peer, pair by pair, with its range. It is bold where the peer
is ahead, and only then is a load's latency or CPU time shown beside its throughput. *Secure* is with TLS and credentials.
";
/// Figures that help to diagnose a run.
const DIAGNOSTIC: [&str; 3] = ["thread wakeups", "generator CPU", "agent's part of server CPU"];
/// Figures that mostly follow from the throughput of their load.
const SECONDARY: [&str; 4] = [P50, P99, "p99.9", "server CPU"];

/// Prints the page, with a table for each directory.
pub(crate) fn print<'a>(directories: impl Iterator<Item = &'a str>) -> BenchResult {
    let mut page = INTRODUCTION.to_owned();
    for directory in directories {
        write_table(&mut page, &Report::read(&Path::new(directory).join(PROGRESS))?)?;
    }
    print!("{page}");
    Ok(())
}

fn write_table(page: &mut String, report: &Report) -> BenchResult {
    let peer = &report.rows.first().ok_or("a run has no figures")?.peer;
    writeln!(page, "\n## Beside {peer}\n{}\n", report.description())?;
    writeln!(page, "| figure | unit | Spine | {peer} | ratio |\n|---|---|---|---|---|")?;
    let mut load = "";
    for row in &report.rows {
        let (own_load, figure) = row.label.name.rsplit_once(": ").unwrap_or(("", &row.label.name));
        let is_first = std::mem::replace(&mut load, own_load) != own_load;
        if !DIAGNOSTIC.contains(&figure) {
            page.extend(line(row, is_first || !SECONDARY.contains(&figure)));
        }
    }
    Ok(())
}

/// Line of a row that has figures of both sides. A row that isn't essential has one only if the peer is ahead.
fn line(row: &Row, is_essential: bool) -> Option<String> {
    let ratios = row.ratios()?;
    let is_behind = match row.label.better {
        Better::Lower => ratios.median() > 1.0,
        Better::Higher => ratios.median() < 1.0,
    };
    let [min, median, max] = ratios.min_median_max().map(rounded);
    let median = if is_behind { format!("**{median}**") } else { median };
    let range = if row.pairs.len() > 1 { format!("{min}–{max}") } else { "one pair".to_owned() };
    let [spine, peer] = [row.spine()?, row.of_peer()?].map(|samples| rounded(samples.median()));
    let column = if row.column == Column::Production { ", secure" } else { "" };
    let (name, unit) = (&row.label.name, &row.label.unit);
    (is_essential || is_behind)
        .then(|| format!("| {name}{column} | {unit} | {spine} | {peer} | {median} ({range}) |\n"))
}

#[cfg(test)]
mod tests {
    use super::{
        super::figure::{Target, tests::row},
        *,
    };

    #[test]
    fn a_secondary_figure_is_shown_where_the_peer_is_ahead() {
        let named = |name: &str, better, spine: &[f64]| {
            let mut row = row(better, Target::Ratio(1.0), spine);
            row.label.name = name.to_owned();
            row
        };
        let mut report = Report::new("here".into());
        let rows = vec![
            named("put: throughput", Better::Higher, &[10.0, 20.0, 40.0]),
            named("put: p50", Better::Lower, &[5.0]),
            named("put: p99", Better::Lower, &[50.0]),
            named("put: server CPU", Better::Lower, &[30.0]),
            named("put: generator CPU", Better::Lower, &[30.0]),
        ];
        report.add_step("puts".into(), rows);
        let mut page = String::new();
        write_table(&mut page, &report).unwrap();
        let lines: Vec<Vec<_>> = page.lines().skip(7).map(|line| line.split(" | ").collect()).collect();
        assert_eq!(
            lines.iter().map(|cells| [cells[0], cells[4]]).collect::<Vec<_>>(),
            [
                ["| put: throughput", "2.00 (1.00–4.00) |"],
                ["| put: p99", "**5.00** (one pair) |"],
                ["| put: server CPU", "**3.00** (one pair) |"]
            ]
        );
    }
}
