//! Packages of a release. Each function reads the repository at `root`, writes into the directory `out`, and
//! returns the path of its result.

pub mod binary;
mod licences;
pub mod release;
mod sbom;
mod training;

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Mode of a file that everybody may run.
pub const PROGRAM: u32 = 0o755;
const PUBLIC: u32 = 0o644;
const PRIVATE: u32 = 0o600;

/// Files that the Debian package copies from the repository: source, destination and mode.
const DEB_FILES: &[(&str, &str, u32)] = &[
    ("deploy/debian/conffiles", "DEBIAN/conffiles", PUBLIC),
    ("deploy/debian/postinst", "DEBIAN/postinst", PROGRAM),
    ("deploy/debian/prerm", "DEBIAN/prerm", PROGRAM),
    ("deploy/debian/postrm", "DEBIAN/postrm", PROGRAM),
    ("deploy/spine.toml", "etc/spine/spine.toml", PUBLIC),
    ("deploy/systemd/spine-agent.default", "etc/default/spine-agent", PRIVATE),
    ("deploy/systemd/spine.service", "usr/lib/systemd/system/spine.service", PUBLIC),
    ("deploy/systemd/spine-agent.service", "usr/lib/systemd/system/spine-agent.service", PUBLIC),
];

/// Shells, each with the file from which it loads the completion, and lines to append to its script.
const COMPLETIONS: &[(&str, &str, &str)] = &[
    ("bash", "usr/share/bash-completion/completions/spine", ""),
    ("fish", "usr/share/fish/vendor_completions.d/spine.fish", ""),
    // Zsh runs this file at the first Tab. The script only registers its function, for the second one.
    ("zsh", "usr/share/zsh/vendor-completions/_spine", "\"$_comps[spine]\" \"$@\"\n"),
];

/// Public CAs, for health checks and backups over HTTPS. The image gets those of the machine that builds it.
const CA_BUNDLE: &str = "etc/ssl/certs/ca-certificates.crt";

/// Builds the Debian package. It has the version that the binary `spine` reports.
pub fn deb(root: &Path, spine: &Path, out: &Path) -> io::Result<PathBuf> {
    let tree = empty_directory(out.join("deb"))?;
    copy_program(root, spine, &tree)?;
    for (source, destination, mode) in DEB_FILES {
        copy(&root.join(source), &tree.join(destination), *mode)?;
    }
    create_directory(&tree.join("etc/spine/agent.d"))?;
    write_manual_pages(spine, &tree.join("usr/share/man/man1"))?;
    for (shell, destination, appendix) in COMPLETIONS {
        let script = output(Command::new(spine).args(["completion", shell]))?;
        write(&tree.join(destination), format!("{script}\n{appendix}").as_bytes(), PUBLIC)?;
    }

    // Debian sorts 1.0.0~rc.1 before 1.0.0, but 1.0.0-rc.1 after it.
    let version = output(Command::new(spine).arg("--version"))?;
    let version = version.trim_start_matches("spine ").replace('-', "~");
    let architecture = output(Command::new("dpkg").arg("--print-architecture"))?;
    let size = output(Command::new("du").args(["--summarize", "--apparent-size", "-k"]).arg(&tree))?;
    let kib = size.split_whitespace().next().unwrap_or_default();
    let fields = fs::read_to_string(root.join("deploy/debian/control"))?;
    let control =
        format!("{fields}Version: {version}\nArchitecture: {architecture}\nInstalled-Size: {kib}\n");
    fs::write(tree.join("DEBIAN/control"), control)?;

    let package = out.join(format!("spine_{version}_{architecture}.deb"));
    let mut build = Command::new("dpkg-deb");
    // Every dpkg reads gzip, and the default, xz, takes many times as long.
    build.args(["--root-owner-group", "-Zgzip", "-z6", "--build"]);
    output(build.args([&tree, &package]))?;
    fs::remove_dir_all(tree)?;
    Ok(package)
}

/// Collects the files that `deploy/container/Dockerfile` copies into the image.
pub fn image(root: &Path, spine: &Path, out: &Path) -> io::Result<PathBuf> {
    let image = empty_directory(out.join("image"))?;
    let tree = image.join("root-files");
    copy_program(root, spine, &tree)?;
    copy(&Path::new("/").join(CA_BUNDLE), &tree.join(CA_BUNDLE), PUBLIC)?;
    // A recipe without a shell makes a directory by copying an empty one.
    create_directory(&image.join("empty"))?;
    Ok(image)
}

/// Builds the wheel of `hms_spine`. Pip downloads the build tool.
pub fn wheel(root: &Path, out: &Path) -> io::Result<PathBuf> {
    let wheels = empty_directory(out.join("wheel"))?;
    let mut pip = Command::new("python3");
    pip.args(["-m", "pip", "--disable-pip-version-check", "wheel", "--no-deps"]);
    output(pip.arg("--wheel-dir").arg(&wheels).arg(root.join("client/python")))?;
    let built = fs::read_dir(wheels)?.next().transpose()?;
    built.map(|file| file.path()).ok_or_else(|| io::Error::other("pip built no wheel"))
}

/// Copies a file, and creates the directories above it. Both paths may name the same file.
pub fn copy(source: &Path, destination: &Path, mode: u32) -> io::Result<()> {
    let content =
        fs::read(source).map_err(|error| io::Error::other(format!("{}: {error}", source.display())))?;
    write(destination, &content, mode)
}

/// Writes a file, and creates the directories above it.
fn write(destination: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    destination.parent().map_or(Ok(()), create_directory)?;
    fs::write(destination, content)?;
    fs::set_permissions(destination, Permissions::from_mode(mode))
}

/// Copies the binary and its licences into a tree of files.
fn copy_program(root: &Path, spine: &Path, tree: &Path) -> io::Result<()> {
    let documents = tree.join("usr/share/doc/spine");
    copy(&root.join("LICENSE"), &documents.join("LICENSE"), PUBLIC)?;
    copy(&root.join("NOTICE"), &documents.join("copyright"), PUBLIC)?;
    // `root` may have only the packaging files of an earlier release.
    let licences = licences::generate(Path::new(env!("CARGO_MANIFEST_DIR")))?;
    write(&documents.join("THIRD-PARTY-LICENSES"), licences.as_bytes(), PUBLIC)?;
    copy(spine, &tree.join("usr/bin/spine"), PROGRAM)
}

/// Writes the manual pages of the binary `spine`, compressed as Debian's policy asks.
fn write_manual_pages(spine: &Path, directory: &Path) -> io::Result<()> {
    create_directory(directory)?;
    output(Command::new(spine).arg("manual").arg(directory))?;
    output(Command::new("gzip").args(["--best", "--no-name", "--recursive"]).arg(directory))?;
    fs::read_dir(directory)?
        .try_for_each(|page| fs::set_permissions(page?.path(), Permissions::from_mode(PUBLIC)))
}

/// Creates a directory and those above it, readable by everybody whatever the umask is.
fn create_directory(path: &Path) -> io::Result<()> {
    output(Command::new("install").arg("-d").arg(path)).map(drop)
}

/// Creates a directory, without the files of an earlier build.
fn empty_directory(path: PathBuf) -> io::Result<PathBuf> {
    if path.exists() {
        fs::remove_dir_all(&path)?;
    }
    create_directory(&path)?;
    Ok(path)
}

/// Output of a program that must succeed. Its errors go to the terminal.
fn output(program: &mut Command) -> io::Result<String> {
    let ended = program.stderr(Stdio::inherit()).output();
    let name = program.get_program().display();
    match ended {
        Ok(ended) if ended.status.success() => Ok(String::from_utf8_lossy(&ended.stdout).trim().to_owned()),
        Ok(ended) => Err(io::Error::other(format!("{name} ended with {}", ended.status))),
        Err(error) => Err(io::Error::other(format!("{name} does not start: {error}"))),
    }
}
