//! Installations of third-party programs, outside of the source tree: in `$SPINE_CACHE`, or `~/.cache/spine`.
//!
//! Each is made once. An interrupted installation is not used.

use std::{
    env,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::Command,
};

/// Directory of the installation `name`. `fill` fills it, unless that has succeeded before.
///
/// # Errors
/// The cache can't be written, or `fill` fails.
pub fn installed(name: &str, fill: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<PathBuf> {
    let cache = directory()?;
    let with_path = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", cache.display()));
    fs::create_dir_all(&cache).map_err(with_path)?;
    // Programs that start together fill it only once. The lock ends with the file handle, also after a panic.
    let lock = File::create(cache.join(format!("{name}.lock"))).map_err(with_path)?;
    lock.lock()?;
    let installation = cache.join(name);
    let complete = installation.join(".complete");
    if !complete.exists() {
        if installation.exists() {
            fs::remove_dir_all(&installation)?;
        }
        fs::create_dir_all(&installation)?;
        fill(&installation)?;
        File::create(&complete)?;
    }
    Ok(installation)
}

/// Program of a package from conda-forge, in one version.
///
/// # Errors
/// The cache can't be written, or micromamba is missing or fails.
pub fn conda_program(name: &str, version: &str) -> io::Result<PathBuf> {
    let installation = installed(&format!("{name}-{version}"), |directory| {
        let package = format!("{name}={version}");
        let output = Command::new("micromamba")
            .args(["create", "--yes", "--channel", "conda-forge", "--prefix"])
            .arg(directory.join("environment"))
            .arg(&package)
            .output()
            .map_err(|error| io::Error::new(error.kind(), format!("micromamba does not start: {error}")))?;
        if output.status.success() {
            return Ok(());
        }
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        Err(io::Error::other(format!("micromamba can't install {package}: {}\n{said}", output.status)))
    })?;
    Ok(installation.join("environment/bin").join(name))
}

fn directory() -> io::Result<PathBuf> {
    let in_home = || Some(Path::new(&env::var_os("HOME")?).join(".cache/spine"));
    let cache = env::var_os("SPINE_CACHE").map(PathBuf::from).or_else(in_home);
    cache.ok_or_else(|| io::Error::other("installations have no place: set HOME or SPINE_CACHE"))
}
