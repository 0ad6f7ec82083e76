//! Page of the commands. It explains each option once, and other commands with that option only name it.

use std::collections::BTreeMap;

use crate::{
    definition::{Argument, Command, Program},
    markdown::{Page, from_plain, link},
    settings,
};

/// An option that this many top-level commands have is explained at the top of the page.
const COMMON_FROM: usize = 4;
/// A subcommand with this many arguments gets a heading. The others are items of a list.
const HEADING_FROM: usize = 8;

/// Options that the page has explained so far.
struct Explained<'a> {
    connection: &'a [Argument],
    common: Vec<&'a Argument>,
    /// Each with the command that explains it.
    earlier: Vec<(&'a Argument, &'a Command)>,
}

pub(crate) fn page(Program { groups, root }: &Program) -> Page {
    let mut page = Page::new("Command reference");
    page.paragraph(
        "All commands of `spine`, with their options. `spine COMMAND --help` adds details and examples.
        [Programming](../programming.md#command-line) explains contexts and output, and
        [Errors](errors.md#exit-codes) has the exit codes.",
    );
    let row = |(task, words): &(String, Vec<String>)| {
        let links: Vec<_> =
            words.iter().map(|word| link(&format!("`{word}`"), &root.get(word).name)).collect();
        [task.clone(), links.join(", ")]
    };
    page.table(["task", "commands"], groups.iter().map(row));

    let mut commands: Vec<&Command> = root.commands.iter().collect();
    commands.sort_by_key(|command| &command.name);

    // `spine kv` has no options of its own.
    let connection = &root.get("kv").arguments;
    page.heading(2, "Connection options");
    page.paragraph(
        "Every command that asks a cluster has these options. A flag takes precedence over its variable, and
        the variable over the context.",
    );
    page.list(connection.iter().map(item));

    let common = common_options(&commands, connection);
    page.heading(2, "Common options");
    page.paragraph("The commands that have these options show them in brackets.");
    // `--yes` has two wordings of one meaning.
    let mut shown = common.clone();
    shown.dedup_by(|one, other| one.syntax == other.syntax);
    page.list(shown.into_iter().map(item));

    let mut explained = Explained { connection, common, earlier: Vec::new() };
    for command in commands {
        explained.section(&mut page, command, 2);
    }
    page
}

/// Options that many commands share, in the order of their names.
fn common_options<'a>(commands: &[&'a Command], connection: &[Argument]) -> Vec<&'a Argument> {
    let arguments: Vec<_> = commands.iter().copied().map(all_arguments).collect();
    let mut common: Vec<&'a Argument> = Vec::new();
    for argument in arguments.iter().flatten().copied() {
        let is_new = argument.is_option() && !connection.contains(argument) && !common.contains(&argument);
        if is_new && arguments.iter().filter(|list| list.contains(&argument)).count() >= COMMON_FROM {
            common.push(argument);
        }
    }
    common.sort_by(|one, other| one.syntax.cmp(&other.syntax));
    common
}

/// Arguments of a command and of its subcommands, unless they are settings.
fn all_arguments(command: &Command) -> Vec<&Argument> {
    if settings_anchor(command).is_some() {
        return Vec::new();
    }
    command.arguments.iter().chain(command.commands.iter().flat_map(all_arguments)).collect()
}

fn settings_anchor(command: &Command) -> Option<&'static str> {
    settings::COMMANDS.into_iter().find(|(name, _)| *name == command.name).map(|(_, anchor)| anchor)
}

impl<'a> Explained<'a> {
    fn section(&mut self, page: &mut Page, command: &'a Command, level: usize) {
        page.heading(level, &command.name);
        let synopsis = self.synopsis(command);
        if synopsis == format!("`{}`", command.name.trim_start_matches("spine ")) {
            page.paragraph(&description(command));
        } else {
            page.paragraph(&format!("{synopsis}: {}", description(command)));
        }
        if let Some(anchor) = settings_anchor(command) {
            page.paragraph(&format!("Its options are [settings](settings.md#{anchor})."));
            return;
        }

        let mut items = self.items(command);
        let mut long = Vec::new();
        for below in &command.commands {
            if below.commands.is_empty() && self.own(below).len() < HEADING_FROM {
                items.push(format!("- {}: {}", self.synopsis(below), description(below)));
                items.extend(self.items(below).iter().map(|item| format!("  {item}")));
            } else {
                long.push(below);
            }
        }
        page.list(items);
        for below in long {
            self.section(page, below, 3);
        }
    }

    /// Forms of a command after `spine`, with its required arguments and its common options.
    fn synopsis(&self, command: &Command) -> String {
        let common = command.arguments.iter().filter(|argument| self.common.contains(argument));
        let common: Vec<_> = common.map(|argument| format!("[{}]", argument.flag())).collect();
        let mut forms = Vec::new();
        for form in command.usage.lines() {
            let mut words: Vec<&str> = Vec::new();
            for word in form.trim_start_matches("spine ").split(' ') {
                if word == "[OPTIONS]" {
                    words.extend(common.iter().map(String::as_str));
                } else if !["<COMMAND>", "[COMMAND]"].contains(&word) {
                    words.push(word);
                }
            }
            forms.push(format!("`{}`", words.join(" ")));
        }
        forms.dedup();
        forms.join(" or ")
    }

    /// Arguments of a command that the top of the page doesn't explain. The synopsis is enough for a
    /// positional one, unless it has a fixed set of values.
    fn own(&self, command: &'a Command) -> Vec<&'a Argument> {
        let is_own = |argument: &&'a Argument| {
            (argument.is_option() || !argument.choices.is_empty())
                && !self.connection.contains(argument)
                && !self.common.contains(argument)
        };
        command.arguments.iter().filter(is_own).collect()
    }

    /// Items for the arguments of a command. Those that an earlier command explains are only named.
    fn items(&mut self, command: &'a Command) -> Vec<String> {
        let mut items = Vec::new();
        let mut repeated: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for argument in self.own(command) {
            let earlier = self.earlier.iter().copied().find(|(known, _)| *known == argument);
            if let Some((_, other)) = earlier {
                repeated.entry(other.name.as_str()).or_default().push(argument.flag());
            } else {
                items.push(item(argument));
                self.earlier.push((argument, command));
            }
        }
        for (other, flags) in repeated {
            items.push(format!("- `{}`: see `{}`", flags.join("`, `"), other.trim_start_matches("spine ")));
        }
        items
    }
}

/// First paragraph of a command's description.
fn description(command: &Command) -> String {
    let first = command.description.split("\n\n").next().unwrap();
    from_plain(&format!("{}.", first.trim_end().trim_end_matches('.')))
}

fn item(argument: &Argument) -> String {
    let (names, meaning, default) = (argument.names(", "), argument.meaning(), argument.default_value());
    if default.is_empty() {
        return format!("- {names}: {meaning}");
    }
    format!("- {names}: {}. Default: {default}", meaning.trim_end_matches('.'))
}
