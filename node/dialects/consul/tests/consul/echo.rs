//! Prints the commands of a golden script before their output. The scripts of etcd, xDS and DNS use it too.
//!
//! ```text
//! PUT "/v1/kv/a" 1
//! advance 1000
//! GET "/v1/kv/a?raw"
//! ---
//! → PUT /v1/kv/a 1
//! 200 OK
//! true
//! → GET /v1/kv/a?raw
//! …
//! ```
//!
//! A command without output isn't printed. Neither is the only command of a block, or the only one after silenced
//! ones.

use std::error::Error;

use goldenscript::{Argument, Block, Command, Context, Runner};

/// Characters that are kept from the beginning of a long command.
const HEAD: usize = 70;
/// Characters that are kept from its end, where similar requests often differ.
const TAIL: usize = 36;

type Output = Result<String, Box<dyn Error>>;

/// Runner that prints commands, and lets another runner run them. It doesn't call that runner's hooks.
pub(crate) struct Echo<R> {
    runner: R,
    /// Number of commands in the current block, without the silenced ones so far.
    commands: usize,
}

impl<R> Echo<R> {
    pub(crate) fn new(runner: R) -> Self {
        Self { runner, commands: 0 }
    }

    fn echo(&self, command: &Command) -> String {
        if self.commands > 1 { format!("→ {}\n", shortened(&unquoted(command))) } else { String::new() }
    }
}

impl<R: Runner<Command = Command>> Runner for Echo<R> {
    type Command = Command;

    fn start_block(&mut self, block: &Block) -> Output {
        self.commands = block.commands.len();
        Ok(String::new())
    }

    fn start_command(&mut self, command: &Command, context: &Context) -> Output {
        self.commands -= usize::from(context.silent);
        // goldenscript prints an expected error itself, so `run` can't put the command before it.
        Ok(if context.fail { self.echo(command) } else { String::new() })
    }

    fn run(&mut self, command: &Command, context: &Context) -> Output {
        let output = self.runner.run(command, context)?;
        Ok(if output.is_empty() { output } else { self.echo(command) + &output })
    }
}

/// Formats a command on one line, without quotes: escaped JSON is hard to read.
fn unquoted(command: &Command) -> String {
    let arguments = command.args.iter().map(|argument| match argument {
        Argument::Positional(value) => value.clone(),
        Argument::KeyValue(key, value) => format!("{key}={value}"),
        other => other.to_string(),
    });
    let words: Vec<_> = std::iter::once(command.name.clone()).chain(arguments).collect();
    let mut line = String::new();
    for character in words.join(" ").chars() {
        if character.is_control() {
            line.extend(character.escape_debug());
        } else {
            line.push(character);
        }
    }
    line.trim_end().to_owned()
}

/// Cuts the middle out of a long line.
fn shortened(line: &str) -> String {
    let characters: Vec<char> = line.chars().collect();
    if characters.len() <= HEAD + 1 + TAIL {
        return line.to_owned();
    }
    characters[..HEAD].iter().chain(&['…']).chain(&characters[characters.len() - TAIL..]).collect()
}
