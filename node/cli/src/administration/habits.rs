//! Command lines of `consul acl`, `consul intention` and `consul maint`, converted to Spine's own. Most of
//! their options need no conversion, because the commands have them as aliases.

use std::ffi::OsString;

const KINDS: [&str; 5] = ["policy", "role", "token", "auth-method", "binding-rule"];
/// Words by which a command line of `maint` is Spine's own.
const OWN_WORDS: [&str; 7] = ["list", "show", "write", "delete", "help", "--help", "-h"];

/// Spine's words for the command, and the words after them. `None` if it is none of these commands.
pub(crate) fn converted(command: &[OsString]) -> Option<(Vec<OsString>, Vec<OsString>)> {
    let word = |at: usize| command.get(at).and_then(|word| word.to_str()).unwrap_or_default();
    let after = |words: usize| Options(command[words..].to_vec());
    let (spine, options) = match (word(0), word(1), word(2)) {
        ("acl", kind, verb) if KINDS.contains(&kind) => {
            let mut options = after(command.len().min(3));
            let mut spine = match verb {
                "create" => vec![kind, "write", "--new"],
                "update" => vec![kind, "write", "--merge"],
                "read" if kind == "token" && options.take("self") => vec!["whoami"],
                "" => vec![kind],
                verb => vec![kind, verb],
            };
            if !verb.is_empty() {
                spine.insert(1, "--consul-token");
            }
            (spine, options)
        }
        (kind, "create", _) if KINDS.contains(&kind) => (vec![kind, "write", "--new"], after(2)),
        ("intention", "create", _) => {
            let mut options = after(2);
            let mut spine = vec!["intention", "write"];
            spine.extend((!options.take("replace")).then_some("--new"));
            let denies = options.take("deny");
            spine.extend(denies.then_some("--deny"));
            spine.extend((options.take("allow") || !denies).then_some("--allow"));
            (spine, options)
        }
        ("maint", ..) => {
            let mut options = after(1);
            let is_own = |word: &OsString| OWN_WORDS.iter().any(|own| word == own);
            let verb = match word(1) {
                own if OWN_WORDS.contains(&own) => return None,
                _ if options.take("enable") => "write",
                _ if options.take("disable") => "delete",
                _ if command.iter().any(is_own) => return None,
                first if first.is_empty() || first.starts_with('-') => "list",
                _ => return None,
            };
            (vec!["maint", verb], options)
        }
        _ => return None,
    };
    Some((spine.into_iter().map(OsString::from).collect(), options.renamed()))
}

/// Words after a command.
struct Options(Vec<OsString>);

impl Options {
    /// Removes a switch. Returns whether it was there.
    fn take(&mut self, name: &str) -> bool {
        let before = self.0.len();
        self.0.retain(|word| option(word) != Some(name));
        self.0.len() < before
    }

    /// The words, with `--output` in the place of `-format`, and `--addr` in that of `-http-addr`.
    fn renamed(self) -> Vec<OsString> {
        let output = |format: &str| format!("--output={}", if format == "pretty" { "table" } else { format });
        let mut words = self.0.into_iter();
        let mut converted = Vec::new();
        while let Some(word) = words.next() {
            converted.push(match option(&word).map(|name| name.split_once('=').ok_or(name)) {
                Some(Ok(("format", format))) => output(format).into(),
                Some(Err("format")) => output(&words.next().unwrap_or_default().to_string_lossy()).into(),
                Some(Ok(("http-addr", address))) => format!("--addr={address}").into(),
                Some(Err("http-addr")) => "--addr".into(),
                _ => word,
            });
        }
        converted
    }
}

/// Option without its one or two dashes.
fn option(word: &OsString) -> Option<&str> {
    let name = word.to_str()?.strip_prefix('-')?;
    Some(name.strip_prefix('-').unwrap_or(name))
}
