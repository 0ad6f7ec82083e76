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
    Settings,
    copied::{CopiedService, ServiceQuestion},
};
use tokio::time::Instant;

use super::{QuestionKey, Transport, message};
use crate::{
    cache::Cache,
    copy::CopyKey,
    host::Host,
    limits::AGENT_DNS_KEPT_BYTES_MAX,
    tokens::{Token, TokenKind},
};

/// Time for which a server's settings are used. The next question then goes to a server, and fetches them again.
const PROFILE_TIME: Duration = Duration::from_mins(1);

/// DNS from the copy.
pub(super) struct LocalDns {
    profile: Mutex<Option<Arc<Profile>>>,
    /// Number of answers so far. Each has another order of its records.
    answered: AtomicU64,
    /// Version of the list from which the kept response to each question is. Keeping one costs more than making it.
    kept: Mutex<Cache<QuestionKey, u64>>,
}

struct Profile {
    settings: Settings,
    /// True if the server reads with a credential of its own for a host that has none.
    has_credential: bool,
    /// It may be in a file, which no question should wait for.
    agent_token: Option<Token>,
    learned: Instant,
}

impl LocalDns {
    /// Hosts begin with different seeds, so that they don't all prefer the same instances at the same time.
    pub(super) fn new(seed: u64) -> Self {
        let kept = Cache::new(AGENT_DNS_KEPT_BYTES_MAX / 8).into();
        Self { profile: Mutex::default(), answered: seed.into(), kept }
    }

    /// True if the next question to a server should ask for its settings.
    pub(super) fn lacks_profile(&self) -> bool {
        self.profile().is_none()
    }

    pub(super) fn learn(&self, host: &Host, header: &HeaderValue) {
        let profile =
            serde_json::from_slice(header.as_bytes()).ok().and_then(|profile| Profile::of(profile, host));
        *self.profile.lock() = profile.map(Arc::new);
        // The responses that were kept may have been dropped since, or have followed other settings.
        *self.kept.lock() = Cache::new(AGENT_DNS_KEPT_BYTES_MAX / 8);
    }

    /// `None` if a server must answer.
    pub(super) fn answer(&self, host: &Host, transport: Transport, message: &[u8]) -> Option<Vec<u8>> {
        let profile = self.profile()?;
        let over = match transport {
            Transport::Udp => spine_dns::Transport::Udp,
            Transport::Tcp => spine_dns::Transport::Tcp,
        };
        let mut question = ServiceQuestion::of(message, over, &profile.settings)?;
        let key = match host.tokens.get(TokenKind::Default) {
            None if profile.has_credential => {
                // The server selects by the tag, and its rows have none.
                let tag = question.tag.take();
                if tag.as_ref().is_some_and(String::is_empty) {
                    return None;
                }
                CopyKey::of_dns(
                    &question.service,
                    &tag.unwrap_or_default(),
                    &host.name,
                    profile.agent_token.clone(),
                )
            }
            token => CopyKey::new(&question.service, token),
        };
        let snapshot = host.look_up_copy(&key)?;
        let copy = CopiedService {
            endpoints: &snapshot.endpoints,
            has_only_ipv4: snapshot.has_only_ipv4,
            may_lack_endpoints: snapshot.is_restricted,
            serial: snapshot.promise.index.max(snapshot.index),
        };
        let response = question.answer(copy, &host.name, self.answered.fetch_add(1, Ordering::Relaxed))?;
        let key = (transport, message::recognizable(message)?);
        if self.kept.lock().peek(&key) != Some(&snapshot.version) {
            self.kept.lock().insert(key.clone(), snapshot.version, 200 + 2 * key.1.len());
            host.memory.keep_dns(key, super::kept_response(host, &response));
        }
        host.servers.copies.table().dns_answers += 1;
        Some(response)
    }

    fn profile(&self) -> Option<Arc<Profile>> {
        self.profile.lock().clone().filter(|profile| profile.learned.elapsed() < PROFILE_TIME)
    }
}

impl Profile {
    fn of(profile: DnsProfile, host: &Host) -> Option<Self> {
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
            has_credential: profile.has_credential,
            agent_token: host.tokens.of_agent().ok()?,
            learned: Instant::now(),
        })
    }
}
