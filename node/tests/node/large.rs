//! Large inputs and outputs: lists that pass in pieces, and files at their limits.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]
#![expect(clippy::disallowed_methods, reason = "a test lives in the real world")]

use std::{fmt::Write as _, fs};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use spine_cli::limits;
use spine_core::limits::VALUE_BYTES_MAX;

use crate::{
    apply::{Site, TOKEN},
    support::user::{SPINE, User},
};

/// Keys of the largest size that fill more than the held part of a list, and some further pages.
const KEYS: usize = limits::HELD_BYTES_MAX / VALUE_BYTES_MAX + 6;

/// Imports them from a pipe, with a last key that is longer than the others. Returns the export.
fn fill(site: &Site) -> String {
    let value = BASE64_STANDARD.encode("v".repeat(VALUE_BYTES_MAX));
    let keys = (0..KEYS).map(|number| format!("k/{number:02}")).chain(["k/the-longest".to_owned()]);
    let entry =
        |key| format!("\t{{\n\t\t\"key\": \"{key}\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"{value}\"\n\t}}");
    let export = format!("[\n{}\n]\n", keys.map(entry).collect::<Vec<_>>().join(",\n"));
    assert_eq!(
        site.run("kv import", TOKEN, export.as_bytes(), |_| {}),
        format!("{} keys imported\n", KEYS + 1)
    );
    export
}

/// Runs commands once, in the midst of another one, whose thread has a runtime already.
fn change(site: &Site, lines: &mut Vec<String>) {
    std::thread::scope(|scope| {
        scope.spawn(|| lines.drain(..).for_each(|line| drop(site.spine(&line))));
    });
}

#[test]
fn a_long_list_is_printed_like_a_short_one() {
    let site = Site::start();
    let export = fill(&site);
    site.spine("kv put l outside");
    // Neither shows in an export that has begun.
    let mut changes = vec!["kv delete k/the-longest".to_owned(), "kv put k/new 1".to_owned()];
    let exported = site.run("kv export k/", TOKEN, b"", |_| change(&site, &mut changes));
    assert!(exported == export, "the export differs from the imported one");
    site.spine("kv put k/the-longest 1");

    let listed: Value = serde_json::from_str(&site.spine("kv list k/ -o json")).unwrap();
    assert_eq!(listed.as_array().unwrap().len(), KEYS + 2);
    let table = site.spine("kv list k/");
    assert_eq!(table.lines().count(), KEYS + 3);
    assert!(table.lines().all(|line| !line[15..].starts_with(' ') && &line[13..15] == "  "));
}

#[test]
fn an_export_whose_revision_is_compacted_fails_and_is_not_imported() {
    let site = Site::start();
    fill(&site);
    let written: Value = serde_json::from_str(&site.spine("kv put a 1 -o json")).unwrap();
    let mut changes =
        vec!["kv put a 2".to_owned(), format!("kv compact {}", written["revision"].as_u64().unwrap() + 1)];
    let said = site.run("kv export", TOKEN, b"", |_| change(&site, &mut changes));
    let (part, errors) = said.split_once("warning: the output is incomplete\n").unwrap();
    assert!(errors.contains("can't be read to the end at one revision"), "{errors}");
    assert!(site.run("kv import", TOKEN, part.as_bytes(), |_| {}).contains("is no export of keys"));
}

#[test]
fn an_import_writes_nothing_if_a_later_key_is_too_large() {
    let site = Site::start();
    let endless = "A".repeat(usize::try_from(2 * limits::IMPORTED_KEY_BYTES_MAX).unwrap());
    for (last, error) in [
        (
            json!({"key": "b", "value": BASE64_STANDARD.encode(vec![0; VALUE_BYTES_MAX + 1])}),
            "b can't be imported",
        ),
        (json!({"key": "b".repeat(5_000)}), "b can't be imported"),
        (json!({"key": "b", "value": endless}), "one of its entries is larger than the limit of 4 MiB"),
    ] {
        let export = json!([{"key": "a"}, last]).to_string();
        site.write("keys.json", &export);
        for line in ["kv import", "kv import ./keys.json"] {
            let said = site.run(line, TOKEN, export.as_bytes(), |_| {});
            assert!(said.contains(error), "{said}");
            assert_eq!(site.spine("kv export"), "[]\n");
        }
    }
}

#[test]
fn an_import_in_utf_16_may_have_a_character_across_two_pieces() {
    let site = Site::start();
    let key = "😀".repeat(1_000);
    for indent in [3_000, 3_001] {
        let export = format!("\u{feff}{:indent$}{}", "", json!([{ "key": key }]));
        let bytes: Vec<_> = export.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(site.run("kv import", TOKEN, &bytes, |_| {}), "1 key imported\n");
        assert_eq!(site.spine(&format!("kv get {key}")), "");
    }
}

#[test]
fn apply_prints_the_first_errors() {
    let site = Site::start();
    site.write("dump.json", Value::from(vec![json!({"id": 1}); 1_000]).to_string());
    let said = site.spine("apply -f ./dump.json");
    assert_eq!(said.matches("`Kind` is missing").count(), limits::PRINTED_ERRORS_MAX);
    assert!(said.contains("1000 errors, of which the first 20 are shown"), "{said}");
}

#[test]
fn a_difference_that_takes_too_long_to_find_is_still_complete() {
    let site = Site::start();
    site.write("key.hcl", r#"key "a" { value_file = "value" }"#);
    let lines = |word| (0..10_000).fold(String::new(), |text, number| text + &format!("{word} {number}\n"));
    site.write("value", lines("old"));
    site.spine("apply -f ./key.hcl");
    site.write("value", lines("new"));
    let began = std::time::Instant::now();
    let said = site.spine("apply -f ./key.hcl --diff");
    // Without the limit, a debug build takes longer than this on an idle machine.
    assert!(began.elapsed() < 50 * limits::DIFF_TIME_MAX);
    assert_eq!([said.matches("-   old").count(), said.matches("+   new").count()], [10_000; 2]);
}

/// Writes a file that defines a service, filled up to a size.
fn define(user: &User, name: &str, bytes: u64) {
    let mut text = json!({"service": {"name": name}}).to_string();
    text.push_str(&" ".repeat(usize::try_from(bytes).unwrap().saturating_sub(text.len())));
    fs::create_dir_all(user.file("conf")).unwrap();
    fs::write(user.file(&format!("conf/{name}.json")), text).unwrap();
}

/// Output and errors of `spine validate`.
fn validate(user: &User) -> [String; 2] {
    let output = user.command(SPINE).args(["validate", "conf"]).output().unwrap();
    [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
}

#[test]
fn the_largest_definition_files_are_refused_by_name() {
    let user = User::new();
    define(&user, "a", spine_server::limits::DEFINITION_FILE_BYTES_MAX + 1);
    define(&user, "b", spine_server::limits::DEFINITION_FILE_BYTES_MAX);
    define(&user, "c", spine_server::limits::DEFINITIONS_BYTES_MAX / 2 - 1);
    define(&user, "web", 0);
    let [defined, errors] = validate(&user);
    assert_eq!(defined, "service c (conf/c.json)\nservice web (conf/web.json)\n");
    assert!(errors.contains("conf/a.json: it is larger than the limit of 8 MiB"), "{errors}");
    assert!(errors.contains("conf/b.json: with it, the definition files are larger than"), "{errors}");
}

#[test]
fn a_stray_dump_does_not_stop_a_server() {
    let user = User::new();
    define(&user, "dump", 20 << 20);
    define(&user, "web", 0);
    let host = spine_fixtures::cluster::own_host();
    let ports = [("http", 8500), ("grpc", 8502), ("etcd", 2379), ("peer", 8300)];
    let ports = ports.map(|(name, port)| format!("--{name}-addr {host}:{port}")).join(" ");
    let _server =
        user.start(host, &format!("serve --data-dir data --governance open --config-dir conf {ports}"));
    let log = fs::read_to_string(user.file("server.log")).unwrap();
    assert!(log.contains("conf/dump.json: it is larger than the limit"), "{log}");
    let is_listed = || user.run(&format!("service list --addr {host}:8502")).out.contains("web");
    assert!(spine_testbed::wait::until_true(crate::support::user::PATIENCE, is_listed));
}

#[test]
fn messages_about_a_definition_file_stay_short() {
    let user = User::new();
    define(&user, "web", 0);
    let mut settings = String::new();
    for number in 0..spine_server::limits::IGNORED_SETTINGS_MAX + 3 {
        // A name with several digits in a row would be hidden, like a token.
        writeln!(settings, "setting_{}_{}_{} = 1", number / 100, number / 10 % 10, number % 10).unwrap();
    }
    fs::write(user.file("conf/settings.hcl"), settings).unwrap();
    let wrong = "name = 1\n".repeat(spine_server::limits::DEFINITION_ERRORS_MAX + 2);
    fs::write(user.file("conf/wrong.hcl"), wrong).unwrap();
    let [_, errors] = validate(&user);
    assert!(errors.contains(", and 3 more\n") && errors.contains("; and 2 more\n"), "{errors}");
}
