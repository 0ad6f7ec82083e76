//! The directory of a release: the packages, the Helm chart, the SBOM and their checksums.
//!
//! It has no subdirectories, because download pages and workflow artifacts keep neither modes nor empty
//! directories. The checksums are written last, so only a complete release has them.

use std::{
    env::consts::ARCH,
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use super::{
    PROGRAM, PUBLIC, binary, copy, deb, empty_directory, image, licences, output, sbom, wheel, write,
};

/// Version of the workspace.
const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHECKSUMS: &str = "SHA256SUMS";

/// Builds a release in `target/dist`, and returns that path. `prebuilt` is used instead of a new binary.
///
/// The packages are built in `target/package`, where their tests expect them.
pub fn build(root: &Path, target: &Path, prebuilt: Option<&Path>) -> io::Result<PathBuf> {
    // Cargo owns `target/release`.
    let dist = prepare(target.join("dist"), prebuilt)?;
    let name = format!("spine-{VERSION}-linux-{ARCH}");

    // These come first, so that a missing Helm is reported before the long build.
    chart(root, &dist)?;
    write(&dist.join(format!("{name}.cdx.json")), sbom::generate(root)?.as_bytes(), PUBLIC)?;

    let out = target.join("package");
    let spine = out.join("spine");
    binary::provide(root, target, prebuilt, &spine)?;
    check_version(&output(Command::new(&spine).arg("--version"))?)?;
    copy(&spine, &dist.join(&name), PROGRAM)?;
    write(&dist.join(format!("{name}.licenses.txt")), licences::generate(root)?.as_bytes(), PUBLIC)?;
    for package in [deb(root, &spine, &out)?, wheel(root, &out)?] {
        copy(&package, &dist.join(package.file_name().expect("a package is a file")), PUBLIC)?;
    }
    archive(&image(root, &spine, &out)?, &dist.join(format!("{name}-image.tar.gz")))?;

    write_checksums(&dist)?;
    Ok(dist)
}

/// Empties the directory of the release, unless that would delete the binary `prebuilt`.
fn prepare(dist: PathBuf, prebuilt: Option<&Path>) -> io::Result<PathBuf> {
    if let (Ok(dist), Some(Ok(prebuilt))) = (dist.canonicalize(), prebuilt.map(Path::canonicalize))
        && prebuilt.starts_with(&dist)
    {
        let dist = dist.display();
        return Err(io::Error::other(format!("{dist} is emptied first: move the binary out of it")));
    }
    empty_directory(dist)
}

/// Packages the Helm chart, with the version of the workspace.
fn chart(root: &Path, dist: &Path) -> io::Result<()> {
    let mut helm = Command::new("helm");
    helm.args(["package", "--version", VERSION, "--app-version", VERSION, "--destination"]);
    output(helm.arg(dist).arg(root.join("deploy/helm/spine"))).map(drop)
}

/// Checks the output of `spine --version`. The names of the files and the SBOM describe the workspace.
fn check_version(reported: &str) -> io::Result<()> {
    if reported.strip_prefix("spine ") == Some(VERSION) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the binary reports \"{reported}\", but the workspace is {VERSION}: build it from these sources"
    )))
}

/// Packs the content of a directory, with root as its owner.
fn archive(directory: &Path, destination: &Path) -> io::Result<()> {
    let mut tar = Command::new("tar");
    tar.args(["--create", "--gzip", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--file"]);
    output(tar.arg(destination).arg("--directory").arg(directory).arg(".")).map(drop)
}

/// Writes the checksums of all files in a directory, for `sha256sum --check`.
fn write_checksums(dist: &Path) -> io::Result<()> {
    let mut names = fs::read_dir(dist)?.map(|file| Ok(file?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.sort();
    let sums = output(Command::new("sha256sum").arg("--").args(names).current_dir(dist))?;
    write(&dist.join(CHECKSUMS), format!("{sums}\n").as_bytes(), PUBLIC)
}

// These need GNU's `install` and `sha256sum`.
#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs;

    use super::{CHECKSUMS, VERSION, check_version, prepare, write_checksums};

    #[test]
    fn checksums_cover_the_new_files_and_no_earlier_ones() {
        let dist = tempfile::tempdir().unwrap();
        fs::write(dist.path().join("stale.deb"), "old").unwrap();
        let dist = prepare(dist.path().to_owned(), None).unwrap();
        fs::write(dist.join("b"), "").unwrap();
        fs::write(dist.join("a"), "abc").unwrap();
        write_checksums(&dist).unwrap();
        assert_eq!(
            fs::read_to_string(dist.join(CHECKSUMS)).unwrap(),
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad  a\n\
             e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855  b\n"
        );
    }

    #[test]
    fn keeps_the_binary_that_it_was_given() {
        let dist = tempfile::tempdir().unwrap();
        let spine = dist.path().join("spine");
        fs::write(&spine, "").unwrap();
        assert!(prepare(dist.path().to_owned(), Some(&spine)).is_err());
        assert!(spine.exists());
    }

    #[test]
    fn refuses_a_binary_of_another_version() {
        check_version(&format!("spine {VERSION}")).unwrap();
        assert!(check_version("spine 0.4.0").is_err());
        assert!(check_version(&format!("spine {VERSION}-rc.1")).is_err());
    }
}
