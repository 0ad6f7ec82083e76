//! Watches that are read carelessly or not at all, while megabytes are written.

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use bytes::Bytes;
use spine_client::{
    Client, Error, KeyRange, Result, Topic, WatchStream,
    proto::{KeyValue, event::Change},
};
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

use crate::{
    calls::WRITES,
    dice::Dice,
    journal::{Invariant, Journal, Work},
    program::Program,
    witness::RECOVERY,
};

/// Prefix of the keys that are copied.
const DATA: &str = "data/";
const BULK_KIB: usize = 128;
const PAUSE: Duration = Duration::from_millis(100);

/// Keeps a copy of the keys below [`DATA`]. Its watch moves from one runtime to the next.
pub(crate) struct Follower {
    client: Client,
    /// `None` until the keys are listed, and after the watch has reported a gap.
    copy: Mutex<Option<KeyCopy>>,
}

struct KeyCopy {
    rows: BTreeMap<Bytes, KeyValue>,
    watch: WatchStream,
}

impl Follower {
    pub(crate) fn new(client: &Client) -> Arc<Self> {
        Arc::new(Self { client: client.clone(), copy: Mutex::default() })
    }

    pub(crate) async fn run(self: Arc<Self>, program: Arc<Program>, mut dice: Dice) {
        loop {
            program.impatiently("next of a copy", &mut dice, self.advance(&program.journal)).await;
            sleep(if dice.one_in(40) { dice.millis(1000..8000) } else { dice.millis(0..40) }).await;
        }
    }

    /// Waits until the copy equals the state. That is read anew each time, because a cancelled write may be late.
    pub(crate) async fn check(&self, reader: &Client, program: &Program) {
        let catch_up = async {
            loop {
                while timeout(PAUSE * 5, self.advance(&program.journal)).await.is_ok() {}
                let state = reader.kv.list(KeyRange::Prefix(DATA.into())).await.unwrap();
                if self.copy.lock().await.as_ref().is_some_and(|copy| copy.rows.values().eq(&state)) {
                    return;
                }
            }
        };
        if program.witness.within(RECOVERY * 3, catch_up).await.is_none() {
            program.journal.violate(Invariant::CopyIsEqual, "the copy doesn't reach the state");
        }
    }

    /// Applies the next batch, or lists the keys.
    async fn advance(&self, journal: &Journal) {
        let mut slot = self.copy.lock().await;
        let Some(copy) = &mut *slot else {
            match self.list().await {
                Ok(copy) => *slot = Some(copy),
                Err(_) => sleep(PAUSE).await,
            }
            return;
        };
        match copy.watch.next().await {
            Ok(batch) => batch.events.into_iter().for_each(|event| copy.apply(event.change, journal)),
            Err(Error::Compacted { .. }) => *slot = None,
            Err(error) => {
                journal.violate(Invariant::CopyIsEqual, format!("the watch has ended with {error:?}"));
                *slot = None;
            }
        }
    }

    async fn list(&self) -> Result<KeyCopy> {
        let mut scan = self.client.kv.scan(KeyRange::Prefix(DATA.into())).await?;
        let (mut rows, mut index) = (BTreeMap::new(), None);
        while let Some(page) = scan.next().await? {
            index = index.or(page.header.map(|header| header.applied_index));
            rows.extend(page.kvs.into_iter().map(|row| (row.key.clone(), row)));
        }
        let watch = self.client.watch.topics([Topic::prefix(DATA)]).after(index.unwrap()).start().await?;
        Ok(KeyCopy { rows, watch })
    }
}

impl KeyCopy {
    fn apply(&mut self, change: Option<Change>, journal: &Journal) {
        let Some(Change::Key(change)) = change else { return };
        journal.count(Work::Events, 1);
        let before = self.rows.remove(&change.key).map_or(0, |row| row.version);
        // Later changes would hide a lost or repeated one.
        let after = change.after.as_ref().map(|row| row.version);
        if after.map_or(before == 0, |after| after != before + 1) {
            let case = format!("{:?} goes from version {before} to {after:?}", change.key);
            journal.violate(Invariant::CopyIsEqual, case);
        }
        self.rows.extend(change.after.map(|row| (change.key, row)));
    }
}

/// Opens watches of large and of small changes on the client that others use, and never reads them.
pub(crate) async fn leave_unread(program: Arc<Program>) {
    let mut watches = Vec::new();
    for prefix in [DATA, WRITES, WRITES].repeat(4) {
        watches.push(program.plain.watch.topics([Topic::prefix(prefix)]).start().await);
    }
    pending::<()>().await;
}

/// Writes large values to a few keys, and deletes some.
pub(crate) async fn write_bulk(program: Arc<Program>, mut dice: Dice) {
    loop {
        let (client, key) = (program.client(&mut dice), format!("{DATA}{}", dice.below(8)));
        if dice.one_in(6) {
            program.impatiently("delete", &mut dice, client.kv.delete(KeyRange::Key(key.into()))).await;
            continue;
        }
        let mut value = program.fresh("").into_bytes();
        value.resize(BULK_KIB << 10, b'.');
        if client.kv.put(key, value).await.is_ok() {
            program.journal.count(Work::BulkKib, BULK_KIB);
        }
        program.witness.rest(dice.millis(200..400)).await;
    }
}
