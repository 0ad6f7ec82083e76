//! Reading of definition files: strict, at a start with wrong files, and after an upgrade from release 0.4.0.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf, time::Duration};

use spine_core::{CheckId, CheckKind, Ttl};
use spine_server::definitions::{ClientSettings, DefinitionFiles, Definitions, FileOptions, Script};

const TOKEN: &str = "4f1c9";

/// File with a key of each kind of block, one on a line.
const FULL_HCL: &str = r#"service {
  name = "web"
  id = "web1"
  token = "4f1c9"
  port = 80
  tags = ["a"]
  enable_tag_override = true
  meta { Any_Key = "4f1c9" }
  weights {
    passing = 2
  }
  tagged_addresses "wan" {
    address = "10.0.0.1"
  }
  connect {
    sidecar_service {
      proxy {
        upstreams {
          destination_name = "db"
          local_bind_port = 5432
        }
      }
    }
  }
  check {
    http = "http://localhost/?4f1c9"
    interval = "10s"
    tls_skip_verify = true
    header { X-Key = ["4f1c9"] }
    deregister_critical_service_after = "1h"
  }
}"#;
const FULL_JSON: &str = r#"{"service": {"name": "web", "id": "web1", "token": "4f1c9", "port": 80,
  "checks": [{"http": "http://localhost/?4f1c9", "interval": "10s", "status": "passing"}]}}"#;

/// Directory of files with a data directory.
struct Host {
    root: tempfile::TempDir,
    options: FileOptions,
}

impl Host {
    fn with(files: &[(&str, &str)]) -> Self {
        let root = tempfile::tempdir().unwrap();
        let options = FileOptions {
            directory: Some(root.path().join("conf")),
            data_dir: root.path().join("data"),
            is_data_dir_used: false,
            scripts: None,
        };
        let host = Self { root, options };
        fs::create_dir(host.path("")).unwrap();
        for (name, text) in files {
            host.write(name, text);
        }
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join("conf").join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn files(&self) -> DefinitionFiles {
        DefinitionFiles::new(self.options.clone())
    }

    fn start(&self) -> Definitions {
        let definitions = self.files().read_at_start().unwrap();
        self.files().accept(&definitions).unwrap();
        definitions
    }

    fn read(&self) -> Result<Definitions, String> {
        let directory = self.path("").display().to_string();
        self.files().read().map_err(|error| error.to_string().replace(&directory, ""))
    }
}

/// Ids of the services, then those of the checks. A `!` marks a check that stays critical.
fn ids(definitions: &Definitions) -> String {
    let services = definitions.services.iter().map(|it| it.offer.service.id.to_string());
    let checks = definitions.checks.iter().map(|it| {
        let check = &it.offer.definition;
        let stays_critical = check.kind == CheckKind::Ttl(Ttl::seconds(1))
            && (check.status, check.deregister_after) == (None, None)
            && !check.notes.is_empty();
        format!("{}{}", check.id, if stays_critical { "!" } else { "" })
    });
    services.chain(checks).collect::<Vec<_>>().join(" ")
}

#[test]
fn files_read_as_in_consul() {
    let cases = [
        ("a.hcl", FULL_HCL, "web1 service:web1"),
        ("a.json", FULL_JSON, "web1 service:web1"),
        ("a.json", "", ""),
        ("a.hcl", "\u{feff}\n", ""),
        ("a.json", r#"{"services": null}"#, ""),
        ("a.json", r#"{"service": {"Name": "a", "check": null, "namespace": "default"}}"#, "a"),
        (
            "a.json",
            r#"{"service": {"name": "a", "checks": [{"args": [], "tcp": "a:1", "interval": "5s"}]}}"#,
            "a service:a",
        ),
        ("a.hcl", "services = [{ name = \"a\" }]\nservices = [{ name = \"b\" }]", "a b"),
        ("a.hcl", "service = { name = \"a\" }\nservice = { name = \"b\" }", "a b"),
        (
            "a.hcl",
            r#"service { name = "a" check { ttl = "2s" } check { ttl = "3s" } }"#,
            "a service:a:1 service:a:2",
        ),
        ("a.hcl", r#"check { id = "mem" service_id = "a" ttl = "5s" } service { name = "a" }"#, "a mem"),
    ];
    for (name, text, expected) in cases {
        let definitions = Host::with(&[(name, text)]).read().unwrap();
        assert_eq!((ids(&definitions).as_str(), &definitions.warnings), (expected, &vec![]), "{text}");
        assert!(definitions.is_complete);
    }
    // A program may register the service, but more often its id is misspelt.
    let apart =
        Host::with(&[("a.hcl", r#"check { id = "mem" service_id = "api" ttl = "5s" }"#)]).read().unwrap();
    assert_eq!(ids(&apart), "mem");
    assert!(apart.warnings[0].contains("`service_id` that no file defines"), "{:?}", apart.warnings);
    let full = Host::with(&[("a.hcl", FULL_HCL)]).read().unwrap();
    assert_eq!(&*full.services[0].offer.service.tagged_addresses["wan"].address, "10.0.0.1");
    assert_eq!(&*full.services[0].offer.service.meta["Any_Key"], TOKEN);
    assert_eq!(full.checks[0].token.as_ref().unwrap().expose(), TOKEN);
}

#[test]
fn errors_name_file_line_and_key() {
    let cases = [
        ("{", "a.json: EOF while parsing an object at line 1 column 1"),
        ("[]", "a.json: the file isn't a JSON object"),
        ("{\n\"Name\": \"web\"}", "a.json: line 2: `name` is outside of a definition"),
        (
            "{\"service\": {\"name\": \"a\",\n\"prot\": 1}}",
            "a.json: line 2: unknown key `prot`; the nearest known key is `port`",
        ),
        ("service { port = 1 }", "a.hcl: line 1: Missing service name"),
        ("\nservice = 1", "a.hcl: line 2: `service` must be a block or a list of blocks"),
        (
            "service { name = \"a\"\nport = \"80\" }",
            "a.hcl: line 2: port: invalid type: string \"...\", expected u16",
        ),
        ("service { name = \"a\" check { tcp = \"a:1\"\ninterval = \"15\" } }", "a.hcl: line 2: interval: "),
        ("service { name = \"a\" partition = \"b\" }", "a.hcl: line 1: `partition` can only be \"default\""),
        (
            "service { name = \"a\" }\nservice { name = \"a\" }",
            "a.hcl: line 2: this service has the ID of an earlier",
        ),
        ("node_name = 1", "a.hcl: line 1: `node_name` must be a text in quotes"),
    ];
    for (text, expected) in cases {
        let error = Host::with(&[(expected.split(':').next().unwrap(), text)]).read().unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
    let twice = Host::with(&[("a.hcl", FULL_HCL), ("b.json", FULL_JSON)]);
    assert_eq!(twice.read().unwrap_err(), "b.json: a service has the ID of one in a.hcl");
}

#[test]
fn keys_without_effect_are_named_with_their_lines() {
    let text = r#"service { name = "a" port = 1
        datacenter = "dc2"
        connect { sidecar_service { token = "4f1c9" } }
        check { tcp = "a:1" interval = "5s"
            tls_skip_verify = false
            method = "4f1c9"
            token = "4f1c9"
    } }"#;
    let read = Host::with(&[("a.hcl", text)]).read().unwrap();
    let warnings: Vec<_> = read.warnings.iter().map(|it| it.split_once("a.hcl: ").unwrap().1).collect();
    let expected = [(3, "connect.sidecar_service.token"), (2, "datacenter"), (7, "token"), (6, "method")];
    assert_eq!(warnings, expected.map(|(line, key)| format!("line {line}: `{key}` has no effect here")));
}

#[test]
fn every_misspelt_key_is_an_error_that_names_the_right_one() {
    let host = Host::with(&[]);
    let mut tried = 0;
    for (number, line) in (1..).zip(FULL_HCL.lines()) {
        let key = line.split_whitespace().next().unwrap();
        for at in (0..key.len()).filter(|at| key != "}" && key.as_bytes()[*at] != b'_') {
            let wrong = format!("{}{}", &key[..=at], &key[at..]);
            let mut lines: Vec<_> = FULL_HCL.lines().map(str::to_owned).collect();
            lines[number - 1] = line.replacen(key, &wrong, 1);
            host.write("a.hcl", &lines.join("\n"));
            let error = host.read().unwrap_err();
            let expected = format!("line {number}: unknown key `{wrong}`; the nearest known key is `{key}`");
            assert!(error.contains(&expected), "{error}");
            // No misspelling leaves a service without a check.
            let read = host.files().read_at_start().unwrap();
            assert!(read.services.is_empty() || !read.checks.is_empty(), "{wrong}");
            tried += 1;
        }
    }
    assert!(tried > 150, "{tried}");
}

#[test]
fn a_file_that_is_cut_at_any_byte_gives_no_service_that_could_pass() {
    for (name, text) in [("a.hcl", FULL_HCL), ("a.json", FULL_JSON)] {
        let host = Host::with(&[]);
        let named = text.find("\"web\"").unwrap() + 5;
        for length in 1..text.len() {
            host.write(name, &text[..length]);
            let read = host.files().read_at_start().unwrap();
            assert!(read.has_errors() && !read.is_complete, "{length}");
            assert_eq!(ids(&read).contains(":definition!"), length >= named, "{}", &text[..length]);
        }
    }
}

#[test]
fn no_message_quotes_a_value_whichever_character_is_missing_or_wrong() {
    let mut errors = 0;
    for (name, text) in [("a.hcl", FULL_HCL), ("a.json", FULL_JSON)] {
        let host = Host::with(&[]);
        let root = host.root.path().display().to_string();
        for at in 0..text.len() {
            for wrong in ["", "\\", "\"", "{", "}", "\n", "<<", "${"] {
                host.write(name, &format!("{}{wrong}{}", &text[..at], &text[at + 1..]));
                let read = host.files().read_at_start().unwrap();
                let said = read.warnings.concat().replace(&root, "");
                assert!(!said.contains("4f1") && !said.contains("1c9"), "{said}");
                errors += usize::from(read.has_errors());
            }
        }
    }
    assert!(errors > 1_000, "{errors}");
}

#[test]
fn a_wrong_file_without_a_good_form_is_critical_only_where_a_check_or_the_port_may_be_missing() {
    let cases = [
        (r#"service { name = "a" prot = 80 }"#, "a service:a:definition!"),
        (r#"service { name = "a" port = 80 tgas = ["v1"] }"#, "a"),
        (r#"service { name = "a" port = "80" check { ttl = "9s" } }"#, "a service:a service:a:definition!"),
        (
            r#"service { name = "a" chekc { ttl = "9s" } } service { name = "b" }"#,
            "a b service:a:definition!",
        ),
        (
            r#"service { name = "a" check { tcp = "a:1" interval = "15" status = "passing" } }"#,
            "a service:a!",
        ),
        // Heartbeats to `service:a` must not reach the placeholder.
        (r#"service { name = "a" check { ttl = "9" } }"#, "a service:a:definition!"),
        (r#"service { name = "a" check = "ttl" }"#, "a service:a:definition!"),
        (r#"service { name = "a" } chek { name = "c" service_id = "a" }"#, "a service:a:definition!"),
        (
            r#"service { name = "a" } check { name = "c" servce_id = "a" ttl = "9s" }"#,
            "a service:a:definition!",
        ),
        (r#"service { name = "a" } check { name = "c" service_id = "a" ttl = "9" }"#, "a c:definition!"),
        (r#"service { name = "a" } check { name = "of-the-host" ttl = "9" }"#, "a"),
    ];
    for (text, expected) in cases {
        let read = Host::with(&[("a.hcl", text)]).start();
        assert_eq!((ids(&read).as_str(), read.is_complete), (expected, false), "{text}");
    }
}

#[test]
fn the_last_good_form_goes_on() {
    let host = Host::with(&[("b.hcl", FULL_HCL), ("notes.txt", "")]);
    assert!(host.start().warnings[0].contains("notes.txt is skipped"));
    let stored = fs::metadata(host.options.data_dir.join("definition-files.json")).unwrap();
    assert_eq!(stored.permissions().mode() & 0o777, 0o600);

    // A new file can't take the ID of an unchanged one.
    host.write("a.hcl", r#"service { name = "web1" } service { name = "new" }"#);
    assert_eq!(ids(&host.start()), "new web1 service:web1");
    fs::remove_file(host.path("a.hcl")).unwrap();

    host.write("b.hcl", "service {");
    for _ in 0..2 {
        let read = host.start();
        assert_eq!((ids(&read).as_str(), read.is_complete), ("web1 service:web1", false));
    }
    fs::remove_dir_all(host.path("")).unwrap();
    for _ in 0..2 {
        let read = host.start();
        assert_eq!((ids(&read).as_str(), read.is_complete), ("web1 service:web1", false));
    }
    assert!(host.read().unwrap_err().starts_with("can't read"));
    fs::remove_dir_all(&host.options.data_dir).unwrap();
    assert!(host.files().read_at_start().is_err());
}

#[test]
fn a_sidecar_may_have_check_blocks() {
    let text = r#"service { name = "a" port = 1 connect { sidecar_service {
        checks = [{ name = "third" ttl = "3s" }]
        check { name = "first" ttl = "1s" }
        check { name = "second" ttl = "2s" }
    } } }"#;
    let read = Host::with(&[("a.hcl", text)]).read().unwrap();
    let body: serde_json::Value =
        serde_json::from_str(&read.services[0].offer.registration([]).body).unwrap();
    let checks = body["connect"]["sidecarservice"]["checks"].as_array().unwrap();
    let names: Vec<_> = checks.iter().map(|check| check["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["first", "second", "third"]);
}

#[test]
fn services_of_correct_files_are_whole_while_another_file_is_wrong() {
    let correct = r#"service { name = "a" check { ttl = "9s" } } service { name = "unchecked" }"#;
    let files = [("a.hcl", correct), ("b.hcl", r#"service { name = "b" prot = 1 }"#)];
    let read = Host::with(&files).start();
    let whole: Vec<_> = read.whole_services.iter().map(ToString::to_string).collect();
    assert_eq!((whole, read.is_complete), (vec!["a".to_owned()], false));
}

#[test]
fn an_unreadable_memory_fails_a_reload_and_is_not_replaced() {
    let host = Host::with(&[("a.hcl", r#"service { name = "a" }"#)]);
    host.start();
    // A link to itself can't be read, even by root, but can be replaced.
    let memory = host.options.data_dir.join("definition-files.json");
    fs::remove_file(&memory).unwrap();
    std::os::unix::fs::symlink(&memory, &memory).unwrap();
    assert!(host.read().unwrap_err().contains("definition-files.json"));
    let read = host.start();
    assert_eq!((ids(&read).as_str(), read.is_complete, read.whole_services.len()), ("a", false, 0));
    assert!(memory.is_symlink());
}

#[test]
fn a_script_check_runs_only_by_the_option() {
    let text = r#"enable_local_script_checks = true
        service { name = "db" check { args = ["/bin/x", "-y"] interval = "5s" status = "passing"
                                      deregister_critical_service_after = "1m" } }"#;
    let mut host = Host::with(&[("a.hcl", text)]);
    let read = host.read().unwrap();
    assert_eq!((ids(&read).as_str(), read.scripts.len()), ("db service:db!", 0));
    assert!(read.checks[0].offer.definition.notes.contains("--enable-local-script-checks"));

    host.options.scripts = Some(Duration::from_secs(7));
    let read = host.read().unwrap();
    let args = vec!["/bin/x".to_owned(), "-y".to_owned()];
    let script = Script { args, interval: Duration::from_secs(5), timeout: Duration::from_secs(30) };
    assert_eq!(read.scripts[&CheckId::parse("service:db").unwrap()], script);
    assert_eq!(read.checks[0].offer.definition.kind, CheckKind::Ttl(Ttl::seconds(47)));

    // The program of a Docker check belongs into its container.
    host.write("a.hcl", &text.replace("interval", "docker_container_id = \"c\" interval"));
    let read = host.files().read_at_start().unwrap();
    assert!(read.has_errors() && read.scripts.is_empty());
}

#[test]
fn settings_with_an_equivalent_are_read_and_the_others_named_once() {
    let first = r#"node_name = "old" node_meta { rack = "r1" } domain = "Corp." server = false
        retry_join = ["a:8301", "[fd00::1]:8301", "fd00::2", "provider=aws secret_access_key=4f1c9"]
        advertise_addr = "{{ GetPrivateIP }}"
        acl { enabled = true tokens { agent = "t1" default = "t2" config_file_service_registration = "t3" } }"#;
    let second =
        r#"{"node_name": "edge", "retry_join": ["b", "a"], "recursors": ["10.0.0.2"], "server": false}"#;
    let read = Host::with(&[("a.hcl", first), ("b.json", second)]).read().unwrap();
    let expected = ClientSettings {
        advertise_addr_wan: None,
        advertise_addr_ipv4: None,
        advertise_addr_ipv6: None,
        node_name: Some("edge".to_owned()),
        retry_join: ["a", "fd00::1", "fd00::2", "b"].map(str::to_owned).into(),
        advertise_addr: None,
        node_meta: [("rack".to_owned(), "r1".to_owned())].into(),
        agent_token: "t1".parse().ok(),
        default_token: "t2".parse().ok(),
        registration_token: "t3".parse().ok(),
        recursors: vec!["10.0.0.2".to_owned()],
        domains: vec!["corp".to_owned()],
    };
    assert_eq!(read.settings, expected);
    let warning = "these settings of the definition files have no effect: server, retry_join (a cloud auto-join), \
                   advertise_addr (a go-sockaddr template), acl.enabled";
    assert_eq!(read.warnings, [warning]);
}

#[test]
fn a_wrong_file_that_release_0_4_0_has_read_stops_the_start_until_it_is_corrected() {
    let wrong = r#"service { name = "a" chekc { ttl = "9s" } }"#;
    let marked = serde_json::json!({ "files": { "a.hcl": { "text": wrong, "is_from_0_4": true } } });
    // The data come from that release itself, or from a later one that went on reading the file its way.
    for memory in [None, Some(marked)] {
        let mut host = Host::with(&[("a.hcl", wrong)]);
        host.options.is_data_dir_used = true;
        fs::create_dir(&host.options.data_dir).unwrap();
        if let Some(memory) = memory {
            fs::write(host.options.data_dir.join("definition-files.json"), memory.to_string()).unwrap();
        }
        let error = host.files().read_at_start().unwrap_err().to_string();
        assert!(error.contains("a.hcl: ") && error.contains("correct the file, and start again"), "{error}");
        host.write("a.hcl", &wrong.replace("chekc", "chek"));
        host.files().read_at_start().expect_err("another mistake has no good form either");

        host.write("a.hcl", &wrong.replace("chekc", "check"));
        assert_eq!(ids(&host.start()), "a service:a");
        host.write("a.hcl", wrong);
        assert_eq!(ids(&host.start()), "a service:a", "a later mistake has a good form");
    }
}

#[test]
fn an_upgrade_says_nothing_about_a_file_that_reads_the_same() {
    let text = FULL_HCL.replace("\"wan\" {", "{ wan {").replace("\"10.0.0.1\"", "\"10.0.0.1\" }");
    for (name, text) in [("a.hcl", text.as_str()), ("a.json", FULL_JSON)] {
        let mut host = Host::with(&[(name, text)]);
        host.options.is_data_dir_used = true;
        let read = host.start();
        assert_eq!((ids(&read).as_str(), &read.warnings), ("web1 service:web1", &vec![]));
    }
}

#[test]
fn a_new_installation_without_files_stays_strict() {
    let mut host = Host::with(&[("a.hcl", r#"service { name = "a" prot = 1 }"#)]);
    let directory = host.options.directory.take();
    host.start();
    host.options = FileOptions { directory, is_data_dir_used: true, ..host.options };
    assert!(host.start().has_errors());
}
