//! Release 0.4.0, whose installations an upgrade must not change. It is the last one without `spine init`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use spine_tests::{
    compat::must,
    release::{self, Release},
};

use crate::repository;

fn release() -> Release {
    release::named("0.4.0")
}

/// Its binary. The first call builds it, which needs the network.
pub(crate) fn binary() -> PathBuf {
    release().binary()
}

/// Extracts its folder `deploy` below `place`, and returns the path.
pub(crate) fn deploy(place: &Path) -> PathBuf {
    package_sources(&release(), place).join("deploy")
}

/// Extracts the files that the packages of any release are made of below `place`, and returns their root.
pub(crate) fn package_sources(release: &Release, place: &Path) -> PathBuf {
    let (tree, archive) = (place.join("old"), place.join("old.tar"));
    fs::create_dir_all(&tree).unwrap();
    let mut git = Command::new("git");
    git.current_dir(repository()).args(["archive", "-o"]).arg(&archive);
    must(git.args([&release.commit, "deploy", "LICENSE", "NOTICE"]));
    must(Command::new("tar").arg("-xf").arg(archive).current_dir(&tree));
    tree
}
