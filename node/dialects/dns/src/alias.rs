//! Aliases and targets of SRV records: hosts of which the registry only knows another name.

use std::mem::take;

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query},
    rr::{Name, RData, Record, RecordType},
};

use super::{
    Transport,
    encode::{self, Limits},
    lookup::{Found, Item},
};
use crate::limits::{DNS_ALIASES_MAX, DNS_PLAIN_ANSWERS_MAX, DNS_TARGETS_MAX};

/// Answer that lacks the address behind an alias, or the addresses of the targets of SRV records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unresolved {
    /// Names of the hosts, each with the question for its address. There is at least one.
    hosts: Vec<(Name, Vec<u8>)>,
    is_additional: bool,
    response: Message,
    found: Found,
    limits: Limits,
}

impl Unresolved {
    pub(super) fn new(
        hosts: Vec<Name>,
        wanted: RecordType,
        response: Message,
        found: Found,
        limits: Limits,
    ) -> Self {
        let is_additional = wanted == RecordType::SRV;
        let wanted = if is_additional { RecordType::A } else { wanted };
        let hosts = hosts.into_iter().map(|host| (host.clone(), question(host, wanted))).collect();
        Self { hosts, is_additional, response, found, limits }
    }

    /// Reads the response of another server to a request. `None` unless it lacks an address whose question is one that
    /// `may_ask` allows.
    pub fn of_response(
        request: &[u8],
        response: &[u8],
        transport: Transport,
        may_ask: impl Fn(&[u8]) -> bool,
    ) -> Option<Self> {
        let mut response = Message::from_vec(response).ok()?;
        let wanted = response.queries.first()?.query_type();
        let mut found = Found {
            exists: true,
            items: take(&mut response.answers).into_iter().map(Item::from).collect(),
            is_cut: take(&mut response.metadata.truncation),
            ..Found::default()
        };
        let mut target = None;
        for record in take(&mut response.additionals) {
            // A record with another name continues an alias of the target before it.
            if found.items.iter().any(|item| item.target() == Some(&record.name)) {
                target = Some(record.name.clone());
            }
            found.add_to_target(target.as_ref()?, [record].into_iter());
        }
        let mut hosts = found.alias(wanted).map_or_else(|| found.bare_targets(), |alias| vec![alias.clone()]);
        hosts.retain(|host| may_ask(&question(host.clone(), RecordType::A)));
        hosts.truncate(DNS_TARGETS_MAX);
        let limits = Limits::of(&Message::from_vec(request).ok()?, transport, false);
        (!hosts.is_empty()).then(|| Self::new(hosts, wanted, response, found, limits))
    }

    /// First of the [`questions`](Self::questions).
    pub fn question(&self) -> &[u8] {
        self.questions().next().unwrap_or_default()
    }

    /// Messages that ask a recursor for the addresses.
    pub fn questions(&self) -> impl Iterator<Item = &[u8]> {
        self.hosts.iter().map(|(_, question)| &question[..])
    }

    /// True if the addresses only spare the client further questions.
    pub fn is_additional(&self) -> bool {
        self.is_additional
    }

    /// Message for the client, with what the recursor answered to the first question. Without its answer, the
    /// client gets only the name.
    pub fn answer(self, resolved: Option<&[u8]>) -> Vec<u8> {
        self.answer_all([resolved])
    }

    /// The same with the answers to all questions, in their order.
    pub fn answer_all<'a>(mut self, resolved: impl IntoIterator<Item = Option<&'a [u8]>>) -> Vec<u8> {
        for ((host, _), resolved) in self.hosts.iter().zip(resolved) {
            let Some(resolved) = resolved.and_then(|answer| Message::from_vec(answer).ok()) else { continue };
            let records = resolved.answers.into_iter().filter(leads_to_address);
            if self.is_additional {
                self.found.add_to_target(host, records.take(DNS_ALIASES_MAX + DNS_PLAIN_ANSWERS_MAX));
            } else {
                self.found.items.extend(records.map(Item::from));
                // The client then asks over TCP, and so does this server.
                self.found.is_cut |= resolved.metadata.truncation;
            }
        }
        encode::found(self.response, self.found, self.limits)
    }
}

/// True if a record is an address or an alias.
fn leads_to_address(record: &Record) -> bool {
    // By the data, because a record of these types may also be empty.
    matches!(record.data, RData::A(_) | RData::AAAA(_) | RData::CNAME(_))
}

/// Question for the address of a name.
fn question(name: Name, wanted: RecordType) -> Vec<u8> {
    let mut question = Message::new(0, MessageType::Query, OpCode::Query);
    question.metadata.recursion_desired = true;
    question.add_query(Query::query(name, wanted));
    encode::bytes(&question)
}
