//! Lone reads of all rows. Each must arrive whole, and equal the ledger.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::Deserialize;
use serde_json::json;
use spine_etcd_proto::etcdserverpb as etcd;
use spine_proto::v1;

use crate::{
    ledger::{Ledger, MARK},
    plan::MIB,
    routes::Port,
    site::{Ports, Site},
    wire::{Answer, Request},
};

/// A read of all rows of a ledger.
struct List {
    name: &'static str,
    port: Port,
    request: Request,
    compare: fn(&Site, Answer) -> Result<(), String>,
}

/// Checks that a server has every acknowledged write.
pub(crate) fn verify(site: &Site, server: &Ports) {
    for list in [List::native(), List::checks()] {
        list.read(site, server);
    }
}

/// Reads the keys in each dialect, and prints the memory that each read adds.
pub(crate) fn read_in_each_dialect(site: &mut Site) {
    let direct =
        [List::consul(), List::etcd(), List::native(), List::checks()].map(|list| (list, site.next_server()));
    let passed_on = [List::consul(), List::native(), List::checks()].map(|list| (list, &site.agent));
    let mut figures = Vec::new();
    for (list, receiver) in direct.into_iter().chain(passed_on) {
        site.watchdog.reset_peaks();
        let before = site.watchdog.usage(&receiver.name).resident;
        list.read(site, receiver);
        let added = site.watchdog.usage(&receiver.name).peak.saturating_sub(before) / MIB;
        figures.push(format!("{} at {} {added}", list.name, receiver.name));
    }
    site.journal.figure(format!("MiB that one read adds: {}", figures.join(", ")));
}

impl List {
    fn read(&self, site: &Site, receiver: &Ports) {
        site.journal.begin_activity(format!("a lone read of {} at {}", self.name, receiver.name));
        let answer = site.run(self.request.insist(&[receiver.address(self.port)]));
        if !answer.is_success() {
            site.journal.fail(format!("the list doesn't arrive: {answer}"));
        } else if let Err(difference) = (self.compare)(site, answer) {
            site.journal.fail(difference);
        }
    }

    fn consul() -> Self {
        let request = Request::get(&format!("/v1/kv/{MARK}/?recurse"));
        Self {
            name: "?recurse",
            port: Port::Http,
            request,
            compare: |site, answer| compare_json(&site.keys, &answer.body),
        }
    }

    fn etcd() -> Self {
        let range = json!({"key": format!("{MARK}/"), "range_end": format!("{MARK}0")});
        let compare = |site: &Site, answer: Answer| {
            let rows = answer.messages().flat_map(|range: etcd::RangeResponse| range.kvs);
            site.keys.compare(rows.map(|row| (row.key, row.value)))
        };
        Self {
            name: "Range",
            port: Port::Etcd,
            request: Request::json("etcdserverpb.KV/Range", range),
            compare,
        }
    }

    fn native() -> Self {
        let request = Request::json("spine.v1.KV/Scan", json!({"range": {"prefix": MARK}}));
        let compare = |site: &Site, answer: Answer| {
            let rows = answer.messages().flat_map(|page: v1::ScanResponse| page.kvs);
            site.keys.compare(rows.map(|row| (row.key, row.value)))
        };
        Self { name: "Scan", port: Port::Grpc, request, compare }
    }

    /// Each check shows the id and the tags of its instance.
    fn checks() -> Self {
        #[derive(Deserialize)]
        struct Check {
            #[serde(rename = "ServiceID")]
            instance: String,
            #[serde(rename = "ServiceTags")]
            tags: Option<Vec<String>>,
        }
        let compare = |site: &Site, answer: Answer| {
            let checks: Vec<Check> =
                serde_json::from_slice(&answer.body).map_err(|error| error.to_string())?;
            let rows =
                checks.into_iter().map(|check| (check.instance, check.tags.unwrap_or_default().concat()));
            site.instances.compare(rows)
        };
        Self { name: "state/any", port: Port::Http, request: Request::get("/v1/health/state/any"), compare }
    }
}

/// Compares the body of a recursive read, or an export, with the ledger.
pub(crate) fn compare_json(keys: &Ledger, text: &[u8]) -> Result<(), String> {
    #[derive(Deserialize)]
    struct Row<'a> {
        #[serde(alias = "Key")]
        key: &'a str,
        #[serde(alias = "Value")]
        value: &'a str,
    }
    let rows: Vec<Row<'_>> =
        serde_json::from_slice(text).map_err(|error| format!("the list is invalid: {error}"))?;
    keys.compare(rows.iter().map(|row| (row.key, BASE64_STANDARD.decode(row.value).unwrap_or_default())))
}
