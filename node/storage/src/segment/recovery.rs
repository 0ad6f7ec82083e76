//! Reads the log at open, cuts a torn tail, and refuses a damaged log.
//!
//! The blocks of one flush reach the disk in any order. So after a power cut, the last group may be
//! incomplete at any point. That is no damage, because its writes were never acknowledged. This *torn tail*
//! is cut. Anything else that can't be read was durable. A node that continued without it could vote twice,
//! or lose entries that it acknowledged. So such a log is refused.
//!
//! The data after the unreadable point tells the two apart. Each group stores the offset up to which the
//! stream was durable when the group was written. Each segment header does so for everything before the
//! segment. An unreadable group at or after the highest such offset is a torn tail. Before it, the log is
//! damaged.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::Path,
    sync::Arc,
};

use bytes::Bytes;

use super::{
    contents::{Contents, RecordLocation},
    driver::OpenSegment,
    format::{
        BLOCK, FORMAT, GROUP_HEADER_BYTES, GroupHeader, HeaderError, SEGMENT_HEADER_BYTES, SegmentHeader,
        decode_body, round_up,
    },
    spares::{FileKind, segment_name},
};
use crate::{
    files::{File, Files, Open},
    log::LogError,
};

/// Bytes that are read at a time, unless a group is longer. They fit into the processor's cache.
const READ_BYTES: u64 = 128 * 1024;

/// Log that was found on disk.
#[derive(Debug)]
pub(super) struct RecoveredLog {
    pub(super) contents: Contents,
    /// Segments before the newest one, from old to new.
    pub(super) older: Vec<OpenSegment>,
    pub(super) active: OpenSegment,
    /// Number of the next group.
    pub(super) sequence: u64,
    /// Highest epoch that was found.
    pub(super) epoch: u64,
    /// Last group, which must be written again.
    pub(super) last_group: Option<LastGroup>,
    /// Segments that aren't needed any more, left by a crash between two removals.
    pub(super) leftovers: Vec<u64>,
}

/// Bytes of the last group, with their offset in the newest segment.
#[derive(Debug)]
pub(super) struct LastGroup {
    pub(super) offset: u64,
    pub(super) bytes: Bytes,
}

/// Reads the log in `dir`. `names` are the files in it. Writes nothing.
pub(super) fn recover(files: &dyn Files, dir: &Path, names: &[String]) -> Result<RecoveredLog, LogError> {
    let (mut segments, leftovers) = open_chain(files, dir, names)?;
    let oldest = segments.front().ok_or_else(|| LogError::Absent(dir.display().to_string()))?;
    let mut replay = Replay {
        contents: Contents::new(oldest.header.summary.clone()),
        ahead: ReadAhead::default(),
        sequence: oldest.header.sequence,
        epoch: oldest.header.epoch,
        last_group: None,
    };
    let mut older = Vec::new();
    let active = loop {
        let mut segment = segments.pop_front().expect("the loop ends at the last one");
        replay.last_group = None;
        replay.ahead = ReadAhead::default();
        segment.end = match segments.front() {
            Some(next) => replay.read_full(&segment, &next.header)?,
            None => replay.read_newest(&segment)?,
        };
        if segments.is_empty() {
            break segment;
        }
        older.push(segment);
    };
    let Replay { contents, sequence, epoch, last_group, .. } = replay;
    check_whole(&contents, &active)?;
    Ok(RecoveredLog { contents, older, active, sequence, epoch, last_group, leftovers })
}

/// Opens the newest segment, and those before it up to the first gap. Segments before a gap aren't needed any
/// more. Their numbers are returned as well.
fn open_chain(
    files: &dyn Files,
    dir: &Path,
    names: &[String],
) -> Result<(VecDeque<OpenSegment>, Vec<u64>), LogError> {
    let mut found: BTreeMap<u64, &str> = BTreeMap::new();
    for name in names {
        if let FileKind::Segment(generation) = FileKind::of(name) {
            found.insert(generation, name);
        }
    }
    let mut chain: VecDeque<OpenSegment> = VecDeque::new();
    while let Some((generation, name)) = found.pop_last() {
        if chain.front().is_some_and(|next| next.header.generation != generation + 1) {
            found.insert(generation, name);
            break;
        }
        let file = files.open(&dir.join(name), Open::Existing).map_err(LogError::io("open a segment"))?;
        let header = read_header(&*file, generation)?;
        if chain
            .front()
            .is_some_and(|next| next.header.identity != header.identity || next.header.salt != header.salt)
        {
            return Err(damaged(generation, 0, "a segment of another log"));
        }
        chain.push_front(OpenSegment { file, header, end: BLOCK });
    }
    Ok((chain, found.into_keys().collect()))
}

fn read_header(file: &dyn File, generation: u64) -> Result<SegmentHeader, LogError> {
    let block = read(file, 0, SEGMENT_HEADER_BYTES)?;
    let header = SegmentHeader::decode(&block).map_err(|error| match error {
        HeaderError::Damaged(what) => damaged(generation, 0, what),
        HeaderError::Format(found) => {
            LogError::Format { file: segment_name(generation), found, known: FORMAT }
        }
    })?;
    if header.generation != generation {
        return Err(damaged(generation, 0, "the header of another segment"));
    }
    let length = file.len().map_err(LogError::io("measure a segment"))?;
    if length < header.capacity {
        return Err(damaged(generation, length, "the file is cut off"));
    }
    Ok(header)
}

/// Checks that the log has all its entries, and reaches the commit position.
fn check_whole(contents: &Contents, active: &OpenSegment) -> Result<(), LogError> {
    let generation = active.header.generation;
    if let Some(index) = contents.first_missing() {
        return Err(damaged(generation, 0, &format!("entry {index} is in no segment")));
    }
    if let Some(committed) = contents.summary.committed
        && !contents.summary.reaches(committed.index)
    {
        let what = format!("the log ends before the committed entry {}", committed.index);
        return Err(damaged(generation, active.end, &what));
    }
    Ok(())
}

/// State of the stream that was read so far.
struct Replay {
    contents: Contents,
    ahead: ReadAhead,
    /// Number of the next group.
    sequence: u64,
    epoch: u64,
    last_group: Option<LastGroup>,
}

impl Replay {
    /// Reads a segment that has a successor. It must be complete up to the offset at which the successor
    /// begins.
    fn read_full(&mut self, segment: &OpenSegment, next: &SegmentHeader) -> Result<u64, LogError> {
        let generation = segment.header.generation;
        let stop = next.stream_start.saturating_sub(segment.header.stream_start);
        let mut offset = BLOCK;
        while offset < stop {
            offset = match self.read_group(segment, offset)? {
                GroupRead::Group { end } => end,
                GroupRead::Stale | GroupRead::Torn { .. } => {
                    return Err(damaged(generation, offset, "a group that was durable can't be read"));
                }
            };
        }
        let agrees = offset == stop
            && self.sequence == next.sequence
            && self.epoch <= next.epoch
            && self.contents.summary == next.summary;
        if agrees {
            Ok(offset)
        } else {
            Err(damaged(generation, offset, "the segment doesn't lead up to the next one"))
        }
    }

    /// Reads the newest segment. It ends at the first group that can't be read, unless a later group shows
    /// that this one was durable.
    fn read_newest(&mut self, segment: &OpenSegment) -> Result<u64, LogError> {
        let mut offset = BLOCK;
        while offset + BLOCK <= segment.header.capacity {
            match self.read_group(segment, offset)? {
                GroupRead::Group { end } => offset = end,
                GroupRead::Stale => {
                    self.search_behind(segment, offset, offset + BLOCK)?;
                    break;
                }
                GroupRead::Torn { end } => {
                    self.search_behind(segment, offset, end)?;
                    break;
                }
            }
        }
        Ok(offset)
    }

    /// Reads the group at `offset` and applies its records.
    fn read_group(&mut self, segment: &OpenSegment, offset: u64) -> Result<GroupRead, LogError> {
        let header = &segment.header;
        let room = header.capacity.saturating_sub(offset);
        let first_block = self.ahead.read(&*segment.file, offset, BLOCK.min(room))?;
        let Some(group) = GroupHeader::decode(header.seal(), offset, &first_block) else {
            return Ok(GroupRead::Stale);
        };
        if group.epoch < self.epoch || round_up(group.bytes()) > room {
            return Ok(GroupRead::Stale);
        }
        if group.sequence != self.sequence {
            return Err(damaged(header.generation, offset, "a group is missing before this one"));
        }
        let end = offset + round_up(group.bytes());
        let bytes = self.ahead.read(&*segment.file, offset, end - offset)?;
        let records = bytes.get(GROUP_HEADER_BYTES..as_usize(group.bytes())).and_then(|body| {
            let body = bytes.slice_ref(body);
            decode_body(header.seal(), &group, offset + GROUP_HEADER_BYTES as u64, body)
        });
        let Some(records) = records else {
            return Ok(GroupRead::Torn { end });
        };
        for (location, record) in records {
            let location =
                RecordLocation { generation: header.generation, epoch: group.epoch, offset: location };
            self.contents.step(&record, location).map_err(|reason| {
                damaged(header.generation, location.offset, &format!("impossible: {reason}"))
            })?;
        }
        self.sequence = group.sequence + 1;
        self.epoch = group.epoch;
        self.last_group = Some(LastGroup { offset, bytes });
        Ok(GroupRead::Group { end })
    }

    /// Searches from `from` on for a group that was written when the stream was durable beyond `bad`. Returns
    /// an error if there is one.
    fn search_behind(&self, segment: &OpenSegment, bad: u64, from: u64) -> Result<(), LogError> {
        let header = &segment.header;
        let mut start = from;
        while start < header.capacity {
            let piece = read(&*segment.file, start, as_usize(READ_BYTES.min(header.capacity - start)))?;
            if piece.is_empty() {
                break;
            }
            for (block, offset) in piece.chunks(as_usize(BLOCK)).zip((start..).step_by(as_usize(BLOCK))) {
                let witness = GroupHeader::decode(header.seal(), offset, block).filter(|group| {
                    group.epoch >= self.epoch && group.durable_before > header.stream_start + bad
                });
                if witness.is_some() {
                    let what = format!(
                        "an unreadable group, which was durable before the one at byte {offset} was written"
                    );
                    return Err(damaged(header.generation, bad, &what));
                }
            }
            start += READ_BYTES;
        }
        Ok(())
    }
}

/// Piece of the segment that was read last. Most groups are a block or two long.
#[derive(Default)]
struct ReadAhead {
    offset: u64,
    bytes: Bytes,
}

impl ReadAhead {
    /// Returns `length` bytes from `offset` on, or fewer at the end of the file. Offsets must not fall.
    fn read(&mut self, file: &dyn File, offset: u64, length: u64) -> Result<Bytes, LogError> {
        if offset + length > self.offset + self.bytes.len() as u64 {
            *self = Self { offset, bytes: read(file, offset, as_usize(length.max(READ_BYTES)))?.into() };
        }
        let start = as_usize(offset - self.offset);
        Ok(self.bytes.slice(start..self.bytes.len().min(start + as_usize(length))))
    }
}

/// Result of reading a group.
enum GroupRead {
    /// Complete group. The next one begins at `end`.
    Group { end: u64 },
    /// No group, or one of the file's earlier use.
    Stale,
    /// Valid header of an incomplete group. The next group would begin at `end`.
    Torn { end: u64 },
}

fn read(file: &dyn File, offset: u64, bytes: usize) -> Result<Vec<u8>, LogError> {
    let mut buffer = vec![0; bytes];
    let there = file.read_at(&mut buffer, offset).map_err(LogError::io("read the log"))?;
    buffer.truncate(there);
    Ok(buffer)
}

fn damaged(generation: u64, offset: u64, what: &str) -> LogError {
    LogError::Damaged { file: segment_name(generation), offset, what: what.to_owned() }
}

/// Converts an offset within a segment, which is shorter than 4 GiB.
fn as_usize(bytes: u64) -> usize {
    usize::try_from(bytes).expect("a segment fits into the address space")
}

/// Makes the log durable as it was found. An earlier process may have ended between a write and its flush,
/// but everything that is reported after an open counts as acknowledged.
///
/// The last group is written again, with the same bytes. After a failed flush, the operating system may treat
/// pages as written that never reached the disk. A flush alone would then succeed without writing them.
pub(super) fn settle(
    files: &Arc<dyn Files>,
    dir: &Path,
    active: &OpenSegment,
    last_group: Option<LastGroup>,
) -> io::Result<()> {
    files.sync_dir(dir)?;
    if let Some(group) = last_group {
        active.file.write_at(&group.bytes, group.offset)?;
    }
    active.file.sync_data()
}
