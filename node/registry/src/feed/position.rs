//! Position of a follower in one list, and the next piece from there.
//!
//! The rows up to a key have been sent, as they were after a change. Each step first brings these rows up to
//! date, and then goes on to further keys. So a long list needs no snapshot, however slowly it is read.
//!
//! If the client may have the list already, the same steps run without sending, and only the digests are compared.

use std::{collections::BTreeMap, sync::Arc};

use spine_core::{Index, InstanceKey, ServiceName};

use super::{
    Encodings, Form, ListHead, ListUpdate, SentInstance,
    list::{List, Row},
    reader::{Reader, ShownRow},
};
use crate::{limits::FEED_PIECE_BYTES, registry::Error, shares::VersionShares};

/// Rows and changes that one step visits.
const STEP_ROWS: usize = 256;

/// State of one list at one client.
#[derive(Debug)]
pub(super) struct Position {
    /// Number of the last change that was taken.
    number: u64,
    taken: TakenRows,
    sum: RowSum,
    copy: ClientCopy,
    /// Head of the last complete update.
    head: Option<ListHead>,
    /// Shares of the list at the last step.
    shares: Arc<VersionShares>,
    /// False while the client must not learn that the service exists.
    is_mentioned: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum TakenRows {
    None,
    Through(InstanceKey),
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientCopy {
    /// The next update replaces it.
    Unknown,
    /// It has this digest, which is being compared.
    Digest(u64),
    /// It has the taken rows, as pieces that wait for the rest.
    Incomplete,
    /// It has the taken rows.
    Complete,
}

/// Digest and numbers of the taken rows. Sums can be kept current without visiting other rows.
#[derive(Clone, Copy, Debug, Default)]
struct RowSum {
    digest: u64,
    shown: u64,
    hidden: u64,
}

/// Row before and after some changes: the list's own, or as a reader sees it.
struct RowPair<'a, R> {
    before: Option<R>,
    after: Option<R>,
    encodings: Option<&'a Arc<Encodings>>,
}

/// Result of a step.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) update: Option<ListUpdate>,
    /// True if the client has the list as it is now.
    pub(super) is_done: bool,
    /// Number of rows that were visited.
    pub(super) work: usize,
}

impl Position {
    /// Position of a client without a copy. With `is_mentioned`, it gets an update even for an empty list.
    pub(super) fn new(is_mentioned: bool) -> Self {
        let (taken, sum, copy) = (TakenRows::None, RowSum::default(), ClientCopy::Unknown);
        Self { number: 0, taken, sum, copy, head: None, shares: Arc::default(), is_mentioned }
    }

    /// Position of a client whose copy has this digest.
    pub(super) fn resumed(digest: u64) -> Self {
        Self { copy: ClientCopy::Digest(digest), ..Self::new(true) }
    }

    /// Begins again, because the taken rows may differ in ways that no change tells.
    pub(super) fn restart(&mut self) {
        self.copy = match self.copy {
            ClientCopy::Complete => ClientCopy::Digest(self.sum.digest),
            ClientCopy::Digest(digest) => ClientCopy::Digest(digest),
            ClientCopy::Unknown | ClientCopy::Incomplete => ClientCopy::Unknown,
        };
        self.taken = TakenRows::None;
    }

    /// Makes the next piece. With `is_by_prefix`, a service of which the reader sees nothing isn't mentioned.
    ///
    /// # Errors
    /// The credential isn't valid any more.
    pub(super) fn step(
        &mut self,
        service: &ServiceName,
        list: &List,
        reader: &Reader<'_>,
        form: Form,
        is_by_prefix: bool,
    ) -> Result<Step, Error> {
        if self.number < list.floor() {
            self.restart();
        }
        if self.shares != list.shares {
            self.shares = list.shares.clone();
            if reader.is_dns() {
                // They are part of its rows.
                self.restart();
            } else if self.gets_shares(reader, form) {
                self.head = None;
            }
        }
        if self.taken == TakenRows::None {
            (self.number, self.sum) = (list.newest(), RowSum::default());
        }
        let (pairs, work) = self.take(list);
        let (pairs, index) = show(&pairs, reader, list)?;
        let is_done = self.number == list.newest() && self.taken == TakenRows::All;
        let (mut removed, mut instances) = (Vec::new(), Vec::new());
        for RowPair { before, after, encodings } in pairs {
            self.sum.replace(before.as_ref(), after.as_ref());
            let (before, after) = (before.flatten(), after.flatten());
            let key = |row: &Option<ShownRow>| row.as_ref().map(|row| row.endpoint.instance.key());
            removed.extend(key(&before).filter(|old| Some(old) != key(&after).as_ref()));
            if let Some(row) = after.filter(|row| before.is_none_or(|old| old.hash != row.hash)) {
                let shared = encodings.filter(|_| row.is_unchanged).cloned();
                instances.push(SentInstance { endpoint: row.endpoint, shared });
            }
        }
        if let ClientCopy::Digest(digest) = self.copy {
            if !is_done || !self.find(digest, list, reader)? {
                return Ok(Step { update: None, is_done: false, work: work + STEP_ROWS });
            }
            (removed, instances) = (Vec::new(), Vec::new());
        }
        let head = is_done.then(|| ListHead {
            index,
            is_restricted: self.sum.hidden > 0 && reader.learns_of_hidden_rows(),
            digest: self.sum.digest,
            credential_expires: reader.credential_expires(),
        });
        let is_new_head =
            is_done && self.is_mentioned && (self.copy != ClientCopy::Complete || head != self.head);
        if removed.is_empty() && instances.is_empty() && !is_new_head {
            return Ok(Step { update: None, is_done, work });
        }
        let reset = self.copy == ClientCopy::Unknown;
        self.head = head;
        self.is_mentioned = !(is_by_prefix && is_done && self.sum.shown == 0);
        self.copy = match (self.is_mentioned, is_done) {
            (false, _) => ClientCopy::Unknown,
            (true, false) => ClientCopy::Incomplete,
            (true, true) => ClientCopy::Complete,
        };
        let shares = if is_done && self.gets_shares(reader, form) {
            VersionShares::clone(&self.shares)
        } else {
            VersionShares::default()
        };
        let update = ListUpdate { service: service.clone(), form, reset, removed, instances, head, shares };
        Ok(Step { update: Some(update), is_done, work })
    }

    /// True if the client is told the shares. Whoever may read an instance may read the split of its service.
    fn gets_shares(&self, reader: &Reader<'_>, form: Form) -> bool {
        form == Form::Stored && !reader.is_dns() && self.sum.shown > 0
    }

    /// Advances by one piece: changes of the taken rows, and then further rows. Also returns the work.
    fn take<'a>(&mut self, list: &'a List) -> (Vec<RowPair<'a, &'a Row>>, usize) {
        let mut pairs = BTreeMap::new();
        let (mut work, mut bytes) = (0, 0);
        let size = |key: &InstanceKey, row: Option<&Row>| {
            (key.node.as_str().len() + key.id.as_str().len()) as u64 + row.map_or(0, Row::bytes)
        };
        let is_full = |work, bytes| work >= STEP_ROWS || bytes >= FEED_PIECE_BYTES;
        for change in list.changes_after(self.number) {
            if is_full(work, bytes) {
                return (pairs.into_values().collect(), work);
            }
            self.number = change.number;
            work += 1;
            let is_taken = match &self.taken {
                TakenRows::None => false,
                TakenRows::Through(last) => change.key <= *last,
                TakenRows::All => true,
            };
            if is_taken {
                let (mut before, after) = (change.before.as_deref(), change.after.as_deref());
                if let Some(RowPair { before: first, after: skipped, .. }) = pairs.remove(&change.key) {
                    before = first;
                    bytes -= size(&change.key, skipped);
                }
                bytes += size(&change.key, after);
                pairs.insert(&change.key, RowPair { before, after, encodings: Some(&change.encodings) });
            }
        }
        let mut pairs: Vec<_> = pairs.into_values().collect();
        let rest = match &self.taken {
            TakenRows::None => list.rows_after(None),
            TakenRows::Through(last) => list.rows_after(Some(last)),
            TakenRows::All => return (pairs, work),
        };
        for (key, row) in rest {
            if is_full(work, bytes) {
                return (pairs, work);
            }
            self.taken = TakenRows::Through(key.clone());
            work += 1;
            bytes += size(key, Some(row));
            pairs.push(RowPair { before: None, after: Some(row), encodings: None });
        }
        self.taken = TakenRows::All;
        (pairs, work)
    }

    /// Returns true if the list has this digest. Otherwise goes back to the recent state that had it, or else to
    /// the beginning. A client that has lost its server has often missed just a few changes.
    fn find(&mut self, digest: u64, list: &List, reader: &Reader<'_>) -> Result<bool, Error> {
        self.copy = ClientCopy::Complete;
        if self.sum.digest == digest {
            return Ok(true);
        }
        let changes: Vec<_> = list.changes_after(0).rev().take(STEP_ROWS).collect();
        let pairs = changes.iter().map(|change| RowPair {
            before: change.before.as_deref(),
            after: change.after.as_deref(),
            encodings: None,
        });
        let (pairs, _) = show(&pairs.collect::<Vec<_>>(), reader, list)?;
        for (change, pair) in changes.iter().zip(pairs) {
            self.sum.replace(pair.after.as_ref(), pair.before.as_ref());
            if self.sum.digest == digest {
                self.number = change.number - 1;
                return Ok(false);
            }
        }
        (self.copy, self.taken) = (ClientCopy::Unknown, TakenRows::None);
        Ok(false)
    }
}

/// Row of a list for one reader. `None` if it is hidden.
type SeenRow = Option<ShownRow>;

/// Rows as a reader sees them, and its index of the list.
fn show<'a>(
    pairs: &[RowPair<'a, &'a Row>],
    reader: &Reader<'_>,
    list: &List,
) -> Result<(Vec<RowPair<'a, SeenRow>>, Index), Error> {
    let rows: Vec<_> = pairs.iter().flat_map(|pair| pair.before.into_iter().chain(pair.after)).collect();
    let (shown, index) = reader.show(&rows, list)?;
    let mut shown = shown.into_iter();
    let pairs = pairs.iter().map(|pair| RowPair {
        before: pair.before.and_then(|_| shown.next()),
        after: pair.after.and_then(|_| shown.next()),
        encodings: pair.encodings,
    });
    Ok((pairs.collect(), index))
}

impl RowSum {
    fn replace(&mut self, old: Option<&SeenRow>, new: Option<&SeenRow>) {
        let (old, new) = (Self::of(old), Self::of(new));
        self.digest = self.digest.wrapping_sub(old.digest).wrapping_add(new.digest);
        self.shown = self.shown.wrapping_sub(old.shown).wrapping_add(new.shown);
        self.hidden = self.hidden.wrapping_sub(old.hidden).wrapping_add(new.hidden);
    }

    fn of(row: Option<&SeenRow>) -> Self {
        match row {
            None => Self::default(),
            Some(None) => Self { digest: 0, shown: 0, hidden: 1 },
            Some(Some(row)) => Self { digest: row.hash, shown: 1, hidden: 0 },
        }
    }
}
