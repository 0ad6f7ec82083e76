//! Linters of each language in the repository. They find their files by themselves, tests included, so a new file
//! needs no line here. Their settings name the findings in older files that they accept.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use spine_x::cache;

use crate::{
    run::Stage,
    stages::{self, in_root},
    workspace::Workspace,
};

/// Go module that compiles only with generated code. Its test vets it.
const GO_STUBS: &str = "tests/compat/stubs/go";

pub(crate) fn all(workspace: &Workspace) -> Vec<Stage> {
    let mut stages = quick(workspace);
    stages.push(go(workspace));
    stages.extend(rust(workspace));
    stages
}

/// Formatting, lints and documentation, each with warnings as errors.
///
/// Warnings are no errors in other builds, so that unfinished work compiles.
pub(crate) fn rust(workspace: &Workspace) -> Vec<Stage> {
    let clippy = |targets: &[&str]| {
        let mut clippy = in_root(workspace, ["clippy", "--workspace", "--keep-going"]);
        clippy.args(targets).args(["--", "-D", "warnings"]);
        clippy
    };
    // A build of the workspace has all features of the client.
    let mut fewest = in_root(workspace, ["clippy", "-p", "spine-client", "-p", "spine-proto"]);
    fewest.args(["--no-default-features", "--", "-D", "warnings"]);
    let mut doc = in_root(workspace, ["doc", "--workspace", "--no-deps"]);
    doc.env("RUSTDOCFLAGS", "-D warnings");
    let stages = [
        Stage::tool("fmt", in_root(workspace, ["fmt", "--all", "--check"])),
        Stage::tool("clippy", clippy(&["--all-targets"])),
        // `--all-targets` omits targets with `test = false`, also beside `--test`.
        Stage::tool("clippy of the other test programs", clippy(&["--test", "*"])),
        Stage::tool("clippy of the client's fewest features", fewest),
        Stage::tool("doc", doc),
    ];
    // Cargo locks a target directory while it compiles, and the tests that run beside the lints start cargo too.
    stages.map(|stage| stage.with_variable("CARGO_TARGET_DIR", workspace.target.join("x/lints"))).into()
}

/// Linters that need no compiler.
pub(crate) fn quick(workspace: &Workspace) -> Vec<Stage> {
    let linter = |name, version, arguments: &'static [&str], reads: fn(&Path) -> bool| {
        let workspace = workspace.clone();
        Stage::prepared(name, move || {
            let mut linter =
                Command::new(cache::conda_program(name, version).map_err(|error| error.to_string())?);
            let files = workspace.files()?.into_iter().filter(|file| reads(&workspace.root.join(file)));
            linter.args(arguments).args(files).current_dir(&workspace.root);
            Ok(linter)
        })
    };
    vec![
        linter("ruff", "0.16.9", &["check", "--no-cache"], |file| has_extension(file, &["py", "pyi"])),
        linter("shellcheck", "0.11.0", &[], is_shell_script),
        linter(
            "biome",
            "2.4.10",
            &["lint", "--error-on-warnings", "--config-path=.ci/biome.jsonc"],
            |file| has_extension(file, &["js", "cjs", "mjs"]),
        ),
        linter("actionlint", "1.7.12", &[], |_| false),
        // Advisories are left out: they need a database from the internet.
        linter("cargo-deny", "0.19.0", &["--locked", "check", "licenses", "sources", "bans"], |_| false),
        client_types(workspace.clone()),
        other_types(workspace.clone()),
    ]
}

/// Types of the Python client and its examples.
fn client_types(workspace: Workspace) -> Stage {
    Stage::prepared("mypy, client/python", move || mypy(&workspace, "client"))
}

/// Types of all other Python that is no test.
fn other_types(workspace: Workspace) -> Stage {
    Stage::prepared("mypy, other sources", move || {
        let is_source = |file: &Path| {
            let is_test = file.iter().any(|folder| folder == "tests");
            has_extension(file, &["py"]) && !is_test && !file.starts_with("client/python")
        };
        let mut mypy = mypy(&workspace, "other")?;
        mypy.arg("--config-file=.ci/mypy.ini").current_dir(&workspace.root);
        mypy.args(workspace.files()?.iter().filter(|file| is_source(file.as_ref())));
        Ok(mypy)
    })
}

fn mypy(workspace: &Workspace, cache: &str) -> Result<Command, String> {
    let mut mypy = stages::python_module(workspace, "mypy")?;
    mypy.arg("--cache-dir").arg(workspace.target.join("x/mypy").join(cache));
    Ok(mypy)
}

/// `go vet` in each folder with Go's source.
pub(crate) fn go(workspace: &Workspace) -> Stage {
    let workspace = workspace.clone();
    Stage::prepared("go vet", move || {
        let files = workspace.files()?;
        let sources = files.iter().map(Path::new).filter(|file| has_extension(file, &["go"]));
        let folders: BTreeSet<_> =
            sources.filter_map(Path::parent).filter(|folder| *folder != GO_STUBS).collect();
        // Each is a module of its own, so one call of go can't take them all.
        let each = r#"status=0; for folder; do go -C "./$folder" vet || status=1; done; exit $status"#;
        let mut vet = Command::new("sh");
        vet.args(["-c", each, "sh"]).args(folders).current_dir(&workspace.root);
        vet.env("GOTOOLCHAIN", "local").env("GOFLAGS", "-mod=readonly");
        Ok(vet)
    })
}

fn is_shell_script(file: &Path) -> bool {
    let names_a_shell = |text: String| {
        let interpreter = text.lines().next().and_then(|line| line.strip_prefix("#!"));
        interpreter.is_some_and(|line| line.split(['/', ' ']).any(|word| word == "sh" || word == "bash"))
    };
    has_extension(file, &["sh", "bash"]) || fs::read_to_string(file).is_ok_and(names_a_shell)
}

fn has_extension(file: &Path, extensions: &[&str]) -> bool {
    file.extension().is_some_and(|own| extensions.iter().any(|extension| own == *extension))
}
