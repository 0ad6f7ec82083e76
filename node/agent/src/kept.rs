//! Responses that are kept for the time when no server can be reached. Nothing here blocks.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use spine_consul::host::{LINK_AGE, RIGHTS, Statement};
use spine_core::{WallTime, codec::content_hash};
use tokio::time::Instant;

use super::{cache::Cache, read::Question, servers::Answer};

/// Bytes that an entry takes beside its texts.
const ENTRY_BYTES: usize = 512;

pub(super) const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");
const EFFECTIVE_CONSISTENCY: HeaderName = HeaderName::from_static("x-consul-effective-consistency");
const X_CACHE: HeaderName = HeaderName::from_static("x-cache");

/// The last response to each question, within a limit of bytes. The ones that were used the longest ago go
/// first.
#[derive(Debug)]
pub(super) struct KeptAnswers(Cache<Question, KeptAnswer>);

#[derive(Debug)]
struct KeptAnswer {
    answer: Answer,
    age: Age,
    /// Hash of the corrected body that was last shown in its place.
    correction: Option<u64>,
    /// Number of times that the shown body has changed.
    changes: u64,
}

/// Time since a server has confirmed something. That may be before the start of this process, which no `Instant` can name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Age {
    measured: Instant,
    then: Duration,
}

impl Age {
    /// Age that is this at a time.
    pub(crate) fn of(then: Duration, measured: Instant) -> Self {
        Self { measured, then }
    }

    pub(crate) fn at(self, now: Instant) -> Duration {
        self.then.saturating_add(now - self.measured)
    }
}

/// Response on disk.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedAnswer {
    question: Question,
    index: u64,
    body: String,
    age: Duration,
    /// End of the question's credential.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires: Option<WallTime>,
    /// Seconds in the header of a response from a link's copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    link_age: Option<u64>,
}

/// Index of a response, by which a client waits for the next one.
pub(super) fn index_of(headers: &HeaderMap) -> Option<u64> {
    number_in(headers, &INDEX)
}

/// Time since a server has confirmed a kept response.
pub(super) fn age_of(headers: &HeaderMap) -> Duration {
    Duration::from_millis(number_in(headers, &LAST_CONTACT).unwrap_or(u64::MAX))
}

fn number_in(headers: &HeaderMap, name: &HeaderName) -> Option<u64> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

/// False if the server says that it knows no leader.
pub(super) fn knows_leader(headers: &HeaderMap) -> bool {
    headers.get(KNOWN_LEADER).is_none_or(|known| known != "false")
}

impl KeptAnswers {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self(Cache::new(bytes_max))
    }

    /// Keeps a response, if it says something about the content: the content itself, or that there is none.
    pub(super) fn keep(&mut self, question: &Question, answer: &Answer, now: Instant) {
        // A server without a leader answers with old content.
        let age = Duration::from_millis(number_in(&answer.headers, &LAST_CONTACT).unwrap_or(0));
        self.keep_aged(question, answer, Age::of(age, now));
    }

    pub(super) fn keep_aged(&mut self, question: &Question, answer: &Answer, age: Age) {
        if answer.status != StatusCode::OK && answer.status != StatusCode::NOT_FOUND {
            return;
        }
        let headers = answer.headers.iter();
        let headers: usize = headers.map(|(name, value)| name.as_str().len() + value.len()).sum();
        let bytes = ENTRY_BYTES + 2 * question.content.len() + headers + answer.body.len();
        let kept = KeptAnswer { answer: answer.clone(), age, correction: None, changes: 0 };
        self.0.insert(question.clone(), kept, bytes);
    }

    /// Forgets the responses to some questions. Returns true if there was any.
    pub(super) fn forget(&mut self, is_meant: impl Fn(&Question) -> bool) -> bool {
        let meant: Vec<_> = self.0.keys().filter(|question| is_meant(question)).cloned().collect();
        for question in &meant {
            self.0.remove(question);
        }
        !meant.is_empty()
    }

    /// The last response to a question, with its age in the headers.
    pub(super) fn find(&mut self, question: &Question, now: Instant) -> Option<Answer> {
        let kept = self.0.get(question)?;
        let mut answer = kept.answer.clone();
        describe_age(&mut answer.headers, kept.age.at(now));
        Some(answer)
    }

    /// Records the correction with which a response is shown. Returns the index to show, unless the body has
    /// always been the server's.
    ///
    /// Watchers ignore a response with the index that they have, so each change gets another one. It is lower:
    /// with a higher one they could miss the cluster's next change.
    pub(super) fn index_for(&mut self, question: &Question, corrected: Option<&Answer>) -> Option<u64> {
        let kept = self.0.get(question)?;
        let correction = corrected.map(|answer| content_hash(&&*answer.body));
        kept.changes += u64::from(std::mem::replace(&mut kept.correction, correction) != correction);
        let index = index_of(&kept.answer.headers).filter(|_| kept.changes > 0)?;
        Some(index.saturating_sub(kept.changes).max(1))
    }

    /// True if the response to a question is at least as new as a list with this index and age.
    pub(super) fn is_as_new(&self, question: &Question, index: u64, age: Age, now: Instant) -> bool {
        // The index alone doesn't tell: it may be one from before a restore.
        let is_as_new = |kept: &KeptAnswer| {
            index_of(&kept.answer.headers) >= Some(index) && kept.age.at(now) <= age.at(now)
        };
        self.0.peek(question).is_some_and(is_as_new)
    }

    /// Returns true if there was a response.
    pub(super) fn remove(&mut self, question: &Question) -> bool {
        let was_kept = self.has(question);
        self.0.remove(question);
        was_kept
    }

    pub(super) fn has(&self, question: &Question) -> bool {
        self.0.peek(question).is_some()
    }

    /// Responses for discovery, without the definitions of checks, which may hold secrets.
    pub(super) fn save(&self, now: Instant) -> Vec<SavedAnswer> {
        let discovery =
            self.0.iter().filter(|(asked, kept)| asked.is_discovery() && kept.answer.status.is_success());
        let saved = discovery.filter_map(|(question, kept)| {
            let mut body = serde_json::from_slice(&kept.answer.body).ok()?;
            remove_definitions(&mut body);
            Some(SavedAnswer {
                question: question.clone(),
                index: index_of(&kept.answer.headers)?,
                body: body.to_string(),
                age: kept.age.at(now),
                expires: kept.answer.statement().and_then(|it| it.expires),
                link_age: number_in(&kept.answer.headers, &LINK_AGE),
            })
        });
        saved.collect()
    }

    /// Keeps responses that were saved some time ago.
    pub(super) fn restore(&mut self, saved: Vec<SavedAnswer>, since: Duration, now: Instant) {
        for SavedAnswer { question, index, body, age, expires, link_age } in saved {
            let json = HeaderValue::from_static("application/json");
            let mut headers = HeaderMap::from_iter([(INDEX, index.into()), (header::CONTENT_TYPE, json)]);
            let statement =
                serde_json::to_vec(&Statement { expires, ..Statement::default() }).expect("it has no maps");
            headers.extend(HeaderValue::from_bytes(&statement).map(|statement| (RIGHTS, statement)));
            headers.extend(link_age.map(|seconds| (LINK_AGE, seconds.into())));
            let answer = Answer { status: StatusCode::OK, headers, body: body.into() };
            self.keep_aged(&question, &answer, Age::of(age.saturating_add(since), now));
        }
    }
}

fn remove_definitions(value: &mut Value) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(remove_definitions),
        Value::Object(fields)
            if fields.contains_key("CheckID") && fields.get("Definition").is_some_and(Value::is_object) =>
        {
            fields["Definition"] = serde_json::Map::new().into();
        }
        Value::Object(fields) => fields.values_mut().for_each(remove_definitions),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn describe_age(headers: &mut HeaderMap, age: Duration) {
    let milliseconds = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    headers.insert(header::AGE, HeaderValue::from(age.as_secs()));
    headers.insert(X_CACHE, HeaderValue::from_static("HIT"));
    headers.insert(KNOWN_LEADER, HeaderValue::from_static("false"));
    headers.insert(LAST_CONTACT, HeaderValue::from(milliseconds));
    headers.insert(EFFECTIVE_CONSISTENCY, HeaderValue::from_static("stale"));
    if let Some(seconds) = number_in(headers, &LINK_AGE) {
        headers.insert(LINK_AGE, seconds.saturating_add(age.as_secs()).into());
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::tokens::TokenHash;

    fn question(content: &str) -> Question {
        Question { content: content.to_owned(), credential: TokenHash::of(None), as_text: false }
    }

    fn answer(body: &str) -> Answer {
        Answer {
            status: StatusCode::OK,
            headers: HeaderMap::from_iter([
                (INDEX, HeaderValue::from(7)),
                (LAST_CONTACT, HeaderValue::from(0)),
                (KNOWN_LEADER, HeaderValue::from_static("true")),
            ]),
            body: Bytes::copy_from_slice(body.as_bytes()),
        }
    }

    #[test]
    fn a_kept_response_tells_its_age() {
        let (mut kept, began) = (KeptAnswers::new(10_000), Instant::now());
        kept.keep(&question("a"), &answer("x"), began);
        let found = kept.find(&question("a"), began + Duration::from_millis(61_500)).unwrap();
        assert_eq!(found.body, "x");
        let header = |name: &HeaderName| found.headers[name].to_str().unwrap().to_owned();
        let shown = [&header::AGE, &X_CACHE, &LAST_CONTACT, &KNOWN_LEADER, &INDEX].map(header);
        assert_eq!(shown, ["61", "HIT", "61500", "false", "7"]);
        assert!(kept.find(&question("b"), began).is_none());
    }

    #[test]
    fn the_least_used_responses_make_room() {
        let (mut kept, now) = (KeptAnswers::new(3 * (ENTRY_BYTES + 200)), Instant::now());
        for name in ["a", "b", "c"] {
            kept.keep(&question(name), &answer(&"x".repeat(100)), now);
        }
        assert!(kept.find(&question("a"), now).is_some());
        kept.keep(&question("d"), &answer(&"x".repeat(100)), now);
        let there = ["a", "b", "c", "d"].map(|name| kept.find(&question(name), now).is_some());
        assert_eq!(there, [true, false, true, true]);
        assert!(kept.0.is_within_limit());
        kept.keep(&question("a"), &answer(&"x".repeat(10_000)), now);
        assert!(kept.find(&question("a"), now).is_none(), "too large, and the old one is outdated");
    }

    #[test]
    fn a_response_above_the_limit_is_not_kept() {
        let (mut kept, now) = (KeptAnswers::new(crate::limits::AGENT_KEPT_BYTES_MAX), Instant::now());
        let largest = crate::limits::AGENT_KEPT_BYTES_MAX - 2 * ENTRY_BYTES;
        for (length, is_kept) in [(largest, true), (crate::limits::AGENT_KEPT_BYTES_MAX, false)] {
            kept.keep(&question("a"), &answer(&"x".repeat(length)), now);
            assert_eq!(kept.find(&question("a"), now).is_some(), is_kept);
        }
    }

    #[test]
    fn each_correction_and_its_end_get_a_lower_index() {
        let mut kept = KeptAnswers::new(10_000);
        kept.keep(&question("a"), &answer("x"), Instant::now());
        let shown = [None, Some("y"), Some("y"), Some("z"), None, None];
        let indexes = shown.map(|body| kept.index_for(&question("a"), body.map(answer).as_ref()));
        assert_eq!(indexes, [None, Some(6), Some(6), Some(5), Some(4), Some(4)]);
    }

    #[test]
    fn only_discovery_is_saved_without_secrets_and_it_goes_on_ageing() {
        let (mut kept, now) = (KeptAnswers::new(100_000), Instant::now());
        let health = r#"[{"Checks":[{"CheckID":"c","Definition":{"Header":{"A":["secret"]}}}]}]"#;
        kept.keep(&question("/v1/health/service/web?passing"), &answer(health), now);
        for other in
            ["/v1/kv/a", "/v1/query/abc", "/v1/agent/checks", "/v1/config/a", "/v1/kv/b?x=/v1/health/"]
        {
            kept.keep(&question(other), &answer(r#"["secret"]"#), now);
        }
        let saved = serde_json::to_string(&kept.save(now + Duration::from_secs(5))).unwrap();
        assert!(!saved.contains("secret"), "{saved}");
        let mut kept = KeptAnswers::new(100_000);
        kept.restore(serde_json::from_str(&saved).unwrap(), Duration::from_mins(1), now);
        let found = kept.find(&question("/v1/health/service/web?passing"), now).unwrap();
        assert_eq!(found.body, r#"[{"Checks":[{"CheckID":"c","Definition":{}}]}]"#);
        assert_eq!(found.headers[header::AGE], "65");
    }

    #[test]
    fn errors_are_not_kept() {
        let (mut kept, now) = (KeptAnswers::new(10_000), Instant::now());
        kept.keep(&question("a"), &answer("x"), now);
        let error = Answer { status: StatusCode::INTERNAL_SERVER_ERROR, ..answer("No cluster leader") };
        kept.keep(&question("a"), &error, now);
        assert_eq!(kept.find(&question("a"), now).unwrap().body, "x");
    }
}
