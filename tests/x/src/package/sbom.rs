//! Software bill of materials (SBOM): the crates that are linked into `spine`, as CycloneDX 1.5 in JSON.
//!
//! The source is `cargo tree`, which selects features as the build does. `Cargo.lock` also has the crates of
//! tests, of build scripts and of other platforms.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use super::{binary::PACKAGE, output};
use crate::cargo::cargo;

/// One crate in the output of `cargo tree`.
struct Crate<'a> {
    name: &'a str,
    version: &'a str,
    /// Empty if the manifest names none.
    licence: &'a str,
    is_from_crates_io: bool,
    /// References of its direct dependencies.
    dependencies: BTreeSet<String>,
}

/// Returns the SBOM for this machine's platform. It has no date, so equal sources give equal bytes.
pub(super) fn generate(root: &Path) -> io::Result<String> {
    let mut cargo = cargo();
    cargo.args(["tree", "--locked", PACKAGE, "--edges=normal,no-proc-macro"]);
    cargo.args(["--color=never", "--prefix=depth", "--format=|{p}|{l}"]);
    document(&output(cargo.current_dir(root))?).map_err(io::Error::other)
}

/// Converts lines such as `1|clap v4.6.9|MIT OR Apache-2.0`. The first line is the program.
fn document(tree: &str) -> Result<String, String> {
    let mut crates = BTreeMap::<String, Crate<'_>>::new();
    // References from the program down to the previous line.
    let mut path: Vec<String> = Vec::new();
    for line in tree.lines() {
        let parsed = parse(line).filter(|(depth, _)| *depth <= path.len());
        let (depth, found) = parsed.ok_or_else(|| format!("unexpected line from cargo tree: {line}"))?;
        let reference = format!("{}@{}", found.name, found.version);
        path.truncate(depth);
        if let Some(parent) = path.last().and_then(|parent| crates.get_mut(parent)) {
            parent.dependencies.insert(reference.clone());
        }
        crates.entry(reference.clone()).or_insert(found);
        path.push(reference);
    }

    let program = path.first().ok_or("cargo tree printed nothing")?;
    let application = component("application", program, &crates[program]);
    let libraries = crates.iter().filter(|(reference, _)| *reference != program);
    let components = lines(libraries.map(|(reference, library)| component("library", reference, library)));
    let dependencies = lines(crates.iter().map(|(reference, user)| {
        let used: Vec<String> = user.dependencies.iter().map(|used| quoted(used)).collect();
        format!(r#"{{"ref": {}, "dependsOn": [{}]}}"#, quoted(reference), used.join(", "))
    }));
    Ok(format!(
        r#"{{
  "bomFormat": "CycloneDX",
  "specVersion": "1.5",
  "version": 1,
  "metadata": {{"component": {application}}},
  "components": [
    {components}
  ],
  "dependencies": [
    {dependencies}
  ]
}}
"#
    ))
}

/// Returns the depth of a line, and its crate.
fn parse(line: &str) -> Option<(usize, Crate<'_>)> {
    // Cargo marks a crate whose dependencies it has printed before.
    let (depth, rest) = line.trim_end_matches(" (*)").split_once('|')?;
    let (package, licence) = rest.rsplit_once('|')?;
    let mut words = package.split(' ');
    let name = words.next()?;
    let version = words.next()?.strip_prefix('v')?;
    // Any other source follows the version, in parentheses.
    let is_from_crates_io = words.next().is_none();
    let found = Crate { name, version, licence, is_from_crates_io, dependencies: BTreeSet::new() };
    Some((depth.parse().ok()?, found))
}

fn component(kind: &str, reference: &str, found: &Crate<'_>) -> String {
    let mut fields = vec![
        format!(r#""type": "{kind}""#),
        format!(r#""bom-ref": {}"#, quoted(reference)),
        format!(r#""name": {}"#, quoted(found.name)),
        format!(r#""version": {}"#, quoted(found.version)),
    ];
    // Scanners look a package URL up on crates.io, which doesn't have the crates of this repository.
    if found.is_from_crates_io {
        let url = format!("pkg:cargo/{}@{}", found.name, found.version.replace('+', "%2B"));
        fields.push(format!(r#""purl": {}"#, quoted(&url)));
    }
    if !found.licence.is_empty() {
        // Old manifests have `MIT/Apache-2.0`, which is no SPDX expression.
        let choices: Vec<&str> = found.licence.split('/').map(str::trim).collect();
        fields.push(format!(r#""licenses": [{{"expression": {}}}]"#, quoted(&choices.join(" OR "))));
    }
    format!("{{{}}}", fields.join(", "))
}

/// Joins the items of a JSON array, one on each line.
fn lines(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(",\n    ")
}

/// Encodes a JSON string.
fn quoted(text: &str) -> String {
    let escaped = text.chars().map(|letter| match letter {
        '"' | '\\' | '\0'..' ' => format!("\\u{:04x}", u32::from(letter)),
        _ => letter.to_string(),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::{document, quoted};

    #[test]
    fn lists_each_crate_once_with_its_licence_and_dependencies() {
        let tree = "\
0|app v0.5.0 (/my sources/app)|Apache-2.0
1|b v1.0.0|MIT/Apache-2.0
2|c v2.0.0+x|MIT
1|c v1.0.0 (/my sources/c)|
2|b v1.0.0|MIT/Apache-2.0 (*)";
        let wanted = r#"{
  "bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1,
  "metadata": {"component": {"type": "application", "bom-ref": "app@0.5.0", "name": "app",
    "version": "0.5.0", "licenses": [{"expression": "Apache-2.0"}]}},
  "components": [
    {"type": "library", "bom-ref": "b@1.0.0", "name": "b", "version": "1.0.0",
      "purl": "pkg:cargo/b@1.0.0", "licenses": [{"expression": "MIT OR Apache-2.0"}]},
    {"type": "library", "bom-ref": "c@1.0.0", "name": "c", "version": "1.0.0"},
    {"type": "library", "bom-ref": "c@2.0.0+x", "name": "c", "version": "2.0.0+x",
      "purl": "pkg:cargo/c@2.0.0%2Bx", "licenses": [{"expression": "MIT"}]}
  ],
  "dependencies": [
    {"ref": "app@0.5.0", "dependsOn": ["b@1.0.0", "c@1.0.0"]},
    {"ref": "b@1.0.0", "dependsOn": ["c@2.0.0+x"]},
    {"ref": "c@1.0.0", "dependsOn": ["b@1.0.0"]},
    {"ref": "c@2.0.0+x", "dependsOn": []}
  ]
}"#;
        let in_one_line = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(in_one_line(&document(tree).unwrap()), in_one_line(wanted));
    }

    #[test]
    fn refuses_output_of_another_form() {
        for tree in ["", "app v1.0.0", "0|app 1.0.0|MIT", "0|app v1.0.0|MIT\n2|b v1.0.0|MIT"] {
            assert!(document(tree).is_err(), "{tree}");
        }
    }

    #[test]
    fn escapes_strings() {
        assert_eq!(quoted("a \"é\\\t"), r#""a \u0022é\u005c\u0009""#);
    }
}
