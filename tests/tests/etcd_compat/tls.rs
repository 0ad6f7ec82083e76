//! TLS on the port for etcd's API, with certificates that openssl makes.

use std::fs;

use serde_json::json;
use spine_tests::{compat, wait};
use tempfile::TempDir;

use crate::{
    program::{passes, python},
    servers::{SOON, Servers},
    tools::{Etcdctl, command, curl, curl_command, curl_json, outcome},
};

/// Settings that openssl needs to revoke certificates.
const CA_SETTINGS: &str = "\
[ca]
default_ca = own
[own]
certificate = ca.pem
private_key = ca.key
database = index
crlnumber = number
default_md = sha256
default_crl_days = 2
";

#[test]
fn one_port_serves_grpc_and_http_with_and_without_tls() {
    let authority = Authority::new();
    let servers = authority.serve(&["--etcd-tls=prefer"]);
    let (https, trust) = (https(&servers), authority.trust());
    Etcdctl::new(&https).with(&trust).prints("put foo bar", "OK");
    servers.etcdctl().prints("get foo", "foo bar");
    // A client that follows the list of members stays with its scheme.
    for (client, url) in
        [(Etcdctl::new(&https).with(&trust), &https), (servers.etcdctl(), &servers.url(0, ""))]
    {
        assert_eq!(client.json("member list")["members"][0]["clientURLs"], json!([url]));
    }
    let request = format!("/v3/kv/range -d {}", json!({"key": "Zm9v"}));
    for start in
        [servers.url(0, ""), format!("{trust} --http1.1 {https}"), format!("{trust} --http2 {https}")]
    {
        assert_eq!(curl_json(&format!("{start}{request}"), 200)["kvs"][0]["value"], "YmFy");
        assert_eq!(curl_json(&format!("{start}/health"), 200)["health"], "true");
    }
}

#[test]
fn the_common_name_is_the_user_except_in_the_gateway() {
    let authority = Authority::new();
    let servers = authority.serve_certified_clients(&[]);
    let https = https(&servers);
    let certificates = ["root", "app", "stranger"].map(|name| authority.client(name));
    let [root, app, stranger] = certificates.each_ref().map(|options| Etcdctl::new(&https).with(options));
    root.enable_auth();
    root.prints("put foo bar", "OK");
    assert_eq!(root.json("member list")["members"][0]["clientURLs"], json!([https]));
    app.prints("put app/a 1", "OK");
    app.fails("get foo", "permission denied");
    stranger.fails("get app/a", "permission denied");
    // A token takes precedence.
    root.fails("get foo --user=app:secret", "permission denied");
    app.prints("get foo --user=root:secret", "foo bar");

    let (status, body) =
        curl(&format!("{} {https}/v3/kv/range -d {}", certificates[0], json!({"key": "Zm9v"})));
    assert_eq!(status, 400, "the gateway took the certificate for a user: {body}");
}

#[test]
fn revoked_foreign_and_missing_certificates_are_refused() {
    let authority = Authority::new();
    let [valid, revoked] = ["valid", "revoked"].map(|name| authority.client(name));
    let servers = authority.serve_certified_clients(&[&format!("--tls-crl={}", authority.revoke("revoked"))]);
    let other = Authority::new();
    let foreign = format!("{} {}", other.client("valid"), authority.trust());
    let (https, plain) = (https(&servers), servers.url(0, ""));
    let health =
        |url: &str, options: &str| outcome(&mut curl_command(&format!("--fail {options} {url}/health")));
    let accepted = Etcdctl::new(&https).with(&valid);
    accepted.prints("put foo valid", "OK");
    for (url, options) in
        [(&https, revoked), (&https, foreign), (&https, authority.trust()), (&plain, String::new())]
    {
        let etcdctl = Etcdctl::new(url).with(&options);
        etcdctl.attempt("put foo refused --command-timeout=1s", "").expect_err(&options);
        health(url, &options).expect_err(&options);
    }
    health(&https, &valid).unwrap();
    accepted.prints("get foo", "foo valid");
}

#[test]
fn each_reason_for_a_refused_certificate_is_logged_but_not_each_refusal() {
    const ATTEMPTS: usize = 5;
    let authority = Authority::new();
    let servers = authority.serve_certified_clients(&[]);
    let health = |name: &str| {
        let (path, trust, https) = (authority.path(name), authority.trust(), https(&servers));
        outcome(&mut curl_command(&format!(
            "--fail {trust} --cert {path}.pem --key {path}.key {https}/health"
        )))
    };
    let sign = |name: &str, extensions: &str, options: &str| {
        fs::write(authority.path("extensions"), extensions).unwrap();
        authority.openssl(&format!(
            "req -newkey rsa:2048 -noenc -subj /CN={name} -keyout {name}.key -out request"
        ));
        let signer = "-CA ca.pem -CAkey ca.key -extfile extensions";
        authority.openssl(&format!("x509 -req -in request {signer} -out {name}.pem {options}"));
    };
    let of_kubeadm = "keyUsage=critical,digitalSignature,keyEncipherment\nextendedKeyUsage=clientAuth\n\
                      basicConstraints=critical,CA:FALSE";
    sign("kubeadm", of_kubeadm, "");
    health("kubeadm").unwrap();

    sign("expired", of_kubeadm, "-days -1");
    sign("of-a-server", "extendedKeyUsage=serverAuth", "");
    sign("critical", "1.2.3.4=critical,ASN1:NULL", "");
    for (name, reason) in [
        ("ca", "is that of a CA"),
        ("expired", "has expired"),
        ("of-a-server", "isn't for clients"),
        ("critical", "has an unknown extension"),
    ] {
        for _ in 0..ATTEMPTS {
            health(name).expect_err(name);
        }
        let line = format!("refused a client: its certificate {reason}");
        let logged = || Some(servers.cluster.output(0).matches(&line).count()).filter(|count| *count > 0);
        assert!(wait::until(&line, SOON, logged) < ATTEMPTS, "{line}");
    }
}

#[test]
fn pypi_etcd3_logs_in_over_tls() {
    let (authority, mut program) = (Authority::new(), python("etcd3"));
    program.env("ETCD_CA", authority.path("ca.pem"));
    passes(1, program, &mut authority.serve(&["--etcd-tls=prefer"]));
}

/// For calls to one member, etcdctl 3.4 sends the whole URL as `:authority`, which HTTP/2 doesn't allow.
#[test]
fn endpoints_may_be_urls() {
    let authority = Authority::new();
    let servers = authority.serve(&["--etcd-tls=prefer"]);
    let secure = Etcdctl::new(&https(&servers)).with(&authority.trust());
    let clients = [Etcdctl::new(&servers.url(0, "")), secure];
    for etcdctl in &clients {
        assert_eq!(etcdctl.status()["header"]["revision"], 1);
    }
    servers.etcdctl().enable_auth();
    for etcdctl in &clients {
        assert_eq!(etcdctl.with("--user=root:secret").status()["header"]["revision"], 1);
    }
}

fn https(servers: &Servers) -> String {
    format!("https://{}", servers.cluster.etcd(0))
}

/// A certificate authority in a temporary directory.
struct Authority {
    directory: TempDir,
}

impl Authority {
    fn new() -> Self {
        let authority = Self { directory: tempfile::tempdir().unwrap() };
        authority.create("ca", "-addext keyUsage=keyCertSign,cRLSign");
        authority
    }

    /// Starts a server with a certificate of this authority.
    fn serve(&self, flags: &[&str]) -> Servers {
        self.issue("server");
        let certificate = format!("--tls-cert={}", self.path("server.pem"));
        let key = format!("--tls-key={}", self.path("server.key"));
        Servers::one_with(&[&[certificate.as_str(), &key], flags].concat())
    }

    /// The same, for clients with a certificate only.
    fn serve_certified_clients(&self, flags: &[&str]) -> Servers {
        let ca = format!("--tls-client-ca={}", self.path("ca.pem"));
        self.serve(&[&[ca.as_str(), "--grpc-tls=off"], flags].concat())
    }

    /// Option with which etcdctl and curl trust this authority.
    fn trust(&self) -> String {
        format!("--cacert {}", self.path("ca.pem"))
    }

    /// Issues a certificate, and returns the options with which etcdctl and curl use it.
    fn client(&self, name: &str) -> String {
        self.issue(name);
        let path = self.path(name);
        format!("{} --cert {path}.pem --key {path}.key", self.trust())
    }

    /// Returns the path of a revocation list that names one certificate.
    fn revoke(&self, name: &str) -> String {
        for (file, content) in [("settings", CA_SETTINGS), ("index", ""), ("number", "01\n")] {
            fs::write(self.path(file), content).unwrap();
        }
        self.openssl(&format!("ca -config settings -revoke {name}.pem"));
        self.openssl("ca -config settings -gencrl -out crl.pem");
        self.path("crl.pem")
    }

    fn issue(&self, name: &str) {
        let extensions = "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
        self.create(name, &format!("-CA ca.pem -CAkey ca.key {extensions}"));
    }

    fn create(&self, name: &str, options: &str) {
        let key = format!("-newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout {name}.key");
        self.openssl(&format!("req -x509 -days 2 -subj /O=tests/CN={name} {key} -out {name}.pem {options}"));
    }

    fn openssl(&self, line: &str) {
        compat::must(command(&format!("openssl {line}")).current_dir(&self.directory));
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }
}
