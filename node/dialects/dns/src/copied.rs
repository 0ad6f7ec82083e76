//! Answers for a service from a list of its endpoints, for the agent of a host. They are made by the code that
//! answers at a server.

use std::sync::Arc;

use hickory_proto::{
    op::Message,
    rr::{Name, RecordType},
};
use spine_core::{Endpoint, NodeName, ServiceName, ShuffledInstances, ShuffledPage};
use spine_registry::{registry::Error, shares::VersionShares};

use crate::{
    Settings, Transport,
    encode::{self, Limits},
    lookup::{Instances, Lookup},
    message,
    question::{Question, Subject},
};

/// Valid question for the instances of a service.
pub struct ServiceQuestion<'a> {
    /// The service, as the client wrote it.
    pub service: ServiceName,
    /// Tag without which an instance is left out.
    pub tag: Option<String>,
    /// True if the question has a tag, even if the caller has taken it.
    is_by_tag: bool,
    name: Name,
    domain: Name,
    wanted: RecordType,
    limits: Limits,
    response: Message,
    settings: &'a Settings,
}

/// Endpoints of a service.
#[derive(Clone, Copy)]
pub struct CopiedService<'a> {
    /// Those that the host's credential may read.
    pub endpoints: &'a [Arc<Endpoint>],
    /// Result of [`has_only_ipv4`] for them.
    pub has_only_ipv4: bool,
    /// True if the server's credential for DNS may read others. A server uses it if the host's finds nothing.
    pub may_lack_endpoints: bool,
    /// Shares of the service's versions.
    pub shares: &'a VersionShares,
    /// Index of the state that they are from.
    pub serial: u64,
}

/// True if no endpoint has an IPv6 address or a host name. Then a question for IPv6 needn't look at each.
pub fn has_only_ipv4(endpoints: &[Arc<Endpoint>]) -> bool {
    endpoints.iter().all(|endpoint| endpoint.has_only_ipv4())
}

impl<'a> ServiceQuestion<'a> {
    /// Reads any bytes. `None` if they are no such question.
    pub fn of(message: &[u8], transport: Transport, settings: &'a Settings) -> Option<Self> {
        let (request, mut response) = message::begin(message).ok()?;
        response.metadata.recursion_available = settings.has_recursors;
        let query = message::question(&request).ok()?;
        let wanted = query.query_type();
        let Question { name, domain, subject, link } = Question::of(query.name(), wanted, settings)?;
        let (Subject::Service { name: service, tag }, None) = (subject, link) else { return None };
        let limits = Limits::of(&request, transport, settings.truncate);
        Some(Self {
            service: ServiceName::parse(&service).ok()?,
            is_by_tag: tag.is_some(),
            tag,
            name,
            domain,
            wanted,
            limits,
            response,
            settings,
        })
    }

    /// Answers with the instances in the order that a number determines. `None` if a server would look further:
    /// for the address behind a host name, or with its own credential.
    pub fn answer(
        self,
        copy: CopiedService<'_>,
        host: &NodeName,
        address: &str,
        order: u64,
    ) -> Option<Vec<u8>> {
        let lookup = Lookup {
            view: &copy,
            settings: self.settings,
            datacenter: &self.settings.datacenter,
            agent: host,
            caller: address,
            domain: self.domain,
            name: self.name,
            wanted: self.wanted,
            items_max: self.limits.items,
            order,
            may_compile: false,
        };
        let mut found = lookup.service(self.service.as_str(), self.tag.as_deref(), self.is_by_tag).ok()?;
        if found.items.is_empty() {
            if copy.may_lack_endpoints {
                return None;
            }
            found.authorities.extend(lookup.authority());
        }
        let is_complete = found.alias(self.wanted).is_none() && found.bare_targets().is_empty();
        is_complete.then(|| encode::found(self.response, found, self.limits))
    }
}

impl Instances for CopiedService<'_> {
    fn page(&self, query: &ShuffledInstances) -> Result<ShuffledPage, Error> {
        Ok(query.page_of(self.endpoints))
    }

    fn has_only_ipv4(&self, _: ServiceName) -> Result<bool, Error> {
        Ok(self.has_only_ipv4)
    }

    fn shares(&self, _: &ServiceName) -> VersionShares {
        self.shares.clone()
    }

    fn serial(&self) -> u64 {
        self.serial
    }
}
