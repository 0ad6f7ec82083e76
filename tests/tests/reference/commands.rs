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
    let mut earlier = Vec::new();
    for command in commands {
        section(&mut page, command, 2, shared, &mut earlier);
    }
    page
}

/// `earlier` are the commands that have a table so far.
fn section<'a>(
    page: &mut Page,
    command: &'a Command,
    level: usize,
    shared: &[Argument],
    earlier: &mut Vec<&'a Command>,
) {
    page.heading(level, &command.name);
    for paragraph in command.description.split("\n\n") {
        page.paragraph(&format!("{}.", from_plain(paragraph.trim_end().trim_end_matches('.'))));
    }
    // A command that only groups others has nothing to add to their sections.
    let is_group = command.usage.lines().all(|form| form.ends_with("<COMMAND>"));
    if !is_group {
        // A form with nothing but options says no more than the heading.
        let forms = command.usage.lines().filter(|form| *form != format!("{} [OPTIONS]", command.name));
        let mut lines: Vec<_> = forms.map(|form| format!("# {form}")).collect();
        let is_own = |line: &&String| !command.commands.iter().any(|below| line.starts_with(&below.name));
        lines.extend(command.examples.iter().filter(is_own).cloned());
        page.code("sh", &lines.join("\n"));
        if let Some((_, anchor)) = settings::COMMANDS.iter().find(|(name, _)| *name == command.name) {
            page.paragraph(&format!(
                "Its options are in the [configuration reference](settings.md#{anchor})."
            ));
        } else {
            let own = command.arguments.iter().filter(|argument| !shared.contains(argument));
            options_beside(page, &own.collect::<Vec<_>>(), earlier);
            earlier.push(command);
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
        section(page, below, 3, shared, earlier);
    }
}

/// Adds the table of a command. Several options that an earlier command has too are only named.
fn options_beside(page: &mut Page, arguments: &[&Argument], earlier: &[&Command]) {
    let is_of = |other: &Command, argument: &Argument| {
        argument.syntax.starts_with("--") && other.arguments.contains(argument)
    };
    let common = |other: &Command| arguments.iter().filter(|argument| is_of(other, argument)).count();
    // Of several with as many, the first one explains them.
    let Some(other) =
        earlier.iter().rev().max_by_key(|other| common(other)).filter(|other| common(other) >= 2)
    else {
        return options(page, arguments.iter().copied());
    };
    let (repeated, own): (Vec<&Argument>, Vec<_>) =
        arguments.iter().partition(|argument| is_of(other, argument));
    options(page, own.into_iter());
    let flags: Vec<_> = repeated.iter().filter_map(|argument| argument.syntax.split(' ').next()).collect();
    let other = link(&format!("`{}`", other.name), &other.name);
    page.paragraph(&format!("As for {other}: `{}`.", flags.join("`, `")));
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
