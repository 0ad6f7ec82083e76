//! Command lines that start a server or an agent of Consul or etcd.

use std::ffi::{OsStr, OsString};

use clap::{Args, Command};
use spine_cli::aliases::{ServerLine, server_line};

fn converted(line: &str, local_config: Option<&str>) -> Result<ServerLine, String> {
    let servers =
        ["dev", "serve"].map(|name| spine_server::config::Options::augment_args(Command::new(name)));
    let agent = spine_agent::Options::augment_args(Command::new("agent"));
    let program = Command::new("spine").subcommands(servers).subcommands([agent, Command::new("kv")]);
    // A `_` stands for a space inside of a word.
    let words = ["spine"].into_iter().chain(line.split(' ')).map(|word| word.replace('_', " "));
    server_line(&program, words.map(OsString::from).collect(), local_config.map(OsStr::new))
}

#[test]
fn consuls_development_agent_becomes_spine_dev() {
    let everywhere = "dev --http-addr=0.0.0.0:8500 --grpc-addr=0.0.0.0:8502 --dns-addr=0.0.0.0:8600";
    for (typed, spine) in [
        ("agent -dev", "dev"),
        ("agent -dev -client 0.0.0.0", everywhere),
        ("agent --client=127.0.0.1 -client=0.0.0.0 -bind 0.0.0.0 --dev=true", everywhere),
        ("agent -dev -server -ui -bootstrap-expect=1 -bind 127.0.0.1 -serf-lan-port 1", "dev"),
        (
            "agent -dev -http-port 18500 -dns-port -1 -https-port=-1",
            "dev --http-addr=127.0.0.1:18500 --dns-addr=off",
        ),
        (
            "agent -dev -client 127.0.0.1_[::1] -grpc-port=0 --dns-addr off",
            "dev --http-addr=127.0.0.1:8500,[::1]:8500 --grpc-addr=off --dns-addr off",
        ),
        (
            "agent -dev -client 0.0.0.0 -bind 10.0.0.1 -grpc-port=-1 -dns-port=-1",
            "dev --http-addr=0.0.0.0:8500 --advertise-http-addr=10.0.0.1:8500 --grpc-addr=off --dns-addr=off",
        ),
        (
            "agent -dev -node a -datacenter=EU -log-level ERR -log-json",
            "dev --name=a --datacenter=eu --log-level=error --log-format=json",
        ),
        (
            "agent -dev -alt-domain test. -recursor 10.0.0.1 -node-meta a:b:c -node-meta d:e",
            "dev --dns-domain=consul,test. --dns-recursors=10.0.0.1 --node-meta=a=b:c --node-meta=d=e",
        ),
        ("agent -dev --governance all", "dev --governance all"),
        ("agent --join a --node-meta a=b", "agent --join a --node-meta a=b"),
        ("kv put -server -dev", "kv put -server -dev"),
    ] {
        let words = converted(typed, Some("")).unwrap().words;
        assert_eq!(words[1..].join(OsStr::new(" ")), spine, "{typed}");
    }
    let with_directory = converted("agent -dev -data-dir=/consul/data", None).unwrap();
    assert_eq!(with_directory.words, ["spine", "dev"]);
    assert!(with_directory.warnings[0].starts_with("-data-dir has no effect"));
}

#[test]
fn other_flags_are_refused_with_their_equivalents() {
    for (typed, advice) in [
        ("agent -dev -hcl acl{enabled=true}", "-hcl: use options"),
        ("agent -dev -config-file=acl.json", "-config-file: use options"),
        ("agent -dev -config-dir d", "would run without their access control"),
        ("agent -dev -allow-write-http-from 10.0.0.0/8", "--governance writes"),
        ("agent -dev -ui=false", "-ui: the web UI is always"),
        ("agent -dev -server=false", "-server: "),
        ("agent -dev -enable-script-checks", "servers run no scripts"),
        ("agent -dev -https-port 8501", "--https-addr"),
        ("agent -dev -bootstrap-expect 3", "is alone"),
        ("agent -dev -client {{_GetPrivateIP_}}", "-client: give an IP address"),
        ("agent -dev -client=", "-client needs a value"),
        ("agent -dev -node -ui", "-node needs a value"),
        ("agent -dev -http-port 65536", "up to 65535"),
        ("agent -dev -bind 10.0.0.1", "add -client 10.0.0.1"),
        ("agent -dev -node-meta a:b,c=d", "without a comma"),
        ("agent -server -datacenter a -bind 10.0.0.1", "a secure cluster\n  -bind: use --peer-addr"),
        ("agent -bind 10.0.0.1 -retry-join a", "-bind: use --advertise-addr HOST\n  -retry-join: use --join"),
        ("dev -http-port 1", "-http-port: use --http-addr"),
        ("serve --listen-client-urls http://a:1", "--listen-client-urls: use --etcd-addr"),
        ("--name a --listen-peer-urls=http://a:1", "--listen-peer-urls: use --peer-addr"),
        ("--data-dir d", "`spine serve`"),
    ] {
        let error = converted(typed, None).unwrap_err();
        assert!(error.contains(advice), "{typed}: {error}");
    }
    assert!(!converted("agent -encrypt=c2VjcmV0", None).unwrap_err().contains("c2VjcmV0"));
    let settings = Some(r#"{"acl": {"enabled": true}}"#);
    assert!(converted("agent -dev", settings).unwrap_err().starts_with("CONSUL_LOCAL_CONFIG: "));
    assert!(converted("dev", settings).is_ok());
}
