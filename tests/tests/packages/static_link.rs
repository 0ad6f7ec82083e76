//! The link of the static binary, tried on a small program, because a release build takes too long.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use spine_tests::compat::{must, output};
use spine_x::package::binary::{LINK_ARGUMENTS, check};

use crate::{containers::Network, repository, sealed};

const RESOLVE: &str = r#"fn main() {
    for name in std::env::args().skip(1) {
        println!("{}", std::net::ToSocketAddrs::to_socket_addrs(&name).unwrap().next().unwrap());
    }
}"#;

fn link(place: &Path, arguments: &[&str]) -> PathBuf {
    let source = place.join("resolve.rs");
    fs::write(&source, RESOLVE).unwrap();
    let mut rustc = Command::new("rustc");
    rustc.arg(source).args(arguments).arg("--out-dir").arg(place);
    must(rustc.current_dir(repository()));
    place.join("resolve")
}

#[test]
fn names_resolve_without_libraries() {
    sealed("static_link::names_resolve_without_libraries", |place| {
        let network = Network::new(place, &["in-dns".to_owned()]);
        link(place, LINK_ARGUMENTS);
        fs::create_dir(place.join("etc")).unwrap();
        fs::write(place.join("etc/resolv.conf"), Network::RESOLV_CONF).unwrap();
        fs::write(place.join("etc/hosts"), "127.0.0.7 in-file\n").unwrap();
        fs::write(place.join("etc/nsswitch.conf"), "hosts: plugin\n").unwrap();
        let found = output(Command::new("chroot").arg(place).args(["/resolve", "in-file:1", "in-dns:2"]));
        assert_eq!(found, format!("127.0.0.7:1\n{}:2\n", network.address("in-dns")));
    });
}

#[test]
fn only_a_static_stripped_binary_passes() {
    let place = tempfile::tempdir().unwrap();
    let defect = |program: &Path| check(program).unwrap_err().to_string();
    assert!(defect(&link(place.path(), &[])).ends_with("needs shared libraries"));
    let with_symbols = [LINK_ARGUMENTS, &["-Cstrip=none"]].concat();
    assert!(defect(&link(place.path(), &with_symbols)).ends_with("isn't stripped"));
    check(&link(place.path(), LINK_ARGUMENTS)).unwrap();
}
