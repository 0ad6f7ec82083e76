//! Definition of the command line, as `spine manual --json` prints it.

use std::process;

use serde::Deserialize;
use spine_tests::{compat::output, spine_process};

use crate::markdown::from_plain;

#[derive(Deserialize)]
pub(crate) struct Program {
    /// Tasks, each with the names of its commands.
    pub(crate) groups: Vec<(String, Vec<String>)>,
    pub(crate) root: Command,
}

#[derive(Deserialize)]
pub(crate) struct Command {
    /// Full name, such as `spine kv put`.
    pub(crate) name: String,
    pub(crate) description: String,
    pub(crate) usage: String,
    pub(crate) arguments: Vec<Argument>,
    pub(crate) commands: Vec<Self>,
}

#[derive(Deserialize, PartialEq)]
pub(crate) struct Argument {
    /// Flag and placeholder, such as `--file <FILE>`.
    pub(crate) syntax: String,
    short: Option<char>,
    variable: Option<String>,
    pub(crate) heading: Option<String>,
    help: String,
    defaults: Vec<String>,
    pub(crate) choices: Vec<String>,
}

impl Program {
    pub(crate) fn read() -> Self {
        let mut spine = process::Command::new(spine_process::binary());
        serde_json::from_str(&output(spine.env_clear().args(["manual", "--json"]))).unwrap()
    }
}

impl Command {
    /// Command below this one, by the last word of its name.
    pub(crate) fn get(&self, word: &str) -> &Self {
        let name = format!("{} {word}", self.name);
        self.commands.iter().find(|command| command.name == name).unwrap_or_else(|| panic!("no {name}"))
    }
}

impl Argument {
    /// False for a positional argument.
    pub(crate) fn is_option(&self) -> bool {
        self.syntax.starts_with("--")
    }

    /// Flag without its placeholder. For a positional argument, the placeholder.
    pub(crate) fn flag(&self) -> &str {
        self.syntax.split_once(' ').map_or(self.syntax.as_str(), |(flag, _)| flag)
    }

    /// Flag and variable, with the separator between them.
    pub(crate) fn names(&self, separator: &str) -> String {
        let short = self.short.map_or_default(|short| format!("`-{short}`, "));
        let variable = self.variable.as_ref().map_or_default(|name| format!("{separator}`{name}`"));
        format!("{short}`{}`{variable}", self.syntax)
    }

    /// Help without the default, and with the possible values unless the placeholder shows them.
    pub(crate) fn meaning(&self) -> String {
        let help = from_plain(self.split_help().0);
        if self.choices.iter().all(|choice| self.syntax.contains(choice) || help.contains(choice)) {
            return help;
        }
        format!("{}: `{}`", help.trim_end_matches('.'), self.choices.join("`, `"))
    }

    /// Default value, or the words that describe it. Empty if there is none.
    pub(crate) fn default_value(&self) -> String {
        let values = self.defaults.join(",");
        match self.split_help().1.unwrap_or(&values) {
            words @ ("" | "none" | "never" | "any" | "now") => words.to_owned(),
            words if words.contains([' ', '`']) => from_plain(words),
            value => format!("`{value}`"),
        }
    }

    /// Cuts `[default: …]` off the help. Options that have several sources describe their default there. A
    /// default with a condition, as in `[default for an operator: …]`, stays in the help.
    fn split_help(&self) -> (&str, Option<&str>) {
        let parts = self.help.strip_suffix(']').and_then(|help| help.rsplit_once(" [default: "));
        parts.map_or((&self.help, None), |(help, default)| (help, Some(default)))
    }
}

#[test]
fn a_default_keeps_its_condition_and_only_a_value_is_code() {
    for (help, meaning, default) in [
        ("Policy [default for an operator: all]", "Policy [default for an operator: all]", ""),
        ("Start [default: now]", "Start", "now"),
        ("Size [default: 4GiB]", "Size", "`4GiB`"),
    ] {
        let argument = serde_json::json!({ "syntax": "--x", "help": help, "defaults": [], "choices": [] });
        let argument: Argument = serde_json::from_value(argument).unwrap();
        assert_eq!([argument.meaning(), argument.default_value()], [meaning, default]);
    }
}
