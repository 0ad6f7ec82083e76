//! The table of counts, and its comparison with the golden file.

use std::{fmt::Write, fs};

use crate::meter::{COLUMNS, Counts};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/counts/golden.txt");
/// Least difference that fails. A count that has fallen by so much fails too, or it could rise again unseen.
const PERCENT: u64 = 5;
const NAME_WIDTH: usize = 40;

/// Counts of one kind of request, in one set-up and at one server.
#[derive(Clone)]
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) counts: Counts,
}

pub(crate) fn compare_or_update(measured: &[Row]) {
    if std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
        fs::write(FILE, table(measured)).unwrap();
    }
    let differences = differences(&parse(&fs::read_to_string(FILE).unwrap()), measured);
    assert!(
        differences.is_empty(),
        "if these are intended, run the test with UPDATE_GOLDENFILES=1:\n{}",
        differences.join("\n")
    );
}

fn table(rows: &[Row]) -> String {
    let mut text = format!("{:NAME_WIDTH$}  {}\n", "request", COLUMNS.join("  "));
    for Row { name, counts } in rows {
        write!(text, "{name:NAME_WIDTH$}").unwrap();
        for (column, count) in COLUMNS.iter().zip(counts.0) {
            write!(text, "{count:width$}", width = column.len() + 2).unwrap();
        }
        text.push('\n');
    }
    text
}

fn parse(table: &str) -> Vec<Row> {
    let rows = table.lines().skip(1).map(|line| {
        let (name, counts) = line.split_at(NAME_WIDTH);
        let counts: Vec<_> = counts.split_whitespace().map(|count| count.parse().unwrap()).collect();
        Row { name: name.trim_end().into(), counts: Counts(counts.try_into().unwrap()) }
    });
    rows.collect()
}

fn differences(golden: &[Row], measured: &[Row]) -> Vec<String> {
    if !golden.iter().map(|row| &row.name).eq(measured.iter().map(|row| &row.name)) {
        return vec!["the file has other kinds of requests".into()];
    }
    let mut found = Vec::new();
    for (golden, Row { name, counts }) in golden.iter().zip(measured) {
        for (column, (was, is)) in COLUMNS.iter().zip(golden.counts.0.into_iter().zip(counts.0)) {
            if is != was && is.abs_diff(was) * 100 >= was * PERCENT {
                found.push(format!("{name}: {is} {column} instead of {was}"));
            }
        }
    }
    found
}

#[test]
fn a_difference_of_five_percent_is_found() {
    let row = |allocations, lookups| {
        [Row { name: "put".into(), counts: Counts([allocations, 0, 0, 0, 0, lookups]) }]
    };
    let golden = parse(&table(&row(100, 0)));
    assert_eq!(differences(&golden, &row(104, 0)), [""; 0]);
    assert_eq!(differences(&golden, &row(105, 0)), ["put: 105 allocations instead of 100"]);
    assert_eq!(differences(&golden, &row(95, 0)), ["put: 95 allocations instead of 100"]);
    assert_eq!(differences(&golden, &row(100, 1)), ["put: 1 lookups instead of 0"]);
    assert_eq!(differences(&golden, &[]).len(), 1);
}
