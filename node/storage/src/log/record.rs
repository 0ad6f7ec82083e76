//! Records of a log's stream, and how they change the log. The same for every engine.
//!
//! The same code checks a write when it is submitted, updates the state once it is flushed, and checks the
//! records that are read at open. So a stream that was accepted can be read again, and a stream that fails
//! the check is damaged. The encodings here have no checksum, because they are parts of larger structures
//! that have one.

use bytes::{Buf, BufMut, Bytes};

use crate::log::{LogEntry, Position, VOTE_BYTES_MAX};

/// Limit of indexes. An index from here on is refused, so that sums of indexes can't overflow.
pub(crate) const INDEX_MAX: u64 = 1 << 60;

/// Length of a record without its payload, in bytes.
pub(crate) const RECORD_HEADER_BYTES: usize = 36;

/// Record of the log's stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    Entry(LogEntry),
    Vote(Bytes),
    Committed(Position),
    Truncate(Option<Position>),
    Purge(Position),
}

impl Record {
    /// Length in bytes.
    pub(crate) fn bytes(&self) -> usize {
        RECORD_HEADER_BYTES + self.payload().len()
    }

    pub(crate) fn payload(&self) -> &[u8] {
        match self {
            Self::Entry(entry) => &entry.payload,
            Self::Vote(vote) => vote,
            Self::Committed(_) | Self::Truncate(_) | Self::Purge(_) => &[],
        }
    }
}

/// State of the log without the entries themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) vote: Option<Bytes>,
    pub(crate) committed: Option<Position>,
    pub(crate) purged: Option<Position>,
    /// Index of the first entry, if there is an entry.
    pub(crate) first: Option<u64>,
    /// Position of the last entry, or `purged` if no entry follows it.
    pub(crate) last: Option<Position>,
}

impl Summary {
    /// Index of the next entry to append. `None` if any index is allowed.
    pub(crate) fn next(&self) -> Option<u64> {
        self.last.map(|last| last.index + 1)
    }

    /// Returns true if the last index of the log is at least `index`.
    pub(crate) fn reaches(&self, index: u64) -> bool {
        self.last.is_some_and(|last| index <= last.index)
    }

    /// Applies one record. If it breaks a rule, returns the rule as an error and changes nothing.
    pub(crate) fn step(&mut self, record: &Record) -> Result<(), &'static str> {
        match record {
            Record::Entry(entry) => self.append(entry.position),
            Record::Vote(vote) if vote.len() > VOTE_BYTES_MAX => Err("the vote is too long"),
            Record::Vote(vote) => {
                self.vote = Some(vote.clone());
                Ok(())
            }
            Record::Committed(position) => {
                if self.committed.is_none_or(|known| known.index < position.index) {
                    self.committed = Some(*position);
                }
                Ok(())
            }
            Record::Truncate(after) => self.truncate(*after),
            Record::Purge(up_to) => self.purge(*up_to),
        }
    }

    fn append(&mut self, position: Position) -> Result<(), &'static str> {
        if position.index >= INDEX_MAX {
            return Err("the index is too large");
        }
        if self.next().is_some_and(|next| next != position.index) {
            return Err("an entry doesn't follow the last one");
        }
        if self.last.is_some_and(|last| last.term > position.term) {
            return Err("an entry's term is below that of the one before it");
        }
        self.first.get_or_insert(position.index);
        self.last = Some(position);
        Ok(())
    }

    fn truncate(&mut self, after: Option<Position>) -> Result<(), &'static str> {
        if after.is_some_and(|after| !self.reaches(after.index)) {
            return Err("the log ends before the entry to truncate after");
        }
        let end = after.map_or(0, |after| after.index + 1);
        for kept in [self.committed, self.purged].into_iter().flatten() {
            if end <= kept.index {
                return Err("committed and purged entries can't be truncated");
            }
        }
        self.first = self.first.filter(|first| *first < end);
        self.last = after;
        Ok(())
    }

    fn purge(&mut self, up_to: Position) -> Result<(), &'static str> {
        if up_to.index >= INDEX_MAX {
            return Err("the index is too large");
        }
        if self.purged.is_some_and(|purged| purged.index >= up_to.index) {
            return Ok(());
        }
        self.purged = Some(up_to);
        if self.last.is_some_and(|last| last.index > up_to.index) {
            self.first = self.first.map(|first| first.max(up_to.index + 1));
        } else {
            self.first = None;
            self.last = Some(up_to);
        }
        Ok(())
    }

    /// Appends the encoded summary to `out`.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        for position in [self.committed, self.purged, self.last] {
            put_optional_position(out, position);
        }
        out.put_u8(u8::from(self.first.is_some()));
        out.put_u64_le(self.first.unwrap_or(0));
        out.put_u8(u8::from(self.vote.is_some()));
        put_bytes(out, self.vote.as_deref().unwrap_or_default());
    }

    /// Reads a summary that [`put`](Self::put) wrote. `None` if the bytes are invalid.
    pub(crate) fn get(input: &mut &[u8]) -> Option<Self> {
        let committed = get_optional_position(input)?;
        let purged = get_optional_position(input)?;
        let last = get_optional_position(input)?;
        let filled = input.try_get_u8().ok()? == 1;
        let first = input.try_get_u64_le().ok()?;
        let voted = input.try_get_u8().ok()? == 1;
        let vote = get_bytes(input, VOTE_BYTES_MAX)?;
        let summary =
            Self { vote: voted.then_some(vote), committed, purged, first: filled.then_some(first), last };
        (first < INDEX_MAX && summary.is_in_order()).then_some(summary)
    }

    /// Returns true if the purged position, the first entry and the last one follow each other, as they do
    /// after any records. Otherwise the log would take entries that no read finds.
    fn is_in_order(&self) -> bool {
        let purged = self.purged.map(|purged| purged.index);
        [purged, self.first].into_iter().flatten().all(|index| self.reaches(index))
            && purged.zip(self.first).is_none_or(|(purged, first)| purged < first)
    }
}

pub(crate) fn put_position(out: &mut impl BufMut, position: Position) {
    out.put_u64_le(position.term);
    out.put_u64_le(position.leader);
    out.put_u64_le(position.index);
}

pub(crate) fn get_position(input: &mut &[u8]) -> Option<Position> {
    let mut next = || input.try_get_u64_le().ok();
    let position = Position { term: next()?, leader: next()?, index: next()? };
    (position.index < INDEX_MAX).then_some(position)
}

fn put_optional_position(out: &mut impl BufMut, position: Option<Position>) {
    out.put_u8(u8::from(position.is_some()));
    put_position(out, position.unwrap_or(Position { term: 0, leader: 0, index: 0 }));
}

#[expect(clippy::option_option, reason = "the outer one is for bytes that are missing")]
fn get_optional_position(input: &mut &[u8]) -> Option<Option<Position>> {
    let there = input.try_get_u8().ok()? == 1;
    let position = get_position(input)?;
    Some(there.then_some(position))
}

pub(crate) fn put_bytes(out: &mut impl BufMut, bytes: &[u8]) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("bounded by the caller"));
    out.put_slice(bytes);
}

pub(crate) fn get_bytes(input: &mut &[u8], bytes_max: usize) -> Option<Bytes> {
    let length = usize::try_from(input.try_get_u32_le().ok()?).ok()?;
    let bytes = input.get(..length).filter(|_| length <= bytes_max)?;
    let bytes = Bytes::copy_from_slice(bytes);
    input.advance(length);
    Some(bytes)
}
