//! Numbered keys or instances that the test writes, and the values that the cluster may have for them.

use std::{net::SocketAddr, ops::Range, sync::Mutex};

use futures::{StreamExt, stream};
use serde_json::json;
use spine_proto::v1;

use crate::{
    routes::Port,
    wire::{Answer, Request},
};

/// Beginning of the name of each row. Its six bytes are eight whole characters in base64.
pub(crate) const MARK: &str = "row-of";
/// Service with half of the instances.
pub(crate) const BIG_SERVICE: &str = "big";
/// Node with a tenth of the instances.
pub(crate) const BIG_NODE: &str = "host-0";
/// Transactions in progress.
pub(crate) const WRITERS: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowKind {
    Key,
    /// Instance with a check. Its tag is the value.
    Instance,
}

pub(crate) struct Ledger {
    kind: RowKind,
    pub(crate) value_bytes: usize,
    /// Text from which the values are cut. It compresses only by half.
    noise: String,
    batches: Mutex<Vec<Versions>>,
}

/// Versions that the rows of one transaction may have. Version 0 is a row that doesn't exist.
#[derive(Clone, Copy, Default)]
pub(crate) struct Versions {
    acknowledged: usize,
    sent: usize,
}

impl Ledger {
    pub(crate) fn new(kind: RowKind, value_bytes: usize) -> Self {
        let noise = hex::encode((0..value_bytes + (1 << 19)).map(|_| rand::random()).collect::<Vec<u8>>());
        Self { kind, value_bytes, noise, batches: Mutex::default() }
    }

    /// Port at which the rows are written. Release 0.5.0 has no native transactions on the catalog.
    pub(crate) fn port(&self) -> Port {
        match self.kind {
            RowKind::Key => Port::Grpc,
            RowKind::Instance => Port::Http,
        }
    }

    /// Rows in one transaction.
    pub(crate) fn batch_rows(&self) -> usize {
        match self.kind {
            RowKind::Key => (1_000_000 / self.value_bytes).min(128),
            RowKind::Instance => 50,
        }
    }

    pub(crate) fn batches(&self) -> usize {
        self.batches.lock().unwrap().len()
    }

    /// Number of acknowledged rows.
    pub(crate) fn rows(&self) -> usize {
        let batches = self.batches.lock().unwrap();
        batches.iter().filter(|versions| versions.acknowledged > 0).count() * self.batch_rows()
    }

    /// The present versions, for [`Self::roll_back`].
    pub(crate) fn versions(&self) -> Vec<Versions> {
        self.batches.lock().unwrap().clone()
    }

    /// Expects earlier versions again, after a restore or an import.
    pub(crate) fn roll_back(&self, versions: Vec<Versions>) {
        *self.batches.lock().unwrap() = versions;
    }

    /// Writes the next version of a batch's rows. `servers` are addresses of its [port](Self::port).
    pub(crate) async fn write(&self, batch: usize, servers: &[SocketAddr]) -> Answer {
        let version = {
            let mut batches = self.batches.lock().unwrap();
            let length = batches.len().max(batch + 1);
            batches.resize(length, Versions::default());
            batches[batch].sent += 1;
            batches[batch].sent
        };
        let request = match self.kind {
            RowKind::Key => self.put_keys(batch, version),
            RowKind::Instance => self.put_instances(batch, version),
        };
        let answer = request.insist(servers).await;
        if answer.is_success() {
            self.batches.lock().unwrap()[batch].acknowledged = version;
        }
        answer
    }

    /// Writes the next version of those of these batches that exist. The numbers wrap around.
    pub(crate) async fn overwrite(&self, batches: Range<usize>, servers: &[SocketAddr]) {
        let versions = self.versions();
        let batches = batches.map(|batch| batch % versions.len());
        let writes = stream::iter(batches.filter(|batch| versions[*batch].acknowledged > 0));
        let write =
            async |batch| drop(self.write(batch, servers).await.must("an overwrite of the same size"));
        writes.for_each_concurrent(WRITERS, write).await;
    }

    fn numbers(&self, batch: usize) -> Range<usize> {
        batch * self.batch_rows()..(batch + 1) * self.batch_rows()
    }

    fn value(&self, number: usize, version: usize) -> String {
        let start = (number * 7_919 + version * 104_729) % (1 << 20);
        format!("{version:08}{}", &self.noise[start..start + self.value_bytes - 8])
    }

    fn put_keys(&self, batch: usize, version: usize) -> Request {
        let put = |number| {
            let (key, value) = (format!("{MARK}/{number:08}").into(), self.value(number, version).into());
            let put = v1::PutRequest { key, value, ..Default::default() };
            v1::TxnOp { op: Some(v1::txn_op::Op::Put(put)) }
        };
        let then = self.numbers(batch).map(put).collect();
        Request::grpc("spine.v1.KV/Txn", &[v1::TxnRequest { then, ..Default::default() }])
    }

    /// The checks are external, so nothing connects to the instances' addresses.
    fn put_instances(&self, batch: usize, version: usize) -> Request {
        let node = if batch.is_multiple_of(10) { BIG_NODE.to_owned() } else { format!("host-{batch}") };
        let mut ops = vec![json!({"Node": {"Verb": "set", "Node": {"Node": node, "Address": "127.0.0.1"}}})];
        for number in self.numbers(batch) {
            let id = format!("{MARK}-{number:08}");
            let name = if number % 2 == 0 { BIG_SERVICE.to_owned() } else { format!("s{}", number % 2_000) };
            let address = format!("127.{}.{}.{}", 1 + (number >> 16), (number >> 8) % 256, number % 256);
            let service = json!({
                "ID": id, "Service": name, "Address": address, "Port": 80, "Connect": {"Native": true},
                "Tags": [self.value(number, version)],
            });
            let check = json!({
                "Node": node, "CheckID": format!("c{number}"), "Name": "c", "ServiceID": id, "Status": "passing",
            });
            ops.push(json!({"Service": {"Verb": "set", "Node": node, "Service": service}}));
            ops.push(json!({"Check": {"Verb": "set", "Check": check}}));
        }
        Request::http("PUT", "/v1/txn", serde_json::to_vec(&ops).unwrap())
    }

    /// Compares a list of names and values with the writes. Names without the mark are ignored.
    pub(crate) fn compare(
        &self,
        list: impl Iterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> Result<(), String> {
        let batches = self.versions();
        let mut is_listed = vec![false; batches.len() * self.batch_rows()];
        let parse = |digits: Option<&[u8]>| str::from_utf8(digits?).ok()?.parse::<usize>().ok();
        for (name, value) in list {
            let Some(rest) = name.as_ref().strip_prefix(MARK.as_bytes()) else { continue };
            let number = parse(rest.get(1..)).filter(|number| is_listed.get(*number) == Some(&false));
            let number = number
                .ok_or_else(|| format!("{} is unknown, or listed twice", name.as_ref().escape_ascii()))?;
            is_listed[number] = true;
            let Versions { acknowledged, sent } = batches[number / self.batch_rows()];
            let version = parse(value.as_ref().get(..8)).unwrap_or_default();
            if value.as_ref() != self.value(number, version).as_bytes() {
                return Err(format!("row {number} has a value that was never written"));
            }
            if !(acknowledged..=sent).contains(&version) {
                return Err(format!(
                    "row {number} has version {version}, but {acknowledged} was acknowledged"
                ));
            }
        }
        let is_missing =
            |number: &usize| !is_listed[*number] && batches[number / self.batch_rows()].acknowledged > 0;
        let missing: Vec<_> = (0..is_listed.len()).filter(is_missing).collect();
        match missing.first() {
            Some(first) => {
                Err(format!("{} acknowledged rows are missing, from row {first} on", missing.len()))
            }
            None => Ok(()),
        }
    }
}

#[test]
fn a_list_with_a_lost_write_differs_from_the_ledger() {
    let ledger = Ledger::new(RowKind::Key, 400_000);
    ledger.roll_back(vec![Versions { acknowledged: 2, sent: 3 }, Versions { acknowledged: 0, sent: 1 }]);
    let row = |number, version| (format!("{MARK}/{number:08}"), ledger.value(number, version));
    let compare = |list: &[(String, String)]| ledger.compare(list.iter().cloned()).err().unwrap_or_default();
    assert_eq!(compare(&[row(0, 2), row(1, 3)]), "");
    assert_eq!(compare(&[row(0, 2), row(1, 2), row(2, 1)]), "");
    assert_eq!(compare(&[row(0, 2)]), "1 acknowledged rows are missing, from row 1 on");
    assert_eq!(compare(&[row(0, 2), row(1, 1)]), "row 1 has version 1, but 2 was acknowledged");
    assert_eq!(compare(&[row(0, 2), (row(1, 2).0, row(0, 2).1)]), "row 1 has a value that was never written");
    assert_eq!(compare(&[row(0, 2), row(0, 2)]), "row-of/00000000 is unknown, or listed twice");
}
