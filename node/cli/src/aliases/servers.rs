//! Command lines that start a server or an agent of Consul or etcd.
//!
//! `agent -dev` becomes `dev`. Every other flag of theirs is refused with the name of its equivalent, because
//! a server that ran with a part of its flags might be open where they close it.

mod consul_dev;
mod flags;

use std::ffi::{OsStr, OsString};

use self::flags::Role;

/// Command line in Spine's own form.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ServerLine {
    /// Its words, beginning with the program's name.
    pub words: Vec<OsString>,
    /// True if it was Consul's `agent -dev`.
    pub is_consul_dev: bool,
    /// Sentences about flags that have no effect.
    pub warnings: Vec<&'static str>,
}

/// Converts a command line, including the program's name. Those of client commands stay as they are.
/// `local_config` is the variable `CONSUL_LOCAL_CONFIG`, from which Consul's image takes settings.
///
/// # Errors
/// The text for the user, if the line has flags of Consul or etcd that can't be converted.
pub fn server_line(
    program: &clap::Command,
    words: Vec<OsString>,
    local_config: Option<&OsStr>,
) -> Result<ServerLine, String> {
    let has = |name| words.iter().filter_map(|word| Flag::of(word)).any(|flag| flag.is_on(name));
    let (command, role) = match words.get(1).and_then(|word| word.to_str()).unwrap_or_default() {
        "agent" if has("dev") => {
            let line = consul_dev::convert(&words, local_config)?;
            refuse_foreign(&line.words[2..], program.find_subcommand("dev"), Role::Server)?;
            return Ok(line);
        }
        "agent" if has("server") => (program.find_subcommand("serve"), Role::Server),
        "agent" => (program.find_subcommand("agent"), Role::Agent),
        name @ ("dev" | "serve" | "init" | "join") => (program.find_subcommand(name), Role::Server),
        // etcd has no subcommand.
        _ if words.iter().skip(1).all(|word| program.find_subcommand(word).is_none())
            && words
                .get(1)
                .and_then(|word| Flag::of(word))
                .is_some_and(|flag| flags::starts_etcd(flag.name)) =>
        {
            refuse_foreign(&words[1..], program.find_subcommand("serve"), Role::Server)?;
            return Err(
                "start a server with `spine serve`, or one for development with `spine dev`".to_owned()
            );
        }
        _ => return Ok(ServerLine { words, ..ServerLine::default() }),
    };
    refuse_foreign(&words[2..], command, role)?;
    Ok(ServerLine { words, ..ServerLine::default() })
}

/// Fails with a line for each flag of Consul or etcd that `command` doesn't have.
fn refuse_foreign(words: &[OsString], command: Option<&clap::Command>, role: Role) -> Result<(), String> {
    let is_own = |flag: &Flag<'_>| {
        let mut options = command.into_iter().flat_map(clap::Command::get_arguments);
        options.any(|option| option.get_long() == Some(flag.name))
    };
    let given = words.iter().take_while(|word| *word != "--").filter_map(|word| Flag::of(word));
    let mut lines = Vec::new();
    for flag in given.filter(|flag| !is_own(flag)) {
        // The value isn't shown: it may be a key.
        let line = flags::advice(flag.name, role).map(|advice| format!("\n  {}: {advice}", flag.written));
        lines.extend(line.filter(|line| !lines.contains(line)));
    }
    if lines.is_empty() {
        return Ok(());
    }
    Err(format!("Spine doesn't have these flags of Consul or etcd:{}", lines.concat()))
}

/// Flag as Go's programs read it: with one or two dashes, and perhaps `=VALUE`.
#[derive(Clone, Copy, Debug)]
struct Flag<'a> {
    /// Its dashes and its name.
    written: &'a str,
    name: &'a str,
    value: Option<&'a str>,
}

impl<'a> Flag<'a> {
    fn of(word: &'a OsStr) -> Option<Self> {
        let word = word.to_str()?;
        let (written, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
        let name = written.strip_prefix("--").or(written.strip_prefix('-'))?;
        Some(Self { written, name, value })
    }

    /// Value of a switch. `None` if it is neither true nor false.
    fn switch(self) -> Option<bool> {
        match self.value {
            None | Some("1" | "t" | "T" | "true" | "True" | "TRUE") => Some(true),
            Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Some(false),
            Some(_) => None,
        }
    }

    fn is_on(self, name: &str) -> bool {
        self.name == name && self.switch() == Some(true)
    }
}
