//! The web page in Chromium, driven by `compat/browser/page.test.js`. Run by `cargo x compat`.
//!
//! It leaves a screenshot of each page in `target/tmp/screenshots`.

use std::{path::Path, process::Command};

use spine_tests::{
    compat,
    spine_process::{SpineProcess, binary},
};

#[test]
fn an_operator_uses_every_page() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/browser");
    let files = tempfile::tempdir().unwrap();
    let server = SpineProcess::dev_with(&["--name", "n1", "--dns-addr", "off"]);
    compat::must(
        Command::new("node")
            .arg(source.join("page.test.js"))
            .current_dir(files.path())
            .env("NODE_PATH", compat::node_modules("browser", &source))
            .env("SPINE_BIN", binary())
            .env("SPINE_URL", server.url(""))
            .env("SPINE_GRPC", server.grpc_addr().to_string())
            .env("SCREENSHOTS", Path::new(env!("CARGO_TARGET_TMPDIR")).join("screenshots")),
    );
}
