//! Manual pages and completions of the Debian package, read by this machine's `man` and shells.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use spine_tests::compat::{must, output};
use spine_x::package;

use crate::{repository, stripped_binary};

/// Loads the completion as zsh does, and presses Tab once. `_describe` would show the candidates.
const ZSH: &str = r"
    fpath=($PWD/share/zsh/vendor-completions $fpath); autoload compinit; compinit -u -D
    _describe() { print -l ${(P)3} }
    words=(spine snap) CURRENT=2; $_comps[spine]; true";
const BASH: &str = r#"
    . share/bash-completion/completions/spine
    COMP_WORDS=(spine snap) COMP_CWORD=1 COMP_TYPE=9; _spine spine snap spine; echo "${COMPREPLY[@]}""#;
const FISH: &str = "set fish_complete_path $PWD/share/fish/vendor_completions.d; complete -C 'spine snap'";

#[test]
fn the_package_has_manual_pages_and_completions() {
    let place = tempfile::tempdir().unwrap();
    let usr = unpacked(place.path()).join("usr");
    let run = |shell: &str, script: &str| {
        let mut command = Command::new(shell);
        command.env_clear().env("PATH", format!("{}:/usr/bin:/bin", usr.join("bin").display()));
        command.env("HOME", place.path()).env("LC_ALL", "C.UTF-8").env("MANWIDTH", "200");
        output(command.current_dir(&usr).args(["-c", script]))
    };

    let man = |page: &str| run("sh", &format!("man --manpath share/man {page}"));
    assert!(man("spine").contains("spine-kv(1)"));
    assert!(man("spine-serve").contains("[env: SPINE_DATA_DIR]"));
    let put = man("spine-kv-put");
    for part in ["spine kv put [OPTIONS]", "--if-absent", "--addr", "EXAMPLES"] {
        assert!(put.contains(part), "no {part} in:\n{put}");
    }
    let pages = usr.join("share/man/man1");
    assert!(!pages.join("spine-probe.1.gz").exists(), "a hidden command has a page");
    for page in fs::read_dir(pages).unwrap().map(Result::unwrap) {
        assert_eq!(page.metadata().unwrap().permissions().mode() & 0o777, 0o644, "{page:?}");
    }

    for (shell, script) in [("bash", BASH), ("zsh", ZSH), ("fish", FISH)] {
        let offered = run(shell, script);
        assert!(offered.starts_with("snapshot"), "{shell} offers {offered:?}");
    }
}

/// Builds the package, and returns a directory with its files.
fn unpacked(place: &Path) -> PathBuf {
    let package = package::deb(repository(), &stripped_binary(place), place).unwrap();
    let files = place.join("files");
    must(Command::new("dpkg-deb").arg("--extract").args([&package, &files]));
    files
}
