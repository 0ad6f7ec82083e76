//! `spine validate`: its output and its exit codes.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{fs, process::Command};

/// Runs the command among these files. Returns its exit code, its errors and its output.
fn validate(files: &[(&str, &str)], line: &str) -> String {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("conf")).unwrap();
    for (name, text) in files {
        fs::write(root.path().join(name), text).unwrap();
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_spine"));
    command.env("XDG_STATE_HOME", root.path());
    let output = command.arg("validate").args(line.split(' ')).current_dir(root.path()).output().unwrap();
    let (errors, out) =
        (String::from_utf8(output.stderr).unwrap(), String::from_utf8(output.stdout).unwrap());
    format!("exit {}\n{errors}{out}", output.status.code().unwrap())
}

#[test]
fn valid_files_show_what_they_define() {
    let files = [
        ("conf/db.hcl", r#"service { name = "db" check { args = ["/bin/true"] interval = "5s" } }"#),
        ("conf/host.json", r#"{"node_name": "edge", "watches": []}"#),
        ("conf/web.yaml", ""),
    ];
    let expected = "exit 0
warning: conf/web.yaml is skipped, because its name doesn't end in .json or .hcl
warning: these settings of the definition files have no effect: watches
service db (conf/db.hcl)
script check service:db (conf/db.hcl)
setting node_name
valid
";
    assert_eq!(validate(&files, "conf conf/db.hcl --enable-local-script-checks"), expected);
    let json = validate(&files, "conf -o json");
    let json: serde_json::Value = serde_json::from_str(json.strip_prefix("exit 0").unwrap()).unwrap();
    assert_eq!(json["defined"][1]["kind"], "check");
}

#[test]
fn a_named_file_may_have_its_extension_in_upper_case() {
    let files = [
        ("a.HCL", r#"service { name = "a" }"#),
        ("b.JSON", r#"{"service": {"name": "b"}}"#),
        ("c.TOML", "name = 'c'"),
    ];
    let said = validate(&files, "a.HCL b.JSON c.TOML");
    assert!(said.starts_with("exit 0\n") && said.contains("agents and servers skip a.HCL"), "{said}");
    assert!(said.contains("server c (c.TOML)\nservice a (a.HCL)\nservice b (b.JSON)\n"), "{said}");
}

#[test]
fn each_wrong_file_is_named() {
    let files = [("a.hcl", "service {\n name = \"a\"\n prot = 80\n}"), ("b.json", "{"), ("c.txt", "")];
    let expected = "exit 1
error: c.txt is no directory, and its name doesn't end in .json, .hcl or .toml
error: a.hcl: line 3: unknown key `prot`; the nearest known key is `port`
error: b.json: EOF while parsing an object at line 1 column 1
error: 3 files are wrong
";
    let said = validate(&files, "a.hcl b.json c.txt");
    assert!(said.starts_with(expected), "{said}");
    assert_eq!(validate(&[], "missing.hcl"), "exit 3\nerror: missing.hcl doesn't exist\n");
}

#[test]
fn the_file_of_a_server_is_validated_with_its_definitions() {
    let files = [
        ("good.toml", "name = \"s1\"\ngovernance = \"open\"\nconfig-dir = \"conf\""),
        ("wrong.toml", "name = \"s1\"\nhttp_addr = \"127.0.0.1:8500\""),
        ("conf/a.hcl", r#"service { name = "a" }"#),
    ];
    let expected = "exit 0
warning: good.toml: `data-dir` isn't set; spine serve then needs --data-dir
server s1 (good.toml)
service a (conf/a.hcl)
valid
";
    assert_eq!(validate(&files, "good.toml"), expected);
    let expected = "exit 1
error: wrong.toml: line 2, column 1: unknown key `http_addr`; the nearest known key is `http-addr`
error: 1 file is wrong
";
    assert_eq!(validate(&files, "wrong.toml"), expected);
}

#[test]
fn a_registration_and_the_rules_of_a_policy_are_no_definitions() {
    let check =
        r#"{"Name": "c", "ServiceID": "db", "Definition": {"TCP": "10.0.0.1:5432", "Interval": "5s"}}"#;
    let body = format!(
        r#"{{"Node": "db", "Address": "10.0.0.1", "Service": {{"Service": "db"}}, "Check": {check}}}"#
    );
    let said = validate(&[("db.json", &body)], "db.json");
    assert!(said.starts_with("exit 0") && said.contains("valid for `spine apply`"), "{said}");
    let rules = [("rules.hcl", r#"key_prefix "" { policy = "read" }"#)];
    assert_eq!(validate(&rules, "rules.hcl"), "exit 0\nvalid as the rules of a policy\n");
}
