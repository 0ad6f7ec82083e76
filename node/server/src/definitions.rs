//! Service definitions in files: `--config-dir`, in the form that Consul's agents read.
//!
//! A host agent or a server registers what the files define, and removes what they no longer define when they
//! are read again. Only `service`, `services`, `check` and `checks` are read; other settings of Consul's
//! agents are ignored.

mod hcl;
pub mod registrar;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use serde_json::{Map, Value};

use crate::config::shown_path;

/// Definition of a service or a check of this host.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Definition {
    /// File that has it, for messages.
    file: PathBuf,
    /// Body of its registration.
    body: Value,
    /// Credential with which it is registered, if it has one of its own.
    token: Option<String>,
}

/// Kind and id of a definition. Services come before the checks that name them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DefinitionKey {
    Service(String),
    Check(String),
}

/// All definitions of a directory.
type Definitions = BTreeMap<DefinitionKey, Definition>;

/// Error in a definition file.
#[derive(Debug, thiserror::Error)]
pub enum DefinitionError {
    /// The file or the directory can't be read.
    #[error("can't read {}: {source}", shown_path(.path).display())]
    Unreadable {
        /// Its path.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The content of the file isn't valid.
    #[error("{}: {problem}", .path.display())]
    Invalid {
        /// Its path.
        path: PathBuf,
        /// Description of the error.
        problem: String,
    },
}

/// Reads the files of a directory that end in `.json` or `.hcl`, in the order of their names.
fn read(directory: &Path) -> Result<Definitions, DefinitionError> {
    let unreadable = |path: &Path, source| DefinitionError::Unreadable { path: path.to_owned(), source };
    let entries = fs::read_dir(directory).map_err(|source| unreadable(directory, source))?;
    let paths: io::Result<Vec<_>> = entries.map(|entry| Ok(entry?.path())).collect();
    let mut paths = paths.map_err(|source| unreadable(directory, source))?;
    paths.sort();
    let mut all = Definitions::new();
    for path in paths {
        let is_json = path.extension().is_some_and(|extension| extension == "json");
        let is_hcl = path.extension().is_some_and(|extension| extension == "hcl");
        if !is_json && !is_hcl {
            continue;
        }
        let text = fs::read_to_string(&path).map_err(|source| unreadable(&path, source))?;
        let found = parse(&text, is_json).and_then(|content| definitions(&path, content));
        let found = found.map_err(|problem| DefinitionError::Invalid { path: path.clone(), problem })?;
        for (number, (key, definition)) in (1..).zip(found) {
            if let Some(before) = all.get(&key) {
                let problem = format!("definition {number} has the ID of one in {}", before.file.display());
                return Err(DefinitionError::Invalid { path, problem });
            }
            all.insert(key, definition);
        }
    }
    Ok(all)
}

fn parse(text: &str, is_json: bool) -> Result<Value, String> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if is_json {
        serde_json::from_str(text).map_err(|error| error.to_string())
    } else {
        hcl::parse(text).map_err(|error| error.to_string())
    }
}

fn definitions(file: &Path, content: Value) -> Result<Vec<(DefinitionKey, Definition)>, String> {
    let Value::Object(content) = content else {
        return Err("the file isn't a JSON object".to_owned());
    };
    let mut found = Vec::new();
    for (name, value) in content {
        let as_key = match name.to_ascii_lowercase().as_str() {
            "service" | "services" => DefinitionKey::Service,
            "check" | "checks" => DefinitionKey::Check,
            _ => continue,
        };
        for entry in listed(value) {
            let Value::Object(mut fields) = entry else {
                return Err(format!("{name} isn't an object or a list of objects"));
            };
            let id = ["id", "checkid", "name"].iter().find_map(|name| text(&fields, name));
            let id = id.ok_or_else(|| format!("an entry of {name} has no name"))?;
            let token = text(&fields, "token");
            fields.retain(|name, _| folded(name) != "token");
            gather_checks(&mut fields);
            let definition = Definition { file: file.to_owned(), body: Value::Object(fields), token };
            found.push((as_key(id), definition));
        }
    }
    Ok(found)
}

fn listed(value: Value) -> Vec<Value> {
    match value {
        Value::Array(list) => list,
        one => vec![one],
    }
}

/// Moves repeated `check` blocks, which are a list, to `checks`. Checks that run a program are left out,
/// because a registration with one is refused.
fn gather_checks(fields: &mut Map<String, Value>) {
    let names: Vec<_> =
        fields.keys().filter(|name| matches!(folded(name).as_str(), "check" | "checks")).cloned().collect();
    if names.is_empty() {
        return;
    }
    let checks = names.iter().filter_map(|name| fields.remove(name)).flat_map(listed);
    let (scripts, checks): (Vec<_>, Vec<_>) = checks.partition(runs_program);
    if !scripts.is_empty() {
        tracing::warn!(
            service = text(fields, "name"),
            "a check of this definition runs a program, which Spine doesn't do; the service is registered without it"
        );
    }
    fields.insert("Checks".to_owned(), Value::Array(checks));
}

fn runs_program(check: &Value) -> bool {
    let fields = check.as_object().into_iter().flatten();
    fields.into_iter().any(|(name, _)| matches!(folded(name).as_str(), "args" | "scriptargs" | "script"))
}

/// Name of a field without case and underscores, as clients write it in several forms.
fn folded(name: &str) -> String {
    name.replace('_', "").to_ascii_lowercase()
}

fn text(fields: &Map<String, Value>, wanted: &str) -> Option<String> {
    let mut fields = fields.iter();
    let (_, value) = fields.find(|(name, _)| folded(name) == wanted)?;
    let text = value.as_str()?;
    (!text.is_empty()).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read_files(files: &[(&str, &str)]) -> Result<Definitions, String> {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in files {
            fs::write(directory.path().join(name), text).unwrap();
        }
        let shown = directory.path().display().to_string();
        read(directory.path()).map_err(|error| error.to_string().replace(&shown, "DIR"))
    }

    #[test]
    fn files_in_both_languages_define_services_and_checks() {
        let found = read_files(&[
            (
                "a.json",
                r#"{"service":{"id":"web1","name":"web","check":{"args":["curl"],"interval":"10s"}}}"#,
            ),
            (
                "b.json",
                r#"{"services":[{"name":"red0","token":"t","checks":[{"ttl":"10s"}]},{"name":"red1"}]}"#,
            ),
            ("c.hcl", "service {\n name = \"api\"\n check { ttl = \"1s\" }\n check { ttl = \"2s\" }\n}"),
            ("d.hcl", "check { id = \"mem\" service_id = \"api\" ttl = \"5s\" }\ndatacenter = \"east\""),
            ("notes.txt", "not a definition"),
        ])
        .unwrap();
        let shown: Vec<_> =
            found.iter().map(|(key, it)| (key.clone(), it.body.clone(), it.token.clone())).collect();
        let service = |id: &str| DefinitionKey::Service(id.to_owned());
        let expected = [
            (service("api"), json!({"name": "api", "Checks": [{"ttl": "1s"}, {"ttl": "2s"}]}), None),
            (service("red0"), json!({"name": "red0", "Checks": [{"ttl": "10s"}]}), Some("t".to_owned())),
            (service("red1"), json!({"name": "red1"}), None),
            (service("web1"), json!({"id": "web1", "name": "web", "Checks": []}), None),
            (
                DefinitionKey::Check("mem".to_owned()),
                json!({"id": "mem", "service_id": "api", "ttl": "5s"}),
                None,
            ),
        ];
        assert_eq!(shown, expected);
    }

    #[test]
    fn a_repeated_key_defines_each_service_and_labelled_settings_are_ignored() {
        let text = r#"
            service = { name = "a" }
            service = { name = "b" }
            services = [{ name = "c" }]
            services = [{ name = "d" }]
            audit { sink "file" { mode = 0644 } }
        "#;
        let found: Vec<_> = read_files(&[("a.hcl", text)]).unwrap().into_keys().collect();
        assert_eq!(found, ["a", "b", "c", "d"].map(|id| DefinitionKey::Service(id.to_owned())));
    }

    #[test]
    fn no_error_quotes_a_token_whichever_character_is_missing_or_wrong() {
        let hcl = "service {\n name = \"a\"\n token = \"4f1c9\"\n notes = <<E\n4f1c9\nE\n}";
        let json = r#"{"service": {"name": "a", "token": "4f1c9"}}"#;
        let mut errors = 0;
        for (text, is_json) in [(hcl, false), (json, true)] {
            for (at, wrong) in (0..text.len())
                .flat_map(|at| ["", "\\", "\"", "{", "\n", "<<", "${"].map(|wrong| (at, wrong)))
            {
                let broken = format!("{}{wrong}{}", &text[..at], &text[at + 1..]);
                let found = parse(&broken, is_json).and_then(|content| definitions(Path::new("a"), content));
                if let Err(error) = found {
                    assert!(!error.contains("4f1") && !error.contains("1c9"), "{broken}: {error}");
                    errors += 1;
                }
            }
        }
        assert!(errors > 100, "{errors}");
    }

    #[test]
    fn errors_name_the_file() {
        let cases: [(&[(&str, &str)], &str); 5] = [
            (&[("a.json", "{")], "DIR/a.json: EOF while parsing an object at line 1 column 1"),
            (&[("a.json", "[]")], "DIR/a.json: the file isn't a JSON object"),
            (&[("a.hcl", "service { port = 1 }")], "DIR/a.hcl: an entry of service has no name"),
            (&[("a.hcl", "\nservice = 1")], "DIR/a.hcl: service isn't an object or a list of objects"),
            (
                &[("a.hcl", "service { name = \"a\" }"), ("b.hcl", "service { name = \"a\" }")],
                "DIR/b.hcl: definition 1 has the ID of one in DIR/a.hcl",
            ),
        ];
        for (files, expected) in cases {
            assert_eq!(read_files(files).unwrap_err(), expected);
        }
        assert!(read(Path::new("/does/not/exist")).is_err());
    }
}
