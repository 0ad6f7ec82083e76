//! A program in east that looks `api` up all the time: by its local name, in the copy, and by the query with a failover.

use std::{
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use serde_json::Value;

use super::{ANCHORS, LOCAL_INSTANCES};
use crate::site::{
    Place,
    cluster::{json_of, request},
};

const PACE: Duration = Duration::from_millis(20);

/// Its thread ends when this is dropped.
pub(super) struct Caller(Arc<Mutex<Record>>);

struct Record {
    servers: Vec<Place>,
    counts: Counts,
    violation: Option<String>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) answered: u64,
    pub(super) failed: u64,
    /// Responses of the query with west's instances.
    pub(super) failed_over: u64,
    /// Responses from the copy that give an age.
    pub(super) aged: u64,
}

#[derive(Clone, Copy, Debug)]
enum Lookup {
    Local,
    Copy,
    Query,
}

impl Caller {
    pub(super) fn start(servers: Vec<Place>) -> Self {
        let record = Arc::new(Mutex::new(Record { servers, counts: Counts::default(), violation: None }));
        let weak = Arc::downgrade(&record);
        thread::spawn(move || call(&weak));
        Self(record)
    }

    pub(super) fn use_servers(&self, servers: Vec<Place>) {
        self.0.lock().servers = servers;
    }

    pub(super) fn counts(&self) -> Counts {
        self.0.lock().counts
    }

    /// The first response that has broken a promise.
    pub(super) fn violation(&self) -> Option<String> {
        self.0.lock().violation.clone()
    }
}

fn call(record: &Weak<Mutex<Record>>) {
    let lookups = [
        (Lookup::Local, "/v1/health/service/api?stale"),
        (Lookup::Copy, "/v1/health/service/api?dc=west&stale"),
        (Lookup::Query, "/v1/query/api/execute?stale"),
    ];
    for (number, (lookup, path)) in lookups.iter().cycle().enumerate() {
        let Some(record) = record.upgrade() else { return };
        let servers = record.lock().servers.clone();
        let response =
            request(&servers[number / lookups.len() % servers.len()], None, "GET", path, &Value::Null);
        let mut record = record.lock();
        if let Ok(response) = response {
            let body = json_of(&response);
            record.counts.answered += 1;
            record.counts.failed_over += u64::from(body["Datacenter"] == "west");
            record.counts.aged +=
                u64::from(response.header("x-spine-link-age").is_some_and(|age| age != "0"));
            if !lookup.allows(&body) {
                record.violation.get_or_insert_with(|| format!("{path} has returned {body}"));
            }
        } else {
            record.counts.failed += 1;
        }
        drop(record);
        thread::sleep(PACE);
    }
}

impl Lookup {
    fn allows(self, body: &Value) -> bool {
        let rows = body.as_array().or(body["Nodes"].as_array()).into_iter().flatten();
        let addresses: Vec<_> = rows.filter_map(|row| row["Service"]["Address"].as_str()).collect();
        let are_all =
            |prefix| !addresses.is_empty() && addresses.iter().all(|address| address.starts_with(prefix));
        let has_anchors = (0..ANCHORS).all(|number| addresses.contains(&format!("10.2.0.{number}").as_str()));
        match self {
            Self::Local => are_all("10.1.") && addresses.len() == LOCAL_INSTANCES,
            Self::Query if body["Datacenter"] != "west" => are_all("10.1."),
            Self::Copy | Self::Query => are_all("10.2.") && has_anchors,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn short_empty_and_mixed_lists_are_found() {
        let rows = |cluster: u8, count: usize| -> Vec<_> {
            (0..count)
                .map(|number| json!({ "Service": { "Address": format!("10.{cluster}.0.{number}") } }))
                .collect()
        };
        let query = |datacenter, rows: Vec<Value>| json!({ "Datacenter": datacenter, "Nodes": rows });
        assert!(Lookup::Local.allows(&json!(rows(1, 30))) && Lookup::Copy.allows(&json!(rows(2, 4))));
        assert!(
            Lookup::Query.allows(&query("dc1", rows(1, 1)))
                && Lookup::Query.allows(&query("west", rows(2, 3)))
        );
        for (lookup, body) in [
            (Lookup::Local, json!(rows(1, 29))),
            (Lookup::Local, json!([rows(1, 29), rows(2, 1)].concat())),
            (Lookup::Copy, json!(rows(2, 2))),
            (Lookup::Copy, json!([])),
            (Lookup::Query, query("dc1", Vec::new())),
            (Lookup::Query, query("dc1", rows(2, 3))),
        ] {
            assert!(!lookup.allows(&body), "{lookup:?} {body}");
        }
    }
}
