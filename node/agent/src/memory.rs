//! Last responses of the servers, over HTTP and DNS, for what no [list](crate::copy) answers. Those for discovery are on
//! disk with the lists, so that an agent that starts while all servers are away still resolves names.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spine_consul::host::DnsProfile;
use spine_core::WallTime;
use spine_replica::world::clock::Clock;
use tokio::time::{Instant, sleep};

use super::{
    cache::Cache,
    copy::{Copies, SavedList},
    disk,
    dns::{KeptResponse, OwnInstance, QuestionKey},
    kept::{Age, KeptAnswers, SavedAnswer},
    read::Question,
    servers::{Answer, Servers},
};
use crate::limits::{AGENT_DNS_KEPT_BYTES_MAX, AGENT_KEPT_BYTES_MAX};

const FILE: &str = "answers.json";
/// Time after which the response to a new question is on disk.
const NEW_SAVED_WITHIN: Duration = Duration::from_secs(1);
/// The same for a newer response to a known question, while servers answer.
const NEWER_SAVED_WITHIN: Duration = Duration::from_mins(1);
/// Average rate at which the file is written, at most. It spares the disk of a host that asks for many names.
const BYTES_PER_SECOND: usize = 100 << 10;

/// Kept responses.
pub(super) struct Memory {
    file: PathBuf,
    clock: Arc<dyn Clock>,
    kept: Mutex<Kept>,
    /// Held while the file is written.
    saving: tokio::sync::Mutex<()>,
}

struct Kept {
    http: KeptAnswers,
    dns: Cache<QuestionKey, KeptResponse>,
    dns_profile: Option<DnsProfile>,
    unsaved: Unsaved,
}

/// Most urgent change that isn't on disk.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unsaved {
    #[default]
    Nothing,
    NewerResponse,
    /// A question is new, or its response must not be used any more.
    OtherQuestions,
}

/// Content of [`FILE`].
#[derive(Default, Serialize, Deserialize)]
struct Saved {
    at: Option<WallTime>,
    http: Vec<SavedAnswer>,
    dns: Vec<(QuestionKey, Box<[u8]>)>,
    /// Instances of this host for each element of `dns`. Release 0.5.0 has saved none.
    #[serde(default)]
    dns_instances: Vec<Vec<OwnInstance>>,
    /// Release 0.6.0 has saved none, and no settings of DNS.
    #[serde(default)]
    lists: Vec<SavedList>,
    #[serde(default)]
    dns_profile: Option<DnsProfile>,
}

impl Memory {
    /// Reads what an earlier run has saved, and gives its lists to `copies`.
    pub(super) fn open(directory: &Path, clock: Arc<dyn Clock>, copies: &Copies) -> Self {
        let file = directory.join(FILE);
        let saved: Saved = disk::read_or_default(&file);
        let mut kept = Kept {
            http: KeptAnswers::new(AGENT_KEPT_BYTES_MAX),
            dns: Cache::new(AGENT_DNS_KEPT_BYTES_MAX),
            dns_profile: saved.dns_profile,
            unsaved: Unsaved::Nothing,
        };
        let since = Duration::from_millis(saved.at.map_or(0, |at| clock.wall().0.saturating_sub(at.0)));
        kept.http.restore(saved.http, since, Instant::now());
        for (id, list) in saved.lists.into_iter().filter_map(|list| list.restore(since, Instant::now())) {
            copies.table().keep_last(id, list);
        }
        let mut instances = saved.dns_instances.into_iter();
        for (key, message) in saved.dns {
            kept.insert_dns(key, KeptResponse { message, instances: instances.next().unwrap_or_default() });
        }
        Self { file, clock, kept: Mutex::new(kept), saving: tokio::sync::Mutex::default() }
    }

    pub(super) fn keep_answer(&self, question: &Question, answer: &Answer) {
        let mut kept = self.kept.lock();
        let was_known = kept.http.has(question);
        kept.http.keep(question, answer, Instant::now());
        if question.is_discovery() && kept.http.has(question) {
            kept.note_change(was_known);
        }
    }

    /// Keeps the response that `make` gives from a list, unless a response is kept that is as new. Such a one remembers
    /// the corrections that watchers have seen.
    pub(super) fn keep_if_newer(
        &self,
        question: &Question,
        index: u64,
        age: Age,
        make: impl FnOnce() -> Option<Answer>,
    ) {
        if self.kept.lock().http.is_as_new(question, index, age, Instant::now()) {
            return;
        }
        match make() {
            Some(answer) => self.kept.lock().http.keep_aged(question, &answer, age),
            None => self.forget_answer(question),
        }
    }

    pub(super) fn has_answer(&self, question: &Question) -> bool {
        self.kept.lock().http.has(question)
    }

    /// Forgets the response to one question, because a list has taken its place.
    pub(super) fn forget_answer(&self, question: &Question) {
        let mut kept = self.kept.lock();
        if kept.http.remove(question) {
            kept.note_change(true);
        }
    }

    /// The same for DNS.
    pub(super) fn forget_dns(&self, key: &QuestionKey) {
        self.kept.lock().dns.remove(key);
    }

    pub(super) fn dns_profile(&self) -> Option<DnsProfile> {
        self.kept.lock().dns_profile.clone()
    }

    pub(super) fn keep_dns_profile(&self, profile: Option<DnsProfile>) {
        let mut kept = self.kept.lock();
        if kept.dns_profile != profile {
            kept.dns_profile = profile;
            kept.note_change(false);
        }
    }

    /// Forgets the responses to some questions, soon on disk too.
    pub(super) fn forget(&self, is_meant: impl Fn(&Question) -> bool) {
        let mut kept = self.kept.lock();
        if kept.http.forget(is_meant) {
            kept.unsaved = Unsaved::OtherQuestions;
        }
    }

    /// Last response to a question, unless its credential has expired since.
    pub(super) fn answer(&self, question: &Question) -> Option<Answer> {
        let answer = self.kept.lock().http.find(question, Instant::now())?;
        if answer.statement().and_then(|it| it.expires).is_some_and(|end| end <= self.clock.wall()) {
            self.forget(|kept| kept.credential == question.credential);
            return None;
        }
        Some(answer)
    }

    /// See [`KeptAnswers::index_for`].
    pub(super) fn index_for(&self, question: &Question, corrected: Option<&Answer>) -> Option<u64> {
        self.kept.lock().http.index_for(question, corrected)
    }

    pub(super) fn keep_dns(&self, key: QuestionKey, response: KeptResponse) {
        let mut kept = self.kept.lock();
        let was_known = kept.dns.peek(&key).is_some();
        kept.insert_dns(key, response);
        kept.note_change(was_known);
    }

    pub(super) fn dns(&self, key: &QuestionKey) -> Option<KeptResponse> {
        self.kept.lock().dns.peek(key).cloned()
    }

    /// Saves changes, until it is dropped.
    pub(super) async fn keep_saved(self: Arc<Self>, servers: Arc<Servers>) {
        let mut saved_at = Instant::now();
        loop {
            sleep(NEW_SAVED_WITHIN).await;
            let is_due = self.unsaved(&servers.copies) == Unsaved::OtherQuestions
                || saved_at.elapsed() >= NEWER_SAVED_WITHIN
                || !servers.may_have_leader();
            if is_due {
                saved_at = Instant::now();
                let bytes = self.save(&servers.copies).await;
                sleep(Duration::from_secs((bytes / BYTES_PER_SECOND) as u64)).await;
            }
        }
    }

    fn unsaved(&self, copies: &Copies) -> Unsaved {
        let of_lists = copies.table().unsaved;
        self.kept.lock().unsaved.max(of_lists)
    }

    /// Writes the file, if anything has changed. Returns its length.
    pub(super) async fn save(&self, copies: &Copies) -> usize {
        let _saving = self.saving.lock().await;
        if self.unsaved(copies) == Unsaved::Nothing {
            return 0;
        }
        let lists = copies.table().lists_to_save();
        let lists = lists.into_iter().map(|(id, list)| SavedList::new(id, list, Instant::now())).collect();
        let saved = {
            let mut kept = self.kept.lock();
            kept.unsaved = Unsaved::Nothing;
            let dns =
                kept.dns.iter().map(|(key, it)| ((key.clone(), it.message.clone()), it.instances.clone()));
            let (dns, dns_instances) = dns.unzip();
            let http = kept.http.save(Instant::now());
            Saved {
                at: Some(self.clock.wall()),
                http,
                dns,
                dns_instances,
                lists,
                dns_profile: kept.dns_profile.clone(),
            }
        };
        let content = serde_json::to_vec(&saved).expect("it has no maps");
        let bytes = content.len();
        if let Err(error) = disk::replace(self.file.clone(), content).await {
            tracing::debug!(file = %self.file.display(), %error, "can't save the kept responses");
        }
        bytes
    }
}

impl Kept {
    fn insert_dns(&mut self, key: QuestionKey, response: KeptResponse) {
        // The tables around an entry take 200 bytes.
        let bytes = 200 + 2 * key.1.len() + response.bytes();
        self.dns.insert(key, response, bytes);
    }

    fn note_change(&mut self, was_known: bool) {
        self.unsaved =
            self.unsaved.max(if was_known { Unsaved::NewerResponse } else { Unsaved::OtherQuestions });
    }
}

#[cfg(test)]
mod tests {
    use spine_replica::World;

    use super::*;
    use crate::limits::AGENT_DNS_KEPT_BYTES_MAX;
    use spine_dns::Transport;

    #[tokio::test]
    async fn kept_responses_of_dns_have_a_limit_and_survive_a_restart() {
        let place = tempfile::tempdir().unwrap();
        let copies = Copies::default();
        let open = || Memory::open(place.path(), World::real().clock, &copies);
        let memory = open();
        let key = |n: usize| (Transport::Udp, Box::from(n.to_be_bytes().as_slice()));
        let response = KeptResponse { message: vec![0; 60_000].into(), instances: Vec::new() };
        let last = AGENT_DNS_KEPT_BYTES_MAX / response.bytes() + 1;
        for n in 0..=last {
            memory.keep_dns(key(n), response.clone());
            memory.keep_dns(key(n), response.clone());
        }
        assert!(memory.kept.lock().dns.is_within_limit());
        assert!(memory.save(&copies).await > 0);
        assert_eq!(memory.save(&copies).await, 0, "nothing has changed");
        assert_eq!([0, last].map(|n| open().dns(&key(n))), [None, Some(response)]);
    }
}
