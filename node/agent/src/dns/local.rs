//! Answers for services from the agent's copy, with the settings that a server has named.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use http::HeaderValue;
use parking_lot::Mutex;
use spine_consul::host::DnsProfile;
use spine_dns::{
    Settings, Transport,
    copied::{CopiedService, ServiceQuestion, has_only_ipv4},
};
use spine_proto::split::VersionShares;
use tokio::time::Instant;

use super::message;
use crate::{
    copy::{CopyKey, ListId},
    corrections::corrected_list,
    host::Host,
    tokens::{Token, TokenKind},
};

/// Time for which a server's settings are used while servers answer. The next question then goes to one, and fetches
/// them again.
const PROFILE_TIME: Duration = Duration::from_mins(1);

/// DNS from the copy.
pub(super) struct LocalDns {
    profile: Mutex<Option<Arc<Profile>>>,
    /// Number of answers so far. Each has another order of its records.
    answered: AtomicU64,
}

struct Profile {
    settings: Settings,
    domains: Vec<String>,
    /// True if the server reads with a credential of its own for a host that has none.
    has_credential: bool,
    /// It may be in a file, which no question should wait for.
    agent_token: Option<Token>,
    /// `None` if it is from an earlier run of the agent.
    learned: Option<Instant>,
}

/// Question for a service, with the list that answers it.
struct ListQuestion<'a> {
    question: ServiceQuestion<'a>,
    key: CopyKey,
    /// Tag by which the server has selected the list. Its rows have none.
    selected_by: Option<String>,
}

impl LocalDns {
    /// Hosts begin with different seeds, so that they don't all prefer the same instances at the same time.
    pub(super) fn new(host: &Host, seed: u64) -> Self {
        let saved = host.memory.dns_profile().and_then(|profile| Profile::of(profile, host, None));
        Self { profile: Mutex::new(saved.map(Arc::new)), answered: seed.into() }
    }

    /// True if the next question to a server should ask for its settings.
    pub(super) fn lacks_profile(&self) -> bool {
        self.recent_profile().is_none()
    }

    pub(super) fn learn(&self, host: &Host, header: &HeaderValue) {
        let stated: Option<DnsProfile> = serde_json::from_slice(header.as_bytes()).ok();
        host.memory.keep_dns_profile(stated.clone());
        let profile = stated.and_then(|profile| Profile::of(profile, host, Some(Instant::now())));
        *self.profile.lock() = profile.map(Arc::new);
    }

    /// True if a question is known to be in a domain of the servers.
    pub(super) fn is_in_domain(&self, message: &[u8]) -> bool {
        let has = |profile: Arc<Profile>| {
            profile.domains.iter().any(|domain| message::is_in_domain(message, domain.trim_end_matches('.')))
        };
        self.last_profile().is_some_and(has)
    }

    /// Answers from a current list. `None` if a server must answer.
    pub(super) fn answer(&self, host: &Host, transport: Transport, message: &[u8]) -> Option<Vec<u8>> {
        let profile = self.recent_profile()?;
        let ListQuestion { question, key, .. } = profile.read(host, transport, message)?;
        let snapshot = host.look_up_copy(&key)?;
        let copy = CopiedService {
            endpoints: &snapshot.endpoints,
            has_only_ipv4: snapshot.has_only_ipv4,
            may_lack_endpoints: snapshot.is_restricted,
            shares: &snapshot.shares,
            serial: snapshot.promise.index.max(snapshot.index),
        };
        let response = question.answer(copy, &host.name, &host.node().address, self.next_order())?;
        // It is older than the list, and would return once that is dropped.
        host.memory.forget_dns(&(transport, message::recognizable(message)?));
        host.servers.copies.table().dns_answers += 1;
        Some(response)
    }

    /// Answers from the newest list that the agent has, with the host's own changes since.
    pub(super) fn answer_from_last_list(
        &self,
        host: &Host,
        transport: Transport,
        message: &[u8],
    ) -> Option<Vec<u8>> {
        let profile = self.last_profile()?;
        let ListQuestion { question, key, selected_by } = profile.read(host, transport, message)?;
        let id = ListId::of(&key);
        let mut list = host.last_list(&id)?;
        let now = Instant::now();
        let untagged = id.without_tag().and_then(|whole| host.last_list(&whole));
        let whole = host.servers.copies.table().newest_whole(&id.service, now);
        if let Some(newest) = untagged.into_iter().chain(whole).min_by_key(|it| it.age.at(now)) {
            list.update_from(&newest, now);
        }
        let endpoints =
            corrected_list(&list.endpoints, selected_by.as_deref(), &host.name, &host.store.get().offers);
        let copy = CopiedService {
            endpoints: &endpoints,
            has_only_ipv4: has_only_ipv4(&endpoints),
            may_lack_endpoints: list.facts.is_restricted,
            shares: &VersionShares(list.facts.shares),
            serial: list.facts.index,
        };
        question.answer(copy, &host.name, &host.node().address, self.next_order())
    }

    /// Follows the service for which a server has answered, so that all other forms of the question have a list too.
    pub(super) fn record_server_answer(
        &self,
        host: &Host,
        transport: Transport,
        message: &[u8],
        response: &[u8],
    ) {
        let Some(profile) = self.last_profile() else { return };
        if let Some(ListQuestion { key, .. }) = profile.read(host, transport, message) {
            // Search domains make many names that no service has.
            host.record_server_answer(&key, message::code(response) != message::NXDOMAIN);
        }
    }

    fn next_order(&self) -> u64 {
        self.answered.fetch_add(1, Ordering::Relaxed)
    }

    fn last_profile(&self) -> Option<Arc<Profile>> {
        self.profile.lock().clone()
    }

    fn recent_profile(&self) -> Option<Arc<Profile>> {
        self.last_profile().filter(|profile| profile.learned.is_some_and(|at| at.elapsed() < PROFILE_TIME))
    }
}

impl Profile {
    fn of(profile: DnsProfile, host: &Host, learned: Option<Instant>) -> Option<Self> {
        let settings = Settings {
            domains: profile.domains.iter().map(|domain| domain.parse().ok()).collect::<Option<_>>()?,
            only_passing: profile.only_passing,
            service_ttls: profile.service_ttls.into_iter().collect(),
            has_recursors: profile.has_recursors,
            truncate: profile.truncate,
            ..Settings::new(&profile.datacenter)
        };
        Some(Self {
            settings,
            domains: profile.domains,
            has_credential: profile.has_credential,
            agent_token: host.tokens.of_agent().ok()?,
            learned,
        })
    }

    /// `None` if no list answers the message.
    fn read(&self, host: &Host, transport: Transport, message: &[u8]) -> Option<ListQuestion<'_>> {
        let mut question = ServiceQuestion::of(message, transport, &self.settings)?;
        let token = host.tokens.get(TokenKind::Default);
        if token.is_some() || !self.has_credential {
            return Some(ListQuestion {
                key: CopyKey::new(&question.service, token),
                question,
                selected_by: None,
            });
        }
        let selected_by = question.tag.take();
        if selected_by.as_ref().is_some_and(String::is_empty) {
            return None;
        }
        let tag = selected_by.as_deref().unwrap_or_default();
        let key = CopyKey::of_dns(&question.service, tag, &host.name, self.agent_token.clone());
        Some(ListQuestion { question, key, selected_by })
    }
}
