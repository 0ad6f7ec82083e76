//! Messages for clients, within the size that they and the transport allow.

use hickory_proto::{
    op::{Edns, Message, ResponseCode, emit_message_parts},
    rr::{
        RecordType,
        rdata::opt::{ClientSubnet, EdnsCode, EdnsOption},
    },
    serialize::binary::BinEncoder,
};

use super::{
    Transport,
    lookup::{Found, Item},
};
use crate::limits::{DNS_PLAIN_ANSWERS_MAX, DNS_PLAIN_BYTES_MAX, DNS_REQUEST_BYTES_MAX, DNS_UDP_BYTES_MAX};

/// Bit of the header's third byte that tells a client that the message was cut.
const TRUNCATED: u8 = 0x02;

/// Size of the shortest record of an answer: an IPv4 address, with a pointer to the question's name.
const RECORD_BYTES_MIN: u16 = 16;

/// Limits for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    /// Size of the message.
    bytes: u16,
    /// Items of the answer.
    pub(super) items: usize,
    /// True if the client is also told to ask over TCP if it gets only some of a service's addresses.
    truncate: bool,
}

impl Limits {
    pub(super) fn of(request: &Message, transport: Transport, truncate: bool) -> Self {
        let bytes = match (transport, &request.edns) {
            (Transport::Tcp, _) => u16::MAX,
            (Transport::Udp, Some(edns)) => edns.max_payload().clamp(DNS_PLAIN_BYTES_MAX, DNS_UDP_BYTES_MAX),
            (Transport::Udp, None) => DNS_PLAIN_BYTES_MAX,
        };
        let items = match (transport, &request.edns) {
            (Transport::Udp, None) => DNS_PLAIN_ANSWERS_MAX,
            // No more than this fit.
            _ => usize::from(bytes / RECORD_BYTES_MIN),
        };
        Self { bytes, items, truncate }
    }
}

/// Adds the extension record to the response of a client that sent one.
pub(super) fn set_edns(request: &Message, response: &mut Message) {
    let Some(asked) = &request.edns else { return };
    let mut edns = Edns::new();
    edns.set_max_payload(DNS_REQUEST_BYTES_MAX);
    edns.set_dnssec_ok(asked.flags().dnssec_ok);
    if let Some(EdnsOption::Subnet(subnet)) = asked.option(EdnsCode::Subnet) {
        // The answer is the same for all networks.
        let subnet = ClientSubnet::new(subnet.addr(), subnet.source_prefix(), 0);
        edns.options_mut().insert(EdnsOption::Subnet(subnet));
    }
    response.set_edns(edns);
}

/// Encodes what was found. If it is too long, the last items are left out, and the client is told to ask over
/// TCP. It isn't for addresses, unless the settings want that: each of them will do.
pub(super) fn found(mut response: Message, found: Found, limits: Limits) -> Vec<u8> {
    let Found { exists, items, authorities, is_cut, .. } = found;
    response.metadata.authoritative = true;
    if !exists {
        response.metadata.response_code = ResponseCode::NXDomain;
    }
    response.authorities = authorities;
    let is_choice = |item: &Item| matches!(item.answer.record_type(), RecordType::A | RecordType::AAAA);
    let tells = limits.truncate || !items.iter().all(is_choice);
    let with = |count: usize| {
        let mut bytes = encoded(&response, &items[..count], limits.bytes)?;
        if tells && (is_cut || count < items.len()) {
            bytes[2] |= TRUNCATED;
        }
        Some(bytes)
    };
    if let Some(whole) = with(items.len()) {
        return whole;
    }
    // `fitting` items fit, and `excessive` items don't.
    let mut fitting = 0;
    let mut excessive = items.len();
    let mut best = None;
    while excessive - fitting > 1 {
        let middle = fitting.midpoint(excessive);
        match with(middle) {
            Some(bytes) => (fitting, best) = (middle, Some(bytes)),
            None => excessive = middle,
        }
    }
    best.unwrap_or_else(|| {
        response.metadata.truncation = true;
        response.authorities.clear();
        bytes(&response)
    })
}

/// Encodes a message without records, which always fits.
pub(super) fn bytes(response: &Message) -> Vec<u8> {
    let failed =
        || Message::error_msg(response.metadata.id, response.metadata.op_code, ResponseCode::ServFail);
    response.to_vec().or_else(|_| failed().to_vec()).expect("a header can be encoded")
}

/// Encodes a message with these items. `None` if it is longer than the limit.
fn encoded(response: &Message, items: &[Item], limit: u16) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(512);
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(limit);
    let header = emit_message_parts(
        &response.metadata,
        &mut response.queries.iter(),
        &mut items.iter().map(|item| &item.answer),
        &mut response.authorities.iter(),
        &mut items.iter().flat_map(|item| &item.additional),
        response.edns.as_ref(),
        None,
        &mut encoder,
    );
    // The encoder leaves out records that don't fit, and says so in the header.
    header.is_ok_and(|header| !header.metadata.truncation).then_some(bytes)
}
