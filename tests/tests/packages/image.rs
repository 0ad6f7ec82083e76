//! The container image, built from its recipe by buildah and by podman.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;
use spine_tests::{
    compat::{must, output},
    http,
};
use spine_x::package;

use crate::{
    containers::{Container, Network},
    is_listed, register, repository, script, sealed, stripped_binary,
};

/// Unpacked image.
pub(crate) struct Image {
    pub(crate) files: PathBuf,
    /// `Entrypoint`, `Cmd`, `User` and the other settings of the OCI format.
    pub(crate) config: Value,
}

impl Image {
    /// Builds the image. The binary under test replaces the stage that compiles.
    pub(crate) fn build(place: &Path) -> Self {
        let context = build_context(place);
        let buildah = |arguments: &[&str]| {
            let mut buildah = Command::new("buildah");
            buildah.args(["--storage-driver=vfs", "--root"]).arg(place.join("images"));
            buildah.env("TMPDIR", place).current_dir(repository().join("deploy/container"));
            output(buildah.args(arguments)).trim().to_owned()
        };
        let context = format!("--build-context=files={}", context.display());
        buildah(&["build", "--pull-never", "--tag=spine", &context, "."]);
        let mut inspected: Value =
            serde_json::from_str(&buildah(&["inspect", "--type=image", "spine"])).unwrap();
        let files = PathBuf::from(buildah(&["mount", &buildah(&["from", "--pull-never", "spine"])]));
        let config = inspected["OCIv1"]["config"].take();
        Self { files, config }
    }
}

/// Collects the image's files below `place`, and returns their directory.
fn build_context(place: &Path) -> PathBuf {
    let spine = stripped_binary(place);
    let context = package::image(repository(), &spine, place).unwrap();
    // The debug binary needs libraries. For the static one, this list is empty.
    let libraries = Command::new("ldd").arg(spine).output().unwrap().stdout;
    for word in String::from_utf8_lossy(&libraries).split_whitespace() {
        if let Some(path) = word.strip_prefix('/') {
            // The image has no list of other folders, such as that of a newer compiler's libraries.
            let is_usual = path.starts_with("lib");
            let path = if is_usual {
                path.into()
            } else {
                Path::new("lib").join(Path::new(path).file_name().unwrap())
            };
            package::copy(Path::new(word), &context.join("root-files").join(path), package::PROGRAM).unwrap();
        }
    }
    context
}

/// No test runs the stage that compiles, but `static_link` tries these arguments.
#[test]
fn the_recipe_links_as_the_packages_do() {
    let recipe = fs::read_to_string(repository().join("deploy/container/Dockerfile")).unwrap();
    let arguments: Vec<_> = recipe.split_whitespace().filter(|word| word.starts_with("-C")).collect();
    assert_eq!(arguments, package::binary::LINK_ARGUMENTS);
}

#[test]
fn podman_runs_a_server_for_development_and_a_secure_one() {
    let place = tempfile::tempdir().unwrap();
    must(script("podman.sh").arg(build_context(place.path())));
}

#[test]
fn without_arguments_it_serves_other_hosts() {
    sealed("image::without_arguments_it_serves_other_hosts", |place| {
        // Docker names a host by the id of its container.
        let host = "3f2a9c1b7d4e";
        let network = Network::new(place, &[host.to_owned()]);
        let mut container = Container::new(&Image::build(place), &network, host);
        let address = format!("{}:8500", container.address);
        container.start();
        container.await_ready(|_| http::is_ok(&format!("http://{address}/readyz")));
        register(&address, "photo");
        assert!(is_listed(&address, "photo"));
        assert!(http::is_ok(&format!("http://{address}/ui/")));
        assert!(container.spine("service list").unwrap().contains("photo"));
        container.stop();
    });
}
