//! Audit at the end of a simulation: once all faults have ended, every node returns its keys and all changes
//! of them. This module checks that the nodes agree, and that the keys follow from the changes. The result is
//! the true history, which the clients' observations are checked against.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use spine_proto::v1::{self, kv_client::KvClient, watch_client::WatchClient};

use crate::{
    client::{channel, key_change, prefixed, rows},
    history::{KeyChange, OpId, Outcome, Row},
};

/// Time limit of the whole audit.
pub(crate) const WITHIN: Duration = Duration::from_secs(30);
/// Timeout of one attempt to audit a node.
const TRY_WITHIN: Duration = Duration::from_secs(5);
/// Pause before the next attempt.
const TRY_AGAIN: Duration = Duration::from_millis(100);
/// Page size of the list requests.
const PAGE: u32 = 1000;

/// Keys of one node, and all changes of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AuditReport {
    /// All changes of keys, in order.
    changes: Vec<KeyChange>,
    /// All keys.
    rows: Vec<Row>,
}

/// Reports by server number.
pub(crate) type AuditReports = Rc<RefCell<BTreeMap<usize, AuditReport>>>;

/// History of all keys, as all nodes agree on it.
pub(crate) struct KeyHistory {
    /// All changes of keys, by ascending index.
    pub(crate) changes: Vec<KeyChange>,
    /// Changes of each key: the index, and the operation that wrote the new value; `None` is a deletion.
    by_key: BTreeMap<String, Vec<(u64, Option<OpId>)>>,
}

impl KeyHistory {
    /// Returns the history if all nodes reported the same.
    ///
    /// # Errors
    /// A description of the first difference or contradiction.
    pub(crate) fn agreed(reports: &BTreeMap<usize, AuditReport>) -> Result<Self, String> {
        let mut all = reports.iter();
        let (first, report) = all.next().ok_or("no node was asked")?;
        for (other, differing) in all {
            if differing.changes != report.changes {
                let place = first_difference(&report.changes, &differing.changes);
                return Err(format!("n{first} and n{other} report different changes: {place}"));
            }
            if differing.rows != report.rows {
                let place = first_difference(&report.rows, &differing.rows);
                return Err(format!("n{first} and n{other} have different keys: {place}"));
            }
        }
        let truth = Self::of(report.changes.clone())?;
        let now: Vec<Row> = truth.rows("", u64::MAX).collect();
        if now == report.rows {
            Ok(truth)
        } else {
            let place = first_difference(&now, &report.rows);
            Err(format!("the keys don't follow from the changes: {place}"))
        }
    }

    /// Builds the history from changes. Fails if they are out of order or contradict each other.
    pub(crate) fn of(changes: Vec<KeyChange>) -> Result<Self, String> {
        let mut by_key: BTreeMap<String, Vec<(u64, Option<OpId>)>> = BTreeMap::new();
        let mut last = 0;
        for change in &changes {
            if change.index < last {
                return Err(format!("out of order after index {last}: {change:?}"));
            }
            last = change.index;
            let of_key = by_key.entry(change.key.clone()).or_default();
            let before = of_key.last().and_then(|(_, value)| *value);
            if before != change.before {
                return Err(format!("{change:?} contradicts the value before it: {before:?}"));
            }
            of_key.push((change.index, change.after));
        }
        Ok(Self { changes, by_key })
    }

    /// Row of a key in the state at an index.
    pub(crate) fn row(&self, key: &str, at: u64) -> Option<Row> {
        let of_key = self.by_key.get(key)?;
        let upto = of_key.partition_point(|(index, _)| *index <= at);
        let (index, value) = of_key[..upto].last()?;
        Some(Row { key: key.to_owned(), value: (*value)?, index: *index })
    }

    /// Rows with a prefix in the state at an index.
    pub(crate) fn rows(&self, prefix: &str, at: u64) -> impl Iterator<Item = Row> {
        self.by_key
            .range(prefix.to_owned()..)
            .take_while(move |(key, _)| key.starts_with(prefix))
            .filter_map(move |(key, _)| self.row(key, at))
    }
}

/// Asks a node for its report until it has sent a complete one.
pub(crate) async fn audit(number: usize, reports: AuditReports) -> turmoil::Result {
    loop {
        let report = tokio::time::timeout(TRY_WITHIN, ask(number)).await;
        if let Ok(Some(report)) = report {
            reports.borrow_mut().insert(number, report);
            return Ok(());
        }
        tokio::time::sleep(TRY_AGAIN).await;
    }
}

async fn ask(number: usize) -> Option<AuditReport> {
    let channel = channel(number);
    let mut all_rows = Vec::new();
    let mut from = Some(Vec::new());
    let mut at = 0;
    let mut kv = KvClient::new(channel.clone());
    while let Some(start) = from {
        let interval = v1::KeyInterval { start: start.into(), end: None };
        let request = v1::ListRequest {
            range: Some(v1::KeyRange { range: Some(v1::key_range::Range::Interval(interval)) }),
            limit: PAGE,
            ..v1::ListRequest::default()
        };
        let page = kv.list(request).await.ok()?.into_inner();
        from = page.next.map(|next| next.to_vec());
        let Outcome::Rows { at: index, rows } = rows(page.header, page.kvs) else {
            return None;
        };
        at = index;
        all_rows.extend(rows);
    }
    let request = v1::WatchRequest {
        topics: vec![v1::Topic { topic: Some(v1::topic::Topic::Keys(prefixed(""))) }],
        from_index: Some(0),
        progress_interval_ms: 100,
        with_before: true,
        ..v1::WatchRequest::default()
    };
    let mut watch = WatchClient::new(channel);
    let mut stream = watch.watch(request).await.ok()?.into_inner();
    let mut changes = Vec::new();
    loop {
        let response = stream.message().await.ok()??;
        changes.extend(response.events.into_iter().filter_map(key_change));
        if response.index >= at {
            return Some(AuditReport { changes, rows: all_rows });
        }
    }
}

fn first_difference<T: PartialEq + std::fmt::Debug>(one: &[T], other: &[T]) -> String {
    let place = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    format!(
        "{} and {} in number; at {place}: {:?} and {:?}",
        one.len(),
        other.len(),
        one.get(place),
        other.get(place)
    )
}
