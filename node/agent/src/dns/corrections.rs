//! Corrections of an old DNS response by the host's own changes, as [`crate::corrections`] makes them for HTTP.
//! Nothing here blocks.
//!
//! A record names no instance. So a response is kept with those instances of the host that it may show, and
//! loses the records of the ones that no longer fit its question.

use std::{net::IpAddr, sync::Arc};

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{Name, RData, Record},
};
use serde::{Deserialize, Serialize};
use spine_core::{InstanceId, NodeDefinition, Service};

use super::message;
use crate::{
    address::family_addresses,
    catalog::Catalog,
    corrections::has_tag,
    offers::{Fate, Offers},
};

/// Response of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeptResponse {
    pub(crate) message: Box<[u8]>,
    /// Instances of this host that fitted the question then.
    pub(crate) instances: Vec<OwnInstance>,
}

/// Instance of this host, as DNS shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnInstance {
    id: InstanceId,
    tags: Vec<Arc<str>>,
    /// IP addresses, or a host name.
    addresses: Vec<Arc<str>>,
    port: u16,
}

/// Instances for which a name stands.
#[derive(Debug, PartialEq, Eq)]
enum Subject {
    Service {
        name: String,
        tag: Option<String>,
    },
    /// Only the servers know its service and its tags, so it may mean any instance.
    PreparedQuery,
}

impl KeptResponse {
    /// Adds the instances to a response. The server may have seen the offered form of one, or that of the catalog.
    pub(super) fn new(response: &[u8], node: &NodeDefinition, offers: &Offers, catalog: &Catalog) -> Self {
        let mut instances = Vec::new();
        if let Some(subject) = Subject::of(response) {
            let offered = offers.services.values().map(|offer| &offer.content.service);
            let services = offered.chain(catalog.instances.values().map(|row| &row.service));
            let fitting = services.filter(|service| subject.fits(service));
            instances.extend(fitting.map(|service| OwnInstance::of(service, node)));
            instances.sort_by(|a, b| a.id.cmp(&b.id));
            instances.dedup();
        }
        Self { message: response.into(), instances }
    }

    /// Memory that it takes, roughly.
    pub(crate) fn bytes(&self) -> usize {
        let of_instance = |it: &OwnInstance| {
            let texts = it.tags.iter().chain(&it.addresses).map(|text| size_of::<Arc<str>>() + text.len());
            size_of::<OwnInstance>() + it.id.as_str().len() + texts.sum::<usize>()
        };
        self.message.len() + self.instances.iter().map(of_instance).sum::<usize>()
    }

    /// The message as the host's offers make it.
    pub(super) fn corrected(self, offers: &Offers) -> Vec<u8> {
        self.without_former(offers).unwrap_or_else(|| self.message.into())
    }

    /// `None` if all records stay.
    fn without_former(&self, offers: &Offers) -> Option<Vec<u8>> {
        let subject = Subject::of(&self.message)?;
        let (present, former): (Vec<_>, Vec<_>) =
            self.instances.iter().partition(|it| it.still_fits(&subject, offers));
        // Another instance keeps a shared address in the response, if it is known to belong there.
        let present = if subject == Subject::PreparedQuery { Vec::new() } else { present };
        let mut response = Message::from_vec(&self.message).ok()?;
        let is_former = |record: &Record| {
            let is_its = |instance: &&OwnInstance| instance.has(record, &response.additionals);
            former.iter().any(is_its) && !present.iter().any(is_its)
        };
        let (gone, mut answers): (Vec<_>, Vec<_>) = response.answers.iter().cloned().partition(is_former);
        if matches!(gone.first()?.data, RData::CNAME(_)) {
            // The other records are those of its target.
            answers.clear();
        }
        let is_target =
            |name: &Name| answers.iter().any(|it| matches!(&it.data, RData::SRV(srv) if srv.target == *name));
        response.additionals.retain(|record| is_target(&record.name));
        if answers.is_empty() && !response.metadata.truncation {
            response.metadata.response_code = ResponseCode::NXDomain;
        }
        response.answers = answers;
        response.to_vec().ok()
    }
}

impl OwnInstance {
    fn of(service: &Service, node: &NodeDefinition) -> Self {
        let addresses = if service.address.is_empty() {
            family_addresses(node).map(|it| it.to_string().into()).chain([node.address.clone()]).collect()
        } else {
            let tagged =
                ["lan_ipv4", "lan_ipv6"].into_iter().filter_map(|key| service.tagged_addresses.get(key));
            tagged.map(|tagged| tagged.address.clone()).chain([service.address.clone()]).collect()
        };
        Self { id: service.id.clone(), tags: service.tags.clone(), addresses, port: service.port }
    }

    fn still_fits(&self, subject: &Subject, offers: &Offers) -> bool {
        match (offers.fate_of(&self.id), subject) {
            (Fate::Offered(now), Subject::Service { .. }) => subject.fits(now),
            (Fate::Offered(now), Subject::PreparedQuery) => now.tags == self.tags,
            (Fate::Removed, _) => false,
            (Fate::Unknown, _) => true,
        }
    }

    /// True if a record leads to this instance.
    fn has(&self, record: &Record, additionals: &[Record]) -> bool {
        let has_ip = |ip: IpAddr| self.addresses.iter().any(|own| own.parse() == Ok(ip));
        let has_name = |name: &Name| {
            let name = name.to_ascii();
            let is_equal =
                |own: &Arc<str>| own.trim_end_matches('.').eq_ignore_ascii_case(name.trim_end_matches('.'));
            self.addresses.iter().any(is_equal)
        };
        match &record.data {
            RData::A(address) => has_ip(address.0.into()),
            RData::AAAA(address) => has_ip(address.0.into()),
            RData::CNAME(target) => has_name(&target.0),
            RData::SRV(srv) if srv.port == self.port => {
                has_name(&srv.target)
                    || additionals.iter().any(|it| it.name == srv.target && self.has(it, &[]))
            }
            _ => false,
        }
    }
}

impl Subject {
    /// Reads the question of a message. `None` if it isn't for instances. Only the servers know their domains,
    /// so the labels after the kind count for nothing.
    fn of(message: &[u8]) -> Option<Self> {
        let labels =
            message::labels(message).into_iter().map(|it| String::from_utf8_lossy(it).to_lowercase());
        let labels: Vec<_> = labels.collect();
        let kind = labels.iter().rposition(|label| ["service", "query", "node", "addr"].contains(&&**label));
        // The names of RFC 2782 may leave out the kind.
        let (names, kind) = kind.map_or((labels.get(..2)?, None), |at| (&labels[..at], Some(&*labels[at])));
        let service = |name: &str, tag: Option<String>| Some(Self::Service { name: name.to_owned(), tag });
        match (names, kind) {
            (_, Some("query")) => Some(Self::PreparedQuery),
            ([name, tag], None | Some("service")) if name.starts_with('_') && tag.starts_with('_') => {
                service(&name[1..], (tag != "_tcp").then(|| tag[1..].to_owned()))
            }
            ([tag @ .., name], Some("service")) => service(name, (!tag.is_empty()).then(|| tag.join("."))),
            _ => None,
        }
    }

    fn fits(&self, service: &Service) -> bool {
        match self {
            Self::Service { name, tag } => {
                service.name.as_str().eq_ignore_ascii_case(name)
                    && tag.as_ref().is_none_or(|tag| has_tag(&service.tags, tag))
            }
            Self::PreparedQuery => true,
        }
    }
}
