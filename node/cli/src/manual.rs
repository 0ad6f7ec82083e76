//! Hidden command `spine manual`: writes the manual pages for a package, or prints the definition of the
//! command line, from which the references in `docs/reference` are generated.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use clap::{Arg, Args, Command, builder::StyledStr};
use clap_mangen::{
    Man,
    roff::{Roff, roman},
};
use serde_json::{Value, json};

use crate::{Streams, exit::Failure, help::GROUPS};

/// Heading of the examples at the end of a command's help.
const EXAMPLES: &str = "Examples:\n";

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub struct Manual {
    /// Directory for the pages, one for each command
    #[arg(value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Print the commands and their options as JSON instead. The form may change
    #[arg(long)]
    json: bool,
}

impl Manual {
    pub(crate) fn run(self, program: Command, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let program = if self.json { program } else { with_variables_in_help(program) };
        let mut program = program.disable_help_subcommand(true);
        // Gives each command its full name, and the global options of the commands above it.
        program.build();
        match self.directory {
            Some(directory) => fs::create_dir_all(&directory)
                .and_then(|()| write_pages(&program, &directory))
                .map_err(|error| Failure::Other(format!("can't write to {}: {error}", directory.display()))),
            None => {
                Ok(writeln!(streams.out, "{:#}", json!({ "groups": GROUPS, "root": describe(&program) }))?)
            }
        }
    }
}

/// Names the environment variable of each option in its help, never its value.
fn with_variables_in_help(command: Command) -> Command {
    let with_variable = |argument: Arg| match argument.get_env() {
        Some(variable) => {
            let help = format!("{} [env: {}]", help(&argument), variable.display());
            argument.long_help(help)
        }
        None => argument,
    };
    command.mut_args(with_variable).mut_subcommands(with_variables_in_help)
}

/// Writes the page of a command, and those of the commands below it.
fn write_pages(command: &Command, directory: &Path) -> io::Result<()> {
    // The library's own synopsis lists every option, which is a whole screen for a server.
    let shown = command.clone().override_usage(usage(command)).long_about(description(command));
    // No date, so that a build can be repeated. Without the quotes, the fields after it would move up.
    let page = Man::new(shown)
        .date("\"\"")
        .source(concat!("Spine ", env!("CARGO_PKG_VERSION")))
        .manual("Spine Manual");
    let mut text = Vec::new();
    page.render_title(&mut text)?;
    page.render_name_section(&mut text)?;
    page.render_synopsis_section(&mut text)?;
    page.render_description_section(&mut text)?;
    page.render_options_section(&mut text)?;
    if subcommands(command).next().is_some() {
        page.render_subcommands_section(&mut text)?;
    }
    write_examples(command, &mut text)?;
    fs::write(directory.join(page.get_filename()), text)?;
    subcommands(command).try_for_each(|subcommand| write_pages(subcommand, directory))
}

/// Writes the examples with their line breaks. The library would join them to one paragraph.
fn write_examples(command: &Command, out: &mut dyn Write) -> io::Result<()> {
    let examples = examples(command);
    if examples.is_empty() {
        return Ok(());
    }
    let mut section = Roff::new();
    section.control("SH", ["EXAMPLES"]).control("nf", []);
    for line in examples {
        section.text([roman(line)]);
    }
    section.control("fi", []).to_writer(out)
}

fn describe(command: &Command) -> Value {
    let is_documented = |argument: &&Arg| {
        let is_built_in =
            matches!(argument.get_id().as_str(), "help" | "version") && !argument.get_action().takes_values();
        !argument.is_hide_set() && !is_built_in
    };
    json!({
        "name": command.get_bin_name().unwrap_or(command.get_name()),
        "description": description(command),
        "usage": usage(command),
        "examples": examples(command),
        "arguments": command.get_arguments().filter(is_documented).map(describe_argument).collect::<Value>(),
        "commands": subcommands(command).map(describe).collect::<Value>(),
    })
}

fn describe_argument(argument: &Arg) -> Value {
    // A switch has the values `true` and `false`, which nobody types.
    let takes_values = argument.get_action().takes_values();
    let defaults = argument.get_default_values().iter().map(|value| value.to_string_lossy());
    let defaults = defaults.filter(|_| takes_values && !argument.is_hide_default_value_set());
    let choices = argument.get_possible_values();
    let choices = choices.iter().filter(|choice| takes_values && !choice.is_hide_set());
    json!({
        "syntax": argument.to_string(),
        "short": argument.get_short(),
        "variable": argument.get_env().map(|name| name.to_string_lossy()),
        "heading": argument.get_help_heading(),
        "help": help(argument),
        "defaults": defaults.collect::<Vec<_>>(),
        "choices": choices.map(clap::builder::PossibleValue::get_name).collect::<Vec<_>>(),
    })
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set())
}

/// Forms of a command, one on each line.
fn usage(command: &Command) -> String {
    let usage = command.clone().render_usage().to_string();
    usage.trim_start_matches("Usage:").lines().map(str::trim).collect::<Vec<_>>().join("\n")
}

/// Description of a command, with the notes that its help has above the examples.
fn description(command: &Command) -> String {
    let end = plain(command.get_after_help());
    let notes = end.split(EXAMPLES).next().unwrap_or_default();
    let about = plain(command.get_long_about().or(command.get_about()));
    format!("{about}\n\n{notes}").trim_end().to_owned()
}

fn examples(command: &Command) -> Vec<String> {
    let end = plain(command.get_after_help());
    let (_, lines) = end.split_once(EXAMPLES).unwrap_or_default();
    lines.lines().map(|line| line.trim().to_owned()).collect()
}

fn help(argument: &Arg) -> String {
    plain(argument.get_long_help().or(argument.get_help()))
}

fn plain(text: Option<&StyledStr>) -> String {
    text.map_or_default(ToString::to_string)
}
