//! Names in questions.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use hickory_proto::rr::{Name, RecordType};

use super::settings::{Domain, Settings};

/// Question about a name that is answered here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Question {
    /// Name as the client wrote it.
    pub(super) name: Name,
    /// Domain as the client wrote it. Names in the answer are in the same one.
    pub(super) domain: Name,
    pub(super) subject: Subject,
    /// Other datacenter that the name is in, in lower case. There may be no such link.
    pub(super) link: Option<Arc<str>>,
}

/// Item of the registry that a name stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    /// Instances of a service.
    Service { name: String, tag: Option<String> },
    /// Instances that a prepared query finds.
    PreparedQuery(String),
    /// A node.
    Node(String),
    /// An address that is part of the name.
    Address(IpAddr),
    /// An address whose name is wanted.
    Reverse(IpAddr),
    /// The domain itself.
    Domain,
    /// A name that only has others below it, such as `service.consul`. Resolvers that reveal no more than
    /// necessary ask for it first, and go no further if it doesn't exist.
    Parent,
    /// A name that can't exist.
    Nothing,
}

impl Question {
    /// Reads the name of a question. `None` if it isn't in a domain that is answered here.
    pub(super) fn of(name: &Name, wanted: RecordType, settings: &Settings) -> Option<Self> {
        let domains = settings.domains.iter().map(|Domain(domain)| domain);
        let domain = domains.filter(|domain| domain.zone_of(name)).max_by_key(|domain| domain.num_labels());
        let Some(domain) = domain else {
            let address = reverse(name).filter(|_| matches!(wanted, RecordType::PTR | RecordType::ANY))?;
            return Some(Self {
                name: name.clone(),
                domain: settings.domains.first()?.0.clone(),
                subject: Subject::Reverse(address),
                link: None,
            });
        };
        // `num_labels` leaves out a first label `*`.
        let domain_labels = domain.iter().count();
        let below = name.iter().count() - domain_labels;
        let labels: Option<Vec<&str>> =
            name.iter().take(below).map(|label| str::from_utf8(label).ok()).collect();
        let (subject, link) =
            labels.and_then(|labels| read(&labels, &settings.datacenter)).unwrap_or((Subject::Nothing, None));
        Some(Self { name: name.clone(), domain: name.trim_to(domain_labels), subject, link })
    }
}

/// Words that tell what the labels before them name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Service,
    Node,
    Address,
    PreparedQuery,
    /// The service mesh, which has no names here.
    Unsupported,
}

fn kind(label: &str) -> Option<Kind> {
    const KINDS: [(&str, Kind); 7] = [
        ("service", Kind::Service),
        ("node", Kind::Node),
        ("addr", Kind::Address),
        ("query", Kind::PreparedQuery),
        ("connect", Kind::Unsupported),
        ("ingress", Kind::Unsupported),
        ("virtual", Kind::Unsupported),
    ];
    let known = KINDS.iter().find(|(word, _)| word.eq_ignore_ascii_case(label));
    known.map(|(_, kind)| *kind)
}

/// Finds out what the labels below the domain stand for, and in which other datacenter. `None` if they name no place.
fn read(labels: &[&str], own: &str) -> Option<(Subject, Option<Arc<str>>)> {
    let last_kind = labels.iter().enumerate().rev().find_map(|(at, label)| Some((at, kind(label)?)));
    let (subject, place) = match last_kind {
        Some((at, kind)) => (subject(kind, &labels[..at]), &labels[at + 1..]),
        None => without_kind(labels),
    };
    let is = |label: &str, word: &str| label.eq_ignore_ascii_case(word);
    let other = match place {
        [] => None,
        [name] => Some(name).filter(|name| !is(name, own)),
        [name, word] if is(word, "dc") => Some(name).filter(|name| !is(name, own)),
        [name, word] if is(word, "peer") => Some(name),
        _ => return None,
    };
    Some((subject, other.map(|name| name.to_ascii_lowercase().into())))
}

fn subject(kind: Kind, names: &[&str]) -> Subject {
    match (kind, names) {
        (Kind::Unsupported, _) => Subject::Nothing,
        (_, []) => Subject::Parent,
        (Kind::Service, names) => service(names),
        (Kind::Node, names) => Subject::Node(names.join(".")),
        (Kind::PreparedQuery, [name, protocol]) if protocol.eq_ignore_ascii_case("_tcp") => {
            Subject::PreparedQuery(name.strip_prefix('_').unwrap_or(name).to_owned())
        }
        (Kind::PreparedQuery, names) => Subject::PreparedQuery(names.join(".")),
        (Kind::Address, [address]) => hex_address(address).map_or(Subject::Nothing, Subject::Address),
        (Kind::Address, _) => Subject::Nothing,
    }
}

/// Names without the word `service`: those of RFC 2782 may leave it out. Also returns the labels of the place.
fn without_kind<'a>(labels: &'a [&'a str]) -> (Subject, &'a [&'a str]) {
    let underscored = labels.iter().take_while(|label| label.starts_with('_')).count();
    match labels.split_at(underscored) {
        ([], []) => (Subject::Domain, &[]),
        ([] | [_], [word]) if ["dc", "peer"].iter().any(|known| word.eq_ignore_ascii_case(known)) => {
            (Subject::Parent, &[])
        }
        ([] | [_], place) => (Subject::Parent, place),
        (names @ [_, _], place) => (service(names), place),
        _ => (Subject::Nothing, &[]),
    }
}

fn service(names: &[&str]) -> Subject {
    if let [name, tag] = names
        && let (Some(name), Some(tag)) = (name.strip_prefix('_'), tag.strip_prefix('_'))
    {
        // As in Consul, `_udp` is a tag like any other.
        let is_protocol = tag.eq_ignore_ascii_case("tcp");
        return Subject::Service { name: name.to_owned(), tag: (!is_protocol).then(|| tag.to_owned()) };
    }
    match names {
        [protocol] if protocol.starts_with('_') => Subject::Parent,
        [tag @ .., name] => {
            Subject::Service { name: (*name).to_owned(), tag: (!tag.is_empty()).then(|| tag.join(".")) }
        }
        [] => Subject::Parent,
    }
}

/// Address in hexadecimal digits: 8 for IPv4, 32 for IPv6.
fn hex_address(label: &str) -> Option<IpAddr> {
    let bytes = hex::decode(label).ok()?;
    let v4 = <[u8; 4]>::try_from(&bytes[..]).map(|bytes| Ipv4Addr::from(bytes).into());
    v4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(|bytes| Ipv6Addr::from(bytes).into())).ok()
}

/// Address of a name below `in-addr.arpa` or `ip6.arpa`. `None` for a network.
fn reverse(name: &Name) -> Option<IpAddr> {
    let network = name.parse_arpa_name().ok()?;
    (network.prefix_len() == network.max_prefix_len()).then(|| network.addr())
}
