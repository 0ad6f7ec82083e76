//! The help of every command of the program.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::collections::BTreeMap;

use clap::{Command, Subcommand};
use spine_cli::ClientCommand;

use crate::support::user::{SPINE, User};

/// Commands that the program adds to those of the client.
const SERVERS: [&str; 7] = ["dev", "init", "join", "serve", "agent", "restore", "move"];

/// Runs the program with these words, and returns its help.
fn help(user: &User, words: &[&str]) -> String {
    // Neither the width of a terminal nor the value of a variable may widen it.
    let mut command = user.command(SPINE);
    command.env("COLUMNS", "200").env("SPINE_CA_FILE", "long/".repeat(30));
    let output = command.args(words).output().unwrap();
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn client() -> Command {
    ClientCommand::augment_subcommands(Command::new("spine"))
}

/// Words of all commands below this one.
fn paths(command: &Command) -> Vec<Vec<&str>> {
    let mut all = Vec::new();
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        let name = subcommand.get_name();
        all.push(vec![name]);
        all.extend(paths(subcommand).into_iter().map(|below| [vec![name], below].concat()));
    }
    all
}

/// Words that a shell would pass for an example.
fn words(example: &str) -> Vec<&str> {
    let command = example.split(['#', '<', '>']).next().unwrap();
    let parts = command.split('\'').enumerate();
    parts
        .flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() })
        .collect()
}

#[test]
fn every_help_fits_80_columns_and_has_examples_that_parse() {
    let (user, client) = (User::new(), client());
    let mut problems = Vec::new();
    let all = [vec![Vec::new()], SERVERS.map(|name| vec![name]).into(), paths(&client)].concat();
    assert!(all.len() > 150);
    for path in all {
        let [short, long] = ["-h", "--help"].map(|flag| help(&user, &[&path[..], &[flag]].concat()));
        let wide = short.lines().chain(long.lines()).filter(|line| line.chars().count() > 80);
        problems.extend(wide.map(|line| format!("{path:?}: too wide: {line}")));
        let examples: Vec<_> = long.lines().skip_while(|line| *line != "Examples:").skip(1).collect();
        if examples.is_empty() {
            problems.push(format!("{path:?}: no example"));
        }
        for example in examples {
            let words = words(example);
            if !words.starts_with(&[&["spine"], &path[..]].concat()) {
                problems.push(format!("{path:?}: wrapped, or of another command: {example}"));
            } else if words[1] == "help" {
                help(&user, &words[1..]);
            } else if SERVERS.contains(&words[1]) || words.contains(&"--help") {
                // With --help at its end, the line is checked and no server starts.
                help(&user, &[&words[1..], &["--help"]].concat());
            } else if let Err(error) = client.clone().try_get_matches_from(&words) {
                problems.push(format!("{example}: {error}"));
            }
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

/// First words of the entries under each heading of a help.
fn sections(help: &str) -> BTreeMap<&str, Vec<&str>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    let mut heading = "";
    for line in help.lines() {
        let indentation = line.len() - line.trim_start().len();
        match line.strip_suffix(':') {
            Some(text) if indentation == 0 => heading = text,
            _ if matches!(indentation, 2 | 6) => {
                all.entry(heading).or_default().extend(line.split_whitespace().next());
            }
            _ => {}
        }
    }
    all
}

#[test]
fn every_command_is_listed_once_under_a_task() {
    let first = help(&User::new(), &["--help"]);
    assert!(first.lines().count() <= 40 && first.contains("spine help all"), "{first}");
    let help = help(&User::new(), &["help", "all"]);
    let mut listed: Vec<_> = sections(&help).into_values().flatten().collect();
    let client = client();
    let of_client = paths(&client).into_iter().filter(|path| path.len() == 1).flatten();
    let mut all: Vec<_> = of_client.chain(SERVERS).collect();
    listed.sort_unstable();
    all.sort_unstable();
    assert_eq!(listed, all);
}

#[test]
fn options_are_grouped_by_subject() {
    let user = User::new();
    for (command, ungrouped) in [("serve", &["--config", "-h,"][..]), ("agent", &["-h,"])] {
        assert_eq!(sections(&help(&user, &[command, "--help"]))["Options"], ungrouped);
    }
    let help = help(&user, &["service", "register", "--help"]);
    let sections = sections(&help);
    assert!(sections["Options"].contains(&"--address") && !sections["Options"].contains(&"--addr"), "{help}");
    assert!(!help.contains(r#"[default: ""]"#), "{help}");
}

#[test]
fn a_help_shows_its_own_options_and_says_where_the_shared_ones_are() {
    let user = User::new();
    for (command, own, place, shared) in [
        ("restore", "--recovery-file <", "serve --help", "--dns-addr <"),
        ("dev", "--servers <", "serve --help", "--dns-addr <"),
        ("kv put", "--if-index <", "help connection", "--ca-file <"),
    ] {
        let text = help(&user, &command.split(' ').chain(["--help"]).collect::<Vec<_>>());
        assert!(text.contains(own) && !text.contains(shared) && text.lines().count() < 90, "{text}");
        let words: Vec<_> = text.split_whitespace().collect();
        assert!(words.join(" ").contains(&format!("`spine {place}`")), "{text}");
        assert!(help(&user, &place.split(' ').collect::<Vec<_>>()).contains(shared));
    }
}
