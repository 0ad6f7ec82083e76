//! The manual's Rust programs, as a reader builds them: in new crates that depend on this repository by its
//! Git URL. They get neither our lock file nor our Cargo settings, so they have the newest dependencies that
//! our manifests allow.
//!
//! Run by `cargo x outside`. Cargo reads the last commit, not the files of the checkout.

#![expect(clippy::unwrap_used, reason = "a test")]

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use spine_client::Builder;
use spine_testbed::process::Process;
use spine_tests::{
    spine_process::{SpineProcess, free_address},
    wait,
};
use spine_x::cargo::{cargo, target};
use tempfile::TempDir;

/// Time limit of each step, on a machine that compiles.
const WITHIN: Duration = Duration::from_mins(1);

#[test]
fn the_server_of_the_manual_registers_a_service() {
    let section = Section::read("docs/embedding.md", "A server");
    let shop = NewCrate::new("shop", section.block("toml", 0));
    let data = shop.path("data");
    let snippet = replaced(section.block("rust", 0), "/var/lib/shop/spine", data.to_str().unwrap());
    let program = shop.build(&format!(
        r#"#[tokio::main]
        async fn main() -> Result<(), Box<dyn std::error::Error>> {{
            {snippet}
            println!("{{}} instance", server.client()?.catalog.instances("shop").await?.len());
            Ok(server.stop().await?)
        }}"#
    ));
    for _ in ["founds the cluster", "starts again"] {
        assert_eq!(shop.run(&mut Command::new(&program)), "1 instance\n");
    }
}

#[tokio::test]
async fn three_embedded_servers_take_a_write() {
    let section = Section::read("docs/embedding.md", "A server");
    let shops = NewCrate::new("shops", section.block("toml", 0));
    let program = shops.build(&read("examples/secure_node.rs"));
    let await_line = |server: &Process, line: &str| {
        wait::until_true(line, WITHIN, || server.output().lines().any(|printed| printed == line));
    };
    let servers =
        [("n1", None), ("n2", Some("invitation")), ("n3", Some("invitation"))].map(|(name, file)| {
            let addresses = [free_address(), free_address()].map(|address| address.to_string());
            let mut command = Command::new(&program);
            command.current_dir(shops.directory.path()).arg(name).args(addresses).args(file);
            let mut server = Process::new(name, shops.path(&format!("{name}.log")));
            server.start(&mut command).unwrap();
            await_line(&server, &format!("{name} is ready"));
            server
        });

    let context = shops.path("n3/identity/context.env");
    let client = Builder::from_context(context.to_str().unwrap()).unwrap().deadline(WITHIN).build().unwrap();
    client.kv.put("orders/1", "tea").await.unwrap();
    for server in &servers {
        await_line(server, "orders/1");
    }
}

#[test]
fn nodes_alone_found_a_cluster_and_lose_their_leader() {
    let section = Section::read("docs/embedding.md", "A node alone");
    let nodes = NewCrate::new("nodes", section.block("toml", 0));
    let program = nodes.build(&read("examples/embedded/src/main.rs"));
    let printed = nodes.run(Command::new(program).arg("data"));
    assert!(
        printed.ends_with("photo is at 10.0.0.7:8080, 10.0.0.7:8081\nall nodes have ended\n"),
        "{printed}"
    );
}

#[test]
fn the_client_of_the_manual_finds_a_service() {
    let server = SpineProcess::dev();
    server.put("/v1/agent/service/register", r#"{"Name": "photo", "Address": "10.0.0.7", "Port": 8001}"#);
    let section = Section::read("docs/getting-started.md", "Rust");
    let caller = NewCrate::new("caller", section.block("toml", 0));
    let snippet = replaced(section.block("rust", 0), "127.0.0.1:8502", &server.grpc_addr().to_string());
    assert_eq!(caller.run(&mut Command::new(caller.build(&snippet))), "ask 10.0.0.7:8001\n");
}

/// Text of a page from a heading of the second level up to the next one.
struct Section(String);

impl Section {
    fn read(page: &str, heading: &str) -> Self {
        let text = read(page);
        let section = text.split("\n## ").find(|section| section.lines().next() == Some(heading));
        Self(section.unwrap_or_else(|| panic!("{page} has no section {heading}")).to_owned())
    }

    /// Content of a code block. Those of one language are numbered from 0.
    fn block(&self, language: &str, number: usize) -> &str {
        let rest = self.0.split(&format!("```{language}\n")).nth(number + 1).unwrap();
        rest.split_once("```").unwrap().0
    }
}

/// Crate in a temporary directory, where Cargo finds neither our workspace nor `.cargo/config.toml`.
struct NewCrate {
    name: &'static str,
    directory: TempDir,
}

impl NewCrate {
    fn new(name: &'static str, dependencies: &str) -> Self {
        let new = Self { name, directory: tempfile::tempdir().unwrap() };
        new.cargo(&["init", "--vcs", "none", "--name", name]);
        let manifest = new.path("Cargo.toml");
        let dependencies = replaced(dependencies, "URL", &url());
        let text = replaced(&fs::read_to_string(&manifest).unwrap(), "[dependencies]\n", &dependencies);
        fs::write(manifest, text).unwrap();
        new
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Builds this source as its `main.rs`, and returns the path of the program.
    fn build(&self, source: &str) -> PathBuf {
        fs::write(self.path("src/main.rs"), source).unwrap();
        self.cargo(&["build"]);
        shared_target().join("debug").join(self.name)
    }

    fn cargo(&self, arguments: &[&str]) -> String {
        let mut cargo = cargo();
        cargo.args(arguments).env("CARGO_TARGET_DIR", shared_target());
        self.run(cargo.env_remove("RUSTFLAGS").env_remove("CARGO_ENCODED_RUSTFLAGS"))
    }

    /// Runs a program that must succeed in the crate's directory, and returns its standard output.
    fn run(&self, command: &mut Command) -> String {
        let output = command.current_dir(self.directory.path()).output().unwrap();
        assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

/// Target directory of all new crates, so that each version of a dependency is compiled once.
fn shared_target() -> PathBuf {
    target().unwrap().join("outside")
}

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn url() -> String {
    format!("file://{}", repository().display())
}

fn read(file: &str) -> String {
    fs::read_to_string(repository().join(file)).unwrap()
}

#[track_caller]
fn replaced(text: &str, old: &str, new: &str) -> String {
    assert!(text.contains(old), "{old} is missing in:\n{text}");
    text.replace(old, new)
}
