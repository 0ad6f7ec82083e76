//! The mirror after Spine was restored from a backup that was saved during the migration.

use std::{fs, path::Path};

use serde_json::json;
use spine_tests::{
    mirror::{Operator, PATIENCE, put},
    server::{REFUSED, Server},
    wait,
};

use super::{await_key, await_ports, two_registries};

const HELD: &str = "the old registry may have newer keys under \"app/\"";

/// Saves a backup in which Spine owns `app/`.
fn cut_over_and_save(place: &Path, operator: &Operator) {
    operator.awaits("mirror status", "up to date");
    operator.sees("mirror cutover app/", 0, "Spine owns");
    operator.sees(&format!("snapshot save {}/backup", place.display()), 0, "");
}

fn restore(place: &Path, operator: &Operator, server: &mut Server) {
    server.stop();
    operator.sees(&format!("snapshot restore {0}/backup --data-dir {0}/restored", place.display()), 0, "");
    server.set_data_dir(&place.join("restored"));
    server.start(&["serve"]);
    server.await_ready();
}

#[test]
fn a_prefix_that_was_given_back_after_the_backup_keeps_its_writes() {
    let place = tempfile::tempdir().unwrap();
    let (old, mut new, operator) = two_registries(place.path());
    assert!(old.put("app/a", "1"));
    let _mirror = operator.start_mirror(&place.path().join("mirror"), "");
    cut_over_and_save(place.path(), &operator);
    operator.sees("mirror cutover app/ --to old", 0, "the old registry owns");
    assert!(old.put("app/a", "2") && old.put("app/b", "2"));
    await_key(&new, "app/b", Some("2"));

    restore(place.path(), &operator, &mut new);
    await_key(&new, "app/a", Some("1"));
    assert!(old.put("other", "1"));
    await_key(&new, "other", Some("1"));
    operator.sees("mirror cutover app/ --to old", REFUSED, "restored");
    operator.held_plan(HELD);
    assert_eq!([old.get("app/a"), old.get("app/b")], [Some("2".into()), Some("2".into())]);

    operator.sees("mirror cutover app/ --to old --force", 0, "the old registry owns");
    await_key(&new, "app/a", Some("2"));
    await_key(&new, "app/b", Some("2"));
    let export = fs::read(place.path().join("spine-mirror-from-spine-export-1.json")).unwrap();
    assert_eq!(
        serde_json::from_slice::<serde_json::Value>(&export).unwrap()[0],
        json!({"key": "app/a", "flags": 0, "value": "MQ=="})
    );
    operator.sees("mirror cutover app/", 0, "Spine owns");
}

#[test]
fn newer_copies_are_overwritten_only_after_a_confirmation_and_an_export() {
    let place = tempfile::tempdir().unwrap();
    let (old, mut new, operator) = two_registries(place.path());
    let start = |options| operator.start_mirror(&place.path().join("mirror"), options);
    assert!(old.put("app/a", "1"));
    let mut mirror = start("--prefix app/");
    cut_over_and_save(place.path(), &operator);
    assert!(new.put("app/a", "2"));
    await_key(&old, "app/a", Some("2"));
    assert!(mirror.stop(PATIENCE).unwrap().unwrap().success());

    restore(place.path(), &operator, &mut new);
    for command in ["mirror status", "doctor", "mirror end"] {
        operator.awaits(command, "no mirror has caught up since Spine was restored");
    }
    operator.sees("mirror status", 0, "Prefixes and cutovers since the backup are forgotten");
    operator.sees("mirror end OLD", REFUSED, "no mirror has caught up since Spine was restored");
    // A shorter prefix has no memory of its own yet.
    let mut mirror = start("--prefix ap");
    let plan = operator.held_plan(HELD);
    assert!(mirror.stop(PATIENCE).unwrap().unwrap().success());
    operator.sees("mirror end", REFUSED, &plan);
    assert!(old.put("apple", "1"));
    let mut mirror = start("");
    await_key(&new, "apple", Some("1"));
    assert_eq!(old.get("app/a").unwrap(), "2");

    operator.sees(&format!("mirror confirm {plan}"), 0, HELD);
    await_key(&old, "app/a", Some("1"));
    let export = fs::read(place.path().join("spine-mirror-ap-export-1.json")).unwrap();
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&export).unwrap()[0]["value"], "Mg==");

    // The old registry owns "ap" already, so only the prefix within it changes its owner.
    operator.sees("mirror cutover ap --to old", 0, "change their owner too: 1, the first is \"app/\"");
    wait::until_true("the mirror reports no problem", PATIENCE, || {
        let (_, status) = operator.run("mirror status");
        status.contains("up to date") && !status.contains("problem") && !status.contains("restore")
    });
    assert!(mirror.stop(PATIENCE).unwrap().unwrap().success());
    operator.sees("mirror end", 0, "Spine owns all keys");
}

#[test]
fn copies_of_instances_that_were_held_after_the_backup_can_still_be_confirmed() {
    let place = tempfile::tempdir().unwrap();
    let (old, mut new, operator) = two_registries(place.path());
    for service in ["web", "db"] {
        let body = json!({"Node": "host", "Address": "10.0.0.1", "Service": {"Service": service, "Port": 1}});
        put(old.http, "/v1/catalog/register", &body.to_string());
    }
    let _mirror = operator.start_mirror(&place.path().join("mirror"), "--no-keys");
    operator.awaits("mirror status", "up to date");
    operator.sees(&format!("snapshot save {}/backup", place.path().display()), 0, "");
    put(old.http, "/v1/catalog/deregister", r#"{"Node": "host"}"#);
    let plan = operator.held_plan("deletion of 2 copies of instances in Spine");

    // The mirror keeps its lock, unless this takes longer than its lease lasts.
    restore(place.path(), &operator, &mut new);
    operator.awaits("mirror status", &plan);
    operator.sees(&format!("mirror confirm {plan}"), 0, "");
    await_ports(&new, "web", &[]);
}

#[test]
fn a_prefix_that_the_backup_lacks_is_reported_and_not_overwritten_again() {
    let place = tempfile::tempdir().unwrap();
    let (old, mut new, operator) = two_registries(place.path());
    let start = |options| operator.start_mirror(&place.path().join("mirror"), options);
    assert!(old.put("cfg/a", "old") && new.put("cfg/a", "spine"));
    let mut mirror = start("--prefix app/");
    operator.awaits("mirror status", "up to date");
    assert!(mirror.stop(PATIENCE).unwrap().unwrap().success());
    operator.sees(&format!("snapshot save {}/backup", place.path().display()), 0, "");
    let mut mirror = start("--prefix app/ --prefix cfg/ --overwrite");
    await_key(&new, "cfg/a", Some("old"));

    restore(place.path(), &operator, &mut new);
    operator.awaits("mirror status", "no longer mirrored: \"cfg/\"");
    assert_eq!(new.get("cfg/a").unwrap(), "spine");
    assert!(mirror.stop(PATIENCE).unwrap().unwrap().success());
    operator.sees("mirror end OLD", REFUSED, "no longer mirrored");
}
