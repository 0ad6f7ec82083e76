//! Licence texts of the crates that are linked into `spine`. Most of their licences ask for a copy beside a binary.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use super::{binary::PACKAGE, output};
use crate::cargo::cargo;

/// Beginnings of the names of files with a licence or a notice, in upper case.
const FILE_NAMES: [&str; 6] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE", "UNLICENSE"];

/// Crate of another project.
struct Library {
    /// Name, version and licence.
    title: String,
    directory: PathBuf,
}

/// Returns the texts for this machine's platform.
pub(super) fn generate(root: &Path) -> io::Result<String> {
    let run = |arguments: &[&str]| {
        output(cargo().args(arguments).args(["--locked", "--color=never"]).current_dir(root))
    };
    let tree = run(&["tree", PACKAGE, "--edges=normal,no-proc-macro", "--prefix=none", "--format={p}|{l}"])?;
    let metadata = run(&["metadata", "--format-version=1", "--filter-platform=host-tuple"])?;
    document(&libraries(&tree, &metadata)?)
}

/// Finds the directories for lines such as `clap v4.6.9|MIT OR Apache-2.0`.
fn libraries(tree: &str, metadata: &str) -> io::Result<Vec<Library>> {
    let manifests = metadata.split(r#""manifest_path":""#).skip(1).filter_map(|rest| rest.split('"').next());
    let directories: Vec<_> = manifests.filter_map(|manifest| Path::new(manifest).parent()).collect();
    let crates = tree.lines().filter_map(|line| line.trim_end_matches(" (*)").rsplit_once('|'));
    // The crates of this repository have their path in parentheses.
    let crates: BTreeSet<_> = crates.filter(|(package, _)| !package.contains(" (/")).collect();
    let library = |(package, licence): (&str, &str)| {
        let name = package.replacen(" v", "-", 1);
        let directory = directories.iter().find(|directory| directory.ends_with(&name));
        let missing = || io::Error::other(format!("cargo metadata has no directory {name}"));
        Ok(Library {
            title: format!("{package} ({licence})"),
            directory: directory.ok_or_else(missing)?.into(),
        })
    };
    crates.into_iter().map(library).collect()
}

/// Joins the texts. Each appears once, below the crates that have it.
fn document(libraries: &[Library]) -> io::Result<String> {
    let mut users = BTreeMap::<String, BTreeSet<&str>>::new();
    for Library { title, directory } in libraries {
        let mut texts = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().to_uppercase();
            if entry.path().is_file() && FILE_NAMES.iter().any(|start| name.starts_with(start)) {
                texts.push(String::from_utf8_lossy(&fs::read(entry.path())?).trim_end().to_owned());
            }
        }
        if texts.is_empty() {
            texts.push("These crates name their licence, and have no file with its text.".to_owned());
        }
        for text in texts {
            users.entry(text).or_default().insert(title);
        }
    }
    let sections = users
        .into_iter()
        .map(|(text, titles)| format!("==== {}\n\n{text}\n", Vec::from_iter(titles).join("\n==== ")));
    Ok(sections.collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{document, libraries};

    #[test]
    fn each_linked_crate_stands_above_its_texts() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("a-1.0.0", "LICENSE-MIT"),
            ("b-2.0.0", "licence.txt"),
            ("c-1.0.0", "lib.rs"),
            ("d-1.0.0", "LICENSE"),
        ];
        let metadata = files.map(|(name, file)| {
            let directory = root.path().join(name);
            fs::create_dir(&directory).unwrap();
            fs::write(directory.join(file), "Permission\n").unwrap();
            format!(r#"{{"manifest_path":"{}/Cargo.toml"}}"#, directory.display())
        });
        let tree = "app v0.5.0 (/src)|Apache-2.0\na v1.0.0|MIT\nb v2.0.0|MIT\na v1.0.0|MIT (*)\nc v1.0.0|ISC";
        let wanted = "==== a v1.0.0 (MIT)\n==== b v2.0.0 (MIT)\n\nPermission\n\n==== c v1.0.0 (ISC)\n\n\
                      These crates name their licence, and have no file with its text.\n";
        assert_eq!(document(&libraries(tree, &metadata.concat()).unwrap()).unwrap(), wanted);
        assert!(libraries("e v1.0.0|MIT", &metadata.concat()).is_err());
    }
}
