//! The report that a running sync stores in a key, and the operator's view of all syncs.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};
use spine_client::{Client, KeyRange, proto as v1};

use crate::{
    Error, Result, SyncName,
    limits::{PROBLEM_CHARS_MAX, REPORTED_IDLE_MAX, REPORTED_PROBLEMS_MAX},
    objects::ObjectKey,
    rows::StoredNode,
    settings::KEY_PREFIX,
};

/// Interval of reports that say nothing new. It is the precision of the age after a sync was killed.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_mins(1);
/// Age at which a report no longer says that all is well. It allows for clocks that differ by two minutes.
const REPORT_LIFETIME: Duration = Duration::from_mins(3);

/// State of a sync, as it has last reported it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default)]
pub struct Report {
    /// Time at which the catalog was last known to follow Kubernetes, in milliseconds since 1970. 0: never.
    pub contact_ms: u64,
    /// Reason for which it doesn't follow Kubernetes. Empty if it does.
    pub outage: String,
    /// Number of its instances.
    pub instances: u64,
    /// The first Services that aren't copied as they ask.
    pub problems: Vec<Problem>,
    /// Number of all such Services.
    pub problems_total: u64,
    /// The first Services that keep their names while they have no pods, as `NAMESPACE/NAME`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub idle: BTreeSet<String>,
}

/// Service that isn't copied as it asks.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// `NAMESPACE/NAME`.
    pub service: String,
    /// Reason, for people.
    pub reason: String,
}

/// A sync that has reported once.
#[derive(Clone, Debug)]
pub struct Status {
    /// Its name.
    pub name: SyncName,
    /// True if a replica holds its lock.
    pub is_running: bool,
    /// Its last report.
    pub report: Report,
}

impl Report {
    pub(crate) fn set_problems(&mut self, problems: &BTreeMap<ObjectKey, String>) {
        let problem = |(key, reason): (&ObjectKey, &String)| Problem {
            service: key.to_string(),
            // JSON takes six bytes for a control character.
            reason: reason
                .chars()
                .take(PROBLEM_CHARS_MAX)
                .map(|it| if it.is_control() { ' ' } else { it })
                .collect(),
        };
        self.problems = problems.iter().take(REPORTED_PROBLEMS_MAX).map(problem).collect();
        self.problems_total = problems.len() as u64;
    }

    pub(crate) fn set_idle(&mut self, idle: &BTreeSet<String>) {
        self.idle = idle.iter().take(REPORTED_IDLE_MAX).cloned().collect();
    }

    /// The stored report of a sync, or an empty one.
    pub(crate) async fn read(client: &Client, name: &SyncName) -> Result<Self> {
        let stored = client.kv.get(name.report_key()).await?;
        Ok(stored.and_then(|row| serde_json::from_slice(&row.value).ok()).unwrap_or_default())
    }
}

impl Status {
    /// Reason for which a running sync doesn't follow Kubernetes. `None` if it does, or doesn't run.
    pub fn outage(&self) -> Option<&str> {
        let is_recent = self.since_contact().is_some_and(|age| age < REPORT_LIFETIME);
        let outage = match self.report.outage.as_str() {
            "" if is_recent => return None,
            "" => "it has stored no report lately; see its log",
            reported => reported,
        };
        self.is_running.then_some(outage)
    }

    /// Time since the catalog was last known to follow Kubernetes; zero while it does. `None` if it never has.
    pub fn age(&self) -> Option<Duration> {
        if self.is_running && self.outage().is_none() { Some(Duration::ZERO) } else { self.since_contact() }
    }

    fn since_contact(&self) -> Option<Duration> {
        let contact_ms = Some(self.report.contact_ms).filter(|at| *at > 0)?;
        Some(Duration::from_millis(now_ms().saturating_sub(contact_ms)))
    }
}

/// Lists the syncs whose keys the client may read.
pub async fn statuses(client: &Client) -> spine_client::Result<Vec<Status>> {
    let mut statuses = Vec::new();
    for row in client.kv.list(KeyRange::prefix(KEY_PREFIX)).await? {
        let name = str::from_utf8(&row.key)
            .ok()
            .and_then(|key| key.strip_prefix(KEY_PREFIX)?.strip_suffix("/status"));
        let name = name.and_then(|name| name.parse::<SyncName>().ok());
        let (Some(name), Ok(report)) = (name, serde_json::from_slice(&row.value)) else { continue };
        let is_running = client.lock(name.lock()).holder().await?.holder.is_some();
        statuses.push(Status { name, is_running, report });
    }
    Ok(statuses)
}

/// Removes the node of a sync that doesn't run, with its instances and its report.
pub async fn remove(client: &Client, name: &SyncName) -> Result<()> {
    let Some(lock) = client.lock(name.lock()).try_acquire().await? else {
        return Err(Error::NodeTaken(format!(
            "the sync {name} is running, and would copy everything again; stop all its replicas first"
        )));
    };
    let node = name.node();
    let removal = async {
        if StoredNode::without_rows(client, &node).await?.owner(&node)?.is_some() {
            let target = Some(v1::deregister_request::Target::WholeNode(v1::WholeNode {}));
            client.catalog.deregister_with(v1::DeregisterRequest { node, target }).await?;
        }
        client.kv.delete(KeyRange::key(name.report_key())).await.map_err(Error::from)
    };
    let removed = removal.await;
    // Otherwise it ends with its lease.
    let _ = lock.release().await;
    removed.map(drop)
}

#[expect(clippy::disallowed_methods, reason = "the sync is a client, and runs in no simulation")]
pub(crate) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use spine_core::limits::VALUE_BYTES_MAX;

    use super::{Duration, ObjectKey, REPORT_LIFETIME, Report, Status, now_ms};
    use crate::limits;

    #[test]
    fn an_old_report_is_no_good_news() {
        let status = |contact_ms| {
            let report = Report { contact_ms, ..Report::default() };
            Status { name: "prod".parse().unwrap(), is_running: true, report }
        };
        assert_eq!((status(now_ms()).outage(), status(now_ms()).age()), (None, Some(Duration::ZERO)));
        assert!(status(1).outage().is_some() && status(1).age() > Some(REPORT_LIFETIME));
    }

    #[test]
    fn the_largest_report_fits_a_key() {
        let key = |number: usize| ObjectKey { namespace: "n".repeat(63), name: format!("{number:63}") };
        let problem =
            |number: usize| (key(number), ["\u{1}", "𝄞"][number % 2].repeat(limits::PROBLEM_CHARS_MAX + 1));
        let mut report = Report::default();
        report.set_problems(&(0..=limits::REPORTED_PROBLEMS_MAX).map(problem).collect());
        report.set_idle(&(0..=limits::REPORTED_IDLE_MAX).map(|number| key(number).to_string()).collect());
        assert_eq!((report.problems.len(), report.problems_total, report.idle.len()), (200, 201, 1_000));
        assert!(serde_json::to_vec(&report).unwrap().len() < VALUE_BYTES_MAX);
    }
}
