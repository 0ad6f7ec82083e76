//! Generator of the pages in `docs/reference`. Each test generates one page from the code, and fails if the
//! file differs. With `UPDATE_GOLDENFILES=1` it rewrites the file.

mod commands;
mod definition;
mod errors;
mod grpc;
mod markdown;
mod metrics;
mod native_calls;
mod settings;

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use self::{definition::Program, markdown::Page};

const REWRITE: &str = "UPDATE_GOLDENFILES=1 cargo test --workspace --test reference";

#[test]
fn the_page_of_settings_is_current() {
    compare("settings.md", &settings::page(&Program::read().root));
}

#[test]
fn the_page_of_commands_is_current() {
    compare("commands.md", &commands::page(&Program::read()));
}

#[test]
fn the_page_of_metrics_is_current() {
    compare("metrics.md", &metrics::page());
}

#[test]
fn the_page_of_errors_is_current() {
    compare("errors.md", &errors::page());
}

#[test]
fn the_page_of_the_grpc_api_is_current() {
    compare("grpc.md", &grpc::page());
}

#[test]
fn the_page_of_native_calls_for_consuls_routes_is_current() {
    compare("consul-to-grpc.md", &native_calls::page());
}

#[track_caller]
fn compare(name: &str, page: &Page) {
    let file = in_repository("docs/reference").join(name);
    let generated = format!("<!-- Generated from the code by `{REWRITE}`. -->\n{}", page.text());
    if env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
        fs::write(&file, &generated).unwrap();
    }
    let stored = fs::read_to_string(&file).unwrap_or_default();
    let equal = stored.lines().zip(generated.lines()).take_while(|(old, new)| old == new).count();
    let [old, new] = [&stored, &generated].map(|text| text.lines().nth(equal).unwrap_or_default());
    assert!(
        stored == generated,
        "docs/reference/{name} is outdated from line {}:\n- {old}\n+ {new}\nRewrite it with: {REWRITE}",
        equal + 1
    );
}

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join(path)
}
