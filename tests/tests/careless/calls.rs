//! Calls that are cancelled at random, and the outcomes of the writes among them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use spine_client::{Client, Compare, KeyRange, Op, Result, Topic};
use tokio::time::sleep;

use crate::{
    dice::Dice,
    journal::{Invariant, Journal, Work},
    program::Program,
};

pub(crate) const SERVICE: &str = "web";
/// Prefix of keys that are written once.
pub(crate) const WRITES: &str = "writes/";

/// Outcomes of the writes that have returned, by key.
#[derive(Default)]
pub(crate) struct Writes(Mutex<BTreeMap<String, Result<()>>>);

impl Writes {
    pub(crate) async fn check(&self, reader: &Client, journal: &Journal) {
        let rows = reader.kv.list(KeyRange::Prefix(WRITES.into())).await.unwrap();
        let versions: BTreeMap<_, _> = rows.iter().map(|row| (&row.key[..], row.version)).collect();
        for (key, outcome) in &*self.0.lock().unwrap() {
            let applied = versions.get(key.as_bytes()).copied().unwrap_or_default();
            let possible = match outcome {
                Ok(()) => 1..=1,
                Err(error) if error.is_not_applied() => 0..=0,
                Err(_) => 0..=1,
            };
            if !possible.contains(&applied) {
                journal.violate(
                    Invariant::OutcomesAreTrue,
                    format!("{key}: {outcome:?}, applied {applied} times"),
                );
            }
        }
    }
}

/// Makes calls of each sort, and cancels many of them.
pub(crate) async fn cancel(program: Arc<Program>, mut dice: Dice) {
    loop {
        let client = match dice.below(8) {
            0 => Client::builder(&program.addresses).exactly_once(true).follow_members(true).build().unwrap(),
            // The client's own deadline ends a call at any point, too, and then says what became of it.
            1..=3 => program.client(&mut dice).within(dice.patience()),
            _ => program.client(&mut dice).clone(),
        };
        Box::pin(call(&program, &client, &mut dice)).await;
        program.discard(client, &mut dice);
        program.witness.rest(dice.millis(20..200)).await;
    }
}

async fn call(program: &Program, client: &Client, dice: &mut Dice) {
    match dice.below(9) {
        0 => drop(program.impatiently("get", dice, client.kv.get("probe")).await),
        1 => {
            let scan = client.kv.scan(KeyRange::Prefix(WRITES.into()));
            if let Some(Ok(mut scan)) = program.impatiently("scan", dice, scan).await {
                program.impatiently("page of a scan", dice, scan.next()).await;
                program.discard(scan, dice);
            }
        }
        2 => {
            let start = client.watch.topics([Topic::prefix(WRITES)]).start();
            if let Some(Ok(mut watch)) = program.impatiently("start of a watch", dice, start).await {
                program.impatiently("next of a watch", dice, watch.next()).await;
                program.discard(watch, dice);
            }
        }
        3 => {
            let resolver = program.impatiently("resolver", dice, client.resolver(SERVICE).start()).await;
            program.discard(resolver, dice);
        }
        4 => {
            let mut observer = client.election("probe").observe();
            program.impatiently("observer", dice, observer.next()).await;
            program.discard(observer, dice);
        }
        5 => {
            let grant = client.lease.grant(Duration::from_secs(5));
            let lease = program.impatiently("grant", dice, grant).await;
            program.discard(lease, dice);
        }
        _ => {
            let key = program.fresh(WRITES);
            let is_txn = dice.one_in(2);
            program.impatiently(&format!("write of {key}"), dice, write(program, client, key, is_txn)).await;
        }
    }
}

/// Makes writes that only the client's own deadline ends, so that each has an outcome.
pub(crate) async fn write_hastily(program: Arc<Program>, mut dice: Dice) {
    loop {
        let client = program.client(&mut dice);
        let client = if dice.one_in(2) { client.within(dice.patience()) } else { client.clone() };
        write(&program, &client, program.fresh(WRITES), dice.one_in(2)).await;
        sleep(dice.millis(20..200)).await;
    }
}

async fn write(program: &Program, client: &Client, key: String, is_txn: bool) {
    let outcome = if is_txn {
        // A second application changes the value, so it shows in the version.
        let txn = client.kv.txn().when(Compare::absent(key.clone())).then(Op::put(key.clone(), "first"));
        txn.otherwise(Op::put(key.clone(), "again")).commit().await.map(drop)
    } else {
        client.kv.put(key.clone(), "first").await.map(drop)
    };
    let work = match &outcome {
        Ok(()) => Work::Stored,
        Err(error) if error.is_not_applied() => Work::NotApplied,
        Err(_) => Work::Unknown,
    };
    program.journal.count(work, 1);
    program.writes.0.lock().unwrap().insert(key, outcome);
}
