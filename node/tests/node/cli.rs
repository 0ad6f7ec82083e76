//! Golden scripts of the command line. The input is a command line; the output has everything that is
//! printed, the errors and the exit code.
//!
//! Each script begins with a registry in memory that has one server, `n1`, behind the native API on a port of
//! its own. `UPDATE_GOLDENFILES=1` rewrites the expected output; read it afterwards.
#![expect(clippy::disallowed_methods, reason = "a test lives in the real world")]

use std::{
    convert::Infallible,
    error::Error,
    fmt::Write as _,
    fs::File,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use clap::{Arg, CommandFactory, FromArgMatches, Parser, builder::Resettable};
use goldenscript::{Argument, Command, Context, Runner};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use indicatif::ProgressDrawTarget;
use spine_cli::{ClientCommand, Exit, Streams, aliases};
use spine_consul::ConsulService;
use spine_core::{Command as Change, Dialect, Member, NodeName, Ttl};
use spine_fixtures::issuer::Issuer;
use spine_native::{Settings, services};
use spine_registry::{Context as Call, Registry, local::Local, seal::SealKeys};
use tokio::{
    net::TcpListener,
    runtime::Runtime,
    task::{AbortHandle, JoinHandle},
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;

use crate::{administration, support::screen::Screen};

#[test]
fn scripts_say_what_is_printed() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts/cli");
    let entries = std::fs::read_dir(dir).expect("a directory of scripts");
    let mut found: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry").path()).collect();
    found.sort();
    assert!(!found.is_empty(), "no scripts");
    for path in found {
        println!("{}", path.display());
        goldenscript::run(&mut Script::default(), &path).expect("the script runs");
    }
}

#[test]
fn a_script_with_another_output_fails() {
    let output =
        goldenscript::generate(&mut Script::default(), "spine 'kv put a 1'\n---\nwrong\n").expect("it runs");
    assert!(output.contains("written at index 2") && !output.contains("wrong"), "{output}");
}

#[test]
fn every_command_is_well_formed_and_completes() {
    Program::command().debug_assert();
    for shell in ["bash", "zsh", "fish"] {
        let (exit, out, _) = Script::default().spine(vec!["completion".into(), shell.into()]);
        assert_eq!(exit, Exit::Ok);
        assert!(out.contains("SPINE_COMPLETE") && out.contains("spine"), "{shell}");
    }
}

#[test]
fn a_command_asks_another_server_when_the_one_it_names_is_gone() {
    let script = Script { known: true, ..Script::default() };
    let (other, _) = script.runtime.block_on(listen(&script.registry));
    for (number, address) in [(1, &script.address), (2, &other)] {
        let Change::MemberUp(member) = up(number) else { unreachable!("it is one") };
        let change = Change::MemberUp(Member { grpc_address: address.as_str().into(), ..member });
        let cx = Call::new(Dialect::Internal);
        let proposing = script.registry.propose(&cx, change);
        script.runtime.block_on(proposing).expect("applied");
    }
    let put = || script.spine(["kv", "put", "a", "1"].map(str::to_owned).into());
    assert_eq!(put().0, Exit::Ok);

    script.stop();
    let (exit, out, err) = put();
    assert_eq!(exit, Exit::Ok, "{err}");
    assert!(out.contains("at index"), "{out}");
    assert!(err.starts_with("note: ") && err.contains(&other), "{err}");
}

#[test]
fn a_write_is_not_sent_to_a_hung_server() {
    let script = Script::default();
    let hung = script.runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
    let addresses = format!("{},{}", hung.local_addr().expect("an address"), script.address);
    // Each command begins at a random server.
    for _ in 0..10 {
        let put = ["kv", "put", "a", "1", "--addr", &addresses];
        let (exit, _, err) = script.spine(put.map(str::to_owned).into());
        assert_eq!(exit, Exit::Ok, "{err}");
    }
}

#[test]
fn the_port_of_the_http_api_is_told_from_a_server_that_is_gone() {
    let script = Script::default();
    let port = script.runtime.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let serving = hyper::server::conn::http1::Builder::new().serve_connection(
                    TokioIo::new(stream),
                    service_fn(async |_| Ok::<_, Infallible>(http::Response::new(String::new()))),
                );
                tokio::spawn(serving);
            }
        });
        port
    });
    let address = format!("http://localhost:{port}");
    for words in [&["kv", "put", "a", "1"][..], &["kv", "get", "a"], &["watch"]] {
        let place = ["--addr", &address];
        let words = words.iter().chain(&place);
        let (exit, _, err) = script.spine(words.map(ToString::to_string).collect());
        assert_eq!(exit, Exit::Usage, "{err}");
        let wanted = format!("error: localhost:{port} speaks HTTP and no gRPC");
        assert!(err.starts_with(&wanted) && err.contains("localhost:8502"), "{err}");
    }
}

/// Errors of scripts end up in logs.
#[test]
fn a_grant_in_the_wrong_place_is_not_shown() {
    let script = Script::default();
    let keys = script.files.path().display().to_string();
    let run = |line: &[&str]| script.spine(line.iter().map(ToString::to_string).collect());
    assert_eq!(run(&["governance", "init", "--out", &keys]).0, Exit::Ok);
    let key = format!("{keys}/root.key");
    let issue =
        ["grant", "issue", "--authority", &key, "--subject", "x", "--write", "service:x", "--ttl", "1h"];
    let (exit, grant, _) = run(&issue);
    assert_eq!(exit, Exit::Ok);
    let grant = grant.trim_end();
    assert_eq!(run(&["grant", "inspect", grant]).0, Exit::Ok);
    for line in [
        &["grant", "inspect", "x", grant][..],
        &["grant", "inspect", &format!("{grant}x")],
        &["grant", "narrow", "--ttl", grant],
        &["grant", "narrow", "--write", grant],
        &["grant", "narrow", "--address", grant],
        &["grant", "narrow", "--not-before", grant],
        &["grant", "narrow", "--dialect", grant],
        &["grant", grant],
        &[grant],
    ] {
        let (exit, out, err) = run(line);
        assert_ne!(exit, Exit::Ok);
        assert!(!out.contains(&grant[..20]) && !err.contains(&grant[..20]), "{err}");
    }
}

#[test]
fn a_terminal_is_told_how_many_keys_are_imported() {
    let script = Script { screen: Some(Screen::default()), ..Script::default() };
    let (exit, out, err) =
        script.spine(["kv", "import", r#"[{"key": "a"}, {"key": "b"}]"#].map(str::to_owned).into());
    assert_eq!((exit, &*out, &*err), (Exit::Ok, "2 keys imported\n", ""));
    let drawn = script.screen.as_ref().expect("it was given").drawn();
    assert!(drawn.contains("importing [") && drawn.contains("1 of 2"), "{drawn}");
}

/// A progress bar appears on the terminal, and is cleared at the end. It is never part of the output or the
/// errors.
#[test]
fn a_terminal_is_told_how_far_a_snapshot_is() {
    let mut script = Script { input: vec![b'x'; 200_000], ..Script::default() };
    for number in 0..10 {
        let put = ["kv", "put", &format!("k{number}"), "-"].map(str::to_owned);
        assert_eq!(script.spine(put.into()).0, Exit::Ok);
    }
    let [file, data] = ["file", "data"].map(|name| script.files.path().join(name).display().to_string());
    let restore = ["snapshot", "restore", &file, "--data-dir", &data, "-o", "json"];
    let commands: [(&[&str], &[&str]); 3] = [
        (&["snapshot", "save", &file, "-o", "json"], &["saving ["]),
        (&["snapshot", "inspect", &file, "-o", "json"], &["reading ["]),
        (&restore, &["reading [", "writing [", "checking ["]),
    ];
    for (words, wanted) in commands {
        script.screen = Some(Screen::default());
        let (exit, out, err) = script.spine(words.iter().map(ToString::to_string).collect());
        assert_eq!((exit, err.as_str()), (Exit::Ok, ""));
        assert!(serde_json::from_str::<serde_json::Value>(&out).is_ok(), "{out}");
        let screen = script.screen.as_ref().expect("it was given");
        let drawn = screen.drawn();
        let mut rest = drawn.as_str();
        for bar in wanted {
            let at = rest.find(bar).unwrap_or_else(|| panic!("{bar} is missing:\n{drawn}"));
            rest = &rest[at..];
            assert!(rest.contains(" MiB ("), "how much there is:\n{drawn}");
        }
        assert_eq!(drawn.contains("of about "), words[1] == "save", "{drawn}");
        assert!(screen.is_clear(), "{drawn}");
    }
}

/// A bar is drawn only if stderr is a terminal; stdout doesn't matter. This test runs the binary itself.
#[test]
fn a_bar_is_drawn_on_a_terminal_alone() {
    let script = Script::default();
    let [file, said, answer] = ["file", "said", "answer"].map(|name| script.files.path().join(name));
    let save = ["snapshot", "save", &file.display().to_string()].map(str::to_owned);
    assert_eq!(script.spine(save.into()).0, Exit::Ok);
    let spine = env!("CARGO_BIN_EXE_spine");
    let run = process::Command::new(spine)
        .args(["snapshot", "inspect"])
        .arg(&file)
        .env("TERM", "xterm")
        .stderr(File::create(&said).expect("a file"))
        .output()
        .expect("it starts");
    assert!(run.status.success());
    assert!(!run.stdout.is_empty() && !run.stdout.contains(&b'\x1b'));
    assert_eq!(std::fs::read_to_string(&said).expect("a file"), "");

    let line = format!("{spine} snapshot inspect {} -o json > {}", file.display(), answer.display());
    let run = process::Command::new("script")
        .args(["--quiet", "--return", "--command", &line, "/dev/null"])
        .env("TERM", "xterm")
        .env("SHELL", "/bin/sh")
        .stdin(process::Stdio::null())
        .output()
        .expect("script of util-linux starts");
    let seen = String::from_utf8_lossy(&run.stdout);
    assert!(run.status.success() && seen.contains("reading ["), "{seen}");
    let answer = std::fs::read_to_string(&answer).expect("a file");
    assert!(serde_json::from_str::<serde_json::Value>(&answer).is_ok(), "{answer}");
}

/// Command line of the binary, without the commands that run a server.
#[derive(Debug, Parser)]
#[command(name = "spine")]
struct Program {
    #[command(subcommand)]
    command: ClientCommand,
}

/// Makes `--context none` the default, so that no script sees the contexts of the user who runs it.
fn without_contexts(command: clap::Command) -> clap::Command {
    let none = |option: Arg| match option.get_long() {
        Some("context") => option.env(Resettable::Reset).default_value("none"),
        _ => option,
    };
    command.mut_args(none).mut_subcommands(without_contexts)
}

/// Number of words that name a command, and whether it takes the address of a server.
fn command_of(words: &[String]) -> (usize, bool) {
    match words {
        [name, call, ..] if name == "grant" => (2, matches!(call.as_str(), "explain" | "revoke")),
        // Their words are converted together.
        [name, ..] if ["acl", "intention", "maint"].contains(&name.as_str()) => (words.len(), true),
        [name, ..] => (1, !["version", "completion"].contains(&name.as_str())),
        [] => (0, false),
    }
}

/// Time limit for a command. One that takes longer hangs.
const PATIENCE: Duration = Duration::from_secs(10);

struct Script {
    runtime: Runtime,
    registry: Arc<Local>,
    address: String,
    server: AbortHandle,
    input: Vec<u8>,
    terminal: bool,
    /// True if the addresses of servers are remembered from one command to the next.
    known: bool,
    /// True if commands that name no credential get the management token.
    governed: bool,
    /// Terminal for progress bars.
    screen: Option<Screen>,
    /// Directory in which commands find and leave files: `TMP` in scripts.
    files: tempfile::TempDir,
    /// Command that runs in the background.
    background: Option<JoinHandle<(Exit, String, String)>>,
}

impl Default for Script {
    fn default() -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let registry = Local::new(NodeName::parse("n1").expect("a name")).with_seal_keys(seal_keys());
        let registry = Arc::new(registry);
        let (address, server) = runtime.block_on(async {
            registry.propose(&Call::new(Dialect::Internal), up(1)).await.expect("applied");
            listen(&registry).await
        });
        Self {
            runtime,
            registry,
            address,
            server,
            input: Vec::new(),
            terminal: false,
            known: false,
            governed: false,
            screen: None,
            files: tempfile::tempdir().expect("a directory"),
            background: None,
        }
    }
}

/// Sealing key, with random numbers that repeat in each run.
fn seal_keys() -> SealKeys {
    let drawn = AtomicU64::new(1);
    SealKeys::new(vec![[7; 32].into()], move || drawn.fetch_add(1, Ordering::Relaxed))
}

/// Serves the native API. Returns the address, and a handle that stops the server.
pub(crate) async fn listen(registry: &Arc<Local>) -> (String, AbortHandle) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let settings = Settings {
        objects: Some(ConsulService::new(registry.clone(), spine_fixtures::consul::settings()).objects()),
        ..Settings::default()
    };
    let routes = services(registry.clone(), settings);
    let serving = Server::builder().add_routes(routes).serve_with_incoming(TcpListenerStream::new(listener));
    (address, tokio::spawn(serving).abort_handle())
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _context: &Context) -> Result<String, Box<dyn Error>> {
        let words = self.words(command);
        match (command.name.as_str(), &words[..]) {
            ("spine", _) => Ok(self.shown(self.spine(words.clone()))),
            ("to", [file, line @ ..]) => {
                let (exit, out, err) = self.spine(line.to_vec());
                std::fs::write(file, out)?;
                Ok(self.shown((exit, String::new(), err)))
            }
            ("background", _) => {
                self.background = Some(self.runtime.spawn(self.task(words.clone())));
                Ok(String::new())
            }
            ("wait", []) => {
                let background = self.background.take().ok_or("nothing runs in the background")?;
                let ended = self.runtime.block_on(background)?;
                Ok(self.shown(ended))
            }
            ("input", [text]) => {
                self.input = text.clone().into_bytes();
                Ok(String::new())
            }
            ("pipe", [file]) => {
                self.input = std::fs::read(file)?;
                Ok(String::new())
            }
            ("terminal", []) => {
                self.terminal = true;
                Ok(String::new())
            }
            ("pass", [seconds]) => {
                self.registry.advance(Ttl::seconds(seconds.parse()?));
                Ok(String::new())
            }
            ("leaderless", []) => {
                self.registry.set_leaderless(true);
                Ok(String::new())
            }
            ("joins", [number]) => {
                let (up, cx) = (up(number.parse()?), Call::new(Dialect::Internal));
                self.runtime.block_on(self.registry.propose(&cx, up))?.result?;
                Ok(String::new())
            }
            ("governed", []) => {
                self.runtime.block_on(administration::govern(&self.registry));
                self.governed = true;
                Ok(String::new())
            }
            ("issuer_key", [file]) => write(file, &Issuer::new(1).pem()),
            ("jwt", [file, team]) => write(file, &administration::jwt(team)),
            ("mode", [file]) => Ok(format!("{:o}", std::fs::metadata(file)?.permissions().mode() & 0o777)),
            ("learns", [number]) => {
                self.registry.set_vote(number.parse()?, false);
                Ok(String::new())
            }
            ("stop", []) => {
                self.stop();
                Ok(String::new())
            }
            ("flip", [file, byte]) => {
                flip(file, byte.parse()?)?;
                Ok(String::new())
            }
            ("etcd_file", [version, file]) => {
                let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("dialects/etcd/tests/snapshots");
                let packed = File::open(folder.join(format!("{version}.db.gz")))?;
                std::io::copy(&mut flate2::read::GzDecoder::new(packed), &mut File::create(file)?)?;
                Ok(String::new())
            }
            ("cut", [file, length]) => {
                let file = File::options().write(true).open(file)?;
                file.set_len(length.parse()?)?;
                Ok(String::new())
            }
            ("write", [file, text]) => write(file, text),
            ("read", [file]) => Ok(std::fs::read_to_string(file)?),
            ("leased", [key]) => self.hold(|lease| spine_client::Op::put_on(key.clone(), "holder", lease)),
            ("locked", [key]) => self.hold(|lease| spine_client::Op::lock(key.clone(), lease)),
            ("held", [lock]) => {
                let client = self.runtime.block_on(async { spine_client::Client::connect(&self.address) })?;
                let is_held = || {
                    let holder = self.runtime.block_on(client.lock(lock.clone()).holder());
                    holder.is_ok_and(|holder| holder.holder.is_some())
                };
                while !is_held() {
                    std::thread::yield_now();
                }
                Ok(String::new())
            }
            ("files", [dir]) => {
                let mut names = Vec::new();
                for entry in std::fs::read_dir(dir)? {
                    names.push(entry?.file_name().to_string_lossy().into_owned());
                }
                names.sort();
                Ok(names.join(" "))
            }
            (name, _) => Err(format!("no command {name}").into()),
        }
    }
}

impl Script {
    /// Writes a key with a new lease.
    fn hold(
        &self,
        op: impl FnOnce(spine_client::LeaseId) -> spine_client::Op,
    ) -> Result<String, Box<dyn Error>> {
        self.runtime.block_on(async {
            let client = spine_client::Client::connect(&self.address)?;
            let request = spine_client::proto::LeaseGrantRequest { ttl_ms: 600_000, ..Default::default() };
            let granted = client.lease.grant_with(request).await?;
            let lease = spine_client::LeaseId::from_bytes(&granted.id).ok_or("no lease")?;
            client.kv.txn().then(op(lease)).commit().await?;
            Ok(String::new())
        })
    }
}

fn write(file: &str, text: &str) -> Result<String, Box<dyn Error>> {
    std::fs::write(file, text)?;
    Ok(String::new())
}

/// Changes one bit in a byte of a file. A negative position counts from the end.
fn flip(file: &str, position: isize) -> std::io::Result<()> {
    let mut bytes = std::fs::read(file)?;
    let at = if position < 0 { bytes.len().saturating_add_signed(position) } else { position.unsigned_abs() };
    bytes[at] ^= 1;
    std::fs::write(file, bytes)
}

/// Command that records a server as a running member.
fn up(number: u64) -> Change {
    let address = |port| format!("10.0.0.{number}:{port}").into();
    Change::MemberUp(Member {
        name: NodeName::parse(&format!("n{number}")).expect("a name"),
        id: number,
        node_uuid: "".into(),
        host: format!("10.0.0.{number}").into(),
        peer_address: address(8300),
        http_address: address(8500),
        grpc_address: address(8502),
        version: "0.1.0".into(),
        rules: spine_core::RULES_KNOWN,
    })
}

/// Words of a command line: the first argument is split into words, the others are used as they are.
fn words_of(command: &Command) -> Vec<String> {
    let mut values = command.args.iter().map(|argument| match argument {
        Argument::Positional(value) => value.clone(),
        other => other.to_string(),
    });
    let first = values.next().unwrap_or_default();
    first.split_whitespace().map(ToOwned::to_owned).chain(values).collect()
}

impl Script {
    /// Stops the server, and waits until it accepts no more connections.
    fn stop(&self) {
        self.server.abort();
        let (runtime, address) = (&self.runtime, &self.address);
        while runtime.block_on(tokio::net::TcpStream::connect(address)).is_ok() {
            std::thread::yield_now();
        }
    }

    fn words(&self, command: &Command) -> Vec<String> {
        let files = self.files.path().display().to_string();
        let words = words_of(command).into_iter();
        words.map(|word| word.replace("TMP", &files)).collect()
    }

    fn spine(&self, words: Vec<String>) -> (Exit, String, String) {
        self.runtime.block_on(self.task(words))
    }

    /// Runs a command line against the server.
    fn task(&self, words: Vec<String>) -> impl Future<Output = (Exit, String, String)> + use<> {
        let (address, input, terminal) = (self.address.clone(), self.input.clone(), self.terminal);
        let (screen, governed) = (self.screen.clone(), self.governed);
        let known = self.known.then(|| self.files.path().join("known"));
        async move {
            let (named, connects) = command_of(&words);
            let at = connects && !words.iter().any(|word| word == "--addr");
            let place = at.then(|| vec!["--addr".to_owned(), address]).into_iter().flatten();
            let is_manager = governed && connects && !words.iter().any(|word| word.starts_with("--token"));
            let place = place.chain(is_manager.then(|| format!("--token={}", administration::MANAGER)));
            // The option follows the command's name, because `lock` passes everything after `--` to the
            // program that it runs.
            let (name, rest) = words.split_at(named);
            let line = ["spine".to_owned()].into_iter().chain(name.to_vec());
            let line = line.chain(place).chain(rest.to_vec());
            let line = aliases::rewrite(&Program::command(), line.map(Into::into));
            let matches = without_contexts(Program::command()).try_get_matches_from(line);
            let program = match matches.and_then(|matches| Program::from_arg_matches(&matches)) {
                Ok(program) => program,
                Err(error) => {
                    let error = spine_cli::without_credentials(error);
                    return (Exit::Usage, String::new(), error.to_string());
                }
            };
            let (mut out, mut err) = (Vec::new(), Vec::new());
            let target = || screen.as_ref().map_or_else(ProgressDrawTarget::hidden, Screen::target);
            let mut streams = Streams {
                out: &mut out,
                err: &mut err,
                input: &mut &input[..],
                terminal,
                width: None,
                known: known.as_deref(),
                progress: &target,
            };
            let running = spine_cli::run(program.command, Program::command(), &mut streams);
            let exit = tokio::time::timeout(PATIENCE, running).await.expect("no command goes on for ever");
            (exit, String::from_utf8_lossy(&out).into_owned(), String::from_utf8_lossy(&err).into_owned())
        }
    }

    fn shown(&self, (exit, out, err): (Exit, String, String)) -> String {
        let mut shown = out;
        for line in err.lines().filter(|line| !line.is_empty()) {
            if !shown.is_empty() && !shown.ends_with('\n') {
                shown.push('\n');
            }
            let _ = write!(shown, "! {}", line.replace(&self.address, "ADDR"));
        }
        if exit != Exit::Ok {
            let _ = write!(shown, "\nexit {} {exit:?}", exit.code());
        }
        let files = self.files.path().display().to_string();
        // Without a network the system has other words for a name that it can't resolve.
        let shown = shown.replace("Temporary failure in name resolution", "Name or service not known");
        masked(&shown.replace(&files, "TMP"))
    }
}

/// Output without values that differ from run to run: random ids, and checksums over them.
fn masked(shown: &str) -> String {
    let is_word = |c: char| c.is_ascii_hexdigit() || c == '-';
    let mut out = String::new();
    let mut rest = shown;
    while let Some(begin) = rest.find(is_word) {
        let (before, word) = rest.split_at(begin);
        let end = word.find(|c| !is_word(c)).unwrap_or(word.len());
        let (word, after) = word.split_at(end);
        let hex = word.chars().filter(char::is_ascii_hexdigit).count();
        out.push_str(before);
        out.push_str(match (word.len(), hex) {
            (64, 64) => "SHA256",
            (32, 32) if !word.contains('-') => "DIGEST",
            (36, 32) => "UUID",
            // A restore takes its numbers from the clock.
            (13..=16, _)
                if ["index", "revision"]
                    .iter()
                    .any(|name| out.trim_end_matches([' ', ':', '"']).ends_with(name)) =>
            {
                "NUMBER"
            }
            (8, 8) if out.trim_end_matches([' ', ':', '"']).ends_with("key") => "KEYID",
            _ => word,
        });
        rest = after;
    }
    out.push_str(rest);
    without_times(&out)
}

/// Replaces times as in `2026-12-21T13:00:00Z`.
fn without_times(shown: &str) -> String {
    const FORM: &str = "0000-00-00T00:00:00Z";
    let fits = |(c, form): (u8, u8)| {
        if form == b'0' { c.is_ascii_digit() } else { c == form }
    };
    let is_time = |text: &&str| text.bytes().zip(FORM.bytes()).all(fits);
    let mut out = shown.to_owned();
    while let Some(at) = (0..out.len()).find(|at| out.get(*at..at + FORM.len()).as_ref().is_some_and(is_time))
    {
        out.replace_range(at..at + FORM.len(), "TIME");
    }
    out
}
