//! `cargo x fuzz`: builds the program of `tests/fuzz`, and runs its targets one after another.
//!
//! `fuzz/TARGET/` in the target directory keeps the corpus, so that runs add up, and each input that failed.

use std::{fs, io, path::Path, process::Command};

use spine_x::cargo::cargo;

use crate::{install, run::Stage, workspace::Workspace};

/// Options of the fuzzer. An input fails if it takes longer than 10 s, or the process more than 1 GiB.
const OPTIONS: [&str; 3] = ["-timeout=10", "-rss_limit_mb=1024", "-print_final_stats=1"];

/// Builds the program. Returns a stage for each target in the arguments, or for all if they name none.
pub(crate) fn stages(workspace: &Workspace, arguments: &[String]) -> Result<Vec<Stage>, String> {
    let folder = workspace.root.join("tests/fuzz");
    let known = targets(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let (names, seconds) = choice(arguments, known)?;

    let mut build = cargo();
    build.args(["build", "--workspace", "--example", "fuzz", "--features", "spine-fuzz/libfuzzer"]);
    build.env("RUSTC_WORKSPACE_WRAPPER", folder.join("instrument.sh")).current_dir(&workspace.root);
    install::must(&mut build)?;

    let stage = |name: String| {
        let kept = workspace.target.join("fuzz").join(&name);
        let corpus = kept.join("corpus");
        fs::create_dir_all(&corpus).map_err(|error| format!("{}: {error}", corpus.display()))?;
        let mut run = Command::new(workspace.target.join("debug/examples/fuzz"));
        run.env("SPINE_FUZZ_TARGET", &name).args(OPTIONS).arg(format!("-max_total_time={seconds}"));
        run.arg(format!("-artifact_prefix={}/", kept.display())).arg(corpus);
        Ok(Stage::tool(name, run))
    };
    names.into_iter().map(stage).collect()
}

/// Names of the targets. Each has a file of its name.
fn targets(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for file in fs::read_dir(folder.join("src/targets"))? {
        names.extend(file?.file_name().to_string_lossy().strip_suffix(".rs").map(str::to_owned));
    }
    names.sort();
    Ok(names)
}

/// Targets that the arguments select, and the seconds for each.
fn choice(arguments: &[String], known: Vec<String>) -> Result<(Vec<String>, u32), String> {
    let (mut names, mut time) = (Vec::new(), "10m");
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        if argument == "--time" {
            time = arguments.next().map_or("", String::as_str);
        } else if known.contains(argument) {
            names.push(argument.clone());
        } else {
            return Err(format!("{argument} is no target; there are {}", known.join(", ")));
        }
    }
    let in_unit = |(unit, seconds)| time.strip_suffix(unit)?.parse::<u32>().ok()?.checked_mul(seconds);
    // With 0 the fuzzer would never end.
    let seconds = [('s', 1), ('m', 60), ('h', 3_600)].into_iter().find_map(in_unit).filter(|time| *time > 0);
    let seconds = seconds.ok_or("--time takes a time such as 30s, 10m or 1h")?;
    Ok((if names.is_empty() { known } else { names }, seconds))
}

#[cfg(test)]
mod tests {
    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn arguments_select_targets_and_their_time() {
        let choice = |line| super::choice(&words(line), words("dns log"));
        assert_eq!(choice(""), Ok((words("dns log"), 600)));
        assert_eq!(choice("--time 30s log"), Ok((words("log"), 30)));
        for wrong in ["--time", "--time 30", "--time 0s", "logs"] {
            assert!(choice(wrong).is_err(), "{wrong}");
        }
    }
}
