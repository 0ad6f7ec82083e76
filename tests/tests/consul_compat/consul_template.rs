//! consul-template, with each of its template functions that asks Consul.

use std::{fs, process::Command, time::Duration};

use serde_json::json;
use spine_testbed::{process::Process, wait};
use spine_tests::{compat, http, spine_process::SpineProcess};
use tempfile::TempDir;

/// Time limit for a change. consul-template's blocking queries wait for a minute, so one that isn't woken
/// exceeds it.
const PATIENCE: Duration = Duration::from_secs(45);

#[test]
fn files_follow_keys() {
    let server = SpineProcess::dev();
    server.put("/v1/kv/app/a", "1");
    server.put("/v1/kv/app/deep/b", "2");
    let template = r#"
        {{ key "app/a" }} {{ keyExists "app/c" }} {{ keyOrDefault "app/c" "none" }}
        ls {{ range ls "app" }} {{ .Key }} {{ end }} {{ safeLs "app" | len }}
        tree {{ range tree "app" }} {{ .Key }}={{ .Value }} {{ end }} {{ safeTree "app" | len }}"#;
    let renderer = Renderer::start(&server, template, &[]);
    renderer.await_words("1 false none ls a 1 tree a=1 deep/b=2 2");
    server.put("/v1/kv/app/c", "3");
    server.put("/v1/kv/app/a", "4");
    renderer.await_words("4 true 3 ls a c 2 tree a=4 c=3 deep/b=2 3");
    server.put("/v1/txn", r#"[{"KV":{"Verb":"delete","Key":"app/c"}}]"#);
    renderer.await_words("4 false none ls a 1 tree a=4 deep/b=2 2");
}

#[test]
fn files_follow_the_catalog() {
    let server = SpineProcess::dev_with(&["--name", "n1"]);
    let template = r#"
        {{ datacenters }} {{ with node }} {{ .Node.Node }} {{ end }}
        nodes {{ range nodes }} {{ .Node }}={{ with node .Node }}{{ len .Services }}{{ end }} {{ end }}
        services {{ range services }} {{ .Name }} {{ end }}
        passing {{ range service "blue.web@dc1~_agent" }} {{ .Address }}:{{ .Port }} {{ end }}
        any {{ range service "web|any" }} {{ .Status }} {{ end }}"#;
    let register = |status| {
        let node = json!({
            "Node": "host", "Address": "10.0.0.1",
            "Service": {"Service": "web", "Port": 80, "Tags": ["blue"]},
            "Check": {"CheckID": "up", "ServiceID": "web", "Status": status},
        });
        server.put("/v1/catalog/register", &node.to_string());
    };
    let renderer = Renderer::start(&server, template, &[]);
    let empty = "[dc1] n1 nodes n1=1 services consul passing any";
    renderer.await_words(empty);
    register("passing");
    renderer.await_words("[dc1] n1 nodes host=1 n1=1 services consul web passing 10.0.0.1:80 any passing");
    register("critical");
    renderer.await_words("[dc1] n1 nodes host=1 n1=1 services consul web passing any critical");
    server.put("/v1/catalog/deregister", r#"{"Node":"host"}"#);
    renderer.await_words(empty);
}

#[test]
fn files_follow_the_mesh() {
    let server = SpineProcess::dev();
    let template = r#"
        {{ range caRoots }} {{ .Active }} {{ end }}
        {{ with caLeaf "web" }} {{ .Service }} {{ lt (.ValidBefore.Sub .ValidAfter).Hours 5.0 }} {{ end }}
        {{ range connect "web" }} {{ .Port }} {{ end }}"#;
    let renderer = Renderer::start(&server, template, &[]);
    renderer.await_words("true web false");
    server.put("/v1/agent/service/register", r#"{"Name":"web","Port":80,"Connect":{"Native":true}}"#);
    server.put("/v1/connect/ca/configuration", r#"{"Provider":"consul","Config":{"LeafCertTTL":"2h"}}"#);
    renderer.await_words("true web true 80");
}

/// With `-dedup`, the process that holds a lock asks for the data, and passes it to the others in a key.
#[test]
fn two_processes_share_their_queries() {
    let server = SpineProcess::dev();
    let start = || Renderer::start(&server, r#"{{ range ls "app" }} {{ .Value }} {{ end }}"#, &["-dedup"]);
    let renderers = [start(), start()];
    for value in ["1", "2"] {
        server.put("/v1/kv/app/a", value);
        for renderer in &renderers {
            renderer.await_words(value);
        }
    }
    let keys = http::get_json(&server.url("/v1/kv/consul-template/dedup/?recurse")).expect("the shared key");
    assert!(keys[0]["Session"].is_string(), "{keys}");
}

#[test]
fn unsupported_functions_fail_with_the_reason() {
    let server = SpineProcess::dev();
    for (template, feature) in [
        ("{{ partitions }}", "admin partitions"),
        ("{{ peerings }}", "cluster peering"),
        (r#"{{ exportedServices "default" }}"#, "cluster peering"),
    ] {
        let mut renderer = Renderer::start(&server, template, &["-once"]);
        let status = renderer.process.await_end(PATIENCE).expect("a child process");
        let log = renderer.process.output();
        assert!(status.is_some_and(|status| !status.success()), "{template}: {log}");
        assert!(log.contains(&format!("not supported by Spine: {feature}")), "{template}: {log}");
    }
}

/// consul-template with one template. It ends at the first request that fails.
struct Renderer {
    process: Process,
    directory: TempDir,
}

impl Renderer {
    fn start(server: &SpineProcess, template: &str, options: &[&str]) -> Self {
        let module = compat::client_folder("consul_template");
        let program = compat::go_package("consul_template", &module, "github.com/hashicorp/consul-template");
        let directory = tempfile::tempdir().expect("a temporary directory");
        fs::write(directory.path().join("template"), template).expect("an empty directory");
        let mut command = Command::new(program);
        command
            .arg(format!("-consul-addr={}", server.http_addr()))
            .args(["-consul-retry=false", "-template=template:rendered"])
            .args(options)
            // The user's settings and tokens for Vault and Nomad stay out of the test.
            .env_clear()
            .env("HOME", directory.path())
            .current_dir(&directory);
        let mut process = Process::new("consul-template", directory.path().join("log"));
        process.start(&mut command).expect("it was installed just above");
        Self { process, directory }
    }

    /// Waits until the rendered file has exactly these words.
    #[track_caller]
    fn await_words(&self, expected: &str) {
        let mut words = String::new();
        wait::until(PATIENCE, || {
            let text = fs::read_to_string(self.directory.path().join("rendered")).ok()?;
            words = text.split_whitespace().collect::<Vec<_>>().join(" ");
            (words == expected).then_some(())
        });
        assert_eq!(words, expected, "{}", self.process.last_output());
    }
}
