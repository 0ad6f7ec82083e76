//! Aliases: hosts of which the registry only knows another name.

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query},
    rr::{Name, RecordType},
};

use super::{
    encode::{self, Limits},
    lookup::{Found, Item},
};

/// Answer that lacks the address behind an alias.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unresolved {
    question: Vec<u8>,
    response: Message,
    found: Found,
    limits: Limits,
}

impl Unresolved {
    pub(super) fn new(question: Vec<u8>, response: Message, found: Found, limits: Limits) -> Self {
        Self { question, response, found, limits }
    }

    /// Message that asks a recursor for the address.
    pub fn question(&self) -> &[u8] {
        &self.question
    }

    /// Message for the client, with what the recursor answered. Without its answer, the client gets only the
    /// alias.
    pub fn answer(mut self, resolved: Option<&[u8]>) -> Vec<u8> {
        let resolved = resolved.and_then(|answer| Message::from_vec(answer).ok());
        let is_address = |kind| matches!(kind, RecordType::A | RecordType::AAAA | RecordType::CNAME);
        let records = resolved.into_iter().flat_map(|answer| answer.answers);
        let records = records.filter(|record| is_address(record.record_type()));
        self.found.items.extend(records.map(Item::from));
        encode::found(self.response, self.found, self.limits)
    }
}

/// Question for the address of a name.
pub(super) fn question(name: Name, wanted: RecordType) -> Vec<u8> {
    let mut question = Message::new(0, MessageType::Query, OpCode::Query);
    question.metadata.recursion_desired = true;
    question.add_query(Query::query(name, wanted));
    encode::bytes(&question)
}
