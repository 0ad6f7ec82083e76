//! Page of the commands.

use crate::{
    definition::{Argument, Command, Program},
    markdown::{Page, from_plain, link},
    settings,
};

pub(crate) fn page(Program { groups, root }: &Program) -> Page {
    let mut page = Page::new("Command reference");
    page.paragraph(
        "All commands of `spine`, with their options and examples. `spine COMMAND --help` shows the same in a terminal.
        [Command line](../command-line.md) explains contexts and output, and [Errors](errors.md#exit-codes) has
        the exit codes.",
    );
    let row = |(task, words): &(String, Vec<String>)| {
        let links: Vec<_> =
            words.iter().map(|word| link(&format!("`{word}`"), &root.get(word).name)).collect();
        [task.clone(), links.join(", ")]
    };
    page.table(["task", "commands"], groups.iter().map(row));

    // `spine kv` has no options of its own.
    let shared = &root.get("kv").arguments;
    page.heading(2, "Connection options");
    page.paragraph(
        "The commands that ask a cluster share these options, so the tables below leave them out. A flag takes
        precedence over its variable, and the variable over the context.",
    );
    options(&mut page, shared.iter());

    let mut commands: Vec<&Command> = root.commands.iter().collect();
    commands.sort_by_key(|command| &command.name);
    for command in commands {
        section(&mut page, command, 2, shared);
    }
    page
}

fn section(page: &mut Page, command: &Command, level: usize, shared: &[Argument]) {
    page.heading(level, &command.name);
    for paragraph in command.description.split("\n\n") {
        page.paragraph(&format!("{}.", from_plain(paragraph.trim_end().trim_end_matches('.'))));
    }
    // A command that only groups others has nothing to add to their sections.
    let is_group = command.usage.lines().all(|form| form.ends_with("<COMMAND>"));
    if !is_group {
        let mut lines: Vec<_> = command.usage.lines().map(|form| format!("# {form}")).collect();
        let is_own = |line: &&String| !command.commands.iter().any(|below| line.starts_with(&below.name));
        lines.extend(command.examples.iter().filter(is_own).cloned());
        page.code("sh", &lines.join("\n"));
        if let Some((_, anchor)) = settings::COMMANDS.iter().find(|(name, _)| *name == command.name) {
            page.paragraph(&format!(
                "Its options are in the [configuration reference](settings.md#{anchor})."
            ));
        } else {
            options(page, command.arguments.iter().filter(|argument| !shared.contains(argument)));
        }
    }

    // A row is enough for a command without arguments of its own.
    let (simple, others): (Vec<_>, Vec<_>) = command.commands.iter().partition(|below| {
        below.commands.is_empty() && below.arguments.iter().all(|argument| shared.contains(argument))
    });
    let row =
        |below: &Command| [format!("`{}`", below.name), from_plain(&below.description.replace("\n\n", ". "))];
    page.table(["command", "purpose"], simple.into_iter().map(row));
    for below in others {
        section(page, below, 3, shared);
    }
}

fn options<'a>(page: &mut Page, arguments: impl Iterator<Item = &'a Argument>) {
    let row = |argument: &Argument| {
        let (meaning, default) = (argument.meaning(), argument.default_value());
        if default.is_empty() {
            return [argument.names(), meaning];
        }
        [argument.names(), format!("{}. Default: {default}", meaning.trim_end_matches('.'))]
    };
    page.table(["argument", "meaning"], arguments.map(row));
}
