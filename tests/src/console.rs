//! Commands in Markdown pages, run in a shell, and their output compared with the page.

use std::{
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, ChildStdin, Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

/// Character that ends the output of a command.
const END: char = '\u{1e}';

/// bash process that runs one command after another.
pub struct Shell {
    child: Child,
    input: ChildStdin,
    lines: mpsc::Receiver<String>,
}

/// The search path with `bin` in front.
pub fn path_with(bin: &Path) -> String {
    format!("{}:{}", bin.display(), std::env::var("PATH").unwrap())
}

impl Shell {
    /// Starts a shell that finds the programs in `bin` first.
    pub fn new(bin: &Path, environment: &[(&str, String)]) -> Self {
        let mut child = Command::new("bash")
            .args(["--norc", "--noprofile"])
            .env("PATH", path_with(bin))
            .envs(environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (input, output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let (send, lines) = mpsc::channel();
        thread::spawn(move || {
            let lines = BufReader::new(output).lines();
            lines.map_while(Result::ok).try_for_each(|line| send.send(line))
        });
        let mut shell = Self { child, input, lines };
        shell.run("exec 2>&1", Duration::from_secs(10));
        shell
    }

    /// Runs a command. Returns its output and its exit code.
    ///
    /// # Panics
    /// If it prints nothing for longer than `within`.
    pub fn run(&mut self, command: &str, within: Duration) -> (Vec<String>, i32) {
        // The exit code is restored, because the next command may read it.
        let end = format!("{command}\n__code=$?; printf '\\036%s\\n' $__code; (exit $__code)\n");
        self.input.write_all(end.as_bytes()).unwrap();
        self.input.flush().unwrap();
        let mut printed = Vec::new();
        loop {
            let line = self.lines.recv_timeout(within);
            let line = line.unwrap_or_else(|error| panic!("{command}: {error}; so far {printed:#?}"));
            match line.split_once(END) {
                None => printed.push(line),
                Some((before, code)) => {
                    if !before.is_empty() {
                        printed.push(before.to_owned());
                    }
                    return (printed, code.parse().unwrap());
                }
            }
        }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Command in a page.
#[derive(Debug, PartialEq, Eq)]
pub struct Step {
    /// Machine in the prompt, such as `n1`; `$` for a user's own.
    pub prompt: String,
    /// The command; its lines if it has several.
    pub command: String,
    /// Output that the page shows for it.
    pub shown: Vec<String>,
    /// Number of the block of code in which it stands, from 1 on.
    pub block: usize,
}

/// Commands in a page, in order. A command continues on the next line while a quote is open.
///
/// # Panics
/// If a block begins with something else.
pub fn steps(page: &str) -> Vec<Step> {
    let (mut steps, mut blocks, mut inside) = (Vec::<Step>::new(), 0, false);
    for line in page.lines() {
        if line.starts_with("```") {
            inside = line == "```console";
            blocks += usize::from(inside);
            continue;
        }
        if !inside {
            continue;
        }
        if let Some(step) = steps.last_mut().filter(|step| step.is_open()) {
            step.command.push('\n');
            step.command.push_str(line);
            continue;
        }
        match (prompt(line), steps.last_mut()) {
            (Some((prompt, command)), _) => steps.push(Step {
                prompt: prompt.to_owned(),
                command: command.to_owned(),
                shown: Vec::new(),
                block: blocks,
            }),
            (None, Some(step)) => step.shown.push(line.to_owned()),
            (None, None) => panic!("a page begins with a command: {line}"),
        }
    }
    steps
}

impl Step {
    fn is_open(&self) -> bool {
        !self.command.matches('\'').count().is_multiple_of(2)
    }
}

/// Splits `n1# COMMAND`, `web7# COMMAND`, `laptop$ COMMAND` and `$ COMMAND`.
fn prompt(line: &str) -> Option<(&str, &str)> {
    if let Some(command) = line.strip_prefix("$ ") {
        return Some(("$", command));
    }
    if let Some(command) = line.strip_prefix("laptop$ ") {
        return Some(("laptop", command));
    }
    line.split_once("# ").filter(|(name, _)| {
        let number = name.strip_prefix('n').or(name.strip_prefix("web"));
        number.is_some_and(|number| number.parse::<u8>().is_ok())
    })
}

/// Returns whether the output matches the page. A line `…` stands for any number of lines, and `…` inside a
/// line for any text. The width of columns is ignored.
pub fn is_as_shown(printed: &[String], shown: &[String]) -> bool {
    match (printed.split_first(), shown.split_first()) {
        (None, None) => true,
        (_, Some((first, rest))) if first == "…" => {
            is_as_shown(printed, rest) || !printed.is_empty() && is_as_shown(&printed[1..], shown)
        }
        (Some((line, lines)), Some((first, rest))) => is_like(line, first) && is_as_shown(lines, rest),
        (Some(_), None) | (None, Some(_)) => false,
    }
}

fn is_like(line: &str, shown: &str) -> bool {
    let one_space = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (line, shown) = (one_space(line), one_space(shown));
    let mut parts = shown.split('…').map(str::trim);
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = line.strip_prefix(first) else {
        return false;
    };
    let mut last = None;
    for part in parts {
        if let Some(part) = last.replace(part) {
            let Some((_, after)) = rest.split_once(part) else {
                return false;
            };
            rest = after;
        }
    }
    last.map_or(rest.is_empty(), |last| rest.ends_with(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_commands_and_their_output() {
        let page = "# A\n```console\nn1# DATA=/x\n```\ntext\n```console\nn1# spine members\nNAME…\n…\n$ curl -d '{\n  }' x\n```\n";
        let steps = steps(page);
        let commands: Vec<_> =
            steps.iter().map(|step| (step.prompt.as_str(), step.command.as_str(), step.block)).collect();
        assert_eq!(
            commands,
            [("n1", "DATA=/x", 1), ("n1", "spine members", 2), ("$", "curl -d '{\n  }' x", 2)]
        );
        assert_eq!(steps[1].shown, ["NAME…", "…"]);
    }

    #[test]
    fn dots_stand_for_any_text() {
        let lines = |text: &[&str]| text.iter().map(ToString::to_string).collect::<Vec<_>>();
        for (printed, shown, fits) in [
            (&["a  b c"][..], &["a b …"][..], true),
            (&["a b c"], &["a …d"], false),
            (&["a", "b", "c"], &["a", "…", "c"], true),
            (&["a", "b", "c"], &["a", "c"], false),
            (&[], &["…"], true),
            (&["something"], &[], false),
            (&[], &["something"], false),
            (&["x: the disk is full: no"], &["…the disk is full: …"], true),
        ] {
            assert_eq!(is_as_shown(&lines(printed), &lines(shown)), fits, "{printed:?} {shown:?}");
        }
    }
}
