//! Generates and compiles the stubs, in a new project for each language.

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use spine_tests::compat;

use crate::blocks_of_page;

/// Lists with a field `NAME_count`, which clashes with the list's getter in Java. Another name would break
/// programs. Call the total of a new list `NAME_total`.
const CLASHING_LISTS: [&str; 5] = ["host_problems", "keys", "locks", "old_agents", "silent_hosts"];

/// Program that runs the recipes in Go.
static GO_PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
    let project = Project::new("go");
    project.add_tool("protoc", &from_maven("protoc-4"));
    for (name, folder) in [("protoc-gen-go", "protobuf"), ("protoc-gen-go-grpc", "grpc")] {
        let package = format!("google.golang.org/{folder}/cmd/{name}");
        project.add_tool(name, &compat::go_package(name, &sources("go"), &package));
    }
    assert_eq!(project.generate("--go_out", &project.tools()), "");
    let program = project.0.join("recipes");
    let mut build = compat::go_build(&program, Path::new("."));
    // `cargo x lint` can't vet this module, which lacks the stubs in the repository.
    for command in [&mut build, Command::new("go").arg("vet").env("GOTOOLCHAIN", "local")] {
        project.run(command.env("GOFLAGS", "-mod=readonly -buildvcs=false"));
    }
    program
});

/// Script that runs the recipes in Python.
static PYTHON_SCRIPT: LazyLock<PathBuf> = LazyLock::new(|| {
    let project = Project::new("python");
    assert_eq!(project.generate("--python_out", &python_tools()), "");
    let modules = project.stubs("py");
    let modules = modules.iter().map(|path| path.file_stem().unwrap().to_str().unwrap());
    let import = format!("from spine.v1 import {}", modules.collect::<Vec<_>>().join(", "));
    assert_eq!(project.run(Command::new(python_tools().join("python")).args(["-Werror", "-c", &import])), "");
    project.0.join("main.py")
});

/// Command that runs the recipes in Go.
pub(crate) fn go() -> Command {
    Command::new(&*GO_PROGRAM)
}

/// Command that runs the recipes in Python.
pub(crate) fn python() -> Command {
    let mut python = Command::new(python_tools().join("python"));
    python.arg(&*PYTHON_SCRIPT);
    python
}

/// Folder of a user's project, with `proto` and the test's sources in one language.
struct Project(PathBuf);

impl Project {
    fn new(language: &str) -> Self {
        // Go's cache recognizes a package by its path, too.
        let project = Self(Path::new(env!("CARGO_TARGET_TMPDIR")).join("stubs").join(language));
        if project.0.exists() {
            fs::remove_dir_all(&project.0).unwrap();
        }
        fs::create_dir_all(project.tools()).unwrap();
        symlink(Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto"), project.0.join("proto")).unwrap();
        for source in files(&sources(language)) {
            fs::copy(&source, project.0.join(source.file_name().unwrap())).unwrap();
        }
        project
    }

    fn tools(&self) -> PathBuf {
        self.0.join("tools")
    }

    fn add_tool(&self, name: &str, program: &Path) {
        // Maven's files aren't executable.
        fs::set_permissions(program, Permissions::from_mode(0o755)).unwrap();
        symlink(program, self.tools().join(name)).unwrap();
    }

    /// Runs the page's command that has this option, with no other programs than `tools`. Returns its
    /// warnings.
    fn generate(&self, option: &str, tools: &Path) -> String {
        let line = blocks_of_page("sh").into_iter().flat_map(str::lines).find(|line| line.contains(option));
        self.run(Command::new("/bin/sh").args(["-c", line.unwrap()]).env("PATH", tools))
    }

    /// Runs a command that must succeed, and returns its standard error.
    fn run(&self, command: &mut Command) -> String {
        let output = command.current_dir(&self.0).output().unwrap();
        let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{command:?}: {}\n{warnings}", output.status);
        warnings
    }

    fn stubs(&self, extension: &str) -> Vec<PathBuf> {
        let all = files(&self.0.join("spine/v1"));
        all.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
    }
}

fn sources(language: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/stubs").join(language)
}

fn files(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_file())
}

fn python_tools() -> PathBuf {
    compat::python_environment("grpcio-tools", &sources("python").join("requirements.txt")).join("bin")
}

fn class_path() -> PathBuf {
    compat::java_class_path("grpc-java", &sources("java"))
}

/// File that Maven has installed, by the beginning of its name.
fn from_maven(name: &str) -> PathBuf {
    let mut installed = files(class_path().parent().unwrap());
    installed.find(|path| path.file_name().unwrap().to_string_lossy().starts_with(name)).unwrap()
}

#[test]
fn go_stubs_compile_without_warnings() {
    LazyLock::force(&GO_PROGRAM);
}

#[test]
fn python_stubs_load_without_warnings() {
    LazyLock::force(&PYTHON_SCRIPT);
}

#[test]
fn java_stubs_compile_with_their_released_names_and_no_new_warning() {
    let project = Project::new("java");
    project.add_tool("protoc", &from_maven("protoc-4"));
    project.add_tool("protoc-gen-grpc-java", &from_maven("protoc-gen-grpc-java"));
    assert_eq!(project.generate("--java_out", &project.tools()), "");
    // Only some versions of protoc warn of a clash. Each notes it in the stubs.
    let code: String = project.stubs("java").iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    let clashes = code.split("both repeated field \"").skip(1).filter_map(|rest| rest.split('"').next());
    assert_eq!(clashes.collect::<BTreeSet<_>>(), CLASHING_LISTS.into());

    let mut javac = Command::new("javac");
    // The first two options save time: the compiler runs only once.
    // The code that protoc generates has the two warnings that are turned off.
    javac.args([
        "-J-XX:TieredStopAtLevel=1",
        "-J-XX:+UseSerialGC",
        "-Xlint:all,-serial,-fallthrough",
        "-Werror",
        "-d",
        "classes",
    ]);
    project.run(javac.arg("-cp").arg(class_path()).arg("Released.java").args(project.stubs("java")));
}
