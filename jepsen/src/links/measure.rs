//! Times a link with many instances and a long way: changes, lookups, and an idle link's writes.

use std::{
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use spine_testbed::wait;

use super::{Pair, registration};
use crate::{
    net::Link,
    site::{
        PATIENCE,
        cluster::{Failure, json_of, request, request_here},
    },
};

const ROUND_TRIP: Duration = Duration::from_millis(100);
/// Instances of each service, and of each node.
const GROUP: usize = 50;
const CHANGES: usize = 300;
const LOOKUPS: usize = 2_000;
const IDLE_TIME: Duration = Duration::from_secs(20);

impl Pair {
    pub(super) fn measure(&mut self, instances: usize, say: &dyn Fn(&str)) -> Result<(), Failure> {
        self.site.matrix().set_links(self.between(), Link { delay: ROUND_TRIP / 2, ..Link::default() });
        let began = Instant::now();
        let groups = instances.div_ceil(GROUP);
        (0..groups).try_for_each(|group| self.west.put(&self.site, "/v1/txn", &group_of(group)))?;
        self.east.put(&self.site, "/v1/txn", &group_of(0))?;
        let last = format!("/v1/health/service/job-{}?dc=west", groups - 1);
        wait::until_ok(PATIENCE, || {
            match self.east.send(&self.site, "GET", &last, &Value::Null)?.as_array() {
                Some(rows) if rows.len() == GROUP => Ok(()),
                _ => Err(Failure::from("the copy isn't complete".to_owned())),
            }
        })?;
        say(&format!("{} instances are registered and copied after {:.1?}", groups * GROUP, began.elapsed()));

        let delays = self.time_changes()?;
        let (median, p99) = (delays[CHANGES / 2], delays[CHANGES * 99 / 100]);
        say(&format!(
            "a change is visible after {median:.0?} (median), {p99:.0?} (p99), with a round trip of {ROUND_TRIP:?}"
        ));

        let before = self.link_commands()?;
        thread::sleep(IDLE_TIME);
        say(&format!(
            "the link has written {} entries in {IDLE_TIME:?} without a change",
            self.link_commands()? - before
        ));

        say(&format!("lookups: {}", self.time_lookups()?));
        self.site.matrix().cut(self.between());
        say(&format!("lookups while west hangs: {}", self.time_lookups()?));
        Ok(())
    }

    /// Sorted times from the start of a write in west until a blocking query in east returns it.
    fn time_changes(&self) -> Result<Vec<Duration>, Failure> {
        let (reader, path) = (self.site.place(&self.east.servers[0]), "/v1/health/service/api?dc=west");
        let mut delays = Vec::new();
        for number in 0..CHANGES {
            let status = ["critical", "passing"][number % 2];
            let mut response = request(&reader, None, "GET", path, &Value::Null)?;
            let began = Instant::now();
            self.west.put(&self.site, "/v1/catalog/register", &registration("api", 2, 0, status))?;
            while json_of(&response)[0]["Checks"][0]["Status"] != status {
                let index = response.header("x-consul-index").unwrap_or_default();
                response = request(&reader, None, "GET", &format!("{path}&index={index}"), &Value::Null)?;
            }
            delays.push(began.elapsed());
        }
        delays.sort();
        Ok(delays)
    }

    /// Asks in turn for a local service and for an equal one in the copy, and compares the medians.
    fn time_lookups(&self) -> Result<String, Failure> {
        let paths = ["/v1/health/service/job-0?stale", "/v1/health/service/job-0?stale&dc=west"];
        let mut times = [Vec::new(), Vec::new()];
        self.site.inside(&self.east.servers[0], || {
            (0..2 * LOOKUPS).try_for_each(|number| {
                let began = Instant::now();
                request_here(None, "GET", paths[number % 2], &Value::Null)
                    .map(|_| times[number % 2].push(began.elapsed()))
            })
        })??;
        let [local, copied] = times.map(|mut times| *times.select_nth_unstable(LOOKUPS / 2).1);
        Ok(format!("local {local:.2?}, copy {copied:.2?}, {:.2} times", copied.div_duration_f64(local)))
    }

    /// Number of changes of links that east's servers have proposed.
    fn link_commands(&self) -> Result<u64, Failure> {
        let mut count = 0;
        for place in self.east.places(&self.site) {
            let response = request(&place, None, "GET", "/metrics", &Value::Null)?;
            let page = response.text();
            let rows =
                page.lines().filter(|row| row.starts_with("spine_commands_total") && row.contains("\"link_"));
            count += rows.filter_map(|row| row.rsplit_once(' ')?.1.parse::<u64>().ok()).sum::<u64>();
        }
        if count == 0 { Err("the metrics count no import".to_owned().into()) } else { Ok(count) }
    }
}

/// Transaction with a node, and the instances of one service on it. Each has a check.
fn group_of(group: usize) -> Value {
    let node = format!("node-{group}");
    let instance = |number| {
        let mut row = registration(&format!("job-{group}"), 2, number, "passing");
        row["Check"]["Node"] = node.as_str().into();
        [
            json!({ "Service": { "Verb": "set", "Node": node, "Service": row["Service"] } }),
            json!({ "Check": { "Verb": "set", "Check": row["Check"] } }),
        ]
    };
    let first = json!({ "Node": { "Verb": "set", "Node": { "Node": node, "Address": "10.2.1.1" } } });
    [first].into_iter().chain((0..GROUP).flat_map(instance)).collect()
}
