//! DNS of servers and agents. The parts of the input are a client's message, and a recursor's answer.

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query},
    rr::{
        Name, RData, Record, RecordType,
        rdata::{A, CNAME, opt::EdnsOption},
    },
};
use spine_dns::{
    Dns, Reply, Settings, Transport,
    limits::{DNS_PLAIN_BYTES_MAX, DNS_UDP_BYTES_MAX},
};

use crate::{
    agent_message,
    catalog::REGISTRY,
    input::{joined, parts},
    seeds,
};

pub(crate) fn run(input: &[u8]) -> bool {
    let parts = parts(input);
    let (message, resolved) = (parts[0], parts.get(1).copied());
    let request = Message::from_vec(message).ok();
    let edns = request.as_ref().and_then(|request| request.edns.as_ref());
    let datagram = edns.map_or(0, Edns::max_payload).clamp(DNS_PLAIN_BYTES_MAX, DNS_UDP_BYTES_MAX);

    let settings = Settings { has_recursors: resolved.is_some(), ..Settings::new("dc1") };
    let dns = Dns::new(REGISTRY.clone(), settings);
    for (reply, bytes_max) in [
        (dns.answer(message, Transport::Udp), datagram),
        (dns.answer(message, Transport::Tcp), u16::MAX),
        (spine_dns::ask_over_tcp(message), datagram),
    ] {
        let answer = match reply {
            Reply::Answer(answer) => answer,
            Reply::Resolve(unresolved) => unresolved.answer(resolved),
            Reply::Recurse | Reply::Silence => continue,
        };
        assert!(answer.len() <= bytes_max.into(), "{} bytes, for {}", answer.len(), message.len());
        assert_eq!(answer[..2], message[..2], "the id");
        assert_eq!(message[2] & 0x80, 0, "two servers would answer each other for ever");
        let answer = Message::from_vec(&answer).unwrap();
        assert_eq!(answer.metadata.message_type, MessageType::Response);
        if !answer.answers.is_empty() {
            assert_eq!(answer.queries, request.as_ref().unwrap().queries);
        }
    }
    check_agent(message, request.as_ref());
    request.is_some()
}

/// Checks the agent's own reading of a message against that of the library.
fn check_agent(message: &[u8], request: Option<&Message>) {
    let is_own = agent_message::is_in_domain(message, "consul");
    let Some(key) = agent_message::recognizable(message) else { return };
    if let Some(query) = request.and_then(|request| request.queries.first()) {
        assert_eq!(is_own, Name::from_ascii("consul.").unwrap().zone_of(query.name()));
    }
    let mut other = message.to_vec();
    other[0] ^= 1;
    assert_eq!(agent_message::recognizable(&other), Some(key));
    assert_eq!(agent_message::answering(message, other), message);
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    // The library isn't instrumented, so nothing leads the fuzzer to messages with many parts.
    let mut resolved = Message::response(0, OpCode::Query);
    let mut many = Message::new(7, MessageType::Query, OpCode::Query);
    let host = Name::from_ascii("db.example.com.").unwrap();
    resolved.add_answer(Record::from_rdata(host.clone(), 30, RData::CNAME(CNAME(host.clone()))));
    for number in 0..100 {
        resolved.add_answer(Record::from_rdata(host.clone(), 30, RData::A(A::new(192, 0, 2, number))));
        many.add_query(Query::query(host.clone(), RecordType::A));
    }
    let resolved = resolved.to_vec().unwrap();

    let scripts = seeds::text("node/dialects/dns/tests/scripts", "");
    let questions = scripts.lines().filter_map(|line| line.strip_prefix("dig "));
    let mut seeds = vec![many.to_vec().unwrap()];
    for question in questions.chain(["many.service.consul. SRV"]) {
        let mut words = question.split(' ');
        let Ok(name) = Name::from_ascii(words.next().unwrap()) else { continue };
        let kind = words.find(|word| !word.contains('=')).unwrap_or("A");
        let mut request = Message::new(7, MessageType::Query, OpCode::Query);
        request.add_query(Query::query(name, kind.parse().unwrap()));
        seeds.push(request.to_vec().unwrap());
        let mut edns = Edns::new();
        edns.set_max_payload(1_232).options_mut().insert(EdnsOption::Subnet("10.0.0.0/8".parse().unwrap()));
        request.set_edns(edns);
        // These hosts have names of another domain.
        let recursor =
            if question.starts_with("db.") || question.starts_with("out") { &resolved[..] } else { &[] };
        seeds.push(joined([&request.to_vec().unwrap(), recursor]));
    }
    seeds
}
