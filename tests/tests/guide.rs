//! Commands in `README.md` and in the pages under `docs/` that are named here, run in order, on the ports in
//! the pages. Each must print the output that the page shows. A page that starts no server gets one from
//! `spine init`.
//!
//! Needs root, because each page gets a network namespace. Run by `cargo x compat`.

use std::{
    collections::BTreeMap,
    fs,
    os::{fd::AsRawFd, unix::fs::PermissionsExt},
    path::Path,
    process::Command,
    time::Duration,
};

use spine_tests::{
    compat,
    console::{Shell, Step, is_as_shown, path_with, steps},
    envoy, namespace, spine_process, wait,
};

/// Time limit for a command, and for its expected output, which may depend on a health check.
const WITHIN: Duration = Duration::from_mins(1);
/// Directory of the `spine` that the pages run.
const BIN: &str = "/tmp/bin";
/// Beginnings of commands that install Spine. They are left out, because the test has its own binary.
const INSTALLATION: &[&str] = &["cargo ", "export PATH", "pip "];
/// Beginnings of commands that run until they are interrupted. The test runs them in the background.
const SERVERS: &[&str] = &[
    "spine dev",
    "spine serve",
    "spine init",
    "spine join",
    "spine run photo",
    "spine connect envoy",
    "spine mirror consul",
    "python3 -m http.server",
    "dnsmasq ",
    "coredns ",
];
/// Beginnings of commands with which a page makes its own cluster.
const FOUNDERS: &[&str] = &["cargo run", "spine dev", "spine serve", "spine init"];
/// Words of commands that change data. These run once; others are repeated until their output is right.
const CHANGES: &[&str] =
    &["PUT", " put ", " remove ", " transfer ", " lock ", " rotate ", " cutover ", " rollout "];
/// Heading from which on a page needs Kubernetes' programs. The test `kubernetes` runs those commands.
const KUBERNETES: &str = "\n## Kubernetes\n";
/// Process ID of the newest leader that `spine dev --servers` has printed.
const LEADER_PID: &str = r"$(sed -n 's/.*(pid \(.*\)) is the leader/\1/p' /tmp/server* | tail -n 1)";

fn is_any(command: &str, beginnings: &[&str]) -> bool {
    beginnings.iter().any(|beginning| command.starts_with(beginning))
}

fn run_page(page: &str) {
    run_page_with(page, Vec::new());
}

/// Mounts an empty `/tmp`, in which the examples store their data. The repository and the build stay visible.
fn mount_own_tmp() {
    let mount = |arguments: &[&str], at: &Path| {
        let mounted = Command::new("mount").args(arguments).arg(at).status();
        assert!(mounted.is_ok_and(|status| status.success()), "root may mount");
    };
    let build = Path::new(env!("CARGO_TARGET_TMPDIR")).join("..");
    let kept =
        [Path::new(".."), &build].map(|path| fs::canonicalize(path).expect("the test comes from there"));
    let kept = kept.map(|path| (fs::File::open(&path).expect("a directory"), path));
    mount(&["-t", "tmpfs", "tmpfs"], Path::new("/tmp"));
    for (opened, path) in kept.iter().filter(|(_, path)| path.starts_with("/tmp")) {
        fs::create_dir_all(path).expect("an empty directory");
        // The descriptor still leads into the hidden tree.
        let hidden = format!("/proc/{}/fd/{}", std::process::id(), opened.as_raw_fd());
        mount(&["--no-canonicalize", "--bind", &hidden], path);
    }
}

fn wait_for_server(shell: &mut Shell) {
    wait::until_true("a server serves", WITHIN, || {
        shell.run("curl -sf localhost:8500/readyz", WITHIN).1 == 0
    });
}

fn run_page_with(page: &str, mut environment: Vec<(&str, String)>) {
    mount_own_tmp();
    let bin = Path::new(BIN);
    fs::create_dir(bin).expect("an empty directory");
    let script = format!("#!/bin/sh\nexec {} \"$@\"\n", spine_process::binary().display());
    fs::write(bin.join("spine"), script).expect("an empty directory");
    fs::set_permissions(bin.join("spine"), fs::Permissions::from_mode(0o755)).expect("a fresh file");
    let text = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page);
    let text = fs::read_to_string(text).expect("the page is there");
    let steps = steps(text.split(KUBERNETES).next().unwrap_or_default());
    environment.push(("HOME", "/tmp".to_owned()));
    let mut shell = Shell::new(bin, &environment);
    // Without a terminal, curl prints its progress.
    shell.run("curl() { command curl -sS \"$@\"; }", WITHIN);
    let (mut number_run, mut follows_kill) = (0, false);
    let mut has_server = !steps.iter().any(|step| is_any(&step.command, FOUNDERS));
    if has_server {
        // The commands find the server's identity in its default directory.
        assert_eq!(shell.run("mount -t tmpfs tmpfs /var/lib", WITHIN).1, 0);
        shell.run("cd /tmp; spine init --name n1 --advertise 127.0.0.1 > /tmp/server0 2>&1 &", WITHIN);
        wait::until_true("the cluster is set up", WITHIN, || shell.run("spine identity list", WITHIN).1 == 0);
    }
    for Step { command, shown, .. } in &steps {
        // The README begins with this.
        let command = command.replace("cargo run --", "spine").replace("LEADER-PID", LEADER_PID);
        if is_any(&command, INSTALLATION) {
            continue;
        }
        number_run += 1;
        if is_any(&command, SERVERS) {
            if command.starts_with("spine dev --servers") && has_server {
                wait_for_server(&mut shell);
                // The page tells its reader to end the earlier one, which has the same ports.
                shell.run("kill $!; wait $!", WITHIN);
            }
            shell.run(&format!("{command} > /tmp/server{number_run} 2>&1 &"), WITHIN);
            wait::until_true(&format!("{page}: {command} prints {shown:#?}"), WITHIN, || {
                shown.is_empty()
                    || is_as_shown(&shell.run(&format!("cat /tmp/server{number_run}"), WITHIN).0, shown)
            });
            has_server |= command.starts_with("spine");
            continue;
        }
        // A page may prepare files before it starts a server, and goes on while a killed one is down.
        if has_server && !follows_kill {
            wait_for_server(&mut shell);
        }
        let is_repeatable = CHANGES.iter().all(|change| !command.contains(change));
        follows_kill = command.starts_with("kill ");
        wait::until_true(&format!("{page}: {command} prints {shown:#?}"), WITHIN, || {
            let (printed, code) = shell.run(&command, WITHIN);
            let is_right = code == 0 && (shown.is_empty() || is_as_shown(&printed, shown));
            assert!(is_right || is_repeatable, "{page}: {command}\nends with {code}: {printed:#?}");
            is_right
        });
    }
    assert!(has_server && number_run > 3, "{page} has hardly a command");
}

/// Help texts of all commands, by the words of the command. `spine help all` has no words.
fn helps() -> BTreeMap<Vec<String>, String> {
    let (mut helps, mut left) = (BTreeMap::new(), vec![Vec::<String>::new()]);
    while let Some(words) = left.pop() {
        let mut help = Command::new(spine_process::binary());
        let asked: &[&str] = if words.is_empty() { &["help", "all"] } else { &["--help"] };
        let help = help.args(&words).args(asked).output().expect("the binary under test starts");
        let help = String::from_utf8(help.stdout).expect("help is text");
        // The program lists its commands under several headings, and a command its own under one.
        let lines = help.lines().skip_while(|line| !words.is_empty() && *line != "Commands:");
        let lines = lines.take_while(|line| !["Arguments:", "Options:"].contains(line));
        // Wrapped descriptions are indented further.
        for command in lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next()) {
            if !["", "help"].contains(&command) {
                left.push(words.iter().cloned().chain([command.to_owned()]).collect());
            }
        }
        helps.insert(words, help);
    }
    helps
}

/// Commands and options of `spine` in a page.
fn code(page: &str) -> Vec<String> {
    let mut code = Vec::new();
    let mut inside = false;
    for line in page.lines() {
        if line.starts_with("```") {
            inside = !inside;
        } else if inside {
            // A command may contain the output of another one.
            let commands = line.split_once("spine ").into_iter().flat_map(|(_, rest)| rest.split("$(spine "));
            code.extend(commands.map(|rest| format!("spine {rest}")));
        } else {
            code.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
        }
    }
    code.retain(|code| code.starts_with("spine ") || code.starts_with("--"));
    code
}

#[test]
fn commands_and_options_in_the_pages_exist() {
    let helps = helps();
    assert!(helps.len() > 150, "the commands are found in the help");
    let settings = &helps[&["serve".to_owned()][..]];
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let folders = ["docs", "docs/reference"].map(|name| fs::read_dir(root.join(name)).expect("a folder"));
    let pages = folders.into_iter().flatten().map(|page| page.expect("it can be read").path());
    let mut missing = Vec::new();
    for page in pages.filter(|page| page.is_file()).chain([root.join("README.md"), root.join("SECURITY.md")])
    {
        let text = fs::read_to_string(&page).expect("a page is text");
        if text.starts_with("<!-- Generated") {
            continue;
        }
        for code in code(&text) {
            // `--` precedes the command of another program.
            let code = code.split(" -- ").next().unwrap_or_default();
            let words: Vec<String> = code.split_whitespace().skip(1).map(str::to_owned).collect();
            let command = (1..=words.len()).rev().find_map(|length| helps.get(&words[..length]));
            for option in code.split_whitespace().filter(|word| word.starts_with("--")) {
                let option = option.split(['=', ',', '.', ';', ')']).next().unwrap_or_default();
                // An option alone, or behind a command's name in `consul` or `etcdctl`, may belong to any
                // command.
                let is_known = match command {
                    Some(help) if help.contains("Further settings:") && settings.contains(option) => true,
                    Some(help) => help.contains(option),
                    None => helps.values().any(|help| help.contains(option)),
                };
                if !is_known {
                    missing.push(format!("{}: {code}: there is no {option}", page.display()));
                }
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn readme() {
    // The page kills the first leader. With the default times, the load of other tests could replace it before.
    let environment = vec![("SPINE_PEER_ROUND_TRIP", "400ms".to_owned())];
    namespace::sealed("readme", || run_page_with("README.md", environment));
}

#[test]
fn getting_started() {
    namespace::sealed("getting_started", || run_page("docs/getting-started.md"));
}

#[test]
fn manual_setup() {
    namespace::sealed("manual_setup", || run_page("docs/manual-setup.md"));
}

#[test]
fn access() {
    namespace::sealed("access", || run_page("docs/access.md"));
}

#[test]
fn teams() {
    namespace::sealed("teams", || run_page("docs/teams.md"));
}

#[test]
fn consul() {
    namespace::sealed("consul", || run_page("docs/consul.md"));
}

#[test]
fn etcd() {
    namespace::sealed("etcd", || run_page("docs/etcd.md"));
}

#[test]
fn keys() {
    namespace::sealed("keys", || run_page("docs/keys.md"));
}

#[test]
fn backups() {
    namespace::sealed("backups", || run_page("docs/backups.md"));
}

#[test]
fn services() {
    namespace::sealed("services", || run_page("docs/services.md"));
}

#[test]
fn policies() {
    namespace::sealed("policies", || run_page("docs/reference/policies.md"));
}

#[test]
fn transactions() {
    namespace::sealed("transactions", || run_page("docs/reference/keys.md"));
}

#[test]
fn mesh() {
    // Installed here, because the namespace has no network.
    let environment = vec![("SPINE_ENVOY_BINARY", envoy::install().display().to_string())];
    namespace::sealed("mesh", || run_page_with("docs/mesh.md", environment));
}

#[test]
fn traffic() {
    let environment = vec![("SPINE_ENVOY_BINARY", envoy::install().display().to_string())];
    namespace::sealed("traffic", || run_page_with("docs/traffic.md", environment));
}

#[test]
fn dns() {
    let program = compat::conda_program("coredns", "1.8.4");
    let path = format!("{BIN}:{}", path_with(program.parent().expect("it is in a directory")));
    namespace::sealed("dns", || run_page_with("docs/dns.md", vec![("PATH", path)]));
}
