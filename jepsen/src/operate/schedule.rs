//! Steps of a run, drawn from its seed.

use std::{fmt, time::Duration};

use clap::ValueEnum;
use rand::{RngExt, SeedableRng, rngs::StdRng};

/// Task of the manual.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum Task {
    /// Lose a server, and add another
    ReplaceServer,
    /// Give one server another address
    MoveServer,
    /// Give all servers other addresses
    MoveAll,
    /// Kill all servers and agents, and start them again
    Restart,
    /// Replace the CA and the sealing key
    Rotate,
    /// Replace the recovery file too
    NewRecoveryFile,
    /// Save a backup
    BackUp,
    /// Lose all servers, and restore any earlier backup
    Restore,
    /// Add a host that runs the application
    InviteHost,
    /// Revoke a host
    RevokeHost,
    /// Add an operator
    InviteOperator,
    /// Revoke an operator who has made a token and an invitation
    RevokeOperator,
    /// Change the mode of access control
    ChangeMode,
    /// Apply files, with or without pruning
    Apply,
    /// Try to prune a policy that a token has
    PruneInUse,
    /// Type dry runs, and commands that must be refused
    MakeMistakes,
    /// Take a service from its callers in two ways, and look at all views
    BreakService,
}

/// Way in which the main command of a task is typed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// Once.
    Once,
    /// Twice.
    Repeated,
    /// It is killed after this time, and typed again.
    Interrupted(Duration),
    /// First on a machine where it must fail.
    WrongMachine,
}

/// Task, with the way in which it is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    pub(super) task: Task,
    pub(super) manner: Manner,
    /// False if the operator puts off the rotation that `spine doctor` advises, so that later steps meet that state.
    pub(super) heeds_warnings: bool,
    /// Seed of the choices within the task.
    pub(super) seed: u64,
}

impl Step {
    /// Draws `count` steps. A shorter run is the beginning of a longer one.
    pub fn draw(seed: u64, count: usize) -> Vec<Self> {
        // Most ways to fail need a backup, a change, and then a restore.
        let tasks = [Task::value_variants(), &[Task::Restore, Task::Restore, Task::BackUp]].concat();
        let mut rng = StdRng::seed_from_u64(seed);
        (0..count).map(|_| Self::of(tasks[rng.random_range(..tasks.len())], &mut rng)).collect()
    }

    /// Draws a step for each of these tasks.
    pub fn draw_for(seed: u64, tasks: &[Task]) -> Vec<Self> {
        let mut rng = StdRng::seed_from_u64(seed);
        tasks.iter().map(|task| Self::of(*task, &mut rng)).collect()
    }

    fn of(task: Task, rng: &mut StdRng) -> Self {
        // Most commands take some tens of milliseconds, and a rotation takes seconds.
        let longest_ms: f64 =
            if matches!(task, Task::Rotate | Task::NewRecoveryFile) { 3000.0 } else { 300.0 };
        let delay = Duration::from_secs_f64(longest_ms / 1000.0 * rng.random_range(0.15..1.0_f64).powi(2));
        let manners = [Manner::Once, Manner::Repeated, Manner::Interrupted(delay), Manner::WrongMachine];
        let manner = manners[rng.random_range(..manners.len())];
        // These have no main command.
        let manner =
            if matches!(task, Task::Restart | Task::PruneInUse | Task::MakeMistakes | Task::BreakService) {
                Manner::Once
            } else {
                manner
            };
        Self { task, manner, heeds_warnings: rng.random(), seed: rng.random() }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.task.to_possible_value().expect("no task is hidden").get_name())?;
        match self.manner {
            Manner::Once => Ok(()),
            Manner::Repeated => f.write_str(", repeated"),
            Manner::Interrupted(delay) => write!(f, ", interrupted after {} ms", delay.as_millis()),
            Manner::WrongMachine => f.write_str(", first on the wrong machine"),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::{Step, Task};

    #[test]
    fn a_short_run_is_the_beginning_of_a_long_one() {
        assert_eq!(Step::draw(7, 4), Step::draw(7, 15)[..4]);
        assert_ne!(Step::draw(7, 4), Step::draw(8, 4));
    }

    #[test]
    fn thirty_seeds_have_every_task() {
        let steps: Vec<_> = (1..=30).flat_map(|seed| Step::draw(seed, 15)).collect();
        for task in Task::value_variants() {
            assert!(steps.iter().any(|step| step.task == *task), "{task:?}");
        }
    }
}
