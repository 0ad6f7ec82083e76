//! Records of answers.

use std::{net::IpAddr, time::Duration};

use hickory_proto::rr::{
    Name, RData, Record, RecordType,
    rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT},
};

/// Longest text in a TXT record. A longer one is split.
const TEXT_BYTES_MAX: usize = 255;

/// Interval in which other name servers would ask for changes, in seconds. There are no zone transfers, so
/// this and the two below only fill the record.
const REFRESH_SECONDS: i32 = 3_600;
const RETRY_SECONDS: i32 = 600;
const EXPIRE_SECONDS: i32 = 86_400;

fn record(name: &Name, ttl: Duration, data: RData) -> Record {
    Record::from_rdata(name.clone(), ttl.as_secs().try_into().unwrap_or(u32::MAX), data)
}

pub(super) fn address(name: &Name, ttl: Duration, address: IpAddr) -> Record {
    let data = match address {
        IpAddr::V4(address) => RData::A(A(address)),
        IpAddr::V6(address) => RData::AAAA(AAAA(address)),
    };
    record(name, ttl, data)
}

pub(super) fn alias(name: &Name, ttl: Duration, target: Name) -> Record {
    record(name, ttl, RData::CNAME(CNAME(target)))
}

pub(super) fn pointer(name: &Name, ttl: Duration, target: Name) -> Record {
    record(name, ttl, RData::PTR(PTR(target)))
}

pub(super) fn server(domain: &Name, ttl: Duration, name: Name) -> Record {
    record(domain, ttl, RData::NS(NS(name)))
}

pub(super) fn place(name: &Name, ttl: Duration, weight: u16, port: u16, target: Name) -> Record {
    // All instances have one priority, as in Consul.
    record(name, ttl, RData::SRV(SRV::new(1, weight, port, target)))
}

/// Record with a text. `None` if the text doesn't fit into a record.
pub(super) fn text(name: &Name, ttl: Duration, text: &str) -> Option<Record> {
    let parts: Vec<&[u8]> = match text.as_bytes() {
        [] => vec![&[]],
        bytes => bytes.chunks(TEXT_BYTES_MAX).collect(),
    };
    let data = TXT::try_new(parts.into_iter()).ok()?;
    Some(record(name, ttl, RData::TXT(data)))
}

/// Authority record of a domain. `None` if the domain is so long that no name fits below it.
pub(super) fn authority(domain: &Name, serial: u64) -> Option<Record> {
    let below = |label: &str| domain.prepend_label(label.as_bytes()).ok();
    #[expect(clippy::cast_possible_truncation, reason = "serial numbers wrap around")]
    let serial = serial as u32;
    // Negative answers aren't kept: the next instance may come at any moment.
    let soa = SOA::new(
        below("ns")?,
        below("hostmaster")?,
        serial,
        REFRESH_SECONDS,
        RETRY_SECONDS,
        EXPIRE_SECONDS,
        0,
    );
    Some(record(domain, Duration::ZERO, RData::SOA(soa)))
}

/// True if a question for `wanted` is answered with an address of this family.
pub(super) fn is_wanted(wanted: RecordType, address: IpAddr) -> bool {
    match wanted {
        RecordType::ANY | RecordType::SRV => true,
        RecordType::A => address.is_ipv4(),
        RecordType::AAAA => address.is_ipv6(),
        _ => false,
    }
}
