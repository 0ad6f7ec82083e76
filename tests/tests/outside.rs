//! The manual's Rust programs, as a reader builds them: in new crates that depend on this repository by its
//! Git URL. They get neither our lock file nor our Cargo settings, so they have the newest dependencies that
//! our manifests allow.
//!
//! Run by `cargo x outside`. Cargo reads the last commit, not the files of the checkout.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use spine_client::{Builder, Client};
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
    let section = Section::read("docs/programming.md", "Embedding");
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
    let section = Section::read("docs/programming.md", "Embedding");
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
    let section = Section::read("docs/programming.md", "Embedding");
    let nodes = NewCrate::new("nodes", section.block("toml", 1));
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

#[tokio::test]
async fn the_five_lines_of_the_readme_run_a_service() {
    let server = SpineProcess::dev();
    let address = server.grpc_addr().to_string();
    let section = Section::read("README.md", "A service in Rust");
    assert_eq!(section.block("rust", 0).lines().count(), 5);
    let photo = NewCrate::new("photo", section.block("toml", 0));
    let snippet = replaced(section.block("rust", 0), "127.0.0.1:8502", &address);
    let program = photo.build(&format!(
        r#"#[tokio::main]
        async fn main() -> Result<(), Box<dyn std::error::Error>> {{
            {snippet}
            Ok(())
        }}

        async fn work(quality: u8) -> bool {{
            println!("quality {{quality}}");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            quality > 0
        }}"#
    ));
    let mut running = Process::new("photo", photo.path("photo.log"));
    running.start(&mut Command::new(program)).unwrap();
    wait::until_true("it works without the key", WITHIN, || running.output().contains("quality 80"));
    let client = Client::builder(&address).deadline(WITHIN).build().unwrap();
    assert_eq!(client.catalog.resolve("photo").await.unwrap().targets.len(), 1);

    client.kv.put("photo/quality", "0").await.unwrap();
    assert!(running.await_end(WITHIN).unwrap().is_some_and(|end| end.success()), "{}", running.output());
    assert_eq!(client.catalog.resolve("photo").await.unwrap().registered, 0);
}

/// With two providers, rustls has no default one, and code that relies on a default panics.
#[test]
fn a_server_and_a_client_speak_tls_beside_another_crypto_provider() {
    let section = Section::read("docs/programming.md", "Embedding");
    let rustls = r#"rustls = { version = "0.23", features = ["aws-lc-rs"] }"#;
    let both = NewCrate::new("both", &format!("{}{rustls}\n", section.block("toml", 0)));
    let program = both.build(
        r#"use spine_node::{Options, OrOff, Server, World, setup::{Founding, Setup}, spine_client::Builder};

        #[tokio::main]
        async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
            let arguments: Vec<String> = std::env::args().collect();
            if arguments[3] == "installed" {
                rustls::crypto::aws_lc_rs::default_provider().install_default().expect("there is none yet");
            }
            let options = Options {
                data_dir: Some("data".into()),
                peer_addr: Some(OrOff::On(arguments[1].parse()?)),
                grpc_addr: Some(OrOff::On(arguments[2].parse()?)),
                http_addr: Some(OrOff::Off),
                https_addr: Some(OrOff::Off),
                etcd_addr: Some(OrOff::Off),
                dns_addr: Some(OrOff::Off),
                ..Options::default()
            };
            let setup = Setup { advertise: Some("127.0.0.1".into()), options, ..Setup::default() };
            let world = World::real();
            let server = Server::start(setup.found(&Founding::default(), &world).await?.config()?, world).await?;

            let context = "data/identity/context.env";
            assert!(std::fs::read_to_string(context)?.contains("SPINE_ADDR=https://"));
            let client = Builder::from_context(context)?.deadline(std::time::Duration::from_secs(60)).build()?;
            client.kv.put("provider", arguments[3].clone()).await?;
            println!("{:?}", client.kv.get("provider").await?.map(|row| row.value));
            Ok(server.stop().await?)
        }"#,
    );
    let addresses = [free_address(), free_address()].map(|address| address.to_string());
    for provider in ["compiled", "installed"] {
        let printed = both.run(Command::new(&program).args(&addresses).arg(provider));
        assert_eq!(printed, format!("Some(b\"{provider}\")\n"));
    }
}

#[test]
fn the_client_without_its_default_features_puts_a_key() {
    let server = SpineProcess::dev();
    let section = Section::read("docs/getting-started.md", "Rust");
    let fewest = replaced(section.block("toml", 0), r#""URL""#, r#""URL", default-features = false"#);
    let keys = NewCrate::new("keys", &fewest);
    let program = keys.build(
        r#"#[tokio::main]
        async fn main() -> Result<(), Box<dyn std::error::Error>> {
            let client = spine_client::Client::connect(&std::env::args().nth(1).unwrap())?;
            client.kv.put("color", "blue").await?;
            println!("{:?}", client.kv.get("color").await?.map(|row| row.value));
            Ok(())
        }"#,
    );
    assert_eq!(keys.run(Command::new(program).arg(server.grpc_addr().to_string())), "Some(b\"blue\")\n");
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
        for flags in ["RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS"] {
            cargo.env_remove(flags);
        }
        self.run(&mut cargo)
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
