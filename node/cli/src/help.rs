//! Layout of `--help`: 80 columns, commands grouped by task, and examples.
//!
//! The texts are the doc comments of the commands and their options. The examples are the lines of
//! `help/examples.txt`; each belongs to the command that its first words name.

use std::fmt::Write;

use clap::{Arg, Args, Command};
use spine_server::config::Options;

use crate::{Connection, connection, print};

/// Width of the help in columns, also in a pipe and on a wider terminal.
const WIDTH: usize = 80;
/// Width of the column with the names in the list of commands, with its indentation.
const NAME_WIDTH: usize = 16;
const EXAMPLES: &str = include_str!("help/examples.txt");
/// Examples of the program itself.
const FIRST_STEPS: [&str; 3] = [
    "spine dev                        # start a server to try things",
    "spine run --help                 # options and examples of a command",
    "spine help all                   # list all commands",
];

/// Commands of everyday work, by task. With them the program's own help fits on one screen.
const EVERYDAY: &[(&str, &[&str])] = &[
    ("Start", &["dev", "init", "join", "agent"]),
    ("Run and find services", &["run", "service", "maint", "connect", "rollout", "intention"]),
    ("Share settings", &["kv", "secret", "lock", "apply"]),
    ("Find out what is wrong", &["overview", "ui", "doctor", "audit"]),
    ("Give access", &["team", "invite", "app"]),
];

/// Commands that take all settings of `spine serve`, and the settings that their help still shows.
const SERVER_COMMANDS: [&str; 4] = ["dev", "init", "join", "restore"];
const SHOWN_SETTINGS: [&str; 3] = ["name", "data_dir", "governance"];

/// All commands, by task.
pub(crate) const GROUPS: &[(&str, &[&str])] = &[
    ("Run a server or an agent", &["dev", "init", "join", "serve", "move", "agent"]),
    ("Find out what is wrong", &["overview", "ui", "doctor", "audit", "health", "debug"]),
    ("Services", &["run", "service", "nodes", "maint", "query", "link", "sync"]),
    ("Keys, locks and secrets", &["kv", "watch", "lock", "lease", "secret"]),
    ("Service mesh", &["connect", "split", "rollout", "intention", "config", "gateway", "ca"]),
    ("Configuration in files", &["apply", "validate"]),
    ("Your credential", &["context", "login", "logout", "whoami", "can"]),
    (
        "Access control",
        &[
            "team",
            "app",
            "policy",
            "role",
            "token",
            "auth-method",
            "binding-rule",
            "grant",
            "authority",
            "governance",
        ],
    ),
    ("Cluster", &["members", "invite", "identity", "leave", "upgrade", "rotate", "tls", "seal"]),
    ("Backup and migration", &["snapshot", "restore", "recover", "mirror"]),
    ("This program", &["completion", "version"]),
];

/// Lays out the help of the program and of all its commands. It doesn't change how a line is parsed.
pub fn arrange(program: Command) -> Command {
    let header = *program.get_styles().get_header();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{}{header}Examples:{header:#}\n  {}\n",
        grouped_commands(&program, EVERYDAY),
        FIRST_STEPS.join("\n  ")
    );
    let name = program.get_name().to_owned();
    program
        .help_template(template)
        .max_term_width(WIDTH)
        .mut_subcommands(|command| arrange_command(command, &name))
}

/// Hides the options that many commands share, and says where they are explained. The manual pages keep them.
pub fn without_shared_options(program: Command) -> Command {
    let topic = connection_topic();
    let shown = topic.get_arguments().filter(|argument| !argument.is_hide_set());
    let flags: Vec<_> = shown.filter_map(|argument| Some(format!("--{}", argument.get_long()?))).collect();
    let note = format!("{}. `spine help connection` explains them.", flags.join(", "));
    let program = program.mut_subcommands(|command| without_connection(command, &note, false));
    SERVER_COMMANDS.iter().fold(program, |program, name| program.mut_subcommand(name, without_settings))
}

/// Page of `spine help all`, in the form of a command.
pub fn all_topic(program: &Command) -> Command {
    let template =
        format!("{}`spine COMMAND --help` explains one of them.\n", grouped_commands(program, GROUPS));
    Command::new("all").hide(true).help_template(template)
}

/// Page of `spine help connection`, in the form of a command.
pub fn connection_topic() -> Command {
    Connection::augment_args(Command::new("connection"))
        .about(
            "Options of all commands that ask a cluster. A flag overrides its variable. Both override the context",
        )
        .override_usage("spine <COMMAND> [OPTIONS]")
        .hide(true)
        .mut_args(without_noise)
}

/// `inherits` is true if a command above has the options, which are global.
fn without_connection(command: Command, note: &str, inherits: bool) -> Command {
    let is_shared = |argument: &Arg| argument.get_help_heading() == Some(connection::HEADING);
    let has_them = inherits || command.get_arguments().any(is_shared);
    let command = command
        .mut_args(|argument| if is_shared(&argument) { argument.hide(true) } else { argument })
        .mut_subcommands(|subcommand| without_connection(subcommand, note, has_them));
    if has_them { with_section(command, connection::HEADING, note) } else { command }
}

fn without_settings(command: Command) -> Command {
    let settings = Options::augment_args(Command::new("serve"));
    let is_setting =
        |argument: &Arg| settings.get_arguments().any(|setting| setting.get_id() == argument.get_id());
    let command = command.mut_args(|argument| match argument.get_id().as_str() {
        id if SHOWN_SETTINGS.contains(&id) => argument.help_heading(None),
        _ if is_setting(&argument) => argument.hide(true),
        _ => argument,
    });
    with_section(
        command,
        "Further settings",
        "Ports, TLS, limits and the rest: `spine serve --help` explains them.",
    )
}

/// Adds a section behind the options, and before the notes and examples.
fn with_section(command: Command, heading: &str, text: &str) -> Command {
    let header = *command.get_styles().get_header();
    let rest = command.get_after_help().map_or_default(|text| format!("\n\n{}", text.ansi()));
    let text = print::wrap(text, WIDTH - 2).join("\n  ");
    command.after_help(format!("{header}{heading}:{header:#}\n  {text}{rest}"))
}

fn arrange_command(command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let examples = examples(&path, &command);
    with_examples(command, &examples)
        .mut_args(without_noise)
        .mut_subcommands(|subcommand| arrange_command(subcommand, &path))
}

/// Examples of the command that `path` names, such as `spine kv`: its own, and the first one of each
/// subcommand.
pub(crate) fn examples(path: &str, command: &Command) -> Vec<&'static str> {
    let mut seen = Vec::new();
    let is_shown = |line: &&'static str| {
        let rest = line.strip_prefix(path).filter(|rest| rest.is_empty() || rest.starts_with(' '));
        let Some(rest) = rest else { return false };
        let next = rest.split_whitespace().next().filter(|word| command.find_subcommand(word).is_some());
        let is_further = next.is_some_and(|name| seen.contains(&name));
        seen.extend(next);
        !is_further
    };
    EXAMPLES.lines().filter(is_shown).collect()
}

/// Puts the examples last, where they stay on the screen after a long help.
fn with_examples(command: Command, examples: &[&str]) -> Command {
    if examples.is_empty() {
        return command;
    }
    let header = *command.get_styles().get_header();
    let before = command.get_after_help().map_or_default(|text| format!("{text}\n\n"));
    command.after_help(format!("{before}{header}Examples:{header:#}\n  {}", examples.join("\n  ")))
}

/// Hides what clap would repeat or needn't say: an empty default, values that the placeholder lists, and the
/// present value of a variable, which may be long or secret.
fn without_noise(mut argument: Arg) -> Arg {
    if matches!(argument.get_default_values(), [value] if value.is_empty()) {
        argument = argument.hide_default_value(true);
    }
    if argument.get_value_names().is_some_and(|names| names.iter().any(|name| name.contains('|'))) {
        argument = argument.hide_possible_values(true);
    }
    argument.hide_env_values(true)
}

/// Lists some commands under headings, which clap can't do.
fn grouped_commands(program: &Command, groups: &[(&str, &[&str])]) -> String {
    let (header, literal) = (program.get_styles().get_header(), program.get_styles().get_literal());
    // Writing to a string can't fail.
    let mut text = String::new();
    for (heading, names) in groups {
        let _ = writeln!(text, "{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map_or_default(ToString::to_string);
            let about = print::wrap(&about, WIDTH - NAME_WIDTH).join(&format!("\n{:NAME_WIDTH$}", ""));
            let name = command.get_name();
            let blanks = NAME_WIDTH.saturating_sub(name.len() + 2);
            let _ = writeln!(text, "  {literal}{name}{literal:#}{:blanks$}{about}", "");
        }
        text.push('\n');
    }
    text
}
