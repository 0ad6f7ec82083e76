//! Third-party programs, installed by name from their registries, outside of the source tree.
//!
//! Each installation is in the [`cache`]. Its name has a digest of its lock files and of the tool's version.
//! So it is made once, and a changed lock file makes a new one.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use sha2::{Digest, Sha256};
use spine_x::cache;

/// Folder with the lock files of a client, and with the program that tests it.
pub fn client_folder(client: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/clients").join(client)
}

/// Python environment with exactly the packages that `requirements` locks.
pub fn python_environment(name: &str, requirements: &Path) -> PathBuf {
    installed(name, &[requirements], &version_of("python3"), |directory| {
        must(Command::new("python3").args(["-m", "venv"]).arg(directory));
        // pip compiles all files. With `PYTHONDONTWRITEBYTECODE`, each start of a program would do that anew.
        must(pip(directory).args(["install", "--no-deps", "--requirement"]).arg(requirements));
    })
}

/// Builds the Python package at `source` with a build tool from `environment`, and installs it into `target`.
pub fn python_package(environment: &Path, source: &Path, target: &Path) {
    must(
        pip(environment)
            .args(["install", "--no-index", "--no-deps", "--no-build-isolation", "--target"])
            .args([target, source]),
    );
}

/// Folder `node_modules` with exactly the packages that the `package-lock.json` in `client` locks.
pub fn node_modules(name: &str, client: &Path) -> PathBuf {
    let files = [client.join("package.json"), client.join("package-lock.json")];
    let directory = installed(name, &[&files[0], &files[1]], &version_of("npm"), |directory| {
        for file in &files {
            let name = file.file_name().expect("named above");
            fs::copy(file, directory.join(name)).expect("a description can be copied");
        }
        must(Command::new("npm").args(["ci", "--ignore-scripts"]).current_dir(directory));
    });
    directory.join("node_modules")
}

/// Program of the Go module in `client`, built with exactly the versions that its `go.sum` locks.
pub fn go_program(name: &str, client: &Path) -> PathBuf {
    go_package(name, client, ".")
}

/// The same for any main package that the module in `client` requires, such as one of its tools.
pub fn go_package(name: &str, client: &Path, package: &str) -> PathBuf {
    let mut files: Vec<PathBuf> = fs::read_dir(client)
        .expect("the client is there")
        .map(|entry| entry.expect("an entry").path())
        .collect();
    files.sort();
    let files: Vec<&Path> = files.iter().map(PathBuf::as_path).collect();
    let version = output(Command::new("go").arg("version"));
    let directory = installed(name, &files, &version, |directory| {
        must(
            go_build(&directory.join("client"), Path::new(package))
                .env("GOFLAGS", "-mod=readonly")
                .current_dir(client),
        );
    });
    directory.join("client")
}

/// Example `name` of the Rust package in `client`, built with exactly the versions that its `Cargo.lock`
/// locks.
pub fn rust_program(name: &str, client: &Path) -> PathBuf {
    let lock = client.join("Cargo.lock");
    // The installation is a target directory: cargo finds out by itself what must be built.
    let target = installed(name, &[&lock], &version_of("rustc"), |_| ());
    must(
        crate::cargo::cargo()
            .args(["build", "--locked", "--example", name, "--target-dir"])
            .arg(&target)
            .current_dir(client),
    );
    target.join("debug/examples").join(name)
}

/// Class path with the libraries that the `pom.xml` in `client` requires.
pub fn java_class_path(name: &str, client: &Path) -> PathBuf {
    let pom = client.join("pom.xml");
    let directory = installed(name, &[&pom], "mvn", |directory| {
        fs::copy(&pom, directory.join("pom.xml")).expect("a description can be copied");
        must(
            Command::new("mvn")
                .args(["--batch-mode", "--quiet", "validate", "dependency:copy-dependencies"])
                .current_dir(directory),
        );
    });
    directory.join("target/dependency/*")
}

/// Program of a package from conda-forge, in one version.
pub fn conda_program(name: &str, version: &str) -> PathBuf {
    cache::conda_program(name, version).unwrap_or_else(|error| panic!("{error}"))
}

/// Command that builds `source` (a package or a file) into `program`, with the installed Go toolchain.
pub fn go_build(program: &Path, source: &Path) -> Command {
    let mut go = Command::new("go");
    go.args(["build", "-o"]).args([program, source]).env("GOTOOLCHAIN", "local");
    go
}

/// Runs a program that must succeed. Panics with its output if it fails.
pub fn must(program: &mut Command) {
    output(program);
}

/// The same, and returns its standard output.
pub fn output(program: &mut Command) -> String {
    let Output { status, stdout, stderr } = program
        .output()
        .unwrap_or_else(|error| panic!("{} does not start: {error}", program.get_program().display()));
    let said = String::from_utf8_lossy(&stdout);
    assert!(status.success(), "{program:?}: {status}\n{said}{}", String::from_utf8_lossy(&stderr));
    said.into_owned()
}

/// Installs Helm from conda-forge. Without micromamba it is compiled, which takes some minutes.
pub fn helm() -> PathBuf {
    const VERSION: &str = "4.2.0";
    let directory = installed("helm", &[], VERSION, |directory| {
        let prefix = directory.join("prefix");
        if Command::new("micromamba").arg("--version").output().is_ok() {
            let package = format!("kubernetes-helm={VERSION}");
            let create = ["create", "--yes", "--channel=conda-forge", &package, "--prefix"];
            must(Command::new("micromamba").args(create).arg(prefix));
        } else {
            let module = format!("helm.sh/helm/v4/cmd/helm@v{VERSION}");
            must(Command::new("go").args(["install", &module]).env("GOBIN", prefix.join("bin")));
        }
    });
    directory.join("prefix/bin/helm")
}

/// Documents of a text in YAML.
pub fn yaml(text: &str) -> Vec<serde_json::Value> {
    let convert = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(sys.argv[1]))))";
    let json = output(Command::new("/usr/bin/python3").args(["-c", convert, text]));
    serde_json::from_str(&json).expect("Python writes JSON")
}

fn version_of(program: &str) -> String {
    output(Command::new(program).arg("--version"))
}

fn pip(environment: &Path) -> Command {
    let mut pip = Command::new(environment.join("bin/python"));
    pip.args(["-m", "pip", "--disable-pip-version-check"]);
    pip
}

/// Directory of an installation. `fill` fills it, unless that was done before.
pub fn installed(name: &str, made_from: &[&Path], tool: &str, fill: impl FnOnce(&Path)) -> PathBuf {
    let mut digest = Sha256::new_with_prefix(tool);
    for file in made_from {
        digest.update(fs::read(file).unwrap_or_else(|error| panic!("{}: {error}", file.display())));
    }
    let key = &hex::encode(digest.finalize())[..16];
    let directory = cache::installed(&format!("{name}-{key}"), |directory| {
        fill(directory);
        Ok(())
    });
    directory.unwrap_or_else(|error| panic!("{name} can't be installed: {error}"))
}
