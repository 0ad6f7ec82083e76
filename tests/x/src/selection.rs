//! Choice of the test programs for one run: by the commit for CI, and by the changed files while working.

use crate::{
    jepsen::{SHORT_RUNS, ShortRun},
    programs::{PROGRAMS, Program, SHARES, Suite},
};

/// Beginnings of the paths on which every crate depends.
pub(crate) const BUILD_SETTINGS: &[&str] = &["Cargo.", ".cargo/", "rust-toolchain"];

/// Rule that chooses among the programs that have a place in CI.
pub(crate) enum Selection {
    /// Those that always run, and one share of those that take turns.
    Share(u32),
    /// Those that test one of these changed files.
    Changed(Vec<String>),
}

impl Selection {
    /// Selection of CI. A repeated run of a commit has the same one, so no failure goes away by a retry.
    pub(crate) fn of_commit(id: &str) -> Result<Self, String> {
        let number = id.get(..7).and_then(|digits| u32::from_str_radix(digits, 16).ok());
        Ok(Self::Share(number.ok_or_else(|| format!("{id} is no commit id"))? % SHARES + 1))
    }

    /// Selected programs, in the order in which they run.
    pub(crate) fn programs(&self) -> impl Iterator<Item = &'static Program> {
        PROGRAMS.iter().filter(|program| self.runs(program))
    }

    /// Selected runs of the fault harness.
    pub(crate) fn short_runs(&self) -> impl Iterator<Item = &'static ShortRun> {
        SHORT_RUNS.iter().filter(|run| self.has(run))
    }

    fn has(&self, run: &ShortRun) -> bool {
        self.has_turn(run.share) && (self.covers(run.subjects) || self.covers(&["jepsen/src"]))
    }

    /// False for what belongs to another share.
    fn has_turn(&self, share: Option<u32>) -> bool {
        !matches!((self, share), (Self::Share(running), Some(own)) if own != *running)
    }

    /// True if this run checks a path that begins with one of these.
    pub(crate) fn covers(&self, subjects: &[&str]) -> bool {
        match self {
            Self::Share(_) => true,
            Self::Changed(files) => {
                files.iter().any(|file| subjects.iter().any(|subject| file.starts_with(subject)))
            }
        }
    }

    /// Text that names the programs of the share, and what this run leaves to other commands.
    pub(crate) fn report(&self) -> String {
        let mut lines = vec![match self {
            Self::Share(share) => {
                let names = self.programs().filter(|program| program.share.is_some()).map(|program| {
                    if program.part_in_ci.is_empty() {
                        program.name.to_owned()
                    } else {
                        format!("a part of {}", program.name)
                    }
                });
                format!(
                    "Of the programs that take turns, this run has share {share} of {SHARES}: {}.\n\
                     `cargo x ci --all` adds more faults and seeds, the bounds on time and memory, and these:",
                    names.collect::<Vec<_>>().join(", ")
                )
            }
            Self::Changed(_) => {
                "`.ci/run` checks more, and decides whether the change is accepted.".to_owned()
            }
        }];
        let left_out: Vec<_> = Suite::ALL.into_iter().filter_map(|suite| self.left_out(suite)).collect();
        if matches!(self, Self::Changed(_)) && !left_out.is_empty() {
            lines.push("These also test the changed files, and run only by hand:".to_owned());
        }
        lines.extend(left_out);
        if let Self::Share(_) = self {
            let others: Vec<_> = SHORT_RUNS.iter().filter(|run| !self.has(run)).map(|run| run.name).collect();
            lines.push(format!("  cargo x faults   these runs of jepsen: {}", others.join(", ")));
        }
        lines.join("\n")
    }

    fn left_out(&self, suite: Suite) -> Option<String> {
        let is_concerned = |name| PROGRAMS.iter().any(|part| part.name == name && self.concerns(part));
        let names = suite.programs().into_iter().filter(|name| is_concerned(*name)).filter_map(|name| {
            match self.programs().find(|program| program.name == name).map(|program| program.part_in_ci) {
                None => Some(name.to_owned()),
                Some([]) => None,
                Some(_) => Some(format!("the rest of {name}")),
            }
        });
        let names = names.collect::<Vec<_>>().join(", ");
        (!names.is_empty()).then(|| format!("  cargo x {:8} {names}", suite.command()))
    }

    fn runs(&self, program: &Program) -> bool {
        program.lane.is_some() && self.has_turn(program.share) && self.concerns(program)
    }

    fn concerns(&self, program: &Program) -> bool {
        // All programs use the library in `tests/src`. Two of its folders are programs of their own.
        let is_helper = |file: &String| {
            let rest = file.strip_prefix("tests/src/");
            rest.is_some_and(|rest| !rest.starts_with("bench/") && !rest.starts_with("sim/"))
        };
        matches!(self, Self::Changed(files) if files.iter().any(is_helper))
            || self.covers(BUILD_SETTINGS)
            || self.covers(&["tests/testbed/src"])
            || self.covers(program.subjects)
            || self.covers(&[&format!("tests/tests/{}", program.name)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(selection: &Selection) -> Vec<&str> {
        selection.programs().map(|program| program.name).collect()
    }

    #[test]
    fn each_program_with_a_lane_runs_for_some_commit_and_is_named_for_the_others() {
        let commits = (0..SHARES).map(|number| Selection::of_commit(&format!("{number:07x}")).unwrap());
        let commits: Vec<_> = commits.collect();
        for program in PROGRAMS {
            let row = |program: &Program| (program.name, program.part_in_ci);
            let runs = |commit: &Selection| commit.programs().any(|selected| row(selected) == row(program));
            assert_eq!(commits.iter().any(runs), program.lane.is_some(), "{}", program.name);
            for commit in &commits {
                let left_out = commit.left_out(program.suite).unwrap_or_default();
                let is_named =
                    left_out.split_whitespace().skip(3).any(|word| word.trim_matches(',') == program.name);
                assert_eq!(is_named, !runs(commit) || !program.part_in_ci.is_empty(), "{}", program.name);
            }
        }
    }

    #[test]
    fn each_run_of_the_harness_has_a_share_and_is_named_in_the_others() {
        for run in SHORT_RUNS {
            assert!((1..=SHARES).any(|share| Selection::Share(share).has(run)), "{}", run.name);
            for selection in (1..=SHARES).map(Selection::Share) {
                let report = selection.report();
                let (_, others) = report.split_once("runs of jepsen: ").unwrap();
                assert_eq!(others.split(", ").any(|name| name == run.name), !selection.has(run), "{report}");
            }
        }
    }

    #[test]
    fn a_change_selects_the_programs_that_test_it() {
        let changed = |file: &str| Selection::Changed(vec![file.to_owned()]);
        assert_eq!(names(&changed("node/agent/src/lib.rs")), ["host_agent"]);
        assert_eq!(names(&changed("tests/tests/envoy/main.rs")), ["envoy"]);
        assert_eq!(names(&changed("tests/src/sim/node.rs")), ["sim_repeats"]);
        for shared in ["tests/src/tutorial/scenarios.rs", "rust-toolchain.toml"] {
            assert_eq!(names(&changed(shared)), names(&changed("Cargo.lock")), "{shared}");
        }
        let chart = changed("deploy/helm/spine/Chart.yaml");
        assert!(names(&chart).is_empty());
        assert!(chart.report().ends_with("by hand:\n  cargo x compat   packages"), "{}", chart.report());
    }
}
