//! Writes in the old registry to keys that Spine owns.

use std::{collections::BTreeSet, fs, path::Path};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use spine_testbed::process::Process;
use spine_tests::{
    http,
    mirror::{Operator, PATIENCE},
    wait,
};

use super::{await_key, etcd_command, server, two_registries};

/// Values in the file of late writes with this number.
fn saved(place: &Path, number: u32) -> BTreeSet<String> {
    let text = fs::read_to_string(place.join(format!("spine-mirror-late-writes-{number}.jsonl"))).unwrap();
    let rows = text.lines().flat_map(|line| serde_json::from_str::<Vec<Value>>(line).unwrap());
    let value = |row: Value| BASE64_STANDARD.decode(row["value"].as_str().unwrap()).unwrap();
    rows.map(|row| String::from_utf8(value(row)).unwrap()).collect()
}

#[test]
fn a_late_write_is_saved_before_it_is_undone() {
    let place = tempfile::tempdir().unwrap();
    let (old, _new, operator) = two_registries(place.path());
    assert!(old.put("app/a", "owned"));
    let mut mirror = operator.start_mirror(&place.path().join("mirror"), "");
    operator.awaits("mirror status", "up to date");
    operator.sees("mirror cutover app/", 0, "Spine owns");
    for value in ["first", "second"] {
        assert!(old.put("app/a", value));
        await_key(&old, "app/a", Some("owned"));
    }
    operator.awaits("mirror status", "spine-mirror-late-writes-1.jsonl");
    assert_eq!(saved(place.path(), 1), ["first", "second"].map(String::from).into());

    mirror.stop(PATIENCE).unwrap();
    assert!(old.put("app/a", "unseen"));
    let _mirror = operator.start_mirror(&place.path().join("mirror"), "");
    await_key(&old, "app/a", Some("owned"));
    assert_eq!(saved(place.path(), 2), ["unseen".to_owned()].into());
}

/// Each put returns the value that it replaces. If that is Spine's, the mirror has undone the put before it.
#[test]
fn no_value_of_a_busy_writer_is_undone_unsaved() {
    let place = tempfile::tempdir().unwrap();
    let (mut command, url) = etcd_command(place.path());
    let mut etcd = Process::new("etcd", place.path().join("etcd.log"));
    etcd.start(&mut command).unwrap();
    etcd.await_ready(PATIENCE, || http::is_ok(&format!("{url}/health"))).unwrap();
    let encode = |text: &str| BASE64_STANDARD.encode(text);
    let swap = |value: &str| {
        let body = json!({"key": encode("a"), "value": encode(value), "prev_kv": true});
        let answer: Value =
            http::post(&format!("{url}/v3/kv/put"), &body.to_string()).unwrap().json().unwrap();
        answer["prev_kv"]["value"] == encode("owned")
    };
    swap("owned");
    let new = server(place.path(), "new");
    let operator = Operator { spine: new.grpc, old: format!("etcd {url}") };
    let _mirror = operator.start_mirror(&place.path().join("mirror"), "");
    operator.awaits("mirror status", "up to date");
    operator.sees("mirror cutover a", 0, "Spine owns");

    swap("0");
    let mut undone: BTreeSet<_> =
        (0..300).filter(|number| swap(&(number + 1).to_string())).map(|number| number.to_string()).collect();
    undone.insert("300".into());
    let is_equal = || operator.run("mirror compare OLD").0 == 0;
    wait::until_true("the last one is undone", PATIENCE, is_equal);
    assert_eq!(&undone - &saved(place.path(), 1), BTreeSet::new());
}
