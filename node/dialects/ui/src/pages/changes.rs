//! Changes as sentences with links, for the overview, the timeline of a service and the events.

use spine_core::Status;
use spine_registry::history::{ChangeKind, Described, History, Part};

use super::parts::{excerpt, key_link, lease_link, node_link, service_link};
use crate::{
    page::{Block, FeedItem, Page, Piece, health, link, output, quiet, strong, text, time},
    path::PagePath,
    visit::Visit,
};

pub(super) fn item(visit: &Visit, change: &Described) -> FeedItem {
    FeedItem {
        status: new_status(change),
        sentence: change
            .sentence
            .0
            .iter()
            .map(piece)
            .chain([output(excerpt(change.output.trim()))])
            .collect(),
        when: change.time.map(|wall| time(visit, wall)).into(),
        diff: Vec::new(),
    }
}

/// Status that a check has got. `None` for other changes.
pub(super) fn new_status(change: &Described) -> Option<Status> {
    if let ChangeKind::Status(status) = change.kind { Some(status) } else { None }
}

/// Adds the newest changes of a history, and says how far back it is complete if that matters.
pub(super) fn add(page: &mut Page, visit: &Visit, history: &History, limit: usize) {
    if !history.changes.is_empty() {
        page.blocks.push(Block::Feed(
            history.changes.iter().take(limit).map(|change| item(visit, change)).collect(),
        ));
    }
    // After a restart the audit trail fills the list with older changes, but has none of health.
    let is_within =
        |change: &Described| history.complete_since.is_some_and(|start| change.time >= Some(start));
    if history.changes.len() >= limit && history.changes.iter().all(is_within) {
        return;
    }
    match history.complete_since {
        Some(wall) => page.paragraph([quiet("This server's complete history began"), time(visit, wall)]),
        None => page.paragraph(quiet("Earlier changes are unknown.")),
    }
}

fn piece(part: &Part) -> Piece {
    match part {
        Part::Text(words) => text(excerpt(words)),
        Part::Author(name) => strong(excerpt(name)),
        Part::Service(name) => service_link(name),
        Part::Node(name) => node_link(name),
        Part::Instance(service, key) => link(&key.id, PagePath::Instance(service.clone(), key.clone())),
        Part::Key(key) => key_link(key),
        Part::Lease(id) => lease_link(*id),
        Part::Status(status) => health(*status),
    }
}
