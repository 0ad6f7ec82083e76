//! Findings on the links to other clusters.

use spine_core::{
    Status, WallTime,
    link::{LinkStatus, LinkView},
    span,
};

use super::Finding;
use crate::{NodeStatus, link::LinkHealth};

pub(super) fn finding(
    LinkView { link, instances }: &LinkView,
    server: &NodeStatus,
    now: WallTime,
) -> Finding {
    let LinkHealth { status, age, problem } = LinkHealth::of(link, server, now);
    let age =
        age.map_or_else(|| "never current".to_owned(), |age| format!("current {} ago", span(age.duration())));
    let problem = problem.unwrap_or_default();
    let (status, text) = match status {
        LinkStatus::Up => {
            (Status::Passing, format!("is up: {instances} instances, round trip {} ms", link.round_trip.0))
        }
        LinkStatus::Importing => (Status::Warning, format!("is importing: {instances} instances so far")),
        LinkStatus::Down => (Status::Warning, format!("is down, and its copy was {age}: {problem}")),
        LinkStatus::Unavailable => (Status::Critical, format!("is unavailable, and was {age}: {problem}")),
    };
    Finding::new("link", status, format!("{} {text}", link.name))
}
