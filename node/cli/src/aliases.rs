//! Command lines in the style of `consul` and `etcdctl`, converted to Spine's own: other names of commands,
//! options with a single dash, and options before the command.

mod servers;

use std::{collections::BTreeSet, ffi::OsString};

pub use self::servers::{ServerLine, server_line};
use crate::administration;

/// Commands of `consul` and `etcdctl`, with the equivalent command of Spine.
const COMMANDS: &[(&[&str], &[&str])] = &[
    (&["get"], &["kv", "get"]),
    (&["put"], &["kv", "put"]),
    (&["del"], &["kv", "delete"]),
    (&["rm"], &["kv", "delete"]),
    (&["export"], &["kv", "export"]),
    (&["import"], &["kv", "import"]),
    (&["services", "register"], &["service", "register"]),
    (&["services", "deregister"], &["service", "deregister"]),
    (&["services"], &["service", "list"]),
    (&["catalog", "services"], &["service", "list"]),
    (&["catalog", "nodes"], &["nodes"]),
    (&["status"], &["members"]),
    (&["members", "list"], &["members"]),
    (&["token", "revoke"], &["token", "delete"]),
    (&["config", "get"], &["config", "read"]),
    (&["maint", "enable"], &["maint", "write"]),
    (&["maint", "disable"], &["maint", "delete"]),
    (&["member", "list"], &["members"]),
    (&["endpoint", "status"], &["members"]),
    (&["endpoint", "health"], &["doctor"]),
    (&["operator", "raft", "list-peers"], &["members"]),
];

/// Commands without an equivalent, with advice.
const HINTS: &[(&str, &str)] = &[
    ("agent", "`spine agent` runs the agent of a host; start a server with `spine serve`"),
    ("server", "start a server with `spine serve`, or one for development with `spine dev`"),
    ("backup", "`spine snapshot save` writes a backup, and a server does so regularly with --backup-to"),
    ("txn", "transactions are in the APIs: `PUT /v1/txn`, or `KV.Txn` over gRPC"),
    (
        "acl",
        "see `spine policy`, `spine role`, `spine token`, `spine auth-method` and `spine binding-rule`; `consul acl bootstrap` works with Spine, too",
    ),
    (
        "auth",
        "`spine governance` enables access control, and `spine grant` issues credentials; `etcdctl auth` works with Spine, too",
    ),
    ("connect", "`spine connect` runs Envoy as a sidecar of the service mesh"),
    ("elect", "elections are in the client library; `spine lock` runs a command under a lock"),
    ("user", "`spine grant` issues credentials; `etcdctl user` works with Spine, too"),
    ("reload", "send SIGHUP to a server or an agent to make it read its files again"),
    ("monitor", "`consul monitor` works with Spine, too; `spine watch` prints changes of the data"),
    ("info", "`spine members` shows the state of the servers, and `spine doctor` checks them"),
    (
        "operator",
        "`spine members` lists and removes servers, and transfers leadership; `spine doctor` checks them",
    ),
    ("force-leave", "`spine nodes remove` retires a host, and `spine members remove` a server"),
    ("catalog", "`spine service` lists services and their instances, and `spine nodes` lists nodes"),
    ("keygen", "Spine has no gossip key: TLS protects the traffic between servers; see `spine tls init`"),
    ("keyring", "Spine has no gossip key: TLS protects the traffic between servers; see `spine tls init`"),
    ("troubleshoot", "`spine doctor` checks the cluster, and `spine connect` lists the proxies"),
    ("member", "add a server with `spine join`, and remove one with `spine members remove`"),
    ("move-leader", "`spine members transfer` transfers leadership to another server"),
    ("endpoint", "`spine members` shows the state of the servers, and `spine doctor` checks them"),
    ("alarm", "`spine doctor` checks the cluster; `etcdctl alarm` works with Spine, too"),
    ("compaction", "servers trim their history by themselves: see the --history options of `spine serve`"),
    ("defrag", "Spine needs no defragmentation: servers give disk space back by themselves"),
    ("make-mirror", "`spine mirror etcd` copies the keys of etcd while both run"),
];

/// Options that may stand before the command. The flag is true if the option has a value.
const SHARED: &[(&str, bool)] = &[
    ("--addr", true),
    ("--endpoints", true),
    ("--context", true),
    ("--token", true),
    ("--token-file", true),
    ("--ca-file", true),
    ("--cacert", true),
    ("--client-cert", true),
    ("--cert", true),
    ("--client-key", true),
    ("--tls-server-name", true),
    ("--timeout", true),
    ("--output", true),
    ("-o", true),
    ("--stale", false),
];

/// Converts a command line, including the program name, to Spine's form. `program` defines all options.
pub fn rewrite(program: &clap::Command, line: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut line = line.into_iter();
    let Some(name) = line.next() else {
        return Vec::new();
    };
    let mut words: Vec<OsString> = line.collect();
    double_dashes(&mut words, &long_options(program));
    let options = shared_options(&words);
    let command = words.split_off(options);
    let (spine, rest) = renamed(&command);
    [name].into_iter().chain(spine).chain(words).chain(rest).collect()
}

/// Returns advice about another tool's command. `None`: the command is unknown.
pub fn hint(command: &str) -> Option<&'static str> {
    let known = HINTS.iter().find(|(name, _)| *name == command);
    known.map(|(_, hint)| *hint)
}

/// Changes `-recurse` to `--recurse` if there is such an option. Words after `--` aren't changed, and neither
/// are the words after the options of a `put`, because a value may look like an option.
fn double_dashes(words: &mut [OsString], known: &BTreeSet<String>) {
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    let end = match words[..end].iter().position(|word| word == "put") {
        Some(put) => {
            let after = words[put + 1..end].iter();
            let options = after.take_while(|word| word.as_encoded_bytes().starts_with(b"-"));
            put + 1 + options.count()
        }
        None => end,
    };
    for word in &mut words[..end] {
        let Some(name) = word.to_str().and_then(|word| word.strip_prefix('-')) else {
            continue;
        };
        let option = name.split('=').next().unwrap_or_default();
        if option.len() > 1 && known.contains(option) {
            *word = format!("--{name}").into();
        }
    }
}

/// Collects the names of all long options of a program and its subcommands.
fn long_options(program: &clap::Command) -> BTreeSet<String> {
    let own = program.get_arguments().flat_map(|argument| {
        let names = argument.get_long().into_iter().chain(argument.get_all_aliases().into_iter().flatten());
        names.map(str::to_owned).collect::<Vec<_>>()
    });
    let inner = program.get_subcommands().flat_map(long_options);
    own.chain(inner).collect()
}

/// Counts the leading words that are shared options or their values.
fn shared_options(words: &[OsString]) -> usize {
    let mut at = 0;
    while let Some(word) = words.get(at).and_then(|word| word.to_str()) {
        let (name, value) = word.split_once('=').map_or((word, false), |(name, _)| (name, true));
        match SHARED.iter().find(|(option, _)| *option == name) {
            Some((_, has_value)) => at += if *has_value && !value { 2 } else { 1 },
            None => break,
        }
    }
    at.min(words.len())
}

/// Returns Spine's name of the command, and the words after it.
fn renamed(command: &[OsString]) -> (Vec<OsString>, Vec<OsString>) {
    if let Some(converted) = administration::converted(command) {
        return converted;
    }
    let known = COMMANDS.iter().find(|(words, _)| {
        let typed = command.get(..words.len());
        typed.is_some_and(|typed| typed.iter().zip(*words).all(|(typed, word)| typed == word))
    });
    if let Some((words, spine)) = known {
        let spine = spine.iter().map(OsString::from).collect();
        return (spine, command[words.len()..].to_vec());
    }
    let (first, rest) = command.split_at(command.len().min(1));
    (first.to_vec(), rest.to_vec())
}

/// Returns the command that an unknown word of a command line is one typing error away from. Clap finds
/// none for short words, such as `gte`.
pub fn mistyped<'a>(program: &'a clap::Command, line: &[OsString], unknown: &str) -> Option<&'a str> {
    let before = line.iter().skip(1).take_while(|word| *word != unknown);
    let parent = before.fold(program, |parent, word| parent.find_subcommand(word).unwrap_or(parent));
    let mut names = parent.get_subcommands().filter(|it| !it.is_hide_set()).map(clap::Command::get_name);
    names.find(|name| spine_model::names::distance(name, unknown) == 1)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::ClientCommand;

    #[derive(clap::Parser)]
    struct Program {
        #[command(subcommand)]
        _command: ClientCommand,
    }

    #[test]
    fn hints_name_commands_that_exist() {
        assert!(hint("acl").unwrap().contains("`spine policy`"));
        // The program adds the commands that run a server or an agent.
        let program =
            Program::command().subcommands(["dev", "serve", "join", "agent"].map(clap::Command::new));
        for (_, hint) in HINTS {
            for line in hint.split('`').filter_map(|quoted| quoted.strip_prefix("spine ")) {
                let found = line.split(' ').try_fold(&program, |command, word| command.find_subcommand(word));
                assert!(found.is_some(), "{hint}");
            }
        }
    }

    #[test]
    fn command_lines_of_consul_and_etcdctl_are_converted() {
        for (typed, spine) in [
            ("catalog services", "service list"),
            ("services register web", "service register web"),
            ("services -o json", "service list -o json"),
            ("catalog nodes -o json", "nodes -o json"),
            ("--endpoints=a:1 get key", "kv get --endpoints=a:1 key"),
            ("--addr a:1 --stale members", "members --addr a:1 --stale"),
            ("kv get -recurse app/", "kv get --recurse app/"),
            ("kv put -flags=7 key -recurse", "kv put --flags=7 key -recurse"),
            ("kv put key -recurse --flags 7", "kv put key -recurse --flags 7"),
            ("kv put -flags 7 key -recurse", "kv put --flags 7 key -recurse"),
            ("lock job -- sh -recurse", "lock job -- sh -recurse"),
            (
                "acl role list -http-addr a:1 -format=json",
                "role --consul-token list --addr a:1 --output=json",
            ),
            ("maint -o json", "maint list -o json"),
            ("maint --addr a:1 write web", "maint --addr a:1 write web"),
            ("maint --help", "maint --help"),
            ("watch -stale", "watch --stale"),
            ("members -o json", "members -o json"),
            ("", ""),
            ("--addr", "--addr"),
        ] {
            let line = |text: &str| -> Vec<OsString> {
                let words = ["spine"].into_iter().chain(text.split_whitespace());
                words.map(OsString::from).collect()
            };
            assert_eq!(rewrite(&Program::command(), line(typed)), line(spine), "{typed}");
        }
    }
}
