//! Sentences in parts, so that a page can link the names in them.

use std::{fmt, sync::Arc};

use spine_core::{InstanceKey, Key, LeaseId, NodeName, ServiceName, Status};

use super::ChangeKind;

/// Sentence without a full stop. It is displayed with a space between its parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sentence(pub Vec<Part>);

/// Part of a sentence. Its text may come from any client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// Words, or the name of something that has no page.
    Text(String),
    /// Name of the author.
    Author(String),
    /// Service.
    Service(ServiceName),
    /// Node or server.
    Node(NodeName),
    /// Instance of a service.
    Instance(ServiceName, InstanceKey),
    /// Key.
    Key(Key),
    /// Lease.
    Lease(LeaseId),
    /// Status of a check.
    Status(Status),
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) | Self::Author(text) => f.write_str(text),
            Self::Service(name) => name.fmt(f),
            Self::Node(name) => name.fmt(f),
            Self::Instance(_, key) => key.id.fmt(f),
            Self::Key(key) => f.write_str(&String::from_utf8_lossy(key)),
            Self::Lease(id) => id.fmt(f),
            Self::Status(status) => f.write_str(status.as_str()),
        }
    }
}

impl fmt::Display for Sentence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<_> = self.0.iter().map(Part::to_string).collect();
        f.write_str(&words.join(" "))
    }
}

pub(super) fn text(words: impl fmt::Display) -> Part {
    Part::Text(words.to_string())
}

/// Change in words, before it is known whether its author can be named.
pub(super) struct Clause {
    pub(super) kind: ChangeKind,
    /// Verb whose past tense is also its participle. `None` for something that happened by itself.
    verb: Option<&'static str>,
    object: Vec<Part>,
    rest: Vec<Part>,
    pub(super) output: Arc<str>,
}

impl Clause {
    /// Action of an author: "X removed OBJECT", or "OBJECT was removed".
    pub(super) fn action(kind: ChangeKind, verb: &'static str, object: Vec<Part>) -> Self {
        Self { verb: Some(verb), ..Self::fact(kind, object) }
    }

    /// Whole sentence without an author.
    pub(super) fn fact(kind: ChangeKind, parts: Vec<Part>) -> Self {
        Self { kind, verb: None, object: parts, rest: Vec::new(), output: Arc::default() }
    }

    /// Appends parts to the end of the sentence.
    pub(super) fn then(mut self, parts: impl IntoIterator<Item = Part>) -> Self {
        self.rest.extend(parts);
        self
    }

    /// Sets the output of the check that the sentence is about.
    pub(super) fn with_output(self, output: &Arc<str>) -> Self {
        Self { output: output.clone(), ..self }
    }

    pub(super) fn has_author(&self) -> bool {
        self.verb.is_some()
    }

    pub(super) fn sentence(self, author: Option<&str>) -> Sentence {
        let parts = match (self.verb, author) {
            (Some(verb), Some(author)) => [vec![Part::Author(author.into()), text(verb)], self.object],
            (Some(verb), None) => [self.object, vec![text(format!("was {verb}"))]],
            (None, _) => [self.object, Vec::new()],
        };
        Sentence(parts.into_iter().flatten().chain(self.rest).collect())
    }
}
