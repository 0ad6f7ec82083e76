//! The commands of `docs/cluster.md`, on the machines of their prompts.
//!
//! The test copies invitations and the token from one output into the next command, as a reader does.

use std::{
    collections::BTreeMap,
    fs,
    io::Read,
    net::TcpListener,
    time::{Duration, Instant},
};

use spine_tests::{
    console::{Step, is_as_shown, steps},
    namespace, wait,
};

use crate::site::{HOST, LAPTOP, SERVERS, Site, WITHIN, address, invitation_in};

/// Time for the whole page.
const PAGE_TIME_MAX: Duration = Duration::from_mins(1);
/// Beginnings of commands that keep running.
const RUNNING: [&str; 3] = ["spine init", "spine join", "spine agent"];
/// Beginnings of commands that only read. They are repeated until their output is right.
const READS: [&str; 3] = ["spine members", "spine service list", "dig "];

#[test]
fn the_page_takes_under_a_minute_and_no_plain_text_passes() {
    namespace::sealed("page::the_page_takes_under_a_minute_and_no_plain_text_passes", || {
        let mut site = Site::new();
        let began = Instant::now();
        let mut copied = BTreeMap::<String, String>::new();
        for step in steps(&fs::read_to_string("../docs/cluster.md").unwrap()) {
            let paste = |command: String, (word, text): (&String, &String)| command.replace(word, text);
            let step = Step { command: copied.iter().fold(step.command, paste), ..step };
            let printed = run(&mut site, &step);
            let servers = printed.lines().filter_map(|line| invitation_in(line, "server"));
            copied.extend(["N2-INVITATION", "N3-INVITATION"].map(str::to_owned).into_iter().zip(servers));
            for role in ["host", "operator"] {
                let word = format!("{}-INVITATION", role.to_uppercase());
                copied.extend(invitation_in(&printed, role).map(|line| (word, line)));
            }
            if step.command == "cat checkout.token" {
                copied.insert("TOKEN".to_owned(), printed.trim().to_owned());
            }
        }
        let took = began.elapsed();
        let bytes = site.capture().bytes();
        eprintln!("the page took {:.1} s, and {bytes} bytes passed between the machines", took.as_secs_f64());
        assert!(took < PAGE_TIME_MAX);
        assert_eq!(copied.len(), 5, "the page uses four invitations and a token");

        site.assert_no_plain_text();
        for text in copied.values().map(String::as_str).chain(["checkout", "greeting"]) {
            assert!(!site.capture().contains(text), "{text}");
        }
        // The table of ports.
        assert_eq!(site.capture().ports_used_by(address(HOST)), [8501, 8502].into());
        assert_eq!(site.capture().ports_used_by(address(LAPTOP)), [8502].into());
        for server in SERVERS {
            site.ends_with(7, LAPTOP, &format!("curl {}:8500/livez", address(server)));
        }
        the_capture_sees_plain_text(&mut site);
    });
}

/// Runs a step, checks its output against the page, and returns it.
fn run(site: &mut Site, Step { prompt: machine, command, shown, .. }: &Step) -> String {
    let is_right = |printed: &[String]| shown.is_empty() || is_as_shown(printed, shown);
    if RUNNING.iter().any(|beginning| command.starts_with(beginning)) {
        // On a terminal, because only that gets the invitations of `spine init`. The page doesn't show the log.
        site.start(machine, &format!("script -qfec '{command} 2>> ~/log' /dev/null"));
        wait::until_true(&format!("{command} is ready"), WITHIN, || {
            let log = site.log(machine);
            let lines = log.lines().skip_while(|line| !line.starts_with("spine ")).map(str::to_owned);
            log.contains("· ready")
                && is_right(&lines.collect::<Vec<_>>())
                && (command != "spine init" || log.matches("spine1-server-").count() == 2)
        });
        return site.log(machine);
    }
    let is_read = READS.iter().any(|beginning| command.starts_with(beginning));
    let mut printed = Vec::new();
    let is_done = spine_testbed::wait::until_true(if is_read { WITHIN } else { Duration::ZERO }, || {
        let code;
        (printed, code) = site.run(machine, command);
        code == 0 && is_right(&printed)
    });
    assert!(is_done, "{machine}: {command} prints {printed:#?}, and the page shows {shown:#?}");
    printed.join("\n")
}

fn the_capture_sees_plain_text(site: &mut Site) {
    let listener = TcpListener::bind((address(HOST), 8080)).unwrap();
    site.must(LAPTOP, "echo checkout > /dev/tcp/10.0.0.7/8080; echo question > /dev/udp/10.0.0.7/8600");
    listener.accept().unwrap().0.read_to_end(&mut Vec::new()).unwrap();
    wait::until_true("the capture has the connection and the datagram", WITHIN, || {
        let plain = site.capture().plain_text().join("\n");
        plain.contains("to 10.0.0.7:8080: checkout") && plain.contains("10.0.0.9 to 10.0.0.7: protocol 17")
    });
    assert!(site.capture().contains("checkout"));
}
