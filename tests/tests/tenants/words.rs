//! Expansion of templates. `<word>` stands for a fact of the run, or for one of the word's alternatives in
//! `requests.toml`.
//!
//! A word has A's own alternatives, and foreign ones that are made from B's names and from guesses. A request
//! with only own ones is valid. Most faults need a valid request in which one or two names are foreign, so
//! each request has its own share of foreign words. `<~word>` is the word in a form that a server might take
//! for it.

use std::{collections::BTreeMap, fs, sync::LazyLock};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, de::DeserializeOwned};

/// Values of the words that differ from run to run, such as ports and ids.
pub(crate) type Facts = BTreeMap<String, String>;

type Alternatives = BTreeMap<String, Vec<String>>;

/// Content of `requests.toml`, which describes each part.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Grammar {
    own: Alternatives,
    foreign: Alternatives,
    pub(crate) routes: Alternatives,
    pub(crate) fields: BTreeMap<String, String>,
    pub(crate) weights: BTreeMap<String, usize>,
    pub(crate) headers: BTreeMap<String, Header>,
    pub(crate) response_headers: Vec<String>,
    pub(crate) closed: Alternatives,
}

/// Request header or field of gRPC's metadata.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Header {
    /// Percentage of the HTTP requests that have it.
    pub(crate) http: u32,
    /// Percentage of the gRPC calls that have it.
    pub(crate) grpc: u32,
    pub(crate) values: Vec<String>,
}

pub(crate) static GRAMMAR: LazyLock<Grammar> = LazyLock::new(|| read_toml("requests.toml"));

/// Reads a file of this test. Cargo runs it in the directory of its package.
pub(crate) fn read_toml<T: DeserializeOwned>(name: &str) -> T {
    let text = fs::read_to_string(format!("tests/tenants/{name}")).unwrap();
    toml::from_str(&text).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Source of the choices for one request.
pub(crate) struct Words<'a> {
    facts: &'a Facts,
    rng: StdRng,
    /// Percentage of the words that are foreign.
    foreign: u32,
}

impl<'a> Words<'a> {
    pub(crate) fn new(facts: &'a Facts, seed: u64, foreign: u32) -> Self {
        Self { facts, rng: StdRng::seed_from_u64(seed), foreign }
    }

    /// True if the request has no foreign words.
    pub(crate) fn is_tame(&self) -> bool {
        self.foreign == 0
    }

    pub(crate) fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_ratio(percent, 100)
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.rng.random_range(0..bound)
    }

    pub(crate) fn pick<'b, T>(&mut self, among: &'b [T]) -> &'b T {
        &among[self.below(among.len())]
    }

    pub(crate) fn expand(&mut self, template: &str) -> String {
        let mut text = String::new();
        let mut rest = template;
        while let Some((before, after)) = rest.split_once('<') {
            let (word, after) = after.split_once('>').expect("each < has its >");
            text += before;
            text += &self.word(word);
            rest = after;
        }
        text + rest
    }

    fn word(&mut self, word: &str) -> String {
        if let Some(word) = word.strip_prefix('~') {
            let name = self.word(word);
            return self.twisted(&name);
        }
        if let Some((low, high)) = word.split_once("..") {
            let range = low.parse::<u64>().unwrap()..=high.parse().unwrap();
            return self.rng.random_range(range).to_string();
        }
        if let Some(fact) = self.facts.get(word) {
            return fact.clone();
        }
        let foreign = GRAMMAR.foreign.get(word).filter(|_| self.chance(self.foreign));
        let alternatives = foreign.or(GRAMMAR.own.get(word));
        let template = self.pick(alternatives.unwrap_or_else(|| panic!("there is no word <{word}>")));
        self.expand(template)
    }

    /// Another spelling of a name, or a name that Spine derives from it, or from which Spine derives it.
    fn twisted(&mut self, name: &str) -> String {
        let inner = name.split_once(':').map_or(name, |(_, inner)| inner);
        let escaped = name.bytes().map(|byte| format!("%{byte:02x}"));
        match self.below(12) {
            0 => name.to_uppercase(),
            1 => format!("{name}:1"),
            2 => format!("{name}:2"),
            3 => format!("service:{name}"),
            4 => format!("_service_maintenance:{name}"),
            5 => format!("{name}-sidecar-proxy"),
            6 => format!("a/../{name}"),
            7 => format!("{name}/"),
            8 => escaped.collect::<Vec<_>>().concat(),
            9 => name[..name.len().saturating_sub(1)].to_owned(),
            _ => inner.to_owned(),
        }
    }
}
