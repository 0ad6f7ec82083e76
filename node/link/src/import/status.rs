//! Reports that a link is up or down.

use std::time::Duration;

use spine_core::{
    Dialect, Ttl, WallTime,
    limits::LINK_PROBLEM_BYTES_MAX,
    link::{Link, LinkChange, LinkReport, LinkStatus},
};
use spine_registry::{Context, link::DOWN_AFTER};
use tokio::time::{Instant, sleep, timeout};

use super::Importer;
use crate::propose;

/// Time in which a leader reaches a healthy exporter, so that a quick restart raises no alarm.
const RECONNECT_TIME: Duration = Duration::from_secs(2);
/// Time after which a new reason for being down is recorded. Each of the exporter's servers may give another one.
const NEW_PROBLEM_AFTER: Duration = Duration::from_secs(15);
/// Longest time between two comparisons with the stored status, and the pause after a report.
const COMPARE_EVERY: Duration = Duration::from_millis(250);

/// Knowledge of this leader about a link.
#[derive(Clone, Debug, Default)]
pub(super) struct Contact {
    /// Last time up to which the copy has all of the exporter's changes.
    pub(super) current_at: Option<Instant>,
    /// Last time at which a snapshot has made progress.
    pub(super) progress_at: Option<Instant>,
    /// Time at which this leader has written the import that completes the copy.
    pub(super) completed_at: Option<Instant>,
    /// True if a list was refused since the copy was last current. That is no matter of waiting.
    pub(super) lacks_room: bool,
    pub(super) round_trip: Duration,
    /// Reason for which the last stream has ended. `None` while one works.
    pub(super) problem: Option<String>,
}

/// Compares again and again, and not only at changes: a former leader's report may arrive late.
pub(super) async fn report(importer: &Importer) {
    let Importer { registry, name, contact, .. } = importer;
    let (began, mut changes, mut reported_at) = (Instant::now(), contact.subscribe(), None);
    loop {
        let _ = timeout(COMPARE_EVERY, changes.changed()).await;
        let Some(stored) = registry.hub().newest().links().get(name).cloned() else { return };
        let times = Times {
            now: Instant::now(),
            wall: registry.access().wall(),
            began,
            follows_outage: importer.follows_outage,
            reported_at,
        };
        let Some(report) = due_report(&stored, &changes.borrow_and_update(), times) else { continue };
        match (&stored.problem, &report.problem) {
            (None, Some(reason)) => tracing::warn!(link = %name, %reason, "a link is down"),
            (Some(_), None) => tracing::info!(link = %name, "a link is up again"),
            _ => {}
        }
        if propose(&**registry, &Context::new(Dialect::Internal), LinkChange::Report(report)).await.is_ok() {
            reported_at = Some(times.now);
        }
        sleep(COMPARE_EVERY).await;
    }
}

#[derive(Clone, Copy)]
struct Times {
    now: Instant,
    wall: WallTime,
    /// Time since which this server runs the link.
    began: Instant,
    follows_outage: bool,
    reported_at: Option<Instant>,
}

/// Report that the stored link lacks. A new leader says nothing until it has had its own time to reach the exporter,
/// unless the copy has aged in an outage before.
fn due_report(
    stored: &Link,
    contact: &Contact,
    Times { now, wall, began, follows_outage, reported_at }: Times,
) -> Option<LinkReport> {
    let is_recent = |at: Instant| now.saturating_duration_since(at) < DOWN_AFTER;
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let round_trip = Ttl(millis(contact.round_trip).max(1));
    let is_importing =
        !stored.is_complete && contact.problem.is_none() && contact.progress_at.is_some_and(is_recent);
    // The import that completes a copy comes before the first beat that counts.
    let was_just_completed = stored.is_complete && contact.completed_at.is_some_and(is_recent);
    let is_first_try = contact.current_at.is_none() && is_recent(began);
    let has_aged = follows_outage && now - began >= RECONNECT_TIME && stored.status() == LinkStatus::Up;
    let problem = if contact.current_at.is_some_and(is_recent) && stored.is_complete && !contact.lacks_room {
        // Small differences would reorder the links, and wake their readers, for nothing.
        let is_as_far = round_trip.0.abs_diff(stored.round_trip.0) <= (stored.round_trip.0 / 4).max(5);
        if stored.problem.is_none() && is_as_far && stored.round_trip.0 > 0 {
            return None;
        }
        None
    } else if is_importing || was_just_completed || is_first_try && !has_aged && !contact.lacks_room {
        return None;
    } else {
        let text = contact.problem.as_deref().unwrap_or(if is_first_try {
            "this cluster had no leader, and hasn't caught up with the exporter yet"
        } else {
            "the exporter has no leader, or its changes arrive too slowly"
        });
        let text = &text[..text.floor_char_boundary(LINK_PROBLEM_BYTES_MAX)];
        let is_too_soon = reported_at.is_some_and(|at| now - at < NEW_PROBLEM_AFTER);
        if stored.problem.as_deref().is_some_and(|known| known == text || is_too_soon) {
            return None;
        }
        Some(text.into())
    };
    let current_at = contact
        .current_at
        .map(|at| WallTime(wall.0.saturating_sub(millis(now.saturating_duration_since(at)))));
    Some(LinkReport { link: stored.name.clone(), problem, contact: current_at.map(|at| (at, round_trip)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_down_after_ten_seconds_without_a_beat_and_an_idle_one_reports_nothing() {
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let mut stored = Link::default();
        (stored.is_complete, stored.round_trip) = (true, Ttl(100));
        let due = |stored: &Link, current_at: Option<u64>, now| {
            let contact = Contact {
                current_at: current_at.map(at),
                round_trip: Duration::from_millis(110),
                ..Contact::default()
            };
            let report = due_report(
                stored,
                &contact,
                Times {
                    now: at(now),
                    wall: WallTime(now * 1_000),
                    began,
                    follows_outage: false,
                    reported_at: None,
                },
            )?;
            Some((report.problem.is_some(), report.contact.map(|(WallTime(at), _)| at)))
        };
        assert_eq!(due(&stored, None, 9), None, "a new leader has its own ten seconds");
        stored.current_at = Some(WallTime(10_000));
        assert_eq!(due(&stored, None, 10), Some((true, None)), "imports are no beats");
        assert_eq!(due(&stored, Some(50), 59), None);
        assert_eq!(due(&stored, Some(50), 60), Some((true, Some(50_000))));
        stored.problem = Some("late".into());
        assert_eq!(due(&stored, None, 9), None, "only a beat brings it up");
        assert_eq!(due(&stored, Some(70), 71), Some((false, Some(70_000))));
    }

    #[test]
    fn after_an_outage_of_the_importer_a_link_is_down_until_the_first_beat() {
        let began = Instant::now();
        let now = began + RECONNECT_TIME;
        let times = Times { now, wall: WallTime(0), began, follows_outage: true, reported_at: None };
        let mut stored = Link::default();
        assert!(due_report(&stored, &Contact::default(), times).is_none(), "it is still importing");
        stored.is_complete = true;
        assert!(due_report(&stored, &Contact::default(), Times { now: began, ..times }).is_none());
        stored.problem = due_report(&stored, &Contact::default(), times).unwrap().problem;
        assert_eq!(stored.status(), LinkStatus::Down);
        let beat = Contact { current_at: Some(now), ..Contact::default() };
        assert_eq!(due_report(&stored, &beat, times).unwrap().problem, None);
    }
}
