//! `spine apply`, `spine config write` and `spine kv import` with files as people write them, against a
//! server in the mode `writes`. The commands run in this process, so that a test can act between two of their
//! writes.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write},
    panic::{self, AssertUnwindSafe},
};

use clap::{CommandFactory, Parser};
use indicatif::ProgressDrawTarget;
use serde_json::{Value, json};
use spine_cli::{ClientCommand, Streams};
use spine_fixtures::cluster::own_host;

use crate::support::process::ServerProcess;

pub(crate) const TOKEN: &str = "a1a1a1a1-0000-4000-8000-000000000001";

#[derive(Parser)]
struct Program {
    #[command(subcommand)]
    command: ClientCommand,
}

/// Server, and a directory of files that is `.` in commands.
pub(crate) struct Site {
    server: ServerProcess,
    address: String,
    root: tempfile::TempDir,
}

/// Output that is shown to a function whenever a line ends.
struct WatchedOutput<F>(String, F);

impl<F: FnMut(&str)> Write for WatchedOutput<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.push_str(&String::from_utf8_lossy(bytes));
        if let Some((lines, _)) = self.0.rsplit_once('\n').filter(|_| bytes.contains(&b'\n')) {
            self.1(lines.rsplit('\n').next().unwrap());
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Site {
    pub(crate) fn start() -> Self {
        let (root, host) = (tempfile::tempdir().unwrap(), own_host());
        fs::create_dir(root.path().join("data")).unwrap();
        let variables = [("SPINE_INITIAL_MANAGEMENT_TOKEN", TOKEN)];
        let hosts = BTreeMap::from([("a", host)]);
        let mut server = ServerProcess::start(root.path(), &hosts, "a", "writes", &[], &variables);
        server.until_ready();
        Self { server, address: format!("{host}:8502"), root }
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.root.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.root.path().join(name)).unwrap();
    }

    /// Runs a command. Returns its output, its errors, and its exit code unless that is 0.
    pub(crate) fn spine(&self, line: &str) -> String {
        self.run(line, TOKEN, b"", |_| {})
    }

    pub(crate) fn run(
        &self,
        line: &str,
        token: &str,
        mut input: &[u8],
        on_line: impl FnMut(&str) + Send,
    ) -> String {
        let root = format!("{}/", self.root.path().display());
        let line = format!("spine {line} --addr {} --token {token} --timeout 60s", self.address);
        let program = Program::try_parse_from(line.split(' ').map(|word| word.replace("./", &root))).unwrap();
        let (mut out, mut err) = (WatchedOutput(String::new(), on_line), Vec::new());
        let mut streams = Streams {
            out: &mut out,
            err: &mut err,
            input: &mut input,
            terminal: false,
            width: None,
            known: None,
            progress: &ProgressDrawTarget::hidden,
        };
        let running = spine_cli::run(program.command, Program::command(), &mut streams);
        let code = tokio::runtime::Runtime::new().unwrap().block_on(running).code();
        let exit = if code == 0 { String::new() } else { format!("exit {code}\n") };
        format!("{}{}{exit}", out.0, String::from_utf8(err).unwrap()).replace(&root, "")
    }

    /// Sends a request of Consul's API. `Null` if there is no such item.
    fn http(&self, line: &str, body: &str) -> Value {
        let (status, answer) = self.server.http(line, &format!("x-consul-token: {TOKEN}"), body);
        assert!(matches!(status, 200 | 404), "{line}: {status} {answer}");
        serde_json::from_str(&answer).unwrap_or_default()
    }

    fn keys(&self, prefix: &str) -> Value {
        self.http(&format!("GET /v1/kv/{prefix}?keys"), "")
    }
}

const ACCESS: &str = r#"
binding-rule "deployers" {
  auth_method = "ci"
  bind_type   = "role"
  bind_name   = "deployer"
  selector    = "value.repo == \"shop\""
}
role "deployer" { policies = ["web", "db"] }
policy "web" {
  rules = <<-EOT
    service "web" { policy = "write" }
    key_prefix "web/" { policy = "read" }
    EOT
}
policy "db" { rules_file = "db-rules.hcl" }
auth-method "ci" {
  type = "jwt"
  config {
    jwks_url       = "https://127.0.0.1:1/keys"
    bound_issuer   = "https://127.0.0.1:1"
    bound_audiences = ["spine"]
    claim_mappings = { repo_name = "repo" }
  }
}
"#;

const ROUTER: &str = r#"
Kind = "service-router"
Name = "web"
Routes {
  Match { HTTP { Header { Name = "x-canary", Present = true } } }
  Destination { ServiceSubset = "v2" }
}
Routes {
  Match { HTTP { PathPrefix = "/old" } }
  Destination { ServiceSubset = "v1" }
}
"#;

const MESH: &str = r#"[
  {"Kind": "service-splitter", "Name": "web", "Splits": [{"Weight": 100, "ServiceSubset": "v1"}]},
  {"Kind": "service-resolver", "Name": "web", "ConnectTimeout": "3000ms",
   "Subsets": {"v1": {"Filter": "v1 in Service.Tags"}, "v2": {"Filter": "v2 in Service.Tags"}}},
  {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
]"#;

const DATABASE: &str = r#"{
  "Node": "Billing", "Address": "127.0.0.1", "NodeMeta": {"external-node": "true"},
  "Service": {"ID": "pg1", "Service": "postgres", "Address": "127.0.0.1", "Port": 5432, "Tags": ["main"]},
  "Checks": [
    {"Name": "up", "Status": "passing", "Definition": {"TCP": "127.0.0.1:1", "Interval": "1h", "Timeout": "2m"}},
    {"CheckID": "beat", "TTL": "1h"}
  ]
}"#;

const REST: &str = r#"
prepared-query "db" { service { service = "postgres", only_passing = true } }
key "web/colour" { value = "blue", flags = 7 }
key "web/settings" { value_file = "settings.json" }
"#;

fn write_all_kinds(site: &Site) {
    site.write("git/access.hcl", ACCESS);
    site.write("git/db-rules.hcl", "service \"postgres\" { policy = \"read\" }\n");
    site.write("git/mesh/a-router.hcl", ROUTER);
    site.write("git/mesh/web.JSON", MESH);
    site.write("git/database.json", DATABASE);
    site.write("git/rest.hcl", REST);
    site.write("git/settings.json", "{\"size\": 3}");
    site.write("git/.git/config.json", "not read");
}

#[test]
fn all_kinds_are_created_in_order_once_and_pruned_in_reverse() {
    let site = Site::start();
    write_all_kinds(&site);
    let diff = site.spine("apply -f ./git --diff");
    assert!(diff.ends_with("14 to create, 0 to change, 0 to remove, 0 unchanged\nexit 8\n"), "{diff}");
    assert_eq!(site.keys("web"), Value::Null);

    let expected = "created policy db
created policy web
created role deployer
created auth-method ci
created binding-rule ci/deployers
created node billing
created external-service billing/pg1
created prepared-query db
created key web/colour
created key web/settings
created service-defaults web
created service-resolver web
created service-router web
created service-splitter web
14 created, 0 changed, 0 removed, 0 unchanged
";
    assert_eq!(site.spine("apply -f ./git --set shop"), expected);
    assert_eq!(site.http("GET /v1/acl/role/name/deployer", "")["Policies"][1]["Name"], "db");
    assert_eq!(
        site.http("GET /v1/acl/auth-method/ci", "")["Config"]["ClaimMappings"],
        json!({"repo_name": "repo"})
    );
    let routes = &site.http("GET /v1/config/service-router/web", "")["Routes"];
    assert_eq!(routes[0]["Match"]["HTTP"]["Header"], json!([{"Name": "x-canary", "Present": true}]));
    assert_eq!(routes[1]["Destination"]["ServiceSubset"], "v1");
    let instance = &site.http("GET /v1/health/service/postgres", "")[0];
    assert_eq!((&instance["Node"]["Node"], &instance["Service"]["Port"]), (&json!("Billing"), &json!(5432)));
    assert_eq!(instance["Checks"].as_array().unwrap().len(), 2);
    assert_eq!(site.spine("kv get web/settings"), "{\"size\": 3}");
    assert_eq!(site.http("GET /v1/kv/web/colour", "")[0]["Flags"], 7);

    let unchanged = "0 to create, 0 to change, 0 to remove, 14 unchanged\n";
    assert_eq!(site.spine("apply -f ./git --set shop --prune --diff"), unchanged);
    let audit = site.spine("audit -o json");
    assert_eq!(
        site.spine("apply -f ./git ./git/rest.hcl --set shop --prune"),
        "0 created, 0 changed, 0 removed, 14 unchanged\n"
    );
    assert_eq!(site.spine("audit -o json"), audit);

    // The resolver has to wait for the entries that name its subsets.
    let expected = "removed service-splitter web
removed service-router web
removed service-defaults web
removed service-resolver web
removed key web/settings
removed key web/colour
removed prepared-query db
removed external-service billing/pg1
removed binding-rule ci/deployers
removed auth-method ci
removed role deployer
removed policy web
removed policy db
0 created, 0 changed, 13 removed, 0 unchanged
warning: binding-rule ci/deployers: earlier logins keep their rights until they expire; `spine token delete` ends those of a subject
";
    assert_eq!(site.spine("apply -f - --set shop --prune --allow-empty"), expected);
    assert_eq!((site.keys("spine/"), site.keys("web")), (Value::Null, Value::Null));
    assert_eq!(site.http("GET /v1/health/service/postgres", ""), json!([]));
}

#[test]
fn a_bound_node_and_a_name_like_an_id_are_plain_names() {
    let site = Site::start();
    write_all_kinds(&site);
    let name = "b2b2b2b2-0000-4000-8000-000000000002";
    let items = format!(
        r#"
binding-rule "hosts" {{ auth_method = "ci", bind_type = "node", bind_name = "billing" }}
policy "{name}" {{ rules = "operator = \"read\"" }}
role "generated" {{ policies = ["{name}"] }}
"#
    );
    site.write("git/names.hcl", items);
    let applied = site.spine("apply -f ./git");
    assert!(applied.ends_with("17 created, 0 changed, 0 removed, 0 unchanged\n"), "{applied}");
    assert_eq!(site.http("GET /v1/acl/role/name/generated", "")["Policies"][0]["Name"], name);
}

#[test]
fn a_diff_shows_changed_fields_and_no_secret() {
    let site = Site::start();
    write_all_kinds(&site);
    for field in ["ServiceAccountJWT", "CACert"] {
        let value = if field == "CACert" { json!(["hunter22"]) } else { json!("hunter22") };
        let method =
            json!({"Kind": "auth-method", "Name": "pods", "Type": "kubernetes", "Config": {field: value}});
        site.write("pods.json", method.to_string());
        let said = site.spine("apply -f ./pods.json --diff");
        assert!(said.contains(field) && said.ends_with("exit 4\n") && !said.contains("hunter"), "{said}");
    }
    let secrets = |secret: &str| {
        json!([
            {"Node": "billing", "Service": {"Service": "api"}, "Check": {"Interval": "1h",
             "HTTP": format!("http://me:{secret}@127.0.0.1:1/"), "Header": {"Authorization": [secret]}}},
        ])
        .to_string()
    };
    site.write("git/secrets.json", secrets("hunter22"));
    let diff = site.spine("apply -f ./git --diff");
    assert!(diff.contains("+ Checks.service:api.Header = (hidden)") && !diff.contains("hunter"), "{diff}");
    assert!(site.spine("apply -f ./git").ends_with("15 created, 0 changed, 0 removed, 0 unchanged\n"));

    site.write("git/secrets.json", secrets("hunter33"));
    site.write("git/access.hcl", ACCESS.replace("\"write\"", "\"read\"").replace(", \"db\"]", "]"));
    site.write("git/database.json", DATABASE.replace("\"postgres\"", "\"pg\""));
    site.write("git/mesh/web.JSON", MESH.replace("3000ms", "5s"));
    let expected = r#"~ policy web
    Rules:
    -   service "web" { policy = "write" }
    +   service "web" { policy = "read" }
~ role deployer
    - Policies = ["web","db"]
    + Policies = ["web"]
~ external-service billing/api
    - Checks.service:api.HTTP = "http://me:...@127.0.0.1:1/"
    + Checks.service:api.HTTP = "http://me:...@127.0.0.1:1/"
    - Checks.service:api.Header = (hidden)
    + Checks.service:api.Header = (hidden)
~ external-service billing/pg1
    - Checks.beat.Name = "Service 'postgres' check"
    + Checks.beat.Name = "Service 'pg' check"
    - Service = "postgres"
    + Service = "pg"
~ service-resolver web
    - ConnectTimeout = "3s"
    + ConnectTimeout = "5s"
0 to create, 5 to change, 0 to remove, 10 unchanged
exit 8
"#;
    assert_eq!(site.spine("apply -f ./git --diff"), expected);
    let said = site.spine("apply -f ./git -o json");
    let (done, lost) = said.split_once("warning: ").unwrap();
    assert_eq!(lost, "role deployer loses what the files don't have: Policies [\"db\"]\n");
    let done: Value = serde_json::from_str(done).unwrap();
    assert_eq!(done["changes"][1], json!({"action": "change", "kind": "role", "name": "deployer"}));
    assert_eq!(site.spine("apply -f ./git --diff"), "0 to create, 0 to change, 0 to remove, 15 unchanged\n");
}

#[test]
fn a_diff_shows_a_check_as_consuls_api_does() {
    let site = Site::start();
    let write = |grpc: &str, name: &str, interval: &str, stays: bool| {
        let checks = json!([
            {"ID": "a", "GRPC": grpc, "GRPCUseTLS": true, "TLSServerName": name, "Interval": "1h"},
            {"ID": "b", "HTTP": "http://127.0.0.1:1/", "DisableRedirects": stays, "Interval": interval},
        ]);
        let service = json!({"Node": "billing", "Address": "127.0.0.1", "Service": {"Service": "api"}, "Checks": checks});
        site.write("api.json", service.to_string());
    };
    write("127.0.0.1:1/old", "old", "1h", false);
    site.spine("apply -f ./api.json");
    assert_eq!(
        site.spine("apply -f ./api.json --diff"),
        "0 to create, 0 to change, 0 to remove, 2 unchanged\n"
    );

    write("127.0.0.1:1/new", "new", "90s", true);
    let expected = r#"~ external-service billing/api
    - Checks.a.GRPC = "127.0.0.1:1/old"
    + Checks.a.GRPC = "127.0.0.1:1/new"
    - Checks.a.TLSServerName = "old"
    + Checks.a.TLSServerName = "new"
    + Checks.b.DisableRedirects = true
    - Checks.b.Interval = "1h0m0s"
    + Checks.b.Interval = "1m30s"
0 to create, 1 to change, 0 to remove, 1 unchanged
exit 8
"#;
    assert_eq!(site.spine("apply -f ./api.json --diff"), expected);
}

#[test]
fn a_diff_compares_no_secret_that_is_hidden_from_its_credential() {
    let site = Site::start();
    let write = |issuer: &str| {
        let keys = json!({"Remote": {"URI": "https://me:hunter22@127.0.0.1:1/"}});
        let entries = json!([
            {"Kind": "inline-certificate", "Name": "shop", "Certificate": "BEGIN PRIVATE KEY\nhunter22\n",
             "PrivateKey": "BEGIN PRIVATE KEY\nhunter23\n"},
            {"Kind": "jwt-provider", "Name": "shop", "Issuer": issuer, "JSONWebKeySet": keys},
        ]);
        site.write("entries.json", entries.to_string());
    };
    let misspelt = json!({"Kind": "inline-certificate", "Name": "shop", "PrivatKey": "hunter23"});
    site.write("entries.json", misspelt.to_string());
    let refused = site.spine("apply -f ./entries.json --diff");
    assert!(
        refused.contains(r#"invalid config key "PrivatKey""#) && !refused.contains("hunter"),
        "{refused}"
    );
    write("a");
    let diff = site.spine("apply -f ./entries.json --diff");
    assert!(diff.contains("+ Certificate = (hidden)") && !diff.contains("hunter"), "{diff}");
    let done = site.spine("apply -f ./entries.json");
    let warning = "inline-certificate shop: these fields have no effect in Spine: Certificate, PrivateKey\n";
    assert!(done.ends_with(warning) && !done.contains("hunter"), "{done}");
    let same = "0 to create, 0 to change, 0 to remove, 2 unchanged\n";
    assert_eq!(site.spine("apply -f ./entries.json --diff"), same);

    let reader = site.http("PUT /v1/acl/token", "{}");
    let as_reader = |line| site.run(line, reader["SecretID"].as_str().unwrap(), b"", |_| {});
    let diff = as_reader("apply -f ./entries.json --diff");
    assert!(diff.starts_with(same) && !diff.contains("exit"), "{diff}");
    assert_eq!(diff.matches("shop isn't compared").count(), 2, "{diff}");
    let refused = as_reader("apply -f ./entries.json");
    assert!(refused.contains("lacks the right") && refused.ends_with("exit 4\n"), "{refused}");

    write("b");
    let diff = as_reader("apply -f ./entries.json --diff");
    let changed = "~ jwt-provider shop\n    - Issuer = \"a\"\n    + Issuer = \"b\"\n0 to create, 1 to change";
    assert!(diff.starts_with(changed) && diff.ends_with("exit 8\n"), "{diff}");
}

#[test]
fn a_diff_prints_no_file_from_elsewhere() {
    let site = Site::start();
    site.write("pipeline/token", "hunter22");
    site.write("git/.git/config", "hunter22");
    site.write("git/colour.txt", "blue");
    let diff = |file: &str| {
        site.write("git/key.hcl", format!("key \"k\" {{ value_file = {file:?} }}"));
        site.spine("apply -f ./git/key.hcl --diff")
    };
    for file in ["../pipeline/token", ".git/config"] {
        let said = diff(file);
        assert!(said.starts_with("+ key k\n    (hidden)\n") && !said.contains("hunter"), "{said}");
        assert!(said.contains("warning: git/key.hcl: line 1: key k: its content is that of"), "{said}");
    }
    let said = diff("colour.txt");
    assert!(said.contains("blue") && !said.contains("warning"), "{said}");
}

#[test]
fn a_binding_rule_names_the_logins_that_it_does_not_keep_out() {
    let site = Site::start();
    write_all_kinds(&site);
    site.spine("apply -f ./git");
    let rule = site.http("GET /v1/acl/binding-rules", "");
    let rule = rule[0]["ID"].as_str().unwrap();
    let said = site.spine(&format!("binding-rule write {rule} --merge --selector value.repo==toy"));
    assert!(said.contains("earlier logins"), "{said}");
    assert!(site.spine(&format!("binding-rule delete {rule}")).contains("earlier logins"));
}

#[test]
fn a_maintenance_is_no_difference_and_outlasts_a_change() {
    let site = Site::start();
    site.write("db.json", DATABASE);
    site.spine("apply -f ./db.json");
    site.spine("maint write pg1 --reason disk");
    let listed = site.spine("maint list");
    assert!(listed.contains("pg1") && listed.contains("disk"), "{listed}");
    assert_eq!(
        site.spine("apply -f ./db.json --diff"),
        "0 to create, 0 to change, 0 to remove, 2 unchanged\n"
    );
    site.write("db.json", DATABASE.replace("5432", "5433"));
    assert!(site.spine("apply -f ./db.json").starts_with("changed external-service billing/pg1\n"));
    assert_eq!(site.spine("maint list"), listed);
}

#[test]
fn fields_of_an_external_service_without_effect_are_named() {
    let site = Site::start();
    site.write("db.json", DATABASE.replace("\"Timeout\"", "\"Method\": \"GET\", \"Timeout\""));
    let said = site.spine("apply -f ./db.json");
    let warning = "external-service billing/pg1: these fields have no effect: Checks[0].Method\n";
    assert!(said.contains(warning) && said.contains("2 created"), "{said}");
}

#[test]
fn every_error_is_named_before_anything_is_written() {
    let site = Site::start();
    site.write("git/good.hcl", "key \"a\" { value = \"1\" }");
    site.write("git/a.json", "{\"Kind\": \"policy\", \"Name\": \"p\",\n \"Rule\": \"\"}");
    site.write(
        "git/b.hcl",
        "key \"b\" {\n valeu = \"1\"\n}\nkey \"c\" {}\nkey \"spine/apply/x\" { value = \"\" }",
    );
    site.write("git/c.hcl", "Kind = \"service-defaults\"\nName = \"web\"\nProtocl = \"http\"");
    site.write("git/d.hcl", "Kind = \"mesh\"\nKind = \"proxy-defaults\"");
    site.write("git/e.hcl", "polcy \"p\" {}");
    site.write("git/f.hcl", "\nkey \"a\" { value = \"2\" }\nkey \"d\" { value_file = \"gone\" }");
    site.write("git/g.hcl", "key \"e\" { value = \"1\", Value = \"2\" }");
    site.write("git/h.hcl", b"\n# caf\xe9");
    site.write("git/i.yaml", "");
    let expected = r#"warning: git/i.yaml is skipped, because its name doesn't end in .json or .hcl
error: git/d.hcl: line 2: this is a second `Kind`; write several items as blocks: KIND "NAME" { … }
error: git/e.hcl: line 1: unknown kind `polcy`; the nearest known kind is `policy`
error: git/f.hcl: line 3: can't read git/gone: No such file or directory (os error 2)
error: git/g.hcl: line 1: `Value` is given twice
error: git/h.hcl: line 2 isn't UTF-8; save it as UTF-8
error: git/a.json: line 2: unknown key `Rule`; the nearest known key is `Rules`
error: git/b.hcl: line 2: unknown key `valeu`; the nearest known key is `value`
error: git/b.hcl: line 4: `Value` or `ValueFile` is missing
error: git/b.hcl: line 5: keys below spine/apply/ are the records of spine apply
error: git/c.hcl: line 3: invalid config key "Protocl"
error: git/good.hcl: line 1: key a is defined twice; see git/f.hcl: line 2
error: 11 errors; nothing was written
exit 4
"#;
    assert_eq!(site.spine("apply -f ./git"), expected);

    site.write("refs.hcl", "role \"r\" { policies = [\"none\"] }\npolicy \"p\" { rules = \"key {\" }");
    site.write("router.hcl", ROUTER);
    site.write("db.hcl", "external-service \"db\" { node = \"far\", service { port = 1 } }");
    let said = site.spine("apply -f ./git/good.hcl ./refs.hcl ./router.hcl ./db.hcl");
    for part in [
        "error: refs.hcl: line 2: ",
        "error: refs.hcl: line 1: No such ACL policy with name \"none\"",
        "error: db.hcl: line 1: there is no node far; give its `Address`",
        "error: router.hcl: line 2: service-router web: ",
        "error: 4 errors; nothing was written\nexit 4",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }

    site.http("PUT /v1/acl/policy", r#"{"Name": "a", "Rules": "key \"a\" { policy = \"write\" }"}"#);
    let token = site.http("PUT /v1/acl/token", r#"{"Policies": [{"Name": "a"}]}"#);
    let narrow =
        |line| site.run(line, token["SecretID"].as_str().unwrap(), b"key \"z\" { value = \"1\" }", |_| {});
    let expected = "error: standard input: line 1: key z: the credential lacks the right to write key \"z\"; \
                    nothing was written\nexit 4\n";
    assert_eq!(narrow("apply -f ./git/good.hcl -"), expected);
    assert!(
        narrow("apply -f ./git/good.hcl --set s").contains("the right to write key \"spine/apply/s/key/a\"")
    );
    assert_eq!(site.keys(""), json!([]));
}

#[test]
fn pruning_removes_only_what_the_set_has_created() {
    let site = Site::start();
    let file = |names: &[&str]| {
        let items =
            |name| format!("key \"k/{name}\" {{ value = \"1\" }}\npolicy \"{name}\" {{ rules = \"\" }}\n");
        names.iter().map(items).collect::<Vec<_>>().concat()
    };
    site.http("PUT /v1/kv/k/adopted", "0");
    site.http("PUT /v1/acl/policy", r#"{"Name": "adopted", "Description": "by hand"}"#);
    site.write("git/all.hcl", file(&["adopted", "anew", "edited", "kept"]));
    let said = site.spine("apply -f ./git --set s");
    let expected = "6 created, 2 changed, 0 removed, 0 unchanged
warning: policy adopted loses what the files don't have: Description
";
    assert!(said.ends_with(expected), "{said}");
    site.write("other.hcl", file(&["other"]));
    site.spine("apply -f ./other.hcl --set s2");
    site.http("PUT /v1/kv/k/edited", "2");
    site.http("DELETE /v1/kv/k/anew", "");
    site.http("PUT /v1/kv/k/anew", "1");
    let policy = site.http("GET /v1/acl/policy/name/anew", "");
    site.http(&format!("DELETE /v1/acl/policy/{}", policy["ID"].as_str().unwrap()), "");
    site.http("PUT /v1/acl/policy", r#"{"Name": "anew"}"#);

    site.remove("git/all.hcl");
    let empty = "error: git defines nothing, so nothing was written; if that is intended, add --allow-empty\nexit 1\n";
    assert_eq!(site.spine("apply -f ./git --set s --prune"), empty);
    assert_eq!(site.spine("apply -f ./other.hcl ./git --set s --prune"), empty);
    let missing = site.spine("apply -f ./gti --set s --prune --allow-empty");
    assert!(missing.starts_with("error: can't read gti: ") && missing.ends_with("exit 1\n"), "{missing}");

    site.write("git/all.hcl", file(&["kept"]) + "role \"r\" { policies = [\"edited\"] }");
    let needed = "error: git/all.hcl: line 3: role r needs policy edited, which --prune would remove; nothing was written";
    assert_eq!(site.spine("apply -f ./git --set s --prune"), format!("{needed}\nexit 4\n"));

    site.write("git/all.hcl", file(&["kept"]));
    assert!(site.spine("apply -f ./git --set s").contains("note: the files lack 2 of this set's items"));
    let expected =
        "removed key k/edited\nremoved policy edited\n0 created, 0 changed, 2 removed, 2 unchanged\n";
    assert_eq!(site.spine("apply -f ./git --set s --prune"), expected);
    assert_eq!(site.keys("k/"), json!(["k/adopted", "k/anew", "k/kept", "k/other"]));
    assert_eq!(site.keys("spine/apply/s/"), json!(["spine/apply/s/key/k/kept", "spine/apply/s/policy/kept"]));
}

#[test]
fn pruning_takes_no_binding_rule_of_others_and_makes_way_for_config_entries() {
    let site = Site::start();
    write_all_kinds(&site);
    site.spine("apply -f ./git --set s");
    let rule =
        site.http("PUT /v1/acl/binding-rule", r#"{"AuthMethod": "ci", "BindType": "role", "BindName": "x"}"#);
    let rule = rule["ID"].as_str().unwrap();
    site.write("tcp.hcl", "service-defaults \"web\" { protocol = \"tcp\" }");
    let said = site.spine("apply -f ./tcp.hcl --set s --prune");
    assert!(said.contains(&format!("remove auth-method ci, and with it the binding rule {rule}")), "{said}");

    site.http(&format!("DELETE /v1/acl/binding-rule/{rule}"), "");
    let said = site.spine("apply -f ./tcp.hcl --set s --prune");
    let expected = "removed service-splitter web
removed service-router web
changed service-defaults web
removed service-resolver web
";
    assert!(said.contains(expected) && said.contains("1 changed, 12 removed, 0 unchanged\n"), "{said}");
}

#[test]
fn a_change_by_another_stops_the_run_and_a_repeat_finishes_it() {
    let site = Site::start();
    let rivals = [
        (
            "policy p",
            "policy \"p\" { rules = \"\" }",
            "PUT /v1/acl/policy",
            r#"{"Name": "p", "Description": "x"}"#,
        ),
        ("key k", "key \"k\" { value = \"1\" }", "PUT /v1/kv/k", "x"),
        ("mesh mesh", "mesh \"mesh\" {}", "PUT /v1/config", r#"{"Kind": "mesh", "Meta": {"by": "x"}}"#),
        (
            "external-service a/db",
            "external-service \"db\" { node = \"a\", service { port = 1 } }",
            "PUT /v1/catalog/register",
            r#"{"Node": "a", "SkipNodeUpdate": true, "Service": {"Service": "db"}}"#,
        ),
    ];
    for (number, (id, item, request, body)) in rivals.into_iter().enumerate() {
        site.write("items.hcl", format!("policy \"first{number}\" {{ rules = \"\" }}\n{item}"));
        let said = site.run("apply -f ./items.hcl --set s", TOKEN, b"", |_| drop(site.http(request, body)));
        let said: Vec<_> = said.lines().filter(|line| !line.starts_with("note: ")).collect();
        let expected = [
            format!("created policy first{number}"),
            format!("1 of 2 changes are written; {id} is not created. Run the command again to finish"),
            format!("error: somebody else has just changed {id}"),
            "exit 4".to_owned(),
        ];
        assert_eq!(said, expected);
        let repeated = site.spine("apply -f ./items.hcl --set s");
        assert!(repeated.starts_with(&format!("changed {id}\n0 created, 1 changed")), "{repeated}");
    }
    let pruned = site.spine("apply -f - --set s --prune --allow-empty");
    assert_eq!(pruned.matches("removed policy first").count(), 4, "{pruned}");
    assert!(pruned.ends_with("4 removed, 0 unchanged\n"), "{pruned}");
}

#[test]
fn a_stop_among_many_keys_counts_what_is_written_and_what_is_not() {
    let site = Site::start();
    let keys: Vec<_> = (100..400).map(|number| format!("key \"k/{number}\" {{ value = \"1\" }}")).collect();
    site.write("keys.hcl", keys.join("\n"));
    let said = site.run("apply -f ./keys.hcl --set s", TOKEN, b"", |line| {
        if line == "created key k/100" {
            site.http("PUT /v1/kv/k/300", "x");
            site.http("PUT /v1/kv/k/302", "x");
        }
    });
    // The group from k/283 to k/314 is the last one.
    let stop = "213 of 300 changes are written; key k/300 is not created; 1 more in progress may be unfinished. Run the command";
    assert!(said.contains(stop) && said.ends_with("exit 4\n"), "{said}");
    let created: Vec<_> = said.lines().filter_map(|line| line.strip_prefix("created key ")).collect();
    let expected =
        (100..315).filter(|number| ![300, 302].contains(number)).map(|number| format!("k/{number}"));
    assert_eq!(created, expected.collect::<Vec<_>>());
    assert_eq!(site.keys("k/").as_array().unwrap().len(), 215);

    let repeated = site.spine("apply -f ./keys.hcl --set s");
    assert!(repeated.ends_with("85 created, 2 changed, 0 removed, 213 unchanged\n"), "{repeated}");
    site.spine("apply -f - --set s --prune --allow-empty");
    assert_eq!(site.keys(""), json!(["k/300", "k/302"]));
}

#[test]
fn large_values_are_written_one_at_a_time() {
    let site = Site::start();
    let value = "x".repeat(300 << 10);
    let keys: Vec<_> =
        (10..22).map(|number| format!("key \"k/{number}\" {{ value = \"{value}\" }}")).collect();
    site.write("keys.hcl", keys.join("\n"));
    let mut stored = Vec::new();
    site.run("apply -f ./keys.hcl", TOKEN, b"", |_| stored.push(site.keys("k/").as_array().unwrap().len()));
    assert_eq!(stored[..12], Vec::from_iter(1..=12));
}

#[test]
fn a_set_keeps_its_items_through_a_crash_after_each_write() {
    let site = Site::start();
    write_all_kinds(&site);
    // The line is printed after the item is written, and before its record is finished.
    let crashes = |line: &str| {
        let crash = |printed: &str| {
            if !printed.ends_with("unchanged") {
                panic::resume_unwind(Box::new("crash"));
            }
        };
        let run = || panic::catch_unwind(AssertUnwindSafe(|| site.run(line, TOKEN, b"", crash)));
        (0..20).take_while(|_| run().is_err()).count()
    };
    assert_eq!(crashes("apply -f ./git --set s"), 14);
    assert_eq!(crashes("apply -f - --set s --prune --allow-empty"), 13);
    assert_eq!(site.keys(""), json!([]));

    // The item of an unfinished record isn't the set's if somebody has made another in its place.
    site.write("key.hcl", "key \"k\" { value = \"1\" }");
    let crash = |_: &str| panic::resume_unwind(Box::new("crash"));
    panic::catch_unwind(AssertUnwindSafe(|| site.run("apply -f ./key.hcl --set s", TOKEN, b"", crash)))
        .unwrap_err();
    site.http("DELETE /v1/kv/k", "");
    site.http("PUT /v1/kv/k", "2");
    site.spine("apply -f - --set s --prune --allow-empty");
    assert_eq!(site.keys(""), json!(["k"]));
}

#[test]
fn config_write_reads_hcl_and_several_entries() {
    let site = Site::start();
    site.write("api.hcl", "\u{feff}Kind = \"service-defaults\"\r\nName = \"api\"\r\nProtocol = \"http\"\r\n");
    assert!(site.spine("config write ./api.hcl").starts_with("stored at index "));
    assert_eq!(site.http("GET /v1/config/service-defaults/api", "")["Protocol"], "http");

    site.write("router.hcl", ROUTER);
    site.write("mesh.json", MESH);
    site.write("key.hcl", "key \"a\" { value = \"1\" }");
    let said = site.spine("config write ./mesh.json ./key.hcl");
    assert!(
        said.starts_with("error: key.hcl: line 1: key a is no config entry; spine apply writes it"),
        "{said}"
    );
    let said = site.spine("config write ./api.hcl ./router.hcl");
    assert!(said.starts_with("error: router.hcl: line 2: service-router web: "), "{said}");
    assert_eq!(
        site.spine("config write -"),
        "error: standard input has no config entry; nothing was written\nexit 4\n"
    );
    assert_eq!(
        site.spine("config write ./router.hcl ./mesh.json").matches(" web stored at index ").count(),
        4
    );

    let listed = site.spine("config list");
    let rows: Vec<_> =
        listed.lines().map(|line| line.split_whitespace().take(2).collect::<Vec<_>>().join(" ")).collect();
    let expected = "KIND NAME,service-defaults api,service-defaults web,service-resolver web,service-router web,\
                    service-splitter web";
    assert_eq!(rows.join(","), expected);
}

#[test]
fn a_write_by_id_replaces_the_object_with_that_id() {
    let site = Site::start();
    let policy = site.http("PUT /v1/acl/policy", r#"{"Name": "web"}"#);
    let line = format!("policy write {} --rules acl=\"read\"", policy["ID"].as_str().unwrap());
    assert_eq!(site.spine(&line), "policy web changed\n");
    assert_eq!(site.http("GET /v1/acl/policy/name/web", "")["Rules"], "acl=\"read\"");
}

#[test]
fn an_import_never_empties_a_key_for_its_spelling() {
    let site = Site::start();
    let import = |bytes: &[u8]| site.run("kv import", TOKEN, bytes, |_| {});
    let utf_16 =
        |text: &str, order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<_>>();
    for (file, value) in [
        (br#"[{"key": "a", "Value": "MQ=="}]"#.to_vec(), "1"),
        (br#"[{"Key": "a", "Flags": 0, "Value": "Mg==", "LockIndex": 0, "CreateIndex": 5}]"#.to_vec(), "2"),
        (br#"[{"key": "a", "flags": null, "value": null}]"#.to_vec(), ""),
        (utf_16("\u{feff}[{\"key\": \"a\", \"value\": \"Mw==\"}]\r\n", u16::to_le_bytes), "3"),
        (utf_16("\u{feff}[{\"key\": \"a\", \"value\": \"NA==\"}]", u16::to_be_bytes), "4"),
    ] {
        assert_eq!(import(&file), "1 key imported\n");
        assert_eq!(site.spine("kv get a"), value);
    }
    for (file, error) in [
        (
            &br#"[{"key": "a"}, {"key": "b", "vaule": "MQ=="}]"#[..],
            "unknown field `vaule` (did you mean `value`?)",
        ),
        (br#"[{"key": "a", "value": "", "Value": "MQ=="}]"#, "is given twice"),
        (br#"[{"key": "a"}, {"value": "MQ=="}]"#, "missing field `key`"),
        (b"\xff\xfe[\0]", "is no export of keys"),
    ] {
        let said = import(file);
        assert!(said.contains(error) && said.ends_with("exit 1\n"), "{said}");
        assert_eq!(site.spine("kv get a"), "4");
    }
}

#[test]
fn a_split_of_an_unknown_service_warns() {
    let site = Site::start();
    site.http("PUT /v1/agent/service/register", r#"{"Name": "api", "Tags": ["v1"]}"#);
    assert!(!site.spine("split api v1=100").contains("warning"));
    let said = site.spine("split api v11=100");
    assert!(said.contains("no instance of api has the version v11\nwarning: so all requests"), "{said}");
    let said = site.spine("split apii v1=100 --protocol http");
    assert!(
        said.contains("warning: no instance of the service \"apii\" is registered; did you mean \"api\"?\n"),
        "{said}"
    );
}
