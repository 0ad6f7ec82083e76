//! Requests, and answers without records.

use hickory_proto::{
    op::{Message, MessageType, Metadata, OpCode, Query, ResponseCode},
    rr::{DNSClass, RecordType},
};

use super::{Reply, encode};

/// Answer of a server that can't look up anything now: the client is to ask another one.
pub fn unavailable(message: &[u8]) -> Reply {
    without_records(message, |response| {
        response.metadata.response_code = ResponseCode::ServFail;
    })
}

/// Answer that only tells the client to ask over TCP.
pub fn ask_over_tcp(message: &[u8]) -> Reply {
    without_records(message, |response| {
        response.metadata.truncation = true;
    })
}

fn without_records(message: &[u8], set: impl FnOnce(&mut Message)) -> Reply {
    match begin(message) {
        Ok((_, mut response)) => {
            set(&mut response);
            Reply::Answer(encode::bytes(&response))
        }
        Err(reply) => reply,
    }
}

/// Outcome of an answer, for metrics.
pub fn outcome(answer: &[u8]) -> &'static str {
    match answer.get(3).map(|flags| flags & 0x0f) {
        Some(0) => "ok",
        Some(3) => "not_found",
        Some(1 | 4 | 5) => "refused",
        _ => "error",
    }
}

/// The one question of a request, or the code that refuses it.
pub(super) fn question(request: &Message) -> Result<&Query, ResponseCode> {
    if request.metadata.op_code != OpCode::Query {
        return Err(ResponseCode::NotImp);
    }
    if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
        return Err(ResponseCode::BADVERS);
    }
    let [query] = &request.queries[..] else {
        return Err(ResponseCode::FormErr);
    };
    match (query.query_class(), query.query_type()) {
        // There are no zone transfers.
        (_, RecordType::AXFR | RecordType::IXFR) => Err(ResponseCode::Refused),
        (DNSClass::IN | DNSClass::ANY, _) => Ok(query),
        _ => Err(ResponseCode::Refused),
    }
}

/// Decodes a request, and begins the response to it.
pub(super) fn begin(message: &[u8]) -> Result<(Message, Message), Reply> {
    let request = Message::from_vec(message).map_err(|_| undecodable(message))?;
    if request.metadata.message_type != MessageType::Query {
        return Err(Reply::Silence);
    }
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata = Metadata::response_from_request(&request.metadata);
    // Several questions are refused. Repeating them could take many times the bytes of the request,
    // because the encoder stops compressing names.
    if request.queries.len() == 1 {
        response.queries.clone_from(&request.queries);
    }
    encode::set_edns(&request, &mut response);
    Ok((request, response))
}

/// Reaction to bytes that are no valid message. A client learns that if at least the header of its question
/// is there.
fn undecodable(message: &[u8]) -> Reply {
    let Some(([high, low, flags, _], _)) = message.split_first_chunk().filter(|_| message.len() >= 12) else {
        return Reply::Silence;
    };
    let is_response = flags & 0x80 != 0;
    if is_response {
        return Reply::Silence;
    }
    let id = u16::from_be_bytes([*high, *low]);
    let op_code = OpCode::from_u8((flags >> 3) & 0x0f);
    let error = Message::error_msg(id, op_code, ResponseCode::FormErr);
    Reply::Answer(encode::bytes(&error))
}
