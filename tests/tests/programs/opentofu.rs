//! `OpenTofu`, which keeps its state and its locks in Consul's keys.

use serde_json::Value;
use spine_tests::{compat, namespace, wait};

use crate::place::{PATIENCE, Place, failure, get};

#[test]
fn the_state_is_kept_and_locked() {
    let program = compat::conda_program("opentofu", "1.11.5").with_file_name("tofu");
    namespace::sealed("opentofu::the_state_is_kept_and_locked", || {
        let place = Place::new();
        let _server = place.server("--governance open");
        let command = |line: &str| place.command(&program, line);
        let run = |line: &str| compat::output(&mut command(line));
        place.copy("opentofu", "main.tf");
        run("init");
        run("apply -auto-approve");
        assert_eq!(get("kv/tofu/state?raw")["outputs"]["value"]["value"], "first");

        compat::must(&mut place.command("mkfifo", "release"));
        let mut holder = command("apply -auto-approve -var value=second -var");
        let mut holder = place.start(holder.arg("command=touch locked; cat release"));
        wait::until_true("the state is locked", PATIENCE, || place.path("locked").exists());
        let refused = failure(&mut command("plan -no-color"));
        assert!(refused.contains("state lock") && refused.contains("OperationTypeApply"), "{refused}");
        place.write("release", "");
        assert!(holder.await_end(PATIENCE).unwrap().is_some_and(|status| status.success()));
        assert_eq!(run("output -raw value"), "second");

        // It splits a state when the server says, in Consul's words, that the value is too large.
        run("apply -auto-approve -var lines=300");
        assert_eq!(get("kv/tofu/state?raw")["chunks"].as_array().map(Vec::len), Some(2));
        let bulk: Value = serde_json::from_str(&run("output -json bulk")).unwrap();
        assert_eq!(bulk.as_array().map(Vec::len), Some(300));

        run("workspace new blue");
        assert_eq!(run("workspace list").split_whitespace().collect::<Vec<_>>(), ["default", "*", "blue"]);
    });
}
