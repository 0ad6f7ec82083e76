//! Configuration of a server: the source of each value, and errors that are found before anything is opened.

#![expect(clippy::unwrap_used, reason = "a test ends at what it did not expect")]

use std::{io::Write, path::Path, time::Duration};

use spine_core::{Ttl, access};
use spine_registry::registration::HeartbeatTtl;
use spine_replica::{
    World,
    leader::{HistoryCeiling, HistoryKept, Quota, RulesHold},
    tls::TlsMode,
};
use spine_server::{
    config::{
        BackupTo, ClientAuth, Config, ConfigError, GrpcTls, HostPort, LogFormat, Mode, Options, OrOff,
        PortTls, defaults,
    },
    server::Server,
};
use spine_storage::log::LogEngine;

/// A command line, as clap reads it.
#[derive(clap::Parser)]
struct CommandLine {
    #[command(flatten)]
    options: Options,
}

fn flags(line: &str) -> Options {
    use clap::Parser;
    let arguments = std::iter::once("spine").chain(line.split_whitespace());
    CommandLine::try_parse_from(arguments).unwrap().options
}

fn dev(line: &str) -> Result<Config, ConfigError> {
    Config::resolve(Mode::Dev, flags(line), None)
}

fn serve(line: &str) -> Result<Config, ConfigError> {
    Config::resolve(Mode::Serve, flags(line), None)
}

fn with_file(line: &str, file: &str) -> Result<Config, ConfigError> {
    let mut written = tempfile::NamedTempFile::new().unwrap();
    written.write_all(file.as_bytes()).unwrap();
    Config::resolve(Mode::Dev, flags(line), Some(written.path()))
}

fn refusal(outcome: Result<Config, ConfigError>) -> String {
    outcome.expect_err("is refused").to_string()
}

#[test]
fn dev_needs_nothing_and_lets_nobody_else_in() {
    let config = dev("").unwrap();
    let http = config.http.unwrap();
    assert_eq!(http.bind, HostPort::new("127.0.0.1", 8500));
    assert!(http.is_loopback());
    assert_eq!(config.grpc.unwrap().bind, HostPort::new("127.0.0.1", 8502));
    assert_eq!(config.data_dir, None, "a temporary directory");
    assert_eq!(config.default_service_ttl, HeartbeatTtl::Default);
    assert_eq!(config.datacenter, "dc1");
    assert_eq!(config.connections_max, defaults::CONNECTIONS_MAX);
    assert!(!config.name.as_str().is_empty(), "the machine's name");
}

#[test]
fn serve_says_who_may_write_and_where_its_data_is() {
    let ungoverned = refusal(serve("--data-dir /d"));
    assert!(
        ungoverned.contains("--governance writes") && ungoverned.contains("--governance open"),
        "{ungoverned}"
    );
    assert!(refusal(serve("--governance open")).contains("--data-dir"));
    let config = serve("--governance open --data-dir /d").unwrap();
    assert_eq!(config.data_dir.as_deref(), Some(Path::new("/d")));
    assert_eq!(config.default_service_ttl, HeartbeatTtl::Default);
}

#[test]
fn options_of_etcds_api_are_checked() {
    let etcd = dev("--etcd-version v3.7").unwrap().etcd;
    assert!(etcd.is_optional);
    assert_eq!(etcd.endpoint.unwrap().bind.port, 2379);
    assert_eq!(etcd.settings.version.to_string(), "3.7.0");
    assert_eq!(dev("--etcd-addr 0.0.0.0:2379").unwrap().plain_ports(), ["--etcd-addr"]);
    for (line, option) in [
        ("--etcd-version 2.3", "--etcd-version"),
        ("--etcd-progress-interval 1ms", "--etcd-progress-interval"),
        ("--etcd-auth-token jwt", "--etcd-auth-token"),
        ("--etcd-tls require", "--tls-cert"),
        ("--etcd-addr off --etcd-version 3.7", "--etcd-addr"),
        ("--tls-crl revoked.pem", "--tls-crl"),
    ] {
        let refused = dev(line).unwrap_err().to_string();
        assert!(refused.starts_with(option), "{refused}");
    }
    assert!(dev("--etcd-addr off --dns-addr off --peer-addr off").is_ok());
}

#[test]
fn credentials_need_tls_where_other_machines_reach_a_port() {
    assert!(refusal(dev("--governance strict")).contains("open, writes or all"));
    let outside = "--governance writes --http-addr 10.0.0.1:8500";
    let refused = refusal(dev(outside));
    assert!(refused.contains("--http-addr") && refused.contains("--governance-without-tls"), "{refused}");
    let intended = dev(&format!("{outside} --governance-without-tls")).unwrap();
    assert!(intended.unprotected_ports().is_empty());
    assert_eq!(dev("--governance all --governance-dry-run").unwrap().governance.mode, access::Mode::All);
    // A member that restarts only warns.
    let member = tempfile::tempdir().unwrap();
    std::fs::write(member.path().join("identity"), "").unwrap();
    let restarted = dev(&format!("{outside} --data-dir {}", member.path().display())).unwrap();
    assert!(restarted.protection_warning().is_some_and(|warning| warning.contains("--http-addr")));
}

#[test]
fn the_first_management_token_comes_from_a_file_and_is_not_shown() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let line = format!("--governance writes --initial-management-token-file {}", file.path().display());
    std::fs::write(file.path(), "short\n").unwrap();
    assert!(refusal(dev(&line)).contains("shorter than 16"));
    std::fs::write(file.path(), "a-long-enough-secret\n").unwrap();
    let config = dev(&line).unwrap();
    let token = config.governance.management_token.as_ref().unwrap();
    assert_eq!(token.expose(), "a-long-enough-secret");
    assert!(!format!("{config:?}").contains("a-long"));
    assert_eq!(config.shown()["initial-management-token"], "(set)");
}

#[test]
fn a_flag_wins_over_the_file_and_the_file_over_the_default() {
    let file = r#"
        name = "from-file"
        datacenter = "dc7"
        http-addr = "127.0.0.1:9500"
        grpc-addr = "off"
        default-service-ttl = "1m30s"
        probe-allow = ["10.0.0.0/8", "fd00::/8"]
        log-format = "json"
        connections-max = 10
    "#;
    let config = with_file("--name from-flag --http-addr [::1]:9501", file).unwrap();
    assert_eq!(config.name.as_str(), "from-flag");
    assert_eq!(config.http.unwrap().bind, HostPort::new("::1", 9501));
    assert_eq!(config.datacenter, "dc7");
    assert_eq!(config.grpc, None);
    assert_eq!(config.default_service_ttl, HeartbeatTtl::Given(Ttl::seconds(90)));
    assert_eq!(config.probe_allow.unwrap().len(), 2);
    assert_eq!(config.log_format, LogFormat::Json);
    assert_eq!(config.connections_max, 10);
}

#[test]
fn the_log_and_the_history_are_kept_as_told() {
    let config = dev("").unwrap();
    assert_eq!(config.log_engine, LogEngine::Segment);
    assert_eq!(config.history, HistoryKept::default());
    assert!(
        config.history_ceiling.revisions.is_none() && config.history_ceiling.bytes >= config.history.bytes
    );
    let given = dev("--history-revisions 100000 --history-bytes 128MiB").unwrap();
    assert_eq!(
        given.history_ceiling,
        HistoryCeiling::from(config.history),
        "also values that equal the defaults"
    );
    let file = r#"
        log-engine = "sled"
        history-age = "1d"
        history-revisions = 5000
        history-bytes = 20000000
    "#;
    let config = with_file("--history-revisions 7000", file).unwrap();
    assert_eq!(config.log_engine, LogEngine::Sled);
    let kept = HistoryKept { revisions: 7000, age: Some(Duration::from_hours(24)), bytes: 20_000_000 };
    assert_eq!(config.history, kept);
    for wrong in ["0", "16777215", "4294967297"] {
        let refused = refusal(dev(&format!("--history-bytes {wrong}")));
        assert!(
            refused.contains(&format!("--history-bytes: {wrong} is out of range: give at least 16777216,"))
                && refused.contains(" at most 4294967296,"),
            "{refused}"
        );
    }
    assert_eq!(with_file("--history-age off", file).unwrap().history.age, None);
    let refused = refusal(with_file("", "log-engine = \"rocks\""));
    assert!(refused.contains("\"...\" is no log engine: segment or sled is wanted"), "{refused}");
}

#[test]
fn a_stop_takes_two_seconds_unless_the_servers_are_far_apart() {
    let seconds = |line| dev(line).unwrap().stop_within.as_secs();
    assert_eq!(["", "--peer-round-trip 500ms", "--stop-within 1m"].map(seconds), [2, 5, 60]);
    assert_eq!(dev("").unwrap().drain, defaults::DRAIN);
    for wrong in ["1s", "2h"] {
        assert!(refusal(dev(&format!("--stop-within {wrong}"))).contains("from 2s to 1h"));
    }
}

#[test]
fn the_quota_is_within_what_the_state_may_be() {
    assert_eq!(dev("").unwrap().quota, Quota(4 << 30));
    let file = "state-quota-bytes = 1000000000";
    assert_eq!(with_file("", file).unwrap().quota, Quota(1_000_000_000));
    let told = with_file("--state-quota-bytes 16777216", file).unwrap();
    assert_eq!(told.quota, Quota(16 << 20));
    for wrong in ["16777215", "4294967297"] {
        let refused = refusal(dev(&format!("--state-quota-bytes {wrong}")));
        assert!(
            refused.contains(&format!(
                "--state-quota-bytes: a quota of {wrong} bytes must be at least 16777216 and at most 4294967296"
            )),
            "{refused}"
        );
    }
}

#[test]
fn the_distance_between_servers_sets_their_times() {
    let timing = dev("").unwrap().timing;
    assert_eq!(timing.heartbeat(), Duration::from_millis(100));
    let timing = with_file("", "peer-round-trip = \"300ms\"").unwrap().timing;
    assert_eq!(timing.heartbeat(), Duration::from_millis(450));
    assert_eq!(refusal(dev("--peer-round-trip 2s")), "--peer-round-trip: 2s is too long; the most is 1s");
}

#[test]
fn backups_have_a_place_and_a_measure() {
    assert_eq!(dev("").unwrap().backups, None);
    let backups = dev("--backup-to /mnt/backups").unwrap().backups.unwrap();
    assert_eq!(backups.to, BackupTo::Directory("/mnt/backups".into()));
    assert_eq!((backups.every, backups.keep), (Duration::from_hours(1), 48));
    let backups = dev("--backup-to s3://ours/spine/dc1/ --backup-every 1d --backup-keep 7");
    let bucket = BackupTo::Bucket { bucket: "ours".into(), prefix: "spine/dc1".into() };
    assert_eq!(backups.unwrap().backups.unwrap().to, bucket);
    for (wrong, why) in [
        ("--backup-every 2h", "--backup-every: --backup-to must say where backups are written to"),
        ("--backup-to a --backup-every 1s", "--backup-every: 1s is too short; the least is 1m"),
        ("--backup-to a --backup-keep 0", "--backup-keep: at least one is kept"),
    ] {
        assert_eq!(refusal(dev(wrong)), why);
    }
    for wrong in ["", "gs://ours", "s3:///prefix", "https://ours.s3.amazonaws.com"] {
        let refused = wrong.parse::<BackupTo>().unwrap_err().to_string();
        assert_eq!(refused, format!("{wrong:?} is not a directory, or s3://BUCKET/PREFIX"));
    }
}

#[test]
fn newer_rules_are_held_for_as_long_as_told() {
    assert_eq!(dev("").unwrap().rules_hold, RulesHold::For(Duration::from_hours(7 * 24)));
    let file = "rules-hold = \"1h\"";
    assert_eq!(with_file("", file).unwrap().rules_hold, RulesHold::For(Duration::from_hours(1)));
    assert_eq!(with_file("--rules-hold always", file).unwrap().rules_hold, RulesHold::Always);
    let refused = refusal(with_file("", "rules-hold = \"never\""));
    assert!(refused.contains("\"...\" is not a duration"), "{refused}");
}

#[test]
fn https_is_an_address_with_a_certificate_and_its_key() {
    let config = dev("").unwrap();
    assert_eq!((config.https, config.http_socket), (None, None));
    let file = r#"
        https-addr = "0.0.0.0:8501"
        tls-cert = "/etc/spine/server.pem"
        tls-key = "/etc/spine/server.key"
        http-socket = "/run/spine/http.sock"
    "#;
    let config = with_file("--tls-key /run/secret", file).unwrap();
    let https = config.https.unwrap();
    assert_eq!(https.endpoint.bind, HostPort::new("0.0.0.0", 8501));
    assert!(!https.endpoint.is_loopback());
    assert_eq!(https.tls.certificate, Path::new("/etc/spine/server.pem"));
    assert_eq!(https.tls.key, Path::new("/run/secret"));
    assert_eq!(config.http_socket.as_deref(), Some(Path::new("/run/spine/http.sock")));
    assert_eq!(with_file("--https-addr off", file).unwrap().https, None);
    assert!(refusal(with_file("", "http-socket = \"\"")).starts_with("--http-socket: "));
}

#[test]
fn tls_of_the_ports_follows_from_its_options() {
    const FILES: &str = "--peer-tls-cert c --peer-tls-key k --peer-tls-ca a";
    let peer_tls = |line: &str| dev(&format!("{line} {FILES}")).unwrap().peer_tls;
    let preferred = peer_tls("--peer-tls prefer").unwrap();
    assert_eq!((preferred.mode, &*preferred.name), (TlsMode::Prefer, "server.dc1.spine"));
    assert_eq!(peer_tls("--peer-tls require --datacenter b").unwrap().name, "server.b.spine");
    assert_eq!(peer_tls("--peer-tls require --peer-tls-name x.example").unwrap().name, "x.example");
    assert_eq!(peer_tls("--peer-tls off"), None);

    let client =
        dev("--grpc-tls require --tls-cert c --tls-key k --tls-client-ca a --tls-client-auth require")
            .unwrap();
    let grpc = client.grpc_tls.unwrap();
    assert_eq!((grpc.mode, grpc.tls.clients.unwrap().auth), (TlsMode::Require, ClientAuth::Require));
    for (line, option) in [
        ("--peer-tls prefer", "--peer-tls"),
        (FILES, "--peer-tls"),
        ("--grpc-tls require", "--tls-cert"),
        ("--grpc-tls require --grpc-addr off --tls-cert c --tls-key k", "--grpc-tls"),
        ("--grpc-tls prefer --tls-cert c --tls-key k --tls-client-auth require", "--tls-client-auth"),
    ] {
        let refused = refusal(dev(line));
        assert!(refused.starts_with(&format!("{option}: ")), "{line}: {refused}");
    }
    assert!(refusal(with_file("", "peer-tls = \"maybe\"")).contains("off, prefer or require"));
}

#[test]
fn certificates_that_are_given_are_enforced_unless_an_option_says_otherwise() {
    let ports = |line: &str| {
        let config = dev(&format!("--tls-cert c --tls-key k {line}")).unwrap();
        let guard = |tls: &PortTls| match tls.clients.as_ref().map(|clients| clients.auth) {
            Some(ClientAuth::Require) => "certificate",
            Some(ClientAuth::Optional) | None => "tls",
        };
        let required = |tls: Option<&GrpcTls>| {
            tls.filter(|it| it.mode == TlsMode::Require).map_or("plain", |it| guard(&it.tls))
        };
        let ports = [
            config.http.as_ref().map(|_| "http".to_owned()),
            config.dns.endpoint.as_ref().map(|_| "dns".to_owned()),
            config.https.as_ref().map(|https| format!("https:{}", guard(&https.tls))),
            config.grpc.as_ref().map(|_| format!("grpc:{}", required(config.grpc_tls.as_ref()))),
            config.etcd.endpoint.as_ref().map(|_| format!("etcd:{}", required(config.etcd.tls.as_ref()))),
        ];
        ports.into_iter().flatten().collect::<Vec<_>>().join(" ")
    };
    for (line, wanted) in [
        ("--etcd-addr 10.0.0.1:2379", "http dns grpc:plain etcd:tls"),
        ("--https-addr 0.0.0.0:8501 --grpc-addr 0.0.0.0:8502", "http dns https:tls grpc:tls etcd:plain"),
        ("--grpc-addr 0.0.0.0:8502 --grpc-tls prefer", "http dns grpc:plain etcd:plain"),
        ("--tls-client-ca a --etcd-addr 127.0.0.1:2379", "etcd:certificate"),
        ("--tls-client-ca a --grpc-tls require", "grpc:certificate"),
        ("--tls-client-ca a --https-addr 0.0.0.0:8501 --http-addr 127.0.0.1:8500", "http https:certificate"),
        (
            "--tls-client-ca a --etcd-addr 0.0.0.0:2379 --governance all --governance-dry-run",
            "etcd:certificate",
        ),
        ("--tls-client-ca a --etcd-addr 0.0.0.0:2379 --governance all", "http dns grpc:plain etcd:tls"),
        (
            "--tls-client-ca a --etcd-addr 0.0.0.0:2379 --tls-client-auth optional",
            "http dns grpc:plain etcd:tls",
        ),
    ] {
        assert_eq!(ports(line), wanted, "{line}");
    }
    assert!(refusal(dev("--tls-client-ca a")).starts_with("--tls-cert: "));
}

#[test]
fn ports_that_others_reach_in_plain_text_are_known() {
    const ALL: &str = "--http-addr 0.0.0.0:8500 --grpc-addr 10.0.0.1:8502 --name a --initial-cluster a=10.0.0.1:8300,b=10.0.0.2:8300";
    const FILES: &str = "--tls-cert c --tls-key k --peer-tls-cert c --peer-tls-key k --peer-tls-ca a";
    let plain = |line: &str| dev(line).unwrap().plain_ports();
    assert_eq!(plain(""), [""; 0]);
    assert_eq!(plain(ALL), ["--http-addr", "--grpc-addr", "--peer-addr"]);
    assert_eq!(
        plain(&format!("{ALL} {FILES} --grpc-tls prefer --peer-tls prefer")),
        ["--http-addr", "--grpc-addr", "--peer-addr"]
    );
    let secured = format!("{ALL} {FILES} --grpc-tls require --peer-tls require");
    assert_eq!(plain(&secured), ["--http-addr"]);
    assert_eq!(plain(&secured.replace("0.0.0.0:8500", "localhost:8500")), [""; 0]);
}

#[test]
fn a_program_reads_replaces_and_clears_a_parsed_address() {
    let ports = ["http", "https", "grpc", "etcd", "dns"];
    let line = ports.map(|port| format!("--{port}-addr {port}:1")).join(" ");
    let file = ports.map(|port| format!("{port}-addr = '{port}:1'\n")).concat();
    let [http_addr, https_addr, grpc_addr, etcd_addr, dns_addr] =
        ports.map(|port| Some(OrOff::On(HostPort::new(port, 1))));
    let expected = Options { http_addr, https_addr, grpc_addr, etcd_addr, dns_addr, ..Options::default() };
    assert_eq!(flags(&line), expected);
    assert_eq!(toml::from_str::<Options>(&file).unwrap(), expected);

    let shown =
        |options| Config::resolve(Mode::Dev, options, None).unwrap().shown().remove("etcd-addr").unwrap();
    let address = |host| Some(OrOff::On(HostPort::new(host, 1)));
    for parsed in [flags("--etcd-addr a:1,b:1"), toml::from_str("etcd-addr = ['a:1', 'b:1']").unwrap()] {
        assert_eq!(parsed.etcd_addr, address("a"));
        let with = |etcd_addr| Options { etcd_addr, ..parsed.clone() };
        assert_eq!(shown(with(address("a"))), "a:1,b:1");
        assert_eq!(shown(with(address("c"))), "c:1");
        assert_eq!(shown(with(Some(OrOff::Off))), shown(flags("--etcd-addr off")));
        assert_eq!(shown(with(None)), "127.0.0.1:2379");
        assert_eq!(shown(with(None).or(flags("--etcd-addr a:1"))), "a:1");
        assert_eq!(shown(flags("--etcd-addr a:1").or(parsed.clone())), "a:1");
        assert_eq!(shown(Options::default().or(parsed.clone())), "a:1,b:1");
        let etcd_addrs = ["c", "d"].map(address).into_iter().collect();
        assert_eq!(shown(Options { etcd_addrs, ..parsed }), "c:1,d:1");
    }
}

#[test]
fn a_program_has_optional_options_and_updates_them() {
    use clap::Parser;
    #[derive(Parser)]
    struct Optional {
        #[command(flatten)]
        options: Option<Options>,
    }
    assert_eq!(Optional::parse_from(["shop"]).options, None);
    assert_eq!(Optional::parse_from(["shop", "--dns-addr", "a:1"]).options, Some(flags("--dns-addr a:1")));
    let mut line = CommandLine { options: flags("--name n --dns-addr a:1,b:1") };
    line.update_from(["shop", "--dns-addr", "a:1"]);
    assert_eq!(line.options, flags("--name n --dns-addr a:1"));
}

#[test]
fn a_port_takes_several_addresses_and_prefers_one_that_others_reach() {
    let shown = |config: Result<Config, ConfigError>| config.unwrap().shown().remove("etcd-addr").unwrap();
    for config in [
        dev("--etcd-addr 127.0.0.1:1,10.0.0.1:1,[::1]:2"),
        dev("--etcd-addr 127.0.0.1:1 --etcd-addr 10.0.0.1:1,[::1]:2"),
        with_file("", "etcd-addr = '127.0.0.1:1, 10.0.0.1:1,[::1]:2'"),
        with_file("", "etcd-addr = ['127.0.0.1:1', '10.0.0.1:1', '[::1]:2']"),
    ] {
        assert_eq!(config.as_ref().unwrap().plain_ports(), ["--etcd-addr"]);
        assert_eq!(shown(config), "10.0.0.1:1,127.0.0.1:1,[::1]:2");
    }
    assert_eq!(shown(with_file("--etcd-addr c:1", "etcd-addr = ['a:1', 'b:1']")), "c:1");
    let one = Options { etcd_addr: Some("c:1".parse().unwrap()), ..Options::default() };
    let list = flags("--etcd-addr a:1,b:1");
    assert_eq!(shown(Config::resolve(Mode::Dev, one.clone().or(list.clone()), None)), "c:1");
    assert_eq!(shown(Config::resolve(Mode::Dev, list.or(one), None)), "a:1,b:1");

    for (refused, text) in [
        (dev("--http-addr off,a:1"), "--http-addr: `off` is one of several values"),
        (with_file("", "metrics-addr = []"), "--metrics-addr: the list is empty"),
        (with_file("", "dns-addr = ['a:1', '53']"), "is not HOST:PORT"),
        (with_file("", "tls-min-version = '1.1'"), "is not 1.2 or 1.3"),
        (dev("--governance all --etcd-addr 127.0.0.1:1,10.0.0.1:1"), "without TLS (--etcd-addr)"),
    ] {
        let refused = refusal(refused);
        assert!(refused.contains(text), "{refused}");
    }
}

#[test]
fn a_misspelt_line_of_the_file_is_an_error_with_its_place() {
    let refused = refusal(with_file("", "nmae = \"a\"\n"));
    assert!(refused.contains("nmae") && refused.contains("line 1"), "{refused}");
    let refused = refusal(with_file("", "\nhttp-addr = \"8500\"\n"));
    assert!(refused.contains("line 2, column 13: \"...\" is not HOST:PORT"), "{refused}");
    let refused = refusal(Config::resolve(Mode::Dev, flags(""), Some(Path::new("/nowhere/spine.toml"))));
    assert!(refused.contains("/nowhere/spine.toml"), "{refused}");
}

#[test]
fn an_unknown_setting_gets_a_suggestion() {
    for (wrong, right) in [("http_addr", "http-addr"), ("DataDir", "data-dir"), ("nmae", "name")] {
        let refused = refusal(with_file("", &format!("\n{wrong} = 'a'")));
        let hint = format!("line 2, column 1: unknown key `{wrong}`; the nearest known key is `{right}`");
        assert!(refused.trim_end().ends_with(&hint), "{refused}");
    }
}

#[test]
fn sizes_take_units() {
    let sizes = [
        ("2GiB", 2 << 30),
        ("1.5gib", 3 << 29),
        ("512Mi", 512 << 20),
        ("2GB", 2_000_000_000),
        ("20000kB", 20_000_000),
    ];
    for (text, bytes) in sizes {
        let options = flags(&format!("--state-quota-bytes {text} --history-bytes {text}"));
        assert_eq!((options.state_quota_bytes, options.history_bytes), (Some(bytes), Some(bytes)), "{text}");
        assert_eq!(with_file("", &format!("state-quota-bytes = '{text}'")).unwrap().quota, Quota(bytes));
    }
    let history = |file| with_file("", file).unwrap().history;
    assert_eq!(history("history-bytes = '32 MiB'"), history("history-bytes = 33554432"));
    for wrong in ["'2G'", "'GiB'", "'1,5GiB'", "'-1GiB'", "'20000000.5'", "'99999999TiB'", "-1", "2e9"] {
        let refused = refusal(with_file("", &format!("state-quota-bytes = {wrong}")));
        assert!(refused.contains("line 1") && refused.contains("512MiB"), "{wrong}: {refused}");
    }
}

#[test]
fn the_file_may_be_in_utf_16() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    let units = "\u{feff}datacenter = 'east'\r\n".encode_utf16();
    file.write_all(&units.flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    let config = Config::resolve(Mode::Dev, flags(""), Some(file.path())).unwrap();
    assert_eq!(&*config.datacenter, "east");
}

#[test]
fn no_error_quotes_a_value_of_the_file() {
    let command = <CommandLine as clap::CommandFactory>::command();
    let options: Vec<_> = command.get_arguments().filter_map(clap::Arg::get_long).collect();
    assert!(options.contains(&"initial-management-token"), "{options:?}");
    for option in options {
        for value in [
            "4f1c9",
            "419419",
            "'4f1c9",
            "'4f1c9'",
            "['4f1c9']",
            "{ a = '4f1c9' }",
            r#""4f1c9\q""#,
            "'/4f1c9+A='",
            r#"'A"4f1c9/4f1c9'"#,
            "['A+4f1c9']",
            "['4f1c9=h:1']",
            "['4f1c9@h:1']",
            "'https://user:4f1c9@h'",
            "'simple,4f1c9'",
            "'jwt,sign-method=HS256,priv-key=4f1c9'",
        ] {
            if let Err(error) = with_file("", &format!("{option} = {value}")) {
                let text = error.to_string();
                // A number that an option accepts is no token.
                let has_number = matches!(error, ConfigError::File { .. }) && text.contains("419419");
                assert!(!text.contains("4f1c9") && !has_number, "{option} = {value}: {text}");
            }
        }
    }
}

#[test]
fn an_error_without_the_value_names_the_option_and_its_form() {
    assert_eq!(
        refusal(with_file("", "governance = 'strict'")),
        "--governance: \"...\" is not open, writes or all"
    );
    assert_eq!(refusal(dev("--governance strict")), "--governance: \"strict\" is not open, writes or all");
    for (path, shown) in [
        ("4f1c9", "..."),
        ("eyJh.eyJz.4f1c9A", "..."),
        ("dns.token", "dns.token"),
        ("./4f1c9", "./4f1c9"),
        ("/etc/4f1c9/a", "/etc/4f1c9/a"),
    ] {
        assert_eq!(
            refusal(with_file("", &format!("dns-token-file = '{path}'"))),
            format!("--dns-token-file: can't read {shown}: No such file or directory (os error 2)")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_does_not_show_a_key_that_stands_in_the_place_of_a_path() {
    let ports =
        "--http-addr 127.0.0.1:0 --grpc-addr off --etcd-addr off --dns-addr off --peer-addr 127.0.0.1:0";
    for file in [
        "seal-key = 'KEY'",
        "config-dir = 'KEY'",
        "https-addr = '127.0.0.1:0'\ntls-cert = 'KEY'\ntls-key = 'KEY'",
        "peer-tls = 'require'\npeer-tls-cert = 'KEY'\npeer-tls-key = 'KEY'\npeer-tls-ca = 'KEY'",
    ] {
        let config = with_file(ports, &file.replace("KEY", "4f1c9/4f1c9=")).unwrap();
        let text = Server::start(config, World::real()).await.err().unwrap().to_string();
        assert!(text.contains(" ...: No such file") && !text.contains("4f1c9"), "{text}");
    }
}

#[test]
fn values_that_can_not_be_are_refused() {
    for (line, option) in [
        ("--name a/b", "--name"),
        ("--datacenter DC1", "--datacenter"),
        ("--default-service-ttl 1s", "--default-service-ttl"),
        ("--connections-max 0", "--connections-max"),
        ("--history-revisions 999", "--history-revisions"),
        ("--history-age 59s", "--history-age"),
        ("--http-addr off --advertise-http-addr h:1", "--advertise-http-addr"),
        ("--name a --initial-cluster b=h:1", "--initial-cluster"),
        ("--name a --initial-cluster a=h:1,a=h:2", "--initial-cluster"),
        ("--name a --initial-cluster a=h:1,b=h:1", "--initial-cluster"),
        ("--name a --initial-cluster a=h:1,b=h:2 --peer-addr off", "--peer-addr"),
        ("--name a --initial-cluster a=h:1,b=h:2 --advertise-peer-addr h:3", "--advertise-peer-addr"),
        ("--advertise-peer-addr h:1", "--advertise-peer-addr"),
        ("--https-addr h:1", "--tls-cert"),
        ("--https-addr h:1 --tls-key k", "--tls-cert"),
        ("--https-addr h:1 --tls-cert c", "--tls-key"),
        ("--https-addr off --tls-key k", "--tls-cert"),
        ("--tls-cert c --tls-key k", "--https-addr"),
    ] {
        let refused = refusal(dev(line));
        assert!(refused.starts_with(&format!("{option}: ")), "{line}: {refused}");
    }
    assert_eq!(dev("--default-service-ttl off").unwrap().default_service_ttl, HeartbeatTtl::Off);
}

#[test]
fn who_joins_listens_for_the_others() {
    let config = dev("--name a --join 127.0.0.1:8300,localhost:8301").unwrap();
    assert_eq!(config.join, [HostPort::new("127.0.0.1", 8300), HostPort::new("localhost", 8301)]);
    assert_eq!(config.peer.unwrap().bind, HostPort::new("127.0.0.1", 8300));
    // The other servers couldn't reach these addresses.
    for lost in [
        "--join b:8301",
        "--join 127.0.0.1:8301,10.0.0.1:8300",
        "--join b:8301 --peer-addr localhost:8300",
        "--join b:8301 --peer-addr 0.0.0.0:8300 --advertise-peer-addr [::1]:8300",
    ] {
        let refused = dev(&format!("--name a {lost}")).unwrap_err().to_string();
        assert!(refused.starts_with("--peer-addr: "), "{lost}: {refused}");
        assert!(refused.contains("an address that the other servers can reach"), "{refused}");
    }
    let config = dev("--name a --join b:8301 --peer-addr 0.0.0.0:8400").unwrap();
    assert_eq!(config.peer.unwrap().bind, HostPort::new("0.0.0.0", 8400));
    let refused = dev("--name a --join b:8301 --peer-addr off").unwrap_err();
    assert!(refused.to_string().starts_with("--peer-addr: "), "{refused}");
}

#[test]
fn a_cluster_of_one_knows_its_peer_address_and_listens_to_nobody() {
    let config = dev("--name a --initial-cluster a=10.0.0.1:8300").unwrap();
    assert_eq!(config.peer, None);
    assert_eq!(config.founders.address("a"), Some("10.0.0.1:8300"));
    let config = dev("--name a --peer-addr 0.0.0.0:8300 --advertise-peer-addr 10.0.0.1:8300").unwrap();
    let peer = config.peer.unwrap();
    assert_eq!(peer.bind, HostPort::new("0.0.0.0", 8300));
    assert_eq!(peer.advertise, Some(HostPort::new("10.0.0.1", 8300)));
    assert!(config.founders.is_empty());
}

#[test]
fn one_of_several_listens_where_the_list_says_or_where_it_is_told() {
    let list = "--name b --initial-cluster c=h3:8300,a=h1:8300,b=h2:8300";
    let config = dev(list).unwrap();
    assert_eq!(config.founders.to_string(), "a=h1:8300,b=h2:8300,c=h3:8300");
    let listed = HostPort::new("h2", 8300);
    let peer = config.peer.unwrap();
    assert_eq!((peer.bind, peer.advertise.as_ref()), (listed.clone(), Some(&listed)));
    let peer = dev(&format!("{list} --peer-addr 0.0.0.0:8301 --advertise-peer-addr h2:8300"));
    let peer = peer.unwrap().peer.unwrap();
    assert_eq!(peer.bind, HostPort::new("0.0.0.0", 8301));
    assert_eq!(peer.advertise, Some(listed));
    let refused = refusal(dev("--name x --initial-cluster a=h1:1,b=h2:2"));
    assert!(refused.contains("\"a\", \"b\"") && refused.contains("\"x\""), "{refused}");
}

#[test]
fn addresses_are_read_as_people_write_them() {
    for (text, host, port) in
        [("localhost:80", "localhost", 80), ("[::1]:80", "::1", 80), ("0.0.0.0:0", "0.0.0.0", 0)]
    {
        let address: HostPort = text.parse().unwrap();
        assert_eq!((address.host.as_str(), address.port), (host, port));
        assert_eq!(address.to_string(), text);
    }
    for text in ["", "80", ":80", "::1:80", "host:", "host:99999", "http://host:80", "ho st:80", "[::1:80"] {
        assert!(text.parse::<HostPort>().is_err(), "{text:?}");
    }
    assert_eq!("off".parse::<OrOff<HostPort>>().unwrap(), OrOff::Off);
}

#[test]
fn lists_and_paths_are_read_as_people_write_them() {
    use clap::Parser;
    let list = "10.0.0.1:8300, 10.0.0.2:8300";
    let words =
        ["spine", "--join", list, "--peer-addr", "10.0.0.3:8300", "--probe-allow", "10.0.0.0/8, ::1/128"];
    let line = CommandLine::try_parse_from(words).unwrap();
    let config = Config::resolve(Mode::Dev, line.options, None).unwrap();
    let hosts: Vec<_> = config.join.iter().map(|seed| seed.host.as_str()).collect();
    assert_eq!(hosts, ["10.0.0.1", "10.0.0.2"]);
    assert_eq!(config.probe_allow.unwrap().len(), 2);

    let config = dev("--data-dir ~/none/of/ours").unwrap();
    assert_eq!(config.warning(), None);
    assert_eq!(config.data_dir, Some(std::env::home_dir().unwrap().join("none/of/ours")));
}

#[test]
fn sealing_keys_are_named_newest_first_and_the_earlier_option_still_works() {
    let keys = |seal: Option<&str>, ca: Option<&str>, old: Option<&str>| {
        let options = Options {
            seal_key: seal.map(Into::into),
            ca_seal_key: ca.map(Into::into),
            old_seal_key: old.map(Into::into),
            ..Options::default()
        };
        let config = Config::resolve(Mode::Dev, options, None)?;
        let names = config.seal_keys.iter().map(|path| path.display().to_string());
        Ok::<_, ConfigError>(names.collect::<Vec<_>>())
    };
    assert!(keys(None, None, None).unwrap().is_empty());
    assert_eq!(keys(None, Some("ca"), None).unwrap(), ["ca"]);
    assert_eq!(keys(Some("new"), Some("ca"), None).unwrap(), ["new", "ca"]);
    assert_eq!(keys(Some("new"), None, Some("old")).unwrap(), ["new", "old"]);
    let alone = keys(None, None, Some("old")).unwrap_err();
    assert!(alone.to_string().contains("needs --seal-key"), "{alone}");
}

#[test]
fn settings_with_side_effects_are_named() {
    for (line, expected) in [
        ("--dns-recursors 127.0.0.2 --history-revisions 100000 --etcd-addr off", ""),
        ("--dns-recursors 127.0.0.2 --dns-addr 0.0.0.0:8600", "--dns-recursors"),
        ("--history-revisions 100000 --history-age 1h", "--history-revisions --history-age"),
    ] {
        let effects = dev(line).unwrap().side_effects();
        let options: Vec<_> = effects.iter().map(|effect| effect.split_once(':').unwrap().0).collect();
        assert_eq!(options.join(" "), expected, "{line}");
    }
}
