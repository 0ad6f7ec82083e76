//! Golden scripts: commands and queries, each followed by its outcome and events, or its answer.
//!
//! Each script starts with an empty state at the newest feature level. `UPDATE_GOLDENFILES=1` rewrites the output;
//! review it afterwards. Scripts in `tests/bounds` reach limits that are too large for a test. `src/bounds.rs` runs
//! them with lower limits.
//!
//! Scripts in `tests/replay` start at level 1, as a log does, and raise the level themselves. They show the results of
//! old entries and the migrations, so their output must not change.

use std::path::Path;

use crate::script::{self, Script};

const CRATE: &str = env!("CARGO_MANIFEST_DIR");

#[test]
fn scripts_have_the_expected_output() {
    script::run_all(&Path::new(CRATE).join("tests/scripts"), Script::newest);
}

#[test]
fn scripts_of_old_levels_keep_their_output() {
    script::run_all(&Path::new(CRATE).join("tests/replay/scripts"), Script::default);
}

#[test]
fn a_script_with_another_output_fails() {
    let output =
        goldenscript::generate(&mut Script::newest(), "put a value=1\n---\nwrong\n").expect("it runs");
    assert!(!output.contains("wrong") && output.contains("1: ok put revision=2"), "{output}");
}

#[test]
fn every_command_and_every_rejection_is_in_a_script() {
    let scripts: String = ["tests/scripts", "tests/bounds", "tests/replay"]
        .iter()
        .flat_map(|directory| script::files(&Path::new(CRATE).join(directory)))
        .map(|path| std::fs::read_to_string(path).expect("a script is text"))
        .collect();
    let commands = first_column(include_str!("../../src/command/row.rs"));
    let tables = [
        include_str!("../../src/outcome.rs"),
        include_str!("../../src/identity/rejection.rs"),
        include_str!("../../src/link/rejection.rs"),
    ];
    let codes = tables.map(first_column).concat();
    assert_eq!((commands.len(), codes.len()), (45, 46), "the sources were read");
    let missing = |word: &&String, shape: &dyn Fn(&str) -> Vec<String>| {
        shape(word).iter().all(|shape| !scripts.contains(shape))
    };
    let applied =
        |word: &str| ["\n", "\n(", "\"", "repeat "].map(|before| format!("{before}{word}")).to_vec();
    let refused = |word: &str| vec![format!(": refused {word} ")];
    let commands: Vec<_> = commands.iter().filter(|word| missing(word, &applied)).collect();
    // Only a leader refuses for memory, so no entry has that result.
    // And only a read is refused for a missing copy.
    let codes: Vec<_> = codes
        .iter()
        .filter(|word| {
            !["memory_full", "link_unavailable"].contains(&word.as_str()) && missing(word, &refused)
        })
        .collect();
    assert!(commands.is_empty() && codes.is_empty(), "no script has {commands:?} {codes:?}");
}

/// First text of each row in the function `row`.
fn first_column(source: &str) -> Vec<String> {
    let (_, body) = source.split_once("fn row(&self)").expect("the function is there");
    let (body, _) = body.split_once("\n    }\n").expect("the function ends");
    // A long row stands in a block.
    let arms = body.split("=>").skip(1);
    let rows = arms.filter_map(|arm| arm.trim_start_matches([' ', '\n', '{']).strip_prefix('('));
    rows.map(|row| row.split('"').nth(1).unwrap_or_default().to_owned()).collect()
}
