//! List of all intentions, and the decision that they make about one call.

use std::{cell::OnceCell, cmp::Reverse, collections::BTreeMap, sync::Arc};

use spine_core::{
    ConfigEntriesOfKind, ConfigEntry, ConfigKind, DefaultIntention, IntentionsFor, MatchingIntentions,
    ServiceName, Status, StoredRow,
    access::{Access, Need, Resource},
    mesh::{ANY_SERVICE, Callers, Intention},
};
use spine_registry::mesh::permissions::{self, HeaderCondition, Permission};

use super::{
    PageResult,
    parts::{Search, excerpt},
    topology::topology_link,
};
use crate::{
    limits,
    page::{Line, Page, Piece, cells, code, quiet, shown_rows, text, wrapped},
    repair::Repair,
    visit::Visit,
};

/// Decision about the calls from one service to another, the most restrictive first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Decision {
    Denied,
    /// Each request is decided by its path, method and headers.
    ByPermissions,
    Allowed,
    /// The visitor may not read the intentions.
    Unknown,
}

impl Decision {
    fn of(allows: bool, has_permissions: bool) -> Self {
        match (allows, has_permissions) {
            (_, true) => Self::ByPermissions,
            (true, false) => Self::Allowed,
            (false, false) => Self::Denied,
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Denied => "denied",
            Self::ByPermissions => "by permissions",
            Self::Allowed => "allowed",
            Self::Unknown => "unknown",
        }
    }

    /// Status with whose colour and symbol the decision is shown.
    pub(super) fn status(self) -> Option<Status> {
        match self {
            Self::Denied => Some(Status::Critical),
            Self::ByPermissions => Some(Status::Warning),
            Self::Allowed => Some(Status::Passing),
            Self::Unknown => None,
        }
    }

    pub(crate) fn piece(self) -> Piece {
        let word = self.as_str();
        self.status().map_or_else(|| quiet(word), |status| Piece::Health(status, word.into()))
    }

    /// The decision about a call, and the button that reverses it.
    pub(super) fn with_button(self, visit: &Visit, caller: &str, called: &ServiceName) -> Line {
        let (label, action) = if self == Self::Denied { ("Allow…", "allow") } else { ("Deny…", "deny") };
        let button = Repair::Intention(called.clone()).offer_with(
            visit,
            label,
            &[("caller", caller), ("action", action)],
        );
        [self.piece()].into_iter().chain(button).collect()
    }
}

/// Intentions for the calls to one service.
pub(crate) enum Destination {
    Readable {
        /// The service's own entry, then the one for all services.
        entries: Vec<Entry>,
        /// Decision if no intention matches.
        default: Decision,
    },
    /// The visitor may write the service, and so sees the decisions that its proxies get.
    Decisions(Callers),
    Hidden,
}

pub(crate) struct Entry {
    row: Arc<StoredRow<ConfigEntry>>,
    /// Decoded when a decision needs them, because an entry may be large.
    permissions: OnceCell<BTreeMap<String, Vec<Permission>>>,
}

impl Destination {
    /// Reads as much of the intentions for a service as the visitor may.
    pub(crate) fn read(visit: &Visit, name: &ServiceName) -> Self {
        let callers = || visit.ask(&IntentionsFor(name.as_str().into())).ok();
        let read = || {
            let mut rows = visit.ask(&MatchingIntentions::Destination(name.as_str().into())).ok()?;
            rows.sort_by_key(|row| *row.content.name == *ANY_SERVICE);
            // An intention for all sources hides the entry after it.
            let is_for_all = |intention: &Intention| *intention.source == *ANY_SERVICE;
            if rows.first().is_some_and(|row| row.content.intentions.iter().any(is_for_all)) {
                rows.truncate(1);
            }
            // This is the default unless an intention is for all sources, and then that one decides.
            let others = callers()?.others;
            let entry = |row: Arc<StoredRow<ConfigEntry>>| Entry { permissions: OnceCell::new(), row };
            Some(Self::Readable {
                entries: rows.into_iter().map(entry).collect(),
                default: Decision::of(others, false),
            })
        };
        let may = |access, resource| visit.view.would_allow(&Need::named(access, resource, name.as_str()));
        let found = if may(Access::Read, Resource::Intention) {
            read()
        } else {
            may(Access::Write, Resource::Service).then(callers).flatten().map(Self::Decisions)
        };
        found.unwrap_or(Self::Hidden)
    }

    /// Sources that an intention names.
    pub(super) fn sources(&self) -> Vec<&str> {
        match self {
            Self::Readable { entries, .. } => {
                entries.iter().flat_map(|entry| &entry.row.content.intentions).map(|it| &*it.source).collect()
            }
            Self::Decisions(callers) => callers.named.keys().map(|source| &**source).collect(),
            Self::Hidden => Vec::new(),
        }
    }

    /// Decision about a source, and its reason in words. [`ANY_SERVICE`] stands for those that aren't named.
    pub(crate) fn decide(&self, source: &str) -> (Decision, String) {
        let (entries, default) = match self {
            Self::Readable { entries, default } => (entries, *default),
            Self::Decisions(callers) => {
                let is_named = callers.named.contains_key(&*source.to_ascii_lowercase());
                let reason = if is_named { "an intention" } else { "an intention for all, or the default" };
                return (Decision::of(callers.allows(source), false), reason.to_owned());
            }
            Self::Hidden => return (Decision::Unknown, "you may not read the intentions".to_owned()),
        };
        for Entry { row, permissions } in entries {
            let find = |name| row.content.intentions.iter().find(|it| it.source.eq_ignore_ascii_case(name));
            if let Some(Intention { source, allows, .. }) = find(source).or_else(|| find(ANY_SERVICE)) {
                let permissions = || permissions.get_or_init(|| permissions::by_source(&row.content));
                let has_permissions = !allows && permissions().contains_key(&source.to_ascii_lowercase());
                let decision = Decision::of(*allows, has_permissions);
                return (decision, format!("intention {source} → {}", row.content.name));
            }
        }
        (default, "the default".to_owned())
    }
}

/// Lists the intentions in the order in which they are tried.
pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Intentions");
    let search = Search::on(&mut page, visit, "Service");
    let answer = visit.view.ask(&ConfigEntriesOfKind(ConfigKind::ServiceIntentions))?;
    let entries = answer.value.iter().map(|row| &row.content);
    let mut rows: Vec<_> =
        entries.flat_map(|entry| entry.intentions.iter().map(move |intention| (entry, intention))).collect();
    let has_none = rows.is_empty();
    let for_all = rows.iter().find(|(entry, it)| *entry.name == *ANY_SERVICE && *it.source == *ANY_SERVICE);
    let for_all = for_all.map(|(_, intention)| Decision::of(intention.allows, false));
    rows.retain(|(entry, intention)| search.finds([&*intention.source, &*entry.name]));
    rows.sort_by_key(|(entry, intention)| Reverse(intention.precedence(&entry.name)));

    let is_readable = visit.view.would_allow(&Need::unnamed(Access::Read, Resource::Mesh));
    let allows = is_readable.then(|| visit.ask(&DefaultIntention).ok()).flatten();
    let default = allows.map_or(Decision::Unknown, |allows| Decision::of(allows, false));
    let otherwise =
        if for_all.is_some() { "By the last one, any other call" } else { "Without one, the call" };
    page.paragraph([
        text(format!("The first intention that matches a call decides. {otherwise} is:")),
        for_all.unwrap_or(default).piece(),
    ]);
    if answer.is_restricted {
        page.paragraph(quiet("Some intentions are hidden, because you may not read them."));
        if rows.is_empty() {
            return Ok(page);
        }
    }

    // Both are in the text of an entry, so only the entries on this page are decoded.
    let mut decoded = BTreeMap::new();
    let mut descriptions = BTreeMap::new();
    for (entry, _) in shown_rows(visit, "intentions", &rows) {
        decoded.entry(&entry.name).or_insert_with(|| permissions::by_source(entry));
        descriptions.entry(&entry.name).or_insert_with(|| permissions::descriptions(entry));
    }
    if for_all.is_some() && decoded.values().any(|by_source| !by_source.is_empty()) {
        page.paragraph([text("The default, for a request that no permission matches, is:"), default.piece()]);
    }
    let columns = ["Source", "Destination", "Calls", "Permissions", "Description"];
    page.table(visit, "intentions", columns, &rows, |(entry, intention)| {
        let source = intention.source.to_ascii_lowercase();
        let permissions = decoded.get(&entry.name).and_then(|by_source| by_source.get(&source));
        let description = descriptions.get(&entry.name).and_then(|by_source| by_source.get(&source));
        let decision = Decision::of(intention.allows, permissions.is_some());
        cells![
            service(visit, &intention.source),
            [quiet("→"), service(visit, &entry.name)],
            ServiceName::parse(&entry.name).map_or_else(
                |_| decision.piece().into(),
                |called| decision.with_button(visit, &intention.source, &called)
            ),
            permissions.map_or_default(|all| permission_lines(all)),
            description.map(|words| wrapped(excerpt(words))),
        ]
    });
    if has_none {
        page.paragraph([
            text("This command allows the service web to call the service api:"),
            code("spine intention write web api --allow"),
        ]);
    }
    Ok(page)
}

fn service(visit: &Visit, name: &str) -> Piece {
    match ServiceName::parse(name) {
        Ok(name) if name.as_str() != ANY_SERVICE => topology_link(visit, &name),
        Ok(_) | Err(_) => quiet("all services"),
    }
}

fn permission_lines(all: &[Permission]) -> Line {
    let mut lines: Vec<_> =
        all.iter().take(limits::UI_PERMISSIONS_MAX).map(|one| excerpt(&describe(one))).collect();
    if all.len() > limits::UI_PERMISSIONS_MAX {
        lines.push(format!("and {} more", all.len() - limits::UI_PERMISSIONS_MAX));
    }
    lines.push("other requests: the default".into());
    wrapped(lines.join("\n")).into()
}

/// Permission in words, as in `allow GET, POST on path /orders`.
fn describe(Permission { action, http, .. }: &Permission) -> String {
    let methods = if http.methods.is_empty() { "any method".into() } else { http.methods.join(", ") };
    let mut words = vec![action.clone(), methods];
    let paths = [
        ("on path", &http.path_exact),
        ("on paths that begin with", &http.path_prefix),
        ("on paths that match", &http.path_regex),
    ];
    words
        .extend(paths.iter().filter(|(_, path)| !path.is_empty()).map(|(how, path)| format!("{how} {path}")));
    if !http.header.is_empty() {
        words.push(format!(
            "if {}",
            http.header.iter().map(describe_header).collect::<Vec<_>>().join(" and ")
        ));
    }
    words.join(" ")
}

fn describe_header(header: &HeaderCondition) -> String {
    let tests = [
        (["is", "is not"], &header.exact),
        (["begins with", "doesn't begin with"], &header.prefix),
        (["ends with", "doesn't end with"], &header.suffix),
        (["contains", "doesn't contain"], &header.contains),
        (["matches", "doesn't match"], &header.regex),
    ];
    let case = if header.ignore_case { " in any case" } else { "" };
    let test = match tests.iter().find(|(_, value)| !value.is_empty()) {
        Some((verbs, value)) => format!("{} {value:?}{case}", verbs[usize::from(header.invert)]),
        None => if header.invert { "is missing" } else { "is present" }.to_owned(),
    };
    format!("header {} {test}", header.name)
}
