//! Responses that are kept for the time when no server can be reached. Nothing here blocks.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use super::{cache::Cache, read::Question, servers::Answer};

/// Bytes that an entry takes beside its texts.
const ENTRY_BYTES: usize = 512;

const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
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
    /// Time at which a server gave it.
    at: Instant,
    /// Its age at that time, if it comes from the disk.
    age: Duration,
}

/// Response on disk.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedAnswer {
    question: Question,
    index: u64,
    body: String,
    age: Duration,
}

/// Index of a response, by which a client waits for the next one.
pub(super) fn index_of(headers: &HeaderMap) -> Option<u64> {
    headers.get(INDEX)?.to_str().ok()?.parse().ok()
}

impl KeptAnswers {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self(Cache::new(bytes_max))
    }

    /// Keeps a response, if it says something about the content: the content itself, or that there is none.
    pub(super) fn keep(&mut self, question: &Question, answer: &Answer, now: Instant) {
        self.keep_aged(question, answer, now, Duration::ZERO);
    }

    fn keep_aged(&mut self, question: &Question, answer: &Answer, now: Instant, age: Duration) {
        if answer.status != StatusCode::OK && answer.status != StatusCode::NOT_FOUND {
            return;
        }
        let headers = answer.headers.iter();
        let headers: usize = headers.map(|(name, value)| name.as_str().len() + value.len()).sum();
        let bytes = ENTRY_BYTES + 2 * question.content.len() + headers + answer.body.len();
        self.0.insert(question.clone(), KeptAnswer { answer: answer.clone(), at: now, age }, bytes);
    }

    /// Forgets the response to a question that a server has refused. If the credential itself has ended, all
    /// of its responses go. Returns true if there was any.
    pub(super) fn forget_refused(&mut self, question: &Question, refusal: &Answer) -> bool {
        let before = self.0.keys().len();
        self.0.remove(question);
        if refusal.says_credential_ended() {
            let ended = self.0.keys().filter(|kept| kept.credential == question.credential);
            for kept in ended.cloned().collect::<Vec<_>>() {
                self.0.remove(&kept);
            }
        }
        self.0.keys().len() < before
    }

    /// The last response to a question, with its age in the headers.
    pub(super) fn find(&mut self, question: &Question, now: Instant) -> Option<Answer> {
        let kept = self.0.get(question)?;
        let mut answer = kept.answer.clone();
        describe_age(&mut answer.headers, now - kept.at + kept.age);
        Some(answer)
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
                age: now - kept.at + kept.age,
            })
        });
        saved.collect()
    }

    /// Keeps responses that were saved some time ago.
    pub(super) fn restore(&mut self, saved: Vec<SavedAnswer>, since: Duration, now: Instant) {
        for SavedAnswer { question, index, body, age } in saved {
            let json = HeaderValue::from_static("application/json");
            let headers = HeaderMap::from_iter([(INDEX, index.into()), (header::CONTENT_TYPE, json)]);
            let answer = Answer { status: StatusCode::OK, headers, body: body.into() };
            self.keep_aged(&question, &answer, now, age.saturating_add(since));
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
    fn a_refusal_ends_its_response_and_an_ended_credential_all_of_its_own() {
        let (mut kept, now) = (KeptAnswers::new(10_000), Instant::now());
        let asked = [("a", "one"), ("b", "one"), ("c", "one"), ("a", "two")].map(|(content, token)| {
            Question { credential: TokenHash::of(Some(&token.into())), ..question(content) }
        });
        for question in &asked {
            kept.keep(question, &answer("x"), now);
        }
        for (refusal, expected) in
            [("Permission denied", [false, true, true, true]), ("ACL not found", [false, false, false, true])]
        {
            kept.forget_refused(&asked[0], &Answer { status: StatusCode::FORBIDDEN, ..answer(refusal) });
            let there = asked.each_ref().map(|question| kept.find(question, now).is_some());
            assert_eq!(there, expected, "{refusal}");
        }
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
