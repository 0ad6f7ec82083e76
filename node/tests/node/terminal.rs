//! Tables of the program on a terminal and in a pipe.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::process::Stdio;

use crate::support::user::{SPINE, Server, TOKEN, User};

const ID: &str = "checkout-4a1f6c0e-77d2-4b1a-9c3e";
const REASON: &str = "Get http://10.77.0.12:8080/health: the connection was refused three times in a row";

/// User whose current context is a server with a failing instance.
fn with_failing_instance() -> (User, Server) {
    let user = User::new();
    let server = user.serves();
    user.succeeds(&format!("context add test --addr {} --token {TOKEN}", server.host));
    let tags = "--tag critical --tag europe-west";
    user.succeeds(&format!("service register checkout --id {ID} --address 10.77.0.12 --ttl 1h {tags}"));
    let report = ["service", "heartbeat", ID, "--status=critical", "--timeout=30s", "--note", REASON];
    assert!(user.command(SPINE).args(report).output().unwrap().status.success());
    (user, server)
}

/// Output of a command on a terminal of this width. `variables` are assignments for a shell.
fn on_terminal(user: &User, columns: usize, variables: &str, line: &str) -> String {
    let line = format!("stty cols {columns}; {variables} {SPINE} {line} --timeout=30s");
    let mut script = user.command("script");
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]).stdin(Stdio::null());
    let output = script.env("SHELL", "/bin/sh").env("TERM", "xterm").output().expect("util-linux has script");
    let seen = String::from_utf8(output.stdout).unwrap().replace('\r', "");
    assert!(output.status.code().is_some_and(|code| code <= 1), "{seen}");
    seen
}

#[test]
fn a_narrow_terminal_loses_columns_and_no_part_of_an_id_an_address_a_time_or_a_reason() {
    let (user, server) = with_failing_instance();
    let shown = |columns, line| {
        let seen = on_terminal(&user, columns, "NO_COLOR=1", line);
        assert!(seen.lines().all(|line| line.chars().count() <= columns) && !seen.contains('…'), "{seen}");
        seen
    };
    for (columns, is_beside_its_row) in [(80, false), (100, true)] {
        let seen = shown(columns, "service list checkout");
        let row = seen.lines().find(|line| line.contains(ID)).unwrap();
        assert_eq!(row.contains("Get"), is_beside_its_row, "{seen}");
        let seen = seen.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!([ID, "10.77.0.12", REASON].iter().all(|whole| seen.contains(whole)), "{seen}");
        assert!(!seen.contains("europe-west") && seen.contains("no room for TAGS"), "{seen}");
    }
    let seen = shown(200, "service list checkout");
    assert!(seen.contains("europe-west") && !seen.contains("no room"), "{seen}");
    assert!(shown(80, "members").contains(&format!("{}:8502", server.host)));
    let audit = user.succeeds("audit --service checkout").out;
    let time = audit.lines().nth(1).unwrap().split_whitespace().nth(1).unwrap();
    assert!(shown(80, "audit --service checkout").contains(time));
}

#[test]
fn a_person_is_asked_before_all_keys_are_deleted() {
    let (user, _server) = with_failing_instance();
    user.succeeds("kv put a 1");
    for (answer, result) in [("n\n", "nothing was changed"), ("y\n", "1 deleted")] {
        std::fs::write(user.file("answer"), answer).unwrap();
        let line = format!(
            "script --quiet --command \"{SPINE} kv delete '' --prefix --timeout=30s\" /dev/null <answer"
        );
        let output = user.command("/bin/sh").env("SHELL", "/bin/sh").args(["-c", &line]).output().unwrap();
        let seen = String::from_utf8(output.stdout).unwrap();
        assert!(seen.contains("This deletes every key") && seen.contains(result), "{seen}");
    }
}

#[test]
fn a_pipe_gets_everything_and_a_terminal_the_beginning_of_a_value() {
    let (user, _server) = with_failing_instance();
    let listed = user.succeeds("service list checkout");
    assert!(listed.out.contains(REASON) && listed.out.contains("europe-west") && listed.err.is_empty());

    let value = "x".repeat(70_000);
    user.succeeds(&format!("kv put app/long {value}"));
    user.succeeds("kv put app/short 1");
    let listed = user.succeeds("kv list app/").out;
    assert!(listed.contains(&value) && listed.len() < value.len() + 500, "other rows aren't padded to it");
    let seen = on_terminal(&user, 80, "", "kv list app/");
    assert!(seen.contains("xxx…") && seen.lines().all(|line| line.chars().count() <= 80), "{seen}");
}

#[test]
fn overview_and_history_show_a_harmless_beginning_of_an_output() {
    let (user, _server) = with_failing_instance();
    let note = format!("a\u{202e}b\u{9b}c\x1b[2J{}", "x".repeat(4_000));
    user.succeeds(&format!("service heartbeat {ID} --status=warning --note {note}"));
    for line in ["overview", "service history checkout"] {
        let seen = user.succeeds(line).out;
        assert!(seen.contains("a·b·c·[2Jxxx") && !seen.contains(&"x".repeat(300)), "{seen}");
        assert!(!seen.contains(['\u{202e}', '\u{9b}', '\x1b']), "{seen:?}");
    }
}

#[test]
fn no_form_of_output_has_a_control_character_or_a_direction_mark_but_a_value_in_a_pipe() {
    const TEXT: &str = "a\u{202e}b\u{9b}c\u{7f}";
    let (user, _server) = with_failing_instance();
    user.succeeds(&format!("service heartbeat {ID} --status=warning --note {TEXT}"));
    user.succeeds(&format!("kv put {TEXT} {TEXT}"));
    let entry = format!(r#"{{"Kind": "service-defaults", "Name": "web", "Meta": {{"{TEXT}": "{TEXT}"}}}}"#);
    std::fs::write(user.file("entry.json"), entry).unwrap();
    user.succeeds("config write entry.json");
    let check = |line: &str, seen: &str| {
        assert!(seen.contains("a\\u202eb") || seen.contains("a·b"), "{line}: {seen:?}");
        assert!(!seen.contains(['\u{202e}', '\u{9b}', '\u{7f}']), "{line}: {seen:?}");
    };
    for command in ["config read service-defaults web", "overview", "kv list a", "service list checkout"] {
        for format in ["table", "json", "yaml"] {
            let line = format!("{command} -o {format}");
            check(&line, &user.succeeds(&line).out);
        }
    }
    for line in ["kv export", "watch --prefix a --from 1 --count 1", &format!("kv get {TEXT} -o json")] {
        check(line, &user.succeeds(line).out);
    }
    check("an error", &user.run(&format!("config write {TEXT}")).err);
    let get = format!("kv get {TEXT}");
    check(&get, &on_terminal(&user, 80, "", &get));
    assert_eq!(user.succeeds(&get).out, TEXT);
}

#[test]
fn states_have_colours_on_a_terminal_unless_they_are_turned_off() {
    let (user, _server) = with_failing_instance();
    let seen = on_terminal(&user, 200, "", "service list checkout");
    assert_eq!(seen.matches("\x1b[31mcritical\x1b[0m").count(), 1, "the state, and not the tag: {seen:?}");
    assert!(on_terminal(&user, 80, "NO_COLOR=", "doctor").contains("\x1b[32mok\x1b[0m"));
    for line in ["service list checkout", "doctor"] {
        for variables in ["NO_COLOR=1", "TERM=dumb"] {
            assert!(!on_terminal(&user, 200, variables, line).contains('\x1b'), "{variables} {line}");
        }
        assert!(!user.run(&format!("{line} --timeout 30s")).out.contains('\x1b'));
    }
}

#[test]
fn a_history_tells_a_misspelt_name_and_names_a_maintenance() {
    let (user, _server) = with_failing_instance();
    let misspelt =
        user.command(SPINE).args(["service", "history", "chekout", "--timeout=30s"]).output().unwrap();
    assert_eq!(misspelt.status.code(), Some(3), "{misspelt:?}");
    user.succeeds(&format!("maint write {ID} --reason disk"));
    let history = user.succeeds("service history checkout").out;
    assert!(history.contains("into maintenance: disk"), "{history}");
}
