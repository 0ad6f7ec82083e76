//! Commands as a person types them: once, twice, after an interruption, or on the wrong machine.

use std::mem;

use super::{FIRST_HOST, Failure, Manner, OPERATOR, PATIENCE, Rule, Scenario, site::Output};

/// Command that does the work of a task. The manner of the step applies to it.
#[derive(Clone, Copy)]
pub(super) struct MainCommand<'a> {
    pub(super) machine: &'a str,
    pub(super) line: &'a str,
    /// Machine on which the command must fail.
    pub(super) wrong_machine: &'a str,
    pub(super) repetition: Repetition,
}

/// Result of a command whose work is done already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repetition {
    Succeeds,
    /// It may be refused. The checks show whether the work was really done.
    MayFail,
}

impl Scenario {
    /// Types a command that must succeed.
    pub(super) fn must(&mut self, machine: &str, line: &str) -> Result<Output, Failure> {
        let output = self.site.run(machine, line, PATIENCE)?;
        Rule::Command.require(output.is_success(), || format!("this command has failed:\n{output}"))?;
        Ok(output)
    }

    /// Types a command that must fail.
    pub(super) fn must_fail(&mut self, rule: Rule, machine: &str, line: &str) -> Result<Output, Failure> {
        let output = self.site.run(machine, line, PATIENCE)?;
        rule.require(output.is_error(), || format!("this command must end with an error:\n{output}"))?;
        Ok(output)
    }

    /// Types a command in the manner of the step. Returns the output of all attempts on the right machine.
    pub(super) fn type_main(&mut self, command: MainCommand<'_>) -> Result<String, Failure> {
        let MainCommand { machine, line, wrong_machine, repetition } = command;
        let first = match mem::replace(&mut self.manner, Manner::Once) {
            Manner::Once => return Ok(self.must(machine, line)?.text()),
            Manner::WrongMachine => {
                self.must_fail(Rule::Command, wrong_machine, line)?;
                return Ok(self.must(machine, line)?.text());
            }
            Manner::Repeated => self.must(machine, line)?,
            Manner::Interrupted(delay) => self.site.interrupt(machine, line, delay)?,
        };
        Rule::Command.require(first.is_success() || first.code.is_none(), || {
            format!("this command has failed:\n{first}")
        })?;
        let second = self.site.run(machine, line, PATIENCE)?;
        let is_accepted = second.is_success() || (repetition == Repetition::MayFail && second.is_error());
        Rule::Command
            .require(is_accepted, || format!("this command has failed the second time:\n{second}"))?;
        Ok(first.text() + &second.text())
    }

    /// Types the main command on the operator's machine. A host is the wrong one, because it has no credential.
    pub(super) fn type_as_operator(&mut self, line: &str, repetition: Repetition) -> Result<String, Failure> {
        self.type_main(MainCommand { machine: OPERATOR, line, wrong_machine: FIRST_HOST, repetition })
    }

    /// Returns true if the step is to begin on the wrong machine, for a task that does this in its own way.
    pub(super) fn take_wrong_machine(&mut self) -> bool {
        let is_wrong = self.manner == Manner::WrongMachine;
        if is_wrong {
            self.manner = Manner::Once;
        }
        is_wrong
    }
}

/// Finds a command or an option in a message by its beginning, as a person would copy it.
pub(super) fn printed<'a>(text: &'a str, beginning: &str) -> Option<&'a str> {
    let rest = &text[text.find(beginning)?..];
    let end = ["\n", "`", "\"", ";", ", ", ". ", " ("].iter().filter_map(|end| rest.find(end)).min();
    Some(rest[..end.unwrap_or(rest.len())].trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::printed;

    #[test]
    fn a_command_is_copied_without_the_sentence_around_it() {
        for text in ["run there: spine move 10.0.0.3 (if all have moved)", "`spine move 10.0.0.3` mends it"] {
            assert_eq!(printed(text, "spine move"), Some("spine move 10.0.0.3"));
        }
        assert_eq!(printed("with --join a,b, and then", "--"), Some("--join a,b"));
        assert_eq!(printed("start it", "spine move"), None);
    }
}
