//! Keeps an invitation out of the list of processes, which every user of the machine can read.
//!
//! Safe code can't overwrite the arguments of its process. So the program executes itself again, under the same
//! process id, with the invitation in a variable and [`PLACEHOLDER`] in its place.

use std::{env, ffi::OsString, io, os::unix::process::CommandExt, process::Command};

use spine_server::setup::Invitation;

/// Commands that use an invitation.
const COMMANDS: [&str; 4] = ["join", "agent", "context", "link"];
/// Only the user of a process can read its variables. An agent passes none of Spine's on to scripts.
const VARIABLE: &str = "SPINE_INVITATION";
const PLACEHOLDER: &str = "$SPINE_INVITATION";

/// Returns the command line as it was typed, once the list of processes shows no invitation in it.
///
/// # Errors
/// The program can't be executed again.
pub(crate) fn command_line() -> io::Result<Vec<OsString>> {
    let mut words: Vec<_> = env::args_os().collect();
    if !words.get(1).is_some_and(|word| COMMANDS.iter().any(|command| word == command)) {
        return Ok(words);
    }
    if let Ok(invitation) = env::var(VARIABLE)
        && replace_value(&mut words, |value| value == PLACEHOLDER, &invitation).is_some()
    {
        return Ok(words);
    }
    let Some(invitation) = replace_value(&mut words, Invitation::is_meant_by, PLACEHOLDER) else {
        return Ok(words);
    };
    // Without `/proc`, the program is found as the shell has found it.
    let program = env::current_exe().map_or_else(|_| words[0].clone(), OsString::from);
    super::huge_pages::restore();
    let error = Command::new(program).arg0(&words[0]).args(&words[1..]).env(VARIABLE, invitation).exec();
    let problem = format!("can't hide the invitation from other users ({error}); give it in {VARIABLE}");
    Err(io::Error::other(problem))
}

/// Replaces the first wanted value, which is a word or the rest of `--join=`. Returns the former value.
fn replace_value(words: &mut [OsString], is_wanted: impl Fn(&str) -> bool, new: &str) -> Option<String> {
    words.iter_mut().skip(2).find_map(|word| {
        let text = word.to_str()?;
        let value = Some(text.strip_prefix("--join=").unwrap_or(text)).filter(|value| is_wanted(value))?;
        let (replaced, former) = (format!("{}{new}", text.strip_suffix(value)?), value.to_owned());
        *word = replaced.into();
        Some(former)
    })
}
