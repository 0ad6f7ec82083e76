//! Names in questions.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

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
            });
        };
        // `num_labels` leaves out a first label `*`.
        let domain_labels = domain.iter().count();
        let below = name.iter().count() - domain_labels;
        let labels: Option<Vec<&str>> =
            name.iter().take(below).map(|label| str::from_utf8(label).ok()).collect();
        Some(Self {
            name: name.clone(),
            domain: name.trim_to(domain_labels),
            subject: labels.map_or(Subject::Nothing, |labels| subject(&labels, &settings.datacenter)),
        })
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

/// Finds out what the labels below the domain stand for.
fn subject(labels: &[&str], datacenter: &str) -> Subject {
    let Some((at, kind)) = labels.iter().enumerate().rev().find_map(|(at, label)| Some((at, kind(label)?)))
    else {
        return without_kind(labels, datacenter);
    };
    let names = &labels[..at];
    let place = &labels[at + 1..];
    if !is_here(place, datacenter) {
        return Subject::Nothing;
    }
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

/// Names without the word `service`: those of RFC 2782 may leave it out.
fn without_kind(labels: &[&str], datacenter: &str) -> Subject {
    let underscored = labels.iter().take_while(|label| label.starts_with('_')).count();
    let (names, place) = labels.split_at(underscored);
    match names {
        [] if place.is_empty() => Subject::Domain,
        [] | [_] if is_here(place, datacenter) || is_same(place, &["dc"]) => Subject::Parent,
        [_, _] if is_here(place, datacenter) => service(names),
        _ => Subject::Nothing,
    }
}

/// True if the labels behind the kind name this datacenter, or none.
fn is_here(place: &[&str], datacenter: &str) -> bool {
    place.is_empty() || is_same(place, &[datacenter]) || is_same(place, &[datacenter, "dc"])
}

fn is_same(labels: &[&str], wanted: &[&str]) -> bool {
    let mut both = labels.iter().zip(wanted);
    labels.len() == wanted.len() && both.all(|(label, wanted)| label.eq_ignore_ascii_case(wanted))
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
