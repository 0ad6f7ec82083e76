//! Every argument that names a file to read gets an endless and a huge one. The arguments come from the
//! definition of the command line, so a new one is tested without an entry here.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]
#![expect(clippy::disallowed_methods, reason = "a test lives in the real world")]

use std::{
    fs::{self, File},
    net::Ipv4Addr,
    os::unix::fs::PermissionsExt,
    process::Stdio,
};

use clap::{Command, Subcommand};
use spine_cli::{ClientCommand, limits};
use spine_fixtures::cluster::own_host;
use spine_testbed::wait;

use crate::support::user::{PATIENCE, SPINE, Server, TOKEN, User};

/// Parts of forms whose file is written, run, ignored, or read only later.
const NOT_READ: &[&str] = &[
    " --out ",
    " --envoy-binary ",
    " --recovery-file ",
    " --kubernetes-token-file ",
    "rotate --",
    "debug --file ",
    "snapshot save ",
    "gateway --tls-",
    "context add --authority ",
    "grant revoke --authority ",
    "mirror etcd --old-token-file ",
];

/// Forms that the definitions don't show as files.
const FURTHER_FORMS: &[&str] = &[
    "kv put k -",
    "kv import -",
    "secret put s",
    "grant inspect -",
    "apply -f -",
    "policy write p -",
    "policy write p --rules @FILE",
    "auth-method write m --config @FILE",
    "auth-method write m --kubernetes-ca-cert @FILE",
    "serve --etcd-auth-token jwt,priv-key=FILE,sign-method=HS256",
];

/// Words that a form needs besides its file, by a part of the form. `OWN` is a free address, `SERVER` that of
/// a running server, and `tls/` has valid certificates.
const NEEDED: &[(&str, &str)] = &[
    ("serve ", "--name n --data-dir new --http-addr OWN:8500 --grpc-addr OWN:8502 --peer-addr OWN:8300"),
    ("serve ", "--etcd-addr OWN:2379 --dns-addr OWN:8600 --governance writes"),
    (
        "serve --tls-",
        "--https-addr OWN:8501 --tls-cert tls/n.pem --tls-key tls/n.key --tls-client-ca tls/ca.pem",
    ),
    (
        "serve --peer-tls-",
        "--peer-tls require --peer-tls-cert tls/n.pem --peer-tls-key tls/n.key --peer-tls-ca tls/ca.pem",
    ),
    ("serve --old-seal-key ", "--seal-key seal"),
    ("init --", "--name n --data-dir new --advertise OWN"),
    ("join --", "--name n --data-dir new --advertise OWN"),
    ("agent --", "--data-dir new --http-addr OWN:8500 --grpc-addr off --dns-addr off --advertise-addr OWN"),
    ("agent --t", "--join https://SERVER:8500"),
    ("agent --r", "--join https://SERVER:8500"),
    ("agent --c", "--join https://SERVER:8500"),
    (" --client-", "--client-cert tls/n.pem --client-key tls/n.key"),
    (" --old-client-", "--old-client-cert tls/n.pem --old-client-key tls/n.key"),
    ("mirror compare ", "consul"),
    ("mirror import ", "consul"),
    ("mirror end ", "consul"),
    ("mirror ", "https://SERVER:8500"),
    ("auth-method write --", "m"),
    ("authority add ", "a"),
    ("context add ", "c"),
    ("context add --t", "--addr SERVER:8502"),
    ("context add --c", "--addr SERVER:8502"),
    ("gateway ", "--listen OWN:8080 --route /=web --jwt-issuer i --jwt-audience a --store-only"),
    ("governance replace-root ", "--data-dir data"),
    ("grant issue ", "--subject a --ttl 1h --read operator"),
    ("grant inspect --authority ", "grant"),
    ("kv put --", "k"),
    ("link add ", "west"),
    ("login ", "--method m"),
    ("recover ", "--data-dir copy"),
    ("secret put --", "s"),
    ("snapshot restore ", "--data-dir new"),
    ("sync kubernetes ", "--name k"),
];

/// Forms of the commands below this one, each with the word `FILE`.
fn client_forms(command: &Command, words: &str, forms: &mut Vec<String>) {
    for argument in command.get_arguments() {
        let name = argument.get_value_names().map_or(argument.get_id().as_str(), |names| &names[0]);
        if !name.to_uppercase().contains("FILE") && name != "PATH" {
            continue;
        }
        match argument.get_long() {
            // All commands share the options of the connection.
            Some(long) if argument.is_global_set() => forms.push(format!("kv get k --{long} FILE")),
            Some(long) => forms.push(format!("{words}--{long} FILE")),
            None if words == "policy write " => forms.push(format!("{words}p FILE")),
            None => forms.push(format!("{words}FILE")),
        }
    }
    for below in command.get_subcommands() {
        client_forms(below, &format!("{words}{} ", below.get_name()), forms);
    }
}

/// Forms of the commands that the program itself defines, from their help.
fn server_forms(user: &User, forms: &mut Vec<String>) {
    for command in ["serve", "init", "join", "agent"] {
        let help = user.command(SPINE).args([command, "--help"]).output().unwrap().stdout;
        for line in String::from_utf8(help).unwrap().lines() {
            if let Some((option, _)) = line.trim().split_once(" <FILE>")
                && option.starts_with("--")
                && (command == "agent" || !forms.contains(&format!("serve {option} FILE")))
            {
                forms.push(format!("{command} {option} FILE"));
            }
        }
    }
}

/// Runs a form with a file, which is also its standard input. Returns what is wrong with the result.
fn fault(user: &User, server: &Server, own: Ipv4Addr, form: &str, file: &str) -> Option<String> {
    let mut line = form.to_owned();
    for (_, words) in NEEDED.iter().filter(|(part, _)| form.contains(part)) {
        let words =
            words.split(" --").enumerate().map(|(at, it)| [if at == 0 { " " } else { " --" }, it].concat());
        line.extend(words.filter(|it| !form.split(' ').any(|word| it.starts_with(&format!(" {word} ")))));
    }
    let line = line.replace("OWN", &own.to_string()).replace("SERVER", &server.host.to_string());
    // With the cap, a read without a bound fails before it harms the machine.
    let mut command = user.command("/bin/sh");
    command.args(["-c", r#"ulimit -v 4000000; exec "$0" "$@""#, SPINE]);
    command.args(line.replace("FILE", file).split(' ')).env("SPINE_ADDR", format!("{}:8502", server.host));
    command.stdin(File::open(user.file(file)).unwrap()).stdout(Stdio::null());
    let mut child = command.stderr(File::create(user.file("errors")).unwrap()).spawn().unwrap();
    let errors = || fs::read_to_string(user.file("errors")).unwrap();
    // An agent only warns of the file of a token, which it reads again for each call.
    let has_warned = || form.starts_with("agent ") && form.contains("token-file") && errors().contains(file);
    wait::until_true(PATIENCE, || child.try_wait().unwrap().is_some() || has_warned());
    child.kill().unwrap();
    let (status, said) = (child.wait().unwrap(), errors());
    let _ = fs::remove_dir_all(user.file("new"));
    // A file that is read in pieces is refused for its first bytes, and a device with a secret for its mode.
    let reasons = ["larger than the limit of", "no snapshot", "no export", "may be read by others"];
    let is_named = said.contains(if form.contains("FILE") { file } else { "input" });
    let is_refused = (status.code().is_some_and(|code| code != 0) || has_warned())
        && reasons.iter().any(|it| said.contains(it));
    (!is_refused || !is_named).then(|| format!("{line} with {file}: {status}: {said}"))
}

#[test]
fn a_wrong_file_is_refused_by_its_name() {
    let user = User::new();
    let (server, own) = (user.serves(), own_host());
    // The server may rename a file while it is copied.
    let copy = || user.command("cp").args(["-R", "data/.", "copy"]).status().unwrap().success();
    assert!(wait::until_true(PATIENCE, copy));
    File::create(user.file("huge.json")).unwrap().set_len(limits::KEY_IMPORT_BYTES_MAX + 1).unwrap();
    std::os::unix::fs::symlink("/dev/zero", user.file("endless.json")).unwrap();
    fs::write(user.file("seal"), [7; 32]).unwrap();
    assert!(
        user.command(SPINE)
            .args(["tls", "init", "--dir", "tls", "--server", "n"])
            .output()
            .unwrap()
            .status
            .success()
    );
    for name in ["huge.json", "seal"] {
        fs::set_permissions(user.file(name), fs::Permissions::from_mode(0o600)).unwrap();
    }

    let mut forms: Vec<String> = FURTHER_FORMS.iter().map(ToString::to_string).collect();
    client_forms(&ClientCommand::augment_subcommands(Command::new("spine")), "", &mut forms);
    server_forms(&user, &mut forms);
    forms.retain(|form| !NOT_READ.iter().any(|part| form.contains(part)));
    forms.sort();
    forms.dedup();
    assert!(forms.len() > 80, "{forms:#?}");
    let runs = forms.iter().flat_map(|form| ["huge.json", "endless.json"].map(|file| (form, file)));
    let faults: Vec<_> = runs.filter_map(|(form, file)| fault(&user, &server, own, form, file)).collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn a_pipe_of_the_shell_is_a_file() {
    let user = User::new();
    let server = user.serves();
    let script = r#"set -e
        "$0" kv put a --file <(printf one)
        "$0" kv import <("$0" kv export | sed 's/"a"/"b"/')
        "$0" kv get b"#;
    let mut shell = user.command("bash");
    shell.env("SPINE_ADDR", format!("{}:8502", server.host)).env("SPINE_TOKEN", TOKEN);
    let output = shell.args(["-c", script, SPINE]).output().unwrap();
    assert!(output.stdout.ends_with(b"1 key imported\none"), "{output:?}");
}
