//! The web page in Chromium, driven by the scripts in `compat/browser`. Run by `cargo x compat`.
//!
//! It leaves a screenshot of each page in `target/tmp/screenshots`.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use spine_tests::{
    cluster::Cluster,
    compat, namespace,
    spine_process::{SpineProcess, binary},
};

#[test]
fn an_operator_uses_every_page() {
    run("page.test.js", &compat::node_modules("browser", &source()));
}

#[test]
fn an_operator_makes_each_repair() {
    run("repair.test.js", &compat::node_modules("browser", &source()));
}

#[test]
fn only_the_user_of_spine_ui_gets_its_rights() {
    run("command.test.js", &compat::node_modules("browser", &source()));
}

#[test]
fn people_log_in_at_an_oidc_provider() {
    let modules = compat::node_modules("browser", &source());
    // `spine login` has a fixed port.
    namespace::sealed("people_log_in_at_an_oidc_provider", || run("login.test.js", &modules));
}

#[test]
fn a_page_without_a_server_or_a_quorum_shows_no_green() {
    let modules = compat::node_modules("browser", &source());
    let place = tempfile::tempdir().expect("a temporary directory");
    let cluster = Cluster::start(place.path());
    let leader = cluster.leader();
    let pid = |at| cluster.process_id(at).expect("the server runs").to_string();
    let others: Vec<_> = cluster.running().filter(|at| *at != leader).map(pid).collect();
    compat::must(
        Command::new("node")
            .arg(source().join("outage.test.js"))
            .env("NODE_PATH", modules)
            .env("SPINE_URL", format!("http://{}", cluster.http(leader)))
            .env("OWN_PID", pid(leader))
            .env("OTHER_PIDS", others.join(" ")),
    );
}

fn source() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/browser")
}

/// Runs a script against a new server.
fn run(script: &str, modules: &Path) {
    let files = tempfile::tempdir().expect("a temporary directory");
    let server = SpineProcess::dev_with(&["--name", "n1", "--dns-addr", "off"]);
    compat::must(
        Command::new("node")
            .arg(source().join(script))
            .current_dir(files.path())
            .env("NODE_PATH", modules)
            .env("SPINE_BIN", binary())
            .env("SPINE_URL", server.url(""))
            .env("SPINE_GRPC", server.grpc_addr().to_string())
            .env("SCREENSHOTS", Path::new(env!("CARGO_TARGET_TMPDIR")).join("screenshots")),
    );
}
