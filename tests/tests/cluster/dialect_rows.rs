//! `tests/compat/consul-rows.tsv` and `etcd-rows.tsv`: all rows of these dialects, with their states and
//! tests.
//!
//! A row is `done` only if it names a test, and each test that it names must exist. A row that is marked
//! `core` or `expected` must be `done`, or be built in a way that `differs` as the manual says. In Consul's
//! dialect one of its tests must use a real client. Tests have names of these forms:
//!
//! | form | meaning |
//! |---|---|
//! | `golden:NAME` | a golden script of the dialect |
//! | `CLIENT:NAME` | a check that the program of that client in `tests/compat/clients/` prints |
//! | `tutorial:NAME` | a test function in `tests/tests/tutorial.rs` |
//! | `break:NAME` | a defect in `tests/sim/breaks/` that the simulation must find |
//! | `FILE#NAME` | a test function of that name in that file |

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

const MARKS: [&str; 4] = ["core", "expected", "later", "never"];
const STATES: [&str; 4] = ["done", "differs", "not-yet", "never"];
/// Beginnings of the names of tests in which a real client talks to the binary.
const WITH_REAL_CLIENT: [&str; 8] = [
    "go_consul:",
    "hms_spine:",
    "npm_consul:",
    "py_consul:",
    "python_consul:",
    "tutorial:",
    "tests/tests/consul_compat/",
    "tests/tests/dns.rs#",
];

#[test]
fn the_rows_of_consul_are_whole_and_their_tests_are_there() {
    check("consul", "node/dialects/consul/tests/scripts", has_real_client);
}

#[test]
fn the_rows_of_etcd_are_whole_and_their_tests_are_there() {
    check("etcd", "node/dialects/etcd/tests/scripts", |test| test != "-");
}

fn check(dialect: &str, scripts: &str, suffices: fn(&str) -> bool) {
    let table = read(&root().join(format!("tests/compat/{dialect}-rows.tsv")));
    let mut lines = table.lines();
    assert_eq!(lines.next(), Some("section\trow\tmark\tstate\ttest"));
    let mut seen = BTreeSet::new();
    let mut wrong = Vec::new();
    for line in lines {
        let cells: Vec<&str> = line.split('\t').collect();
        let [section, row, mark, state, tests] = cells[..] else {
            wrong.push(format!("not five cells: {line}"));
            continue;
        };
        let mut complain = |what: &str| wrong.push(format!("{section} {row}: {what}"));
        if !seen.insert((section, row)) {
            complain("stands there twice");
        }
        if !MARKS.contains(&mark) || !STATES.contains(&state) || (mark == "never") != (state == "never") {
            complain("has an unknown mark or state, or a state against its mark");
        }
        let is_built = matches!(state, "done" | "differs");
        if matches!(mark, "core" | "expected") && !(is_built && tests.split(' ').any(suffices)) {
            complain("must be done, with a test of the required kind");
        }
        match tests {
            "-" if is_built => complain("is done without a test"),
            "-" => {}
            tests => tests.split(' ').filter(|test| !exists(test, scripts)).for_each(|test| {
                complain(&format!("its test {test} is not there"));
            }),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn has_real_client(test: &str) -> bool {
    WITH_REAL_CLIENT.iter().any(|beginning| test.starts_with(beginning))
}

fn exists(test: &str, scripts: &str) -> bool {
    if let Some((file, name)) = test.split_once('#') {
        return has_function(&root().join(file), name);
    }
    match test.split_once(':') {
        Some(("golden", script)) => root().join(scripts).join(script).is_file(),
        Some(("break", name)) => root().join(format!("tests/sim/breaks/{name}.patch")).is_file(),
        Some(("tutorial", name)) => has_function(&root().join("tests/tests/tutorial.rs"), name),
        Some((client, check)) => {
            // Quoted, or a bare property name in JavaScript.
            let forms = [format!("\"{check}\""), format!("async {check}(")];
            let programs = programs(client);
            programs.iter().any(|program| forms.iter().any(|form| program.contains(form)))
        }
        None => false,
    }
}

fn has_function(file: &Path, name: &str) -> bool {
    let text = fs::read_to_string(file).unwrap_or_default();
    [format!("fn {name}("), format!("def {name}(")].iter().any(|form| text.contains(form))
}

/// Files of a client's program: its own, and the one that both of Consul's Python clients share.
fn programs(client: &str) -> Vec<String> {
    let clients = root().join("tests/compat/clients");
    let own = fs::read_dir(clients.join(client)).into_iter().flatten().flatten();
    let shared =
        matches!(client, "py_consul" | "python_consul").then(|| clients.join("python_common/both.py"));
    let files = own.map(|entry| entry.path()).chain(shared);
    files.filter(|file| file.is_file()).map(|file| read(&file)).collect()
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}
