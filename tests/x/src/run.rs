//! Runs stages, prints their output and counts their tests.

use std::{
    collections::VecDeque,
    ffi::OsString,
    io::{self, BufRead, BufReader, Read},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use crate::{cpu, tally::Tally};

/// Number of a failed stage's last lines that follow the closing table. Readers of a long log see only its end.
const REPEATED_LINES: usize = 60;

/// One step of a command: a program to run, and the expected result.
pub(crate) struct Stage {
    /// Name in the output and in the closing table.
    pub(crate) name: String,
    /// Returns the program, or an error that names what is missing.
    pub(crate) prepare: Prepare,
    /// True for a test runner. It fails if it reports no test at all.
    pub(crate) counts_tests: bool,
}

type Prepare = Box<dyn FnOnce() -> Result<Command, String> + Send>;

impl Stage {
    /// Stage that succeeds if its program exits with 0.
    pub(crate) fn tool(name: impl Into<String>, program: Command) -> Self {
        Self::prepared(name, move || Ok(program))
    }

    /// Stage whose program runs tests and reports their number.
    pub(crate) fn tests(name: impl Into<String>, program: Command) -> Self {
        Self::prepared_tests(name, move || Ok(program))
    }

    /// Tool that must be installed or found first.
    pub(crate) fn prepared(
        name: impl Into<String>,
        prepare: impl FnOnce() -> Result<Command, String> + Send + 'static,
    ) -> Self {
        Self { name: name.into(), prepare: Box::new(prepare), counts_tests: false }
    }

    /// Tests that need something installed or found first.
    pub(crate) fn prepared_tests(
        name: impl Into<String>,
        prepare: impl FnOnce() -> Result<Command, String> + Send + 'static,
    ) -> Self {
        Self { counts_tests: true, ..Self::prepared(name, prepare) }
    }

    /// The same stage with a further environment variable.
    pub(crate) fn with_variable(self, name: &'static str, value: impl Into<OsString>) -> Self {
        let value = value.into();
        self.map(move |mut program| {
            program.env(name, value);
            program
        })
    }

    /// The same stage, which gets a processor only while no other program wants it.
    pub(crate) fn when_idle(self) -> Self {
        self.map(|program| {
            let mut idle = Command::new("chrt");
            idle.args(["--idle", "0"]).arg(program.get_program()).args(program.get_args());
            for (name, value) in program.get_envs() {
                match value {
                    Some(value) => idle.env(name, value),
                    None => idle.env_remove(name),
                };
            }
            if let Some(directory) = program.get_current_dir() {
                idle.current_dir(directory);
            }
            idle
        })
    }

    fn map(self, change: impl FnOnce(Command) -> Command + Send + 'static) -> Self {
        let prepare = self.prepare;
        Self { prepare: Box::new(move || prepare().map(change)), ..self }
    }
}

/// Order in which stages run.
pub(crate) enum Plan {
    /// One stage.
    Stage(Stage),
    /// Parts that run one after another.
    Sequence(Vec<Plan>),
    /// Parts that run at the same time. Each line of their output begins with the name of its stage.
    Parallel(Vec<Plan>),
}

impl From<Stage> for Plan {
    fn from(stage: Stage) -> Self {
        Self::Stage(stage)
    }
}

impl From<Vec<Stage>> for Plan {
    fn from(stages: Vec<Stage>) -> Self {
        Self::Sequence(stages.into_iter().map(Self::Stage).collect())
    }
}

impl Plan {
    fn run(self, is_alone: bool) -> Vec<StageResult> {
        match self {
            Self::Stage(stage) if is_alone => vec![one(stage, "")],
            Self::Stage(stage) => {
                let prefix = format!("{} | ", stage.name);
                vec![one(stage, &prefix)]
            }
            Self::Sequence(parts) => parts.into_iter().flat_map(|part| part.run(is_alone)).collect(),
            Self::Parallel(parts) => on_threads(parts, |part| part.run(false)),
        }
    }
}

/// Runs each part on a thread of its own, and waits for all.
fn on_threads(parts: Vec<Plan>, run: impl Fn(Plan) -> Vec<StageResult> + Sync) -> Vec<StageResult> {
    thread::scope(|scope| {
        let threads: Vec<_> = parts.into_iter().map(|part| scope.spawn(|| run(part))).collect();
        let ended = threads.into_iter().map(thread::ScopedJoinHandle::join);
        ended.flat_map(|results| results.expect("a stage that fails says so")).collect()
    })
}

/// Result of a stage.
struct StageResult {
    name: String,
    took: Duration,
    outcome: Outcome,
}

/// Result of a stage's program.
#[derive(Default)]
struct Outcome {
    tally: Tally,
    cpu_time: Option<Duration>,
    trouble: Option<String>,
    last_lines: VecDeque<String>,
}

/// Runs every stage, also after an earlier one has failed, so that one run shows everything that is wrong.
///
/// A stage that fails without a failed test counts as one failure. Otherwise the totals would hide it.
pub(crate) fn all(plan: Plan) -> Tally {
    let start = Instant::now();
    let ended = plan.run(true);
    let mut total = Tally::default();
    let times = |took: Duration, cpu_time: Option<Duration>| {
        let cpu_time = cpu_time.map_or("-".to_owned(), |time| format!("{:.1}", time.as_secs_f64()));
        format!("{:>9.1} {cpu_time:>12}", took.as_secs_f64())
    };
    println!("\n{:44} {:>8} {:>8} {:>9} {:>12}", "stage", "passed", "failed", "seconds", "CPU seconds");
    for StageResult { name, took, outcome } in &ended {
        let Tally { passed, failed } = outcome.tally;
        println!("{name:44} {passed:>8} {failed:>8} {}", times(*took, outcome.cpu_time));
        if let Some(trouble) = &outcome.trouble {
            println!("    {trouble}");
        }
        total += outcome.tally;
    }
    println!("{:62} {}\n", "whole run", times(start.elapsed(), cpu::own_time()));
    print!("{}", failures(&ended));
    total
}

/// Ends of the output of the stages that failed.
fn failures(ended: &[StageResult]) -> String {
    let failed = ended.iter().filter(|stage| !stage.outcome.tally.is_green());
    let lines = failed.flat_map(|StageResult { name, outcome, .. }| {
        outcome.last_lines.iter().map(move |line| [name, " failed | ", line, "\n"].concat())
    });
    lines.collect()
}

/// Runs a stage. Each line of its output begins with `prefix`.
fn one(stage: Stage, prefix: &str) -> StageResult {
    println!("\n=== {}", stage.name);
    let start = Instant::now();
    let result = (stage.prepare)().and_then(|program| watch(program, stage.counts_tests, prefix));
    let mut outcome =
        result.unwrap_or_else(|missing| Outcome { trouble: Some(missing), ..Outcome::default() });
    if let Some(trouble) = &outcome.trouble {
        eprintln!("cargo x: {}: {trouble}", stage.name);
        outcome.tally.failed = outcome.tally.failed.max(1);
    }
    StageResult { name: stage.name, took: start.elapsed(), outcome }
}

/// Prints the program's output line by line, and counts the tests in the closing lines of test runners.
fn watch(mut program: Command, counts_tests: bool, prefix: &str) -> Result<Outcome, String> {
    let named = program.get_program().to_string_lossy().into_owned();
    program.stdin(Stdio::null()).stdout(Stdio::piped());
    if !prefix.is_empty() {
        program.stderr(Stdio::piped());
    }
    let mut child = program.spawn().map_err(|error| format!("{named} does not start: {error}"))?;
    let output = child.stdout.take().expect("stdout was asked for as a pipe just above");
    let errors = child.stderr.take();
    let mut tally = Tally::default();
    let mut last_lines = VecDeque::new();
    let passed_on = thread::scope(|scope| {
        scope.spawn(|| errors.map(|errors| pass_on(errors, prefix, |_| {})));
        pass_on(output, prefix, |line| {
            if counts_tests {
                tally += Tally::of_line(line);
            }
            if last_lines.len() == REPEATED_LINES {
                last_lines.pop_front();
            }
            last_lines.push_back(line.to_owned());
        })
    });
    passed_on.map_err(|error| format!("{named}: its output broke off: {error}"))?;
    let cpu_time = cpu::time_at_end(&child);
    let status = child.wait().map_err(|error| format!("{named}: {error}"))?;
    let trouble = if !status.success() {
        Some(format!("{named} ended with {status}"))
    } else if counts_tests && tally == Tally::default() {
        Some("ran no test".to_owned())
    } else {
        None
    };
    Ok(Outcome { tally, cpu_time, trouble, last_lines })
}

/// Prints each line after `prefix`, and passes it to `see`.
fn pass_on(output: impl Read, prefix: &str, mut see: impl FnMut(&str)) -> io::Result<()> {
    for line in BufReader::new(output).split(b'\n') {
        let line = line?;
        let line = String::from_utf8_lossy(&line);
        println!("{prefix}{line}");
        see(&line);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::{Plan, Stage};
    use crate::tally::Tally;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    /// Totals of stages that run one after another.
    fn all(stages: Vec<Stage>) -> Tally {
        super::all(stages.into())
    }

    #[test]
    fn parallel_parts_run_at_the_same_time_and_all_count() {
        let place = tempfile::tempdir().unwrap();
        let pipe = place.path().join("pipe");
        let made = Command::new("mkfifo").arg(&pipe).status().unwrap();
        assert!(made.success());
        // A pipe opens only once it has both a reader and a writer.
        let reads = format!("timeout 20 cat {}", pipe.display());
        let writes = format!("echo '2 passed in 0.1s' | timeout 20 tee {}", pipe.display());
        let plan = Plan::Parallel(vec![
            Stage::tests("reads", shell(&reads)).into(),
            vec![Stage::tool("writes", shell(&writes)), Stage::tool("fails", shell("exit 3"))].into(),
        ]);
        assert_eq!(super::all(plan), Tally { passed: 2, failed: 1 });
    }

    #[test]
    fn an_idle_stage_keeps_its_arguments_variables_and_directory() {
        let mut program = shell(r#"chrt -p $$ | grep -q IDLE && [ "$PWD $A $B $HOME" = "/usr 1 2 " ]"#);
        program.current_dir("/usr").env("A", "1").env_remove("HOME");
        assert!(all(vec![Stage::tool("idle", program).with_variable("B", "2").when_idle()]).is_green());
    }

    #[test]
    fn adds_up_over_the_runners() {
        let total = all(vec![
            Stage::tests("rust", shell("echo 'test result: ok. 2 passed; 0 failed; 0 ignored'")),
            Stage::tests("python", shell("echo '3 passed in 0.1s'")),
            Stage::tool("fmt", shell("echo '9 passed in 0.1s'")),
        ]);
        assert_eq!(total, Tally { passed: 5, failed: 0 });
    }

    #[test]
    fn a_stage_that_fails_without_a_failed_test_counts_as_one() {
        let total = all(vec![
            Stage::tool("fmt", shell("exit 1")),
            Stage::tests("build breaks", shell("exit 101")),
            Stage::tests("runs nothing", shell("echo 'test result: ok. 0 passed; 0 failed; 0 ignored'")),
            Stage::tool("is missing", Command::new("/nonexistent/program")),
            Stage::prepared_tests("lacks a privilege", || Err("needs root".to_owned())),
        ]);
        assert_eq!(total, Tally { passed: 0, failed: 5 });
    }

    #[test]
    fn the_last_lines_of_a_failed_stage_are_repeated() {
        let stages =
            vec![Stage::tool("ok", shell("echo fine")), Stage::tool("long", shell("seq 100; exit 1"))];
        let repeated = super::failures(&Plan::from(stages).run(true));
        let lines: Vec<_> = repeated.lines().collect();
        assert_eq!((lines.len(), lines[0], lines[59]), (60, "long failed | 41", "long failed | 100"));
    }

    #[test]
    fn failed_tests_are_counted_once() {
        let total = all(vec![Stage::tests("two fail", shell("echo '1 passed, 2 failed in 1.0s'; exit 1"))]);
        assert_eq!(total, Tally { passed: 1, failed: 2 });
    }
}
