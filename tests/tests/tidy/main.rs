//! Checks of the repository itself: dependencies, links, and the coverage of commands, rejections and
//! bounds by tests.
//!
//! Each rule is a function that returns a list of violations, so that a unit test can check it with a bad
//! sample: a check that can't fail proves nothing. The tests below apply each rule to the repository. An
//! entry in a list of known exceptions is a violation as soon as it is no longer needed, so the lists can
//! only shrink.

mod anchors;
mod bounds;
mod coverage;
mod crates;
mod definitions;
mod duplicates;
mod features;
mod install;
mod links;
mod manual;
mod metadata;
mod modules;
mod providers;
mod reads;
mod source;
mod tree;
mod whole_files;

use metadata::Metadata;
use source::Source;

/// Fails with all violations, one on each line.
#[track_caller]
fn none(violations: impl IntoIterator<Item = String>) {
    let violations: Vec<String> = violations.into_iter().collect();
    assert!(violations.is_empty(), "{} violations:\n  {}", violations.len(), violations.join("\n  "));
}

#[test]
fn crates_depend_only_on_what_they_may() {
    none(crates::violations(&Metadata::read()));
}

#[test]
fn cargo_install_finds_one_package_with_a_program() {
    assert_eq!(install::packages_with_programs(), ["spine-node"]);
}

/// These rules share a test, because reading all sources takes most of their time.
#[test]
fn the_sources_keep_their_rules() {
    let sources = Source::all();
    let each = sources.iter().flat_map(|source| {
        [
            crates::misplaced(source),
            crates::unsafety(source),
            modules::violations(source),
            reads::violations(source),
            whole_files::violations(source),
            providers::violations(source),
        ]
    });
    none(each.flatten().chain(bounds::unreached(&limits(), &sources, &scripts())));
}

#[test]
fn double_versions_are_known() {
    none(duplicates::violations(&Metadata::read(), duplicates::KNOWN));
}

#[test]
fn other_crates_have_the_same_features_with_tests_and_without() {
    let with_tests = features::selected("--workspace", "normal,dev");
    none(features::violations(&features::selected("--workspace", "normal"), &with_tests));
    // `cargo x changed` selects this package beside the changed ones, and so shares the build of the workspace.
    none(features::violations(&features::selected("--package=spine-tests", "normal,dev"), &with_tests));
}

#[test]
fn links_and_paths_in_documents_lead_somewhere() {
    let files = tree::files();
    let documents = files.iter().filter(|path| tree::has_extension(path, "md") && !tree::is_verbatim(path));
    none(documents.flat_map(|path| links::violations(path, &tree::read(path), &files)));
}

#[test]
fn anchors_of_links_lead_to_headings() {
    let mut documents = tree::files();
    documents.retain(|path| tree::has_extension(path, "md") && !tree::is_verbatim(path));
    none(anchors::violations(&documents.iter().map(|path| (path.as_str(), tree::read(path))).collect()));
}

#[test]
fn documents_are_short_and_name_no_release() {
    let mut files = tree::files();
    files.retain(|path| tree::has_extension(path, "md"));
    let documents: Vec<_> = files.iter().map(|path| (path.as_str(), tree::read(path))).collect();
    let releases = documents.iter().flat_map(|(path, text)| manual::releases(path, text));
    none(releases.chain(manual::too_long(&documents)));
}

#[test]
fn the_index_of_the_manual_lists_every_page() {
    none(links::unlisted("docs/README.md", &tree::read("docs/README.md"), &tree::files()));
}

#[test]
fn every_command_and_every_rejection_has_a_golden_script() {
    let folders = ["node/core/tests/scripts/", "node/core/tests/bounds/", "node/core/tests/replay/"];
    let scripts: Vec<String> = folders.into_iter().flat_map(tree::scripts).collect();
    let commands = Source::of("node/core/src/command.rs").variants("Command");
    let grammar = Source::of("node/core/tests/script/parse.rs");
    none(coverage::commands(&commands, &grammar, &scripts));
    let outcomes = Source::of("node/core/src/outcome.rs");
    none(coverage::rejections(&outcomes.variants("Rejection"), &outcomes, &scripts, coverage::ELSEWHERE));
}

#[test]
fn every_part_of_the_definitions_is_explained() {
    let files = tree::files();
    let definitions = files.iter().filter(|path| tree::has_extension(path, "proto"));
    // Envoy and etcd document their own messages.
    let foreign = ["node/dialects/xds/proto/", "node/etcd-proto/proto/"];
    let definitions = definitions.filter(|path| !foreign.iter().any(|folder| path.starts_with(folder)));
    none(definitions.flat_map(|path| definitions::violations(path, &tree::read(path))));
}

/// The files `limits.rs` of the server's crates.
fn limits() -> Vec<Source> {
    let mut files = tree::files();
    files.retain(|path| path.starts_with("node/") && path.ends_with("/src/limits.rs"));
    assert!(files.len() > 10);
    files.iter().map(|path| Source::of(path)).collect()
}

/// Golden scripts of the core and of the dialects.
fn scripts() -> Vec<String> {
    let folders =
        ["node/core/tests/scripts/", "node/core/tests/bounds/", "node/core/tests/replay/"].map(String::from);
    let of_dialects =
        ["consul", "dns", "etcd", "native", "xds"].map(|name| format!("node/dialects/{name}/tests/scripts/"));
    folders.iter().chain(&of_dialects).flat_map(|folder| tree::scripts(folder)).collect()
}

#[test]
fn the_name_of_a_bound_says_which_it_is() {
    none(bounds::ambiguous(&limits()));
}
