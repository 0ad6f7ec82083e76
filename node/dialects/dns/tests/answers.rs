//! Golden scripts of DNS, with questions as input and answers as output, and messages that nobody should
//! send.
//!
//! Each script starts with a registry in memory that has one server, `n1`. `UPDATE_GOLDENFILES=1` rewrites
//! the output; review it afterwards.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

use std::{error::Error, fmt::Write as _, net::IpAddr, path::Path, str::FromStr, sync::Arc, time::Duration};

use axum::{Router, body::Body};
use goldenscript::{ArgumentConsumer, Command, Context, Runner};
use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{
        DNSClass, Name, RData, Record, RecordType,
        rdata::{
            A,
            opt::{EdnsCode, EdnsOption},
        },
    },
};
use http::Request;
use http_body_util::BodyExt;
use proptest::prelude::*;
use spine_consul::router;
use spine_core::{
    Command as Change, Dialect, GovernanceChange, GovernanceUpdate, Member, MemberReport, MemberStatus,
    NodeName,
    access::{AccessSettings, Mode},
};
use spine_dns::{Allowance, AskingHost, Dns, Reply, ServiceTtls, Settings, Transport};
use spine_fixtures::echo::Echo;
use spine_registry::{Context as Call, Registry, local::Local, registry::Credential};
use tokio::{runtime::Runtime, time::Instant};
use tower::ServiceExt;

#[test]
fn scripts_match_their_output() {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let mut found: Vec<_> = std::fs::read_dir(scripts).unwrap().map(|entry| entry.unwrap().path()).collect();
    found.sort();
    assert!(found.len() > 3, "{found:?}");
    for path in found {
        println!("{}", path.display());
        goldenscript::run(&mut Echo::new(Script::default()), &path).unwrap();
    }
}

/// Registry with one server, Consul's HTTP API to fill it, and DNS to read it.
struct Script {
    runtime: Runtime,
    local: Arc<Local>,
    http: Router,
    settings: Settings,
    dns: Arc<Dns>,
}

impl Default for Script {
    fn default() -> Self {
        let local = Arc::new(Local::new(NodeName::parse("n1").unwrap()));
        let settings = Settings::new("dc1");
        let script = Self {
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .start_paused(true)
                .build()
                .unwrap(),
            http: router(local.clone(), spine_fixtures::consul::settings()),
            dns: Arc::new(Dns::new(local.clone(), settings.clone())),
            settings,
            local,
        };
        script.member("n1", "10.0.0.1").unwrap();
        script
    }
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _context: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let shown = match command.name.as_str() {
            // Asks a question: dig NAME [TYPE] [tcp=yes] [edns=BYTES] [subnet=NETWORK] [class=CH]
            // [host=NODE] [token=SECRET]
            "dig" => self.dig(&mut args)?,
            // Changes settings: set NAME=VALUE…
            "set" => self.set(&mut args)?,
            // Adds a server: member NAME ADDRESS
            "member" => {
                let (name, address) = (args.next_pos().ok_or("name?")?, args.next_pos().ok_or("address?")?);
                self.member(name, address)?
            }
            // Makes the leader lose a server: lose NAME
            "lose" => {
                let report = MemberReport {
                    name: NodeName::parse(args.next_pos().ok_or("name?")?)?,
                    id: 2,
                    status: MemberStatus::Failed,
                };
                self.change(Change::MemberStatus(report))?
            }
            // Requires credentials: governance open|writes|all
            "governance" => {
                let mut settings = AccessSettings::default();
                settings.mode = Mode::parse(args.next_pos().ok_or("mode?")?).ok_or("unknown mode")?;
                let update = GovernanceUpdate::always(GovernanceChange::SetSettings(settings));
                self.change(Change::Governance(Box::new(update)))?
            }
            // Sends a request to Consul's HTTP API, which must succeed: PUT PATH BODY [HEADER=VALUE…]
            method => {
                let path = args.next_pos().ok_or("path?")?;
                let body = args.next_pos().unwrap_or_default().to_owned();
                let request = Request::builder().method(method).uri(path);
                let headers = std::iter::from_fn(|| args.next_key());
                let request = headers.fold(request, |request, (name, value)| request.header(name, value));
                let request = request.body(Body::from(body))?;
                self.runtime.block_on(async {
                    let response = self.http.clone().oneshot(request).await.unwrap();
                    let is_done = response.status().is_success();
                    let body = response.into_body().collect().await.unwrap().to_bytes();
                    let body = String::from_utf8_lossy(&body).into_owned();
                    if is_done { Ok(String::new()) } else { Err(body) }
                })?
            }
        };
        args.reject_next()?;
        Ok(shown)
    }
}

impl Script {
    fn dig(&self, args: &mut ArgumentConsumer<'_>) -> Result<String, Box<dyn Error>> {
        let name = args.next_pos().ok_or("name?")?;
        let kind = args.next_pos().unwrap_or("A");
        let mut query = Query::query(Name::from_ascii(name)?, RecordType::from_str(kind)?);
        query.set_query_class(DNSClass::from_str(args.take_key("class").unwrap_or("IN"))?);
        let mut request = Message::new(7, MessageType::Query, OpCode::Query);
        request.metadata.recursion_desired = true;
        request.add_query(query);
        if let Some(bytes) = args.take_key("edns") {
            let mut edns = Edns::new();
            edns.set_max_payload(bytes.parse()?);
            if let Some(subnet) = args.take_key("subnet") {
                edns.options_mut().insert(EdnsOption::Subnet(subnet.parse()?));
            }
            request.set_edns(edns);
        }
        let transport = match args.take_key("tcp") {
            Some(_) => Transport::Tcp,
            None => Transport::Udp,
        };
        let message = request.to_vec()?;
        let Some(host) = args.take_key("host") else {
            return Ok(shown(&self.dns.answer(&message, transport)));
        };
        let credential = args.take_key("token").map(|token| Credential::Secret(token.into()));
        let host = AskingHost { node: NodeName::parse(host)?, address: String::new(), credential };
        Ok(shown(&self.runtime.block_on(self.dns.clone().answer_host(&message, transport, host))))
    }

    fn set(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String, Box<dyn Error>> {
        let settings = &mut self.settings;
        while let Some((name, value)) = args.next_key() {
            match name {
                "domains" => settings.domains = value.split(',').map(str::parse).collect::<Result<_, _>>()?,
                "only_passing" => settings.only_passing = value.parse()?,
                "truncate" => settings.truncate = value.parse()?,
                "has_recursors" => settings.has_recursors = value.parse()?,
                "node_ttl" => settings.node_ttl = Duration::from_secs(value.parse()?),
                "service_ttl" => {
                    let ttl = ("*".to_owned(), Duration::from_secs(value.parse()?));
                    settings.service_ttls = ServiceTtls::from_iter([ttl]);
                }
                "token" => settings.credential = Some(Credential::Secret(value.into())),
                _ => return Err(format!("unknown setting {name}").into()),
            }
        }
        self.dns = Arc::new(Dns::new(self.local.clone(), settings.clone()));
        Ok(String::new())
    }

    fn member(&self, name: &str, address: &str) -> Result<String, Box<dyn Error>> {
        let number = name.trim_start_matches(|c: char| !c.is_ascii_digit());
        self.change(Change::MemberUp(Member {
            name: NodeName::parse(name)?,
            id: number.parse()?,
            node_uuid: format!("00000000-0000-4000-8000-00000000000{number}").into(),
            host: address.into(),
            peer_address: format!("{address}:8300").into(),
            http_address: format!("{address}:8500").into(),
            grpc_address: "".into(),
            version: "0.1.0".into(),
            rules: 1,
        }))
    }

    fn change(&self, change: Change) -> Result<String, Box<dyn Error>> {
        let cx = Call::new(Dialect::Internal);
        let applied = self.runtime.block_on(self.local.propose(&cx, change))?;
        applied.result?;
        Ok(String::new())
    }
}

/// Formats the code, the flags and the records. These are sorted, because their order differs with each
/// answer.
fn shown(reply: &Reply) -> String {
    let answer = match reply {
        Reply::Answer(answer) => Message::from_vec(answer).unwrap(),
        Reply::Recurse => return "passed on\n".to_owned(),
        Reply::Silence => return "silence\n".to_owned(),
        Reply::Resolve(unresolved) => {
            let question = Message::from_vec(unresolved.question()).unwrap();
            let answer = unresolved.clone().answer(None);
            return format!("resolves {}\n{}", question.queries[0], shown(&Reply::Answer(answer)));
        }
    };
    let header = &answer.metadata;
    assert_eq!((header.id, header.message_type), (7, MessageType::Response));
    let flags = [
        ("authoritative", header.authoritative),
        ("truncated", header.truncation),
        ("recursive", header.recursion_available),
    ];
    let flags = flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| format!(" {flag}"));
    let mut text = format!("{:?}{}\n", header.response_code, flags.collect::<String>());
    let mut section = |title: &str, records: &[Record]| {
        let mut lines: Vec<_> = records.iter().map(|record| format!("{title}{record}\n")).collect();
        lines.sort();
        text.push_str(&lines.concat());
    };
    section("", &answer.answers);
    section("authority: ", &answer.authorities);
    section("additional: ", &answer.additionals);
    if let Some(edns) = &answer.edns {
        write!(text, "edns: {}", edns.max_payload()).unwrap();
        if let Some(EdnsOption::Subnet(subnet)) = edns.option(EdnsCode::Subnet) {
            write!(
                text,
                ", subnet {}/{} for {}",
                subnet.addr(),
                subnet.source_prefix(),
                subnet.scope_prefix()
            )
            .unwrap();
        }
        text.push('\n');
    }
    text
}

fn request(name: &str, kind: RecordType) -> Message {
    let mut request = Message::new(7, MessageType::Query, OpCode::Query);
    request.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    request
}

/// DNS over a service `web` with this number of instances, each with an address of its own.
fn with_instances(count: usize) -> Script {
    let script = Script::default();
    for number in 0..count {
        let body = format!(
            r#"{{"Node":"w{number}","Address":"10.1.{}.{}","Service":{{"Service":"web","Port":80}}}}"#,
            number / 250,
            number % 250 + 1
        );
        let request = Request::put("/v1/catalog/register").body(Body::from(body)).unwrap();
        let response = script.runtime.block_on(script.http.clone().oneshot(request)).unwrap();
        assert!(response.status().is_success());
    }
    script
}

#[test]
fn a_template_is_compiled_in_turn_and_once() {
    let script = with_instances(1);
    let template = r#"{"Name": "of-", "Template": {"Type": "name_prefix_match", "Regexp": "of-(.*)"},
                       "Service": {"Service": "${match(1)}"}}"#;
    let alias = r#"{"Node": "alias", "Address": "of-web.query.consul"}"#;
    for (method, path, body) in [("POST", "/v1/query", template), ("PUT", "/v1/catalog/register", alias)] {
        let request = Request::builder().method(method).uri(path).body(Body::from(body));
        let response = script.runtime.block_on(script.http.clone().oneshot(request.unwrap()));
        assert!(response.unwrap().status().is_success());
    }
    let question = |name| request(name, RecordType::A).to_vec().unwrap();
    let (direct, by_alias) = (question("of-web.query.consul."), question("alias.node.consul."));
    let dns = script.dns.clone();
    for message in [&direct, &by_alias, &direct] {
        assert_eq!(dns.try_answer(message, Transport::Udp), None);
    }
    let first = script.runtime.block_on(dns.clone().answer_in_turn(&direct, Transport::Udp));
    assert!(shown(&first).contains("of-web.query.consul. 0 IN A "), "{first:?}");
    assert_eq!(dns.try_answer(&direct, Transport::Udp), Some(first));
}

#[test]
fn an_answer_is_as_long_as_client_and_transport_allow() {
    let script = with_instances(600);
    let ask = |kind, edns: Option<u16>, transport| {
        let mut request = request("web.service.consul.", kind);
        if let Some(bytes) = edns {
            let mut edns = Edns::new();
            edns.set_max_payload(bytes);
            request.set_edns(edns);
        }
        let Reply::Answer(bytes) = script.dns.answer(&request.to_vec().unwrap(), transport) else {
            panic!("no answer");
        };
        let answer = Message::from_vec(&bytes).unwrap();
        assert_eq!(answer.metadata.response_code, ResponseCode::NoError);
        (bytes.len(), answer)
    };
    for kind in [RecordType::A, RecordType::SRV] {
        let is_cut = kind == RecordType::SRV;
        let (length, plain) = ask(kind, None, Transport::Udp);
        assert!(length <= spine_dns::limits::DNS_PLAIN_BYTES_MAX.into());
        assert_eq!(plain.answers.len(), spine_dns::limits::DNS_PLAIN_ANSWERS_MAX);
        assert_eq!(plain.metadata.truncation, is_cut, "any address will do, a list has to be whole");
        for (bytes, limit) in [
            (100, spine_dns::limits::DNS_PLAIN_BYTES_MAX),
            (1_232, 1_232),
            (9_000, spine_dns::limits::DNS_UDP_BYTES_MAX),
        ] {
            let (length, answer) = ask(kind, Some(bytes), Transport::Udp);
            let limit = usize::from(limit);
            assert!(length <= limit && length + 100 > limit, "{length} of {limit} for {kind}");
            assert_eq!(answer.metadata.truncation, is_cut);
            if is_cut {
                assert_eq!(answer.answers.len(), answer.additionals.len(), "each place with its address");
            }
        }
        let (_, extended) = ask(kind, Some(1_232), Transport::Udp);
        assert_eq!(extended.edns.unwrap().max_payload(), spine_dns::limits::DNS_REQUEST_BYTES_MAX);
        let (_, whole) = ask(kind, None, Transport::Tcp);
        assert_eq!((whole.answers.len(), whole.metadata.truncation), (600, false));
    }
}

#[test]
fn the_order_of_the_answers_spreads_clients() {
    let script = with_instances(4);
    let request = request("web.service.consul.", RecordType::A).to_vec().unwrap();
    let first = |_| {
        let Reply::Answer(answer) = script.dns.answer(&request, Transport::Udp) else {
            panic!("no answer");
        };
        Message::from_vec(&answer).unwrap().answers[0].data.to_string()
    };
    let mut firsts: Vec<_> = (0..400).map(first).collect();
    firsts.sort();
    let counts: Vec<_> = firsts.chunk_by(|a, b| a == b).map(<[_]>::len).collect();
    assert!(counts.len() == 4 && counts.iter().all(|count| (60..140).contains(count)), "{counts:?}");
}

impl Script {
    fn send(&self, method: &str, path: &str, body: &str) {
        let request = Request::builder().method(method).uri(path).body(Body::from(body.to_owned()));
        let response = self.runtime.block_on(self.http.clone().oneshot(request.unwrap()));
        assert!(response.unwrap().status().is_success(), "{body}");
    }

    /// Data of the records that a host gets in a datagram, in their order.
    fn records(&self, name: &str, kind: RecordType, host: &str) -> Vec<String> {
        let host =
            AskingHost { node: NodeName::parse(host).unwrap(), address: String::new(), credential: None };
        let message = request(name, kind).to_vec().unwrap();
        let reply = self.runtime.block_on(self.dns.clone().answer_host(&message, Transport::Udp, host));
        let Reply::Answer(answer) = reply else { panic!("{reply:?}") };
        let answer = Message::from_vec(&answer).unwrap();
        assert_eq!(answer.metadata.response_code, ResponseCode::NoError, "{name}");
        answer.answers.iter().map(|record| record.data.to_string()).collect()
    }
}

#[test]
fn one_instance_among_many_is_always_found() {
    let script = with_instances(100);
    let always = |name, kind, expected: &[&str]| {
        for _ in 0..20 {
            assert_eq!(script.records(name, kind, "w0"), expected);
        }
    };
    let register = |node: &str, service: &str| {
        let body = format!(r#"{{"Node":"odd",{node},"Service":{{"Service":"web",{service}}}}}"#);
        script.send("PUT", "/v1/catalog/register", &body);
    };
    let ipv4 = r#""Address":"10.2.0.1""#;
    register(ipv4, r#""Tags":["rare"]"#);
    always("RARE.web.service.consul.", RecordType::A, &["10.2.0.1"]);
    always("web.service.consul.", RecordType::AAAA, &[]);
    for (node, service) in [
        (r#""Address":"fd00::1""#, r#""Port":1"#),
        (r#""Address":"10.2.0.1","TaggedAddresses":{"lan_ipv6":"fd00::1"}"#, r#""Port":1"#),
        (ipv4, r#""Address":"fd00::1""#),
        (ipv4, r#""Address":"10.2.0.2","TaggedAddresses":{"lan_ipv6":{"Address":"fd00::1"}}"#),
    ] {
        register(node, service);
        always("web.service.consul.", RecordType::AAAA, &["fd00::1"]);
    }
}

#[test]
fn a_prepared_query_begins_with_the_asking_host() {
    let script = with_instances(100);
    script.send("POST", "/v1/query", r#"{"Name":"local","Service":{"Service":"web","Near":"_agent"}}"#);
    let mut others = std::collections::BTreeSet::new();
    for _ in 0..20 {
        let records = script.records("local.query.consul.", RecordType::A, "W41");
        assert_eq!((records.len(), &*records[0]), (3, "10.1.0.42"));
        others.extend(records);
    }
    assert!(others.len() > 20, "{others:?}");
}

#[test]
fn the_addresses_of_some_targets_come_from_a_recursor() {
    let mut script = Script::default();
    script.settings.has_recursors = true;
    for number in 0..=spine_dns::limits::DNS_TARGETS_MAX {
        let body = format!(
            r#"{{"Node":"d{number}","Address":"d{number}.example.com","Service":{{"Service":"db"}}}}"#
        );
        script.send("PUT", "/v1/catalog/register", &body);
    }
    let dns = Dns::new(script.local.clone(), script.settings.clone());
    let message = request("db.service.consul.", RecordType::SRV).to_vec().unwrap();
    let Reply::Resolve(unresolved) = dns.answer(&message, Transport::Tcp) else {
        panic!("the registry has no address");
    };
    let resolve = |question| {
        let mut resolved = Message::from_vec(question).unwrap();
        let name = resolved.queries[0].name().clone();
        resolved.add_answer(Record::from_rdata(name, 60, RData::A(A::new(192, 0, 2, 1))));
        resolved.to_vec().unwrap()
    };
    let resolved: Vec<_> = unresolved.questions().map(resolve).collect();
    let answer =
        Message::from_vec(&unresolved.answer_all(resolved.iter().map(|bytes| Some(&bytes[..])))).unwrap();
    let targets = spine_dns::limits::DNS_TARGETS_MAX;
    assert_eq!((answer.answers.len(), answer.additionals.len()), (targets + 1, targets));
}

#[test]
fn messages_that_ask_nothing_get_a_code_or_silence() {
    let script = Script::default();
    let code = |message: &[u8]| match script.dns.answer(message, Transport::Udp) {
        Reply::Answer(answer) => Some(Message::from_vec(&answer).unwrap().metadata.response_code),
        Reply::Silence => None,
        Reply::Recurse | Reply::Resolve(_) => panic!("there are no recursors"),
    };
    let encoded = |message: &Message| message.to_vec().unwrap();
    let good = request("web.service.consul.", RecordType::A);
    assert_eq!(code(&encoded(&good)), Some(ResponseCode::NXDomain));
    assert_eq!(code(&encoded(&good)[..20]), Some(ResponseCode::FormErr), "cut in the name");
    assert_eq!(code(&encoded(&good)[..11]), None, "no whole header");

    let mut response = good.clone();
    response.metadata.message_type = MessageType::Response;
    assert_eq!(code(&encoded(&response)), None, "two servers would answer each other for ever");
    assert_eq!(code(&encoded(&response)[..20]), None);
    let mut two = good.clone();
    two.add_query(good.queries[0].clone());
    assert_eq!(code(&encoded(&two)), Some(ResponseCode::FormErr));
    let mut update = good.clone();
    update.metadata.op_code = OpCode::Update;
    assert_eq!(code(&encoded(&update)), Some(ResponseCode::NotImp));
    let mut newer = good.clone();
    newer.set_edns(Edns::new().set_version(1).clone());
    assert_eq!(code(&encoded(&newer)).map(u16::from), Some(ResponseCode::BADVERS.into()));
    assert_eq!(code(&encoded(&request("consul.", RecordType::AXFR))), Some(ResponseCode::Refused));
}

#[test]
fn the_address_behind_an_alias_comes_from_a_recursor() {
    let mut script = Script::default();
    script.settings.has_recursors = true;
    let dns = Dns::new(script.local.clone(), script.settings.clone());
    let body = r#"{"Node":"out","Address":"db.example.com","Service":{"Service":"db"}}"#;
    let request_to_register = Request::put("/v1/catalog/register").body(Body::from(body)).unwrap();
    script.runtime.block_on(script.http.clone().oneshot(request_to_register)).unwrap();
    let message = request("db.service.consul.", RecordType::A).to_vec().unwrap();
    let Reply::Resolve(unresolved) = dns.answer(&message, Transport::Udp) else {
        panic!("the registry has no address");
    };
    let mut resolved = Message::from_vec(unresolved.question()).unwrap();
    let name = resolved.queries[0].name().clone();
    resolved.metadata.message_type = MessageType::Response;
    // Only an update may have a record without data. In an answer, it would make the whole message invalid.
    resolved.metadata.op_code = OpCode::Update;
    resolved.add_answer(Record::update0(name.clone(), 0, RecordType::A));
    resolved.add_answer(Record::from_rdata(name, 60, RData::A(A::new(192, 0, 2, 1))));
    for is_cut in [false, true] {
        resolved.metadata.truncation = is_cut;
        let answer = unresolved.clone().answer(Some(&resolved.to_vec().unwrap()));
        let answer = Message::from_vec(&answer).unwrap();
        let answers: Vec<_> = answer.answers.iter().map(ToString::to_string).collect();
        assert_eq!(
            answers,
            ["db.service.consul. 0 IN CNAME db.example.com.", "db.example.com. 60 IN A 192.0.2.1"]
        );
        assert_eq!(answer.metadata.truncation, is_cut);
    }
}

#[test]
fn many_questions_are_not_repeated() {
    let name = format!("{}.", "a".repeat(60)).repeat(4);
    let mut message = request(&name, RecordType::A).to_vec().unwrap();
    // Each further question points to the name of the first one.
    message.extend([0xc0, 12, 0, 1, 0, 1].repeat(199));
    message[5] = 200;
    assert_eq!(Message::from_vec(&message).unwrap().queries.len(), 200);
    for reply in [Script::default().dns.answer(&message, Transport::Udp), spine_dns::ask_over_tcp(&message)] {
        let Reply::Answer(answer) = reply else { panic!("{reply:?}") };
        assert_eq!(answer.len(), 12, "a header alone");
    }
}

#[test]
fn answers_without_a_registry_repeat_the_question() {
    let message = request("web.service.consul.", RecordType::A).to_vec().unwrap();
    let decoded = |reply| match reply {
        Reply::Answer(answer) => Message::from_vec(&answer).unwrap(),
        other => panic!("{other:?}"),
    };
    let unavailable = decoded(spine_dns::unavailable(&message));
    assert_eq!(unavailable.metadata.response_code, ResponseCode::ServFail);
    let referral = decoded(spine_dns::ask_over_tcp(&message));
    assert!(referral.metadata.truncation && referral.answers.is_empty());
    assert_eq!(referral.queries.len(), 1);
}

/// Sends answers to a client until one isn't covered. Returns the bytes beyond the free ones.
fn flood(allowance: &Allowance, client: IpAddr, now: Instant) -> u64 {
    let (question, answer) = (50, 4_000);
    let covered = (0..1_000_000).take_while(|_| allowance.covers(client, question, answer, now));
    let excess = answer - question * spine_dns::limits::DNS_AMPLIFICATION_FREE;
    u64::try_from(covered.count() * excess).unwrap()
}

#[test]
fn long_answers_to_one_address_end_when_its_allowance_is_used() {
    let now = Instant::now();
    let (allowance, client) = (Allowance::new(1, now), IpAddr::from([192, 0, 2, 1]));
    let is_nearly = |bytes: u64, limit: u64| bytes <= limit && bytes + 4_000 > limit;
    assert!(is_nearly(flood(&allowance, client, now), spine_dns::limits::DNS_ALLOWANCE_BYTES_MAX));
    let free = 50 * spine_dns::limits::DNS_AMPLIFICATION_FREE;
    assert!(allowance.covers(client, 50, free, now), "short ones go on");
    assert!(flood(&allowance, IpAddr::from([192, 0, 2, 2]), now) > 0, "others have their own");
    let later = now + Duration::from_secs(1);
    let regained = flood(&allowance, client, later);
    assert!(regained.abs_diff(spine_dns::limits::DNS_ALLOWANCE_BYTES_PER_SECOND) < 4_000, "{regained}");
}

#[test]
fn any_number_of_addresses_shares_the_allowances() {
    let now = Instant::now();
    let allowance = Allowance::new(1, now);
    let answer = usize::try_from(spine_dns::limits::DNS_ALLOWANCE_BYTES_MAX).unwrap();
    let clients = (0..10 * u32::try_from(spine_dns::limits::DNS_ALLOWANCES).unwrap())
        .map(|number| IpAddr::from(number.to_be_bytes()));
    // Each answer uses a whole allowance.
    let covered =
        clients.filter(|client| !client.is_loopback() && allowance.covers(*client, 0, answer, now)).count();
    assert!(
        (spine_dns::limits::DNS_ALLOWANCES * 9 / 10..=spine_dns::limits::DNS_ALLOWANCES).contains(&covered),
        "{covered}"
    );
}

proptest! {
    #[test]
    fn any_bytes_are_taken(message in prop::collection::vec(any::<u8>(), 0..200)) {
        let script = Script::default();
        script.dns.answer(&message, Transport::Udp);
        spine_dns::unavailable(&message);
    }

    #[test]
    fn any_change_of_a_message_is_taken(changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8)) {
        let script = Script::default();
        let mut message = request("_web._tcp.service.dc1.consul.", RecordType::SRV);
        let mut edns = Edns::new();
        edns.options_mut().insert(EdnsOption::Subnet("10.0.0.0/24".parse().unwrap()));
        message.set_edns(edns);
        let mut message = message.to_vec().unwrap();
        for (at, byte) in changes {
            let at = at.index(message.len());
            message[at] = byte;
        }
        for transport in [Transport::Udp, Transport::Tcp] {
            if let Reply::Answer(answer) = script.dns.answer(&message, transport) {
                prop_assert!(Message::from_vec(&answer).is_ok());
            }
        }
    }
}
