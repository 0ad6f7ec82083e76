//! DNS: names of services and nodes, in the form that Consul gives them.
//!
//! | name | answer |
//! |---|---|
//! | `[TAG.]SERVICE.service[.DC].consul`, `_SERVICE._TAG.service[.DC].consul` | addresses (A, AAAA) or places (SRV) of the instances that aren't critical |
//! | `NAME.query[.DC].consul` | the same of the instances that a prepared query finds |
//! | `NODE.node[.DC].consul` | address and metadata (TXT) of a node |
//! | `HEX.addr[.DC].consul` | the address in the name, for SRV records of instances with an address of their own |
//! | `consul` | SOA and NS |
//! | `….in-addr.arpa`, `….ip6.arpa` | the node or the service with an address (PTR) |
//!
//! [`Dns::try_answer`] takes the bytes of a message and returns those of the answer. It needs no socket and
//! never waits: it reads the newest state that this server has applied. `question.rs` reads names,
//! `lookup.rs` asks the registry, `choice.rs` takes as many instances as needed, and `encode.rs` makes the
//! answer fit.
//!
//! The crate depends on `spine-registry` and `spine-core`, and on nothing that implements the registry.

mod alias;
mod allowance;
mod choice;
pub mod copied;
mod encode;
pub mod limits;
mod lookup;
mod message;
mod question;
mod records;
mod settings;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{Name, RecordType},
};
use parking_lot::RwLock;
use spine_core::{Dialect, NodeName, Rejection};
use spine_registry::{
    compiling,
    read::Read,
    registry::{Consistency, Context, Credential, Error, Registry},
};

pub use self::{
    alias::Unresolved,
    allowance::Allowance,
    message::{ask_over_tcp, outcome, unavailable},
    settings::{Domain, DomainError, ServiceTtls, Settings},
};
use self::{
    encode::Limits,
    lookup::{Found, Lookup},
    question::{Question, Subject},
};
use crate::limits::{DNS_ALIASES_MAX, DNS_PLAIN_ANSWERS_MAX, DNS_TARGETS_MAX};

/// DNS over a registry.
pub struct Dns {
    registry: Arc<dyn Registry>,
    /// Node of this server.
    node: NodeName,
    settings: Settings,
    /// Number of answers so far. Each one has another order of its records.
    answered: AtomicU64,
    /// Credential in use. At first it is that of the settings.
    credential: RwLock<Option<Credential>>,
}

/// Protocol that carried a message. It limits the size of the answer. Agents store the names of its variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum Transport {
    /// Datagrams. Their sender's address may be forged.
    Udp,
    /// A connection.
    Tcp,
}

/// Host whose agent passes a question on.
#[derive(Clone, Debug)]
pub struct AskingHost {
    /// Its node, for which `_agent` stands in a prepared query.
    pub node: NodeName,
    /// Its address, if known. It gets no instances on the loopback interfaces of other machines.
    pub address: String,
    /// Credential with which the registry is read first. If it finds nothing, [`Settings::credential`] is
    /// used.
    pub credential: Option<Credential>,
}

/// Circumstances of a question that all of its lookups share.
#[derive(Clone, Copy)]
struct Inquiry<'a> {
    host: Option<&'a AskingHost>,
    wanted: RecordType,
    limits: Limits,
    may_compile: bool,
}

/// Reaction to a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Message for the client.
    Answer(Vec<u8>),
    /// The name belongs to nobody here. The message goes to a recursor, whose answer goes back to the client.
    /// Only with [`Settings::has_recursors`].
    Recurse,
    /// The registry only knows another name of the host. A recursor knows its address. Only with
    /// [`Settings::has_recursors`].
    Resolve(Box<Unresolved>),
    /// Nothing is sent, because the message is no question.
    Silence,
}

impl Dns {
    /// Creates the DNS interface of a registry.
    pub fn new(registry: Arc<dyn Registry>, settings: Settings) -> Self {
        let credential = RwLock::new(settings.credential.clone());
        Self { node: registry.status().name, registry, settings, answered: AtomicU64::new(0), credential }
    }

    /// Reads the registry with the first that there is of `preferred`, [`Settings::credential`] and
    /// `fallback`.
    pub fn use_credential(&self, preferred: Option<&Credential>, fallback: Option<&Credential>) {
        *self.credential.write() = preferred.or(self.settings.credential.as_ref()).or(fallback).cloned();
    }

    /// Settings with the credential in use.
    pub fn settings(&self) -> Settings {
        Settings { credential: self.credential.read().clone(), ..self.settings.clone() }
    }

    /// Settings with which it reads the registry now.
    pub fn access(&self) -> spine_registry::feed::DnsAccess {
        let credential = self.credential.read().clone();
        spine_registry::feed::DnsAccess { credential, only_passing: self.settings.only_passing }
    }

    /// Answers a message. Takes any bytes. It may compile the template of a prepared query, so a thread that
    /// serves other clients calls [`try_answer`](Self::try_answer) instead.
    pub fn answer(&self, message: &[u8], transport: Transport) -> Reply {
        self.reply(message, transport, None, true).unwrap_or_else(|| unavailable(message))
    }

    /// Answers a message unless that would compile a template. Then [`answer_in_turn`](Self::answer_in_turn)
    /// answers it.
    pub fn try_answer(&self, message: &[u8], transport: Transport) -> Option<Reply> {
        self.reply(message, transport, None, false)
    }

    /// Answers a message on one of the threads for compiling. If too many requests wait for them, the answer
    /// is `SERVFAIL`.
    pub async fn answer_in_turn(self: Arc<Self>, message: &[u8], transport: Transport) -> Reply {
        self.reply_in_turn(message, transport, None).await
    }

    /// Answers a message that the agent of a host passes on. It waits only if a template must be compiled.
    pub async fn answer_host(
        self: Arc<Self>,
        message: &[u8],
        transport: Transport,
        host: AskingHost,
    ) -> Reply {
        match self.reply(message, transport, Some(&host), false) {
            Some(reply) => reply,
            None => self.reply_in_turn(message, transport, Some(host)).await,
        }
    }

    async fn reply_in_turn(
        self: Arc<Self>,
        message: &[u8],
        transport: Transport,
        host: Option<AskingHost>,
    ) -> Reply {
        let copy = message.to_vec();
        // Questions have no sender that could be trusted, so they take their turns as one client.
        let reply = compiling::run(&spine_registry::fair::Client::Others, move || {
            self.reply(&copy, transport, host.as_ref(), true)
        })
        .await;
        reply.ok().flatten().unwrap_or_else(|| unavailable(message))
    }

    /// `None` if a template must be compiled, and this thread may not do that.
    fn reply(
        &self,
        message: &[u8],
        transport: Transport,
        host: Option<&AskingHost>,
        may_compile: bool,
    ) -> Option<Reply> {
        let (request, mut response) = match message::begin(message) {
            Ok(both) => both,
            Err(reply) => return Some(reply),
        };
        response.metadata.recursion_available = self.settings.has_recursors;
        let limits = Limits::of(&request, transport, self.settings.truncate);
        let inquiry = |wanted| Inquiry { host, wanted, limits, may_compile };
        let code = match message::question(&request) {
            Err(code) => code,
            Ok(query) => match self.find(query.name(), inquiry(query.query_type())) {
                Some(Ok(found)) if found.needs_compiling => return None,
                Some(Ok(found)) if !(found.is_foreign && self.settings.has_recursors) => {
                    return Some(self.reply_with(response, found, inquiry(query.query_type())));
                }
                Some(Err(error)) => {
                    // This tells an agent that its server works, and that its kept answer is outdated.
                    response.metadata.authoritative = matches!(error, Error::Refused(Rejection::Link(_)));
                    response_code(&error)
                }
                _ if self.settings.has_recursors => return Some(Reply::Recurse),
                _ => ResponseCode::Refused,
            },
        };
        response.metadata.response_code = code;
        Some(Reply::Answer(encode::bytes(&response)))
    }

    /// Reply with what was found, unless it names hosts whose addresses a recursor knows.
    fn reply_with(&self, response: Message, found: Found, inquiry: Inquiry<'_>) -> Reply {
        let Inquiry { wanted, limits, .. } = inquiry;
        let mut hosts = found.alias(wanted).map_or_else(|| found.bare_targets(), |alias| vec![alias.clone()]);
        // Recursors must neither learn the names of these domains, nor answer for them.
        hosts.retain(|host| {
            self.settings.has_recursors && Question::of(host, wanted, &self.settings).is_none()
        });
        hosts.truncate(DNS_TARGETS_MAX);
        if hosts.is_empty() {
            return Reply::Answer(encode::found(response, found, limits));
        }
        Reply::Resolve(Box::new(Unresolved::new(hosts, wanted, response, found, limits)))
    }

    /// Finds the records of a name. If it is an alias of another name that is answered here, those of that
    /// one follow. `None` if the name isn't in a domain that is answered here.
    fn find(&self, name: &Name, inquiry: Inquiry<'_>) -> Option<Result<Found, Error>> {
        let wanted = inquiry.wanted;
        let question = Question::of(name, wanted, &self.settings)?;
        let mut found = match self.look_up(&question, inquiry) {
            Ok(found) => found,
            Err(error) => return Some(Err(error)),
        };
        for _ in 0..DNS_ALIASES_MAX {
            // Aliases may lead back to one another.
            let is_new = |target: &&Name| found.items.iter().all(|item| item.answer.name != **target);
            let target = found.alias(wanted).filter(is_new);
            let next = target.and_then(|target| Question::of(target, wanted, &self.settings));
            match next.map(|question| self.look_up(&question, inquiry)) {
                Some(Ok(next)) if next.needs_compiling => return Some(Ok(next)),
                Some(Ok(next)) if !next.items.is_empty() => found.items.extend(next.items),
                // The alias itself is an answer, too.
                Some(_) | None => break,
            }
        }
        let mut of_target = Inquiry { wanted: RecordType::A, ..inquiry };
        of_target.limits.items = DNS_PLAIN_ANSWERS_MAX;
        for target in found.bare_targets().iter().take(DNS_TARGETS_MAX) {
            match self.find(target, of_target) {
                Some(Ok(next)) if next.needs_compiling => return Some(Ok(next)),
                Some(Ok(next)) => found.add_to_target(target, next.items.into_iter().map(|item| item.answer)),
                Some(Err(_)) | None => {}
            }
        }
        Some(Ok(found))
    }

    /// Looks a name up with the credential of the asking host. If that finds nothing, the host gets what this
    /// server's port for DNS would tell it.
    fn look_up(&self, question: &Question, inquiry: Inquiry<'_>) -> Result<Found, Error> {
        let own = self.credential.read().clone();
        let with_own = || self.look_up_with(own.as_ref(), question, inquiry);
        let credential = inquiry.host.and_then(|host| host.credential.as_ref());
        let Some(Ok(found)) = credential.map(|hosts| self.look_up_with(Some(hosts), question, inquiry))
        else {
            return with_own();
        };
        if found.needs_compiling || !found.items.is_empty() {
            return Ok(found);
        }
        // A name without records of this type must go on existing, or resolvers drop its other records.
        Ok(with_own().ok().filter(|own| own.exists).unwrap_or(found))
    }

    fn look_up_with(
        &self,
        credential: Option<&Credential>,
        question: &Question,
        inquiry: Inquiry<'_>,
    ) -> Result<Found, Error> {
        let Inquiry { host, wanted, limits, may_compile } = inquiry;
        let cx = Context {
            credential: credential.cloned(),
            consistency: Consistency::Stale,
            // Consul's tokens decide here, and refusals are counted with those of its HTTP API.
            ..Context::new(Dialect::Consul)
        };
        let view = self.registry.newest_view(&cx).in_link(question.link.clone());
        // A link copies no prepared queries.
        let is_in =
            |link: &str| view.has_link(link) && !matches!(question.subject, Subject::PreparedQuery(_));
        let subject =
            if question.link.as_deref().is_none_or(is_in) { &question.subject } else { &Subject::Nothing };
        let lookup = Lookup {
            view: &view,
            settings: &self.settings,
            datacenter: question.link.as_ref().unwrap_or(&self.settings.datacenter),
            agent: host.map_or(&self.node, |host| &host.node),
            caller: host.map_or("", |host| &host.address),
            domain: question.domain.clone(),
            name: question.name.clone(),
            wanted,
            items_max: limits.items,
            order: self.answered.fetch_add(1, Ordering::Relaxed),
            may_compile,
        };
        lookup.run(subject)
    }
}

fn response_code(error: &Error) -> ResponseCode {
    match error {
        Error::Refused(Rejection::Forbidden(_)) => ResponseCode::Refused,
        _ => ResponseCode::ServFail,
    }
}
