//! Parts that several pages have: searches, links, and the table of checks.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::Arc,
};

use http::StatusCode;
use spine_core::{
    Check, Endpoint, Key, LeaseId, Node, NodeName, ServiceName,
    access::{Access, Need, Resource},
};
use spine_registry::{history, status::Problem};

use crate::{
    condition::{Condition, mark},
    limits,
    page::{
        Field, Form, Input, Line, Page, Piece, cells, health, lasting, link, output, quiet, tag, text,
        wrapped,
    },
    path::PagePath,
    visit::Visit,
};

/// Tags that one line of a list shows.
const TAGS_SHOWN: usize = 4;
/// Words of a search that count.
const WORDS_MAX: usize = 8;

/// Words that a row must contain, in any case, and the status that it must have.
pub(super) struct Search {
    words: BTreeSet<String>,
    status: Option<Condition>,
}

impl Search {
    /// Reads the search of a visit, and adds its form to the page.
    pub(super) fn on(page: &mut Page, visit: &Visit, label: &'static str) -> Self {
        let field = Field::new("q", label, Input::Typed("search"), visit.field("q"));
        page.search = Some(Form { fields: vec![field], button: "Filter" });
        Self::of(visit)
    }

    /// Reads the search of a visit.
    pub(super) fn of(visit: &Visit) -> Self {
        Self {
            words: visit.field("q").split_whitespace().take(WORDS_MAX).map(str::to_lowercase).collect(),
            status: Condition::ALL.into_iter().find(|it| it.as_str() == visit.field("state")),
        }
    }

    /// Like [`on`](Self::on), with a choice of the status.
    pub(super) fn with_status(page: &mut Page, visit: &Visit, label: &'static str) -> Self {
        let search = Self::on(page, visit, label);
        let choice =
            Input::Choice(["any"].into_iter().chain(Condition::ALL.map(Condition::as_str)).collect());
        if let Some(form) = &mut page.search {
            form.fields.push(Field::new("state", "State", choice, visit.field("state")));
        }
        search
    }

    /// True if each word is in one of the texts.
    pub(super) fn finds<'a>(&self, texts: impl IntoIterator<Item = &'a str>) -> bool {
        if self.words.is_empty() {
            return true;
        }
        let all = texts.into_iter().collect::<Vec<_>>().join(" ").to_lowercase();
        self.words.iter().all(|word| all.contains(word))
    }

    /// True if each word is in the name, the address, the ID or the metadata of a node.
    pub(super) fn finds_node(&self, node: &Node) -> bool {
        let meta = node.definition.meta.values().map(|value| &**value);
        self.finds(meta.chain([node.name.as_str(), &node.definition.address, &node.definition.id]))
    }

    /// Words of the search, in lower case.
    pub(super) fn words(&self) -> impl Iterator<Item = &str> {
        self.words.iter().map(String::as_str)
    }

    pub(super) fn allows(&self, condition: Condition) -> bool {
        self.status.is_none_or(|wanted| wanted == condition)
    }
}

/// Adds a table of checks, the failing ones first. Only the page of an instance has long texts completely.
pub(super) fn checks(page: &mut Page, visit: &Visit, mut checks: Vec<&Arc<Check>>) {
    checks.sort_by_cached_key(|check| (Reverse(check.status), check.key()));
    checks.dedup_by_key(|check| check.key());
    let is_complete = matches!(visit.path, PagePath::Instance(..));
    let shown = |text: &str| {
        if is_complete { wrapped(text) } else { wrapped(excerpt(text.trim())) }
    };
    page.heading("Checks");
    page.table(
        visit,
        "checks",
        ["State", "Check", "Instance", "Kind", "Since", "Output"],
        &checks,
        |check| {
            let definition = &check.definition;
            cells![
                health(visit.check_condition(check)),
                [
                    text(if definition.name.is_empty() { definition.id.as_str() } else { &definition.name }),
                    shown(&definition.notes)
                ],
                definition.service.as_ref().map_or_else(|| quiet("all"), text),
                quiet(definition.kind.as_str()),
                history::failing_since(&visit.view, check).map(|wall| lasting(visit, wall)),
                shown(&check.output),
            ]
        },
    );
}

/// Page for something that doesn't exist, or that the visitor may not see.
pub(super) fn missing(page: Page, what: &str) -> Page {
    page.with_notice(StatusCode::NOT_FOUND, format!("There is no such {what}, or you may not read it."))
}

/// Note for a visitor who may not read all items of a kind. It depends on the rights alone, so it doesn't tell
/// whether a hidden item exists.
pub(super) fn unless_all_readable(visit: &Visit, resource: Resource, note: &str) -> Option<Piece> {
    (!visit.view.would_allow(&Need::all(Access::Read, resource))).then(|| quiet(note))
}

/// Note for a visitor whose right to a service may not be enough.
pub(super) fn needs_nodes(visit: &Visit) -> Option<Piece> {
    let note = "To see the instances of a service, you must also be allowed to read their nodes.";
    unless_all_readable(visit, Resource::Node, note)
}

/// Page with a link to the one above it.
pub(super) fn below(label: &str, above: &PagePath, title: impl Display) -> Page {
    Page { trail: vec![link(label, above)], ..Page::new(title) }
}

/// First items as tags, and the number of the others.
pub(super) fn first_tags<T: Display>(all: impl IntoIterator<Item = T>) -> Line {
    let mut all = all.into_iter();
    let mut tags: Vec<_> =
        all.by_ref().take(TAGS_SHOWN).map(|item| tag(excerpt(&item.to_string()))).collect();
    tags.extend(Some(all.count()).filter(|more| *more > 0).map(|more| quiet(format!("+{more}"))));
    tags.into()
}

/// Names with their values, as `NAME=VALUE`.
pub(super) fn pairs(map: &BTreeMap<Arc<str>, Arc<str>>) -> impl Iterator<Item = String> {
    map.iter().map(|(name, value)| format!("{name}={value}"))
}

/// Beginning of a long text.
pub(crate) fn excerpt(text: &str) -> String {
    let end = text.floor_char_boundary(limits::UI_OUTPUT_BYTES_MAX);
    format!("{}{}", &text[..end], if end < text.len() { "…" } else { "" })
}

/// Key as text. Bytes that aren't printable are escaped.
pub(super) fn readable(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        Ok(_) | Err(_) => bytes.escape_ascii().to_string(),
    }
}

/// Number of bytes in the greatest unit that leaves at least two digits.
pub(super) fn size(bytes: u64) -> String {
    let mut units = [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
    let (shift, unit) = units.find(|(shift, _)| bytes >> shift >= 10).unwrap_or((0, "B"));
    format!("{} {unit}", bytes >> shift)
}

pub(super) fn address(host: &str, port: u16) -> String {
    match port {
        0 => host.to_owned(),
        _ if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{port}"),
        _ => format!("{host}:{port}"),
    }
}

/// Text with a capital as its first letter.
pub(crate) fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

/// Number with its noun, such as "1 node" or "3 nodes".
pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

pub(crate) fn service_link(name: &ServiceName) -> Piece {
    link(name, PagePath::Service(name.clone()))
}

pub(super) fn instance_link(Endpoint { instance, .. }: &Endpoint) -> Piece {
    link(&instance.service.id, PagePath::Instance(instance.service.name.clone(), instance.key()))
}

pub(super) fn node_link(name: &NodeName) -> Piece {
    link(name, PagePath::Node(name.clone()))
}

pub(super) fn key_link(key: &Key) -> Piece {
    link(readable(key), PagePath::Key(key.clone()))
}

pub(super) fn lease_link(id: LeaseId) -> Piece {
    link(id, PagePath::Lease(id))
}

/// Effect and cause of a problem, and the command that mends it.
pub(super) fn problem_line(problem: &Problem) -> [Piece; 3] {
    [
        mark(problem.condition, format!("is {}: {}.", problem.state(), excerpt(&problem.cause))),
        quiet("Run:"),
        output(&problem.remedy),
    ]
}
