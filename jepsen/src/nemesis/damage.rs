//! Faults that damage the data of a stopped server.
//!
//! The server may run on a flipped bit or a cut file, if it doesn't need that part: the checkers then find any
//! wrong answer. It must never run on an old copy. If it refuses to start, it joins again without data.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};
use spine_testbed::{directory::copy_directory, process::Readiness};

use super::{FaultEffect, Nemesis};
use crate::{db::READY_WITHIN, net::Node, schedule::Damage};

/// Words by which a server names the reason for which it refuses its data.
const OLD_COPY: &str = "old copy of its disk";
/// Any 32 bytes are a sealing key, so a server can only say that its key is the wrong one.
const DAMAGED: [&str; 3] = ["damaged", OLD_COPY, "seal.key"];

/// Places that one fault damages at most. A server repairs some files, and never reads others.
const PLACES_MAX: u64 = 4;
/// Size above which a file is taken for a segment of the log or the data of a checkpoint.
const SMALL_BYTES_MAX: u64 = 16 * 1024;

impl Nemesis<'_> {
    /// Kills a server, damages its data, and brings it back. As long as it runs on, another place is damaged.
    pub(super) fn damage(&mut self, damage: Damage, node: Node, lasts: Duration) -> io::Result<FaultEffect> {
        let mut effect = self.damage_once(damage, node, lasts)?;
        for further in 1..PLACES_MAX {
            let damage = match damage {
                _ if effect.evidence.is_some() || effect.nodes.is_empty() => break,
                Damage::FlippedBit(seed) => Damage::FlippedBit(seed.wrapping_add(further)),
                Damage::CutFile(seed) => Damage::CutFile(seed.wrapping_add(further)),
                Damage::OldCopy => break,
            };
            let next = self.damage_once(damage, node, lasts)?;
            effect = FaultEffect { detail: format!("{}; {}", effect.detail, next.detail), ..next };
        }
        Ok(effect)
    }

    fn damage_once(&mut self, damage: Damage, node: Node, lasts: Duration) -> io::Result<FaultEffect> {
        let detail = format!("{damage} of {node}");
        // Without a majority of other servers, the data would be lost.
        if self.cluster.nodes().len() < 3 {
            return Ok(FaultEffect { detail, ..FaultEffect::default() });
        }
        let data = self.cluster.server(node).data().to_owned();
        self.end(&[node])?;
        let done = match damage {
            Damage::FlippedBit(seed) => flip_bit(&data, seed)?,
            Damage::CutFile(seed) => cut_file(&data, seed)?,
            Damage::OldCopy => self.put_back_old_copy(node, &data, lasts)?,
        };
        self.cluster.start_node(node)?;
        self.inject_second(&[node])?;
        let server = self.cluster.server_mut(node);
        let mut readiness = server.await_ready_or_end(READY_WITHIN)?;
        if readiness == Readiness::Ready && damage != Damage::OldCopy {
            // It may meet the damage only when it works.
            readiness = server.process_mut().await_end(lasts)?.map_or(readiness, Readiness::Ended);
        }
        let refusal = match readiness {
            Readiness::Ready if damage == Damage::OldCopy => {
                self.incidents.push(format!("{node} runs on an old copy of its data"));
                None
            }
            Readiness::Ready => None,
            Readiness::Ended(status) if damage == Damage::OldCopy => {
                Some(self.judge_exit(node, status, &[OLD_COPY]))
            }
            Readiness::Ended(status) => Some(self.judge_exit(node, status, &DAMAGED)),
            Readiness::TimedOut => {
                self.incidents.push(format!("{done}, and {node} neither becomes ready nor ends"));
                self.end(&[node])?;
                None
            }
        };
        if self.cluster.server(node).process().id().is_none() {
            self.cluster.begin_changes();
            self.join_empty(node, false)?;
            self.await_members()?;
        }
        // A server that runs may never have read the damaged part, so only a refusal shows an effect.
        Ok(FaultEffect::on(
            node,
            format!("{detail}: {done}"),
            refusal.map(|refusal| format!("{node} {refusal}")),
        ))
    }

    /// Copies the data of a stopped server, lets it run for a while, and replaces its data by the copy.
    fn put_back_old_copy(&mut self, node: Node, data: &Path, lasts: Duration) -> io::Result<String> {
        let copy = data.with_extension("old");
        copy_directory(data, &copy)?;
        self.bring_back(&[node])?;
        thread::sleep(lasts);
        self.end(&[node])?;
        self.cluster.server(node).wipe()?;
        fs::rename(copy, data)?;
        Ok("the data from before its last start was put back".to_owned())
    }
}

/// Flips one bit below a directory, and says which.
pub(crate) fn flip_bit(directory: &Path, seed: u64) -> io::Result<String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let UsedByte { path, offset, value } = UsedByte::choose(directory, &mut rng)?;
    let bit = rng.random_range(0..8);
    File::options().write(true).open(directory.join(&path))?.write_all_at(&[value ^ (1 << bit)], offset)?;
    Ok(format!("bit {bit} of byte {offset} in {} was flipped", path.display()))
}

/// Cuts off the end of one file below a directory, and says where.
pub(crate) fn cut_file(directory: &Path, seed: u64) -> io::Result<String> {
    let UsedByte { path, offset, .. } = UsedByte::choose(directory, &mut StdRng::seed_from_u64(seed))?;
    File::options().write(true).open(directory.join(&path))?.set_len(offset)?;
    Ok(format!("{} was cut to {offset} bytes", path.display()))
}

/// Byte of a file that isn't zero. Most bytes of a log are reserved space, in which damage would do nothing.
struct UsedByte {
    /// Path below the data directory.
    path: PathBuf,
    offset: u64,
    value: u8,
}

impl UsedByte {
    /// Chooses a large file half of the time. Otherwise the many small files would get nearly all damage.
    fn choose(directory: &Path, rng: &mut StdRng) -> io::Result<Self> {
        let mut paths = files_below(directory)?;
        paths.shuffle(rng);
        let prefers_large = rng.random_bool(0.5);
        let is_large = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() > SMALL_BYTES_MAX);
        paths.sort_by_key(|path| is_large(path) != prefers_large);
        for path in paths {
            let bytes = fs::read(&path)?;
            let end = bytes.chunks(4096).rposition(|block| block != &[0; 4096][..block.len()]);
            let used = &bytes[..end.map_or(0, |block| bytes.len().min((block + 1) * 4096))];
            if !used.is_empty() {
                let (offset, value) = loop {
                    let offset = rng.random_range(0..used.len());
                    if used[offset] != 0 {
                        break (offset as u64, used[offset]);
                    }
                };
                let path = path.strip_prefix(directory).unwrap_or(&path).to_owned();
                return Ok(Self { path, offset, value });
            }
        }
        Err(io::Error::other(format!("{} has no file with content", directory.display())))
    }
}

/// Regular files in a directory and below it, sorted.
fn files_below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_below(&path)?);
        } else if path.is_file() {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_hits_content_and_never_reserved_space() {
        let mut content = vec![0; 100_000];
        content[5_000] = 0b1010_1010;
        for seed in 0..20 {
            let place = tempfile::tempdir().unwrap();
            let (data, file) = (place.path(), place.path().join("log/segment"));
            fs::create_dir(data.join("log")).unwrap();
            fs::write(data.join("spare"), [0; 10_000]).unwrap();
            fs::write(&file, &content).unwrap();

            flip_bit(data, seed).unwrap();
            let flipped = fs::read(&file).unwrap();
            assert_eq!((flipped[5_000] ^ content[5_000]).count_ones(), 1);
            assert_eq!(flipped.iter().filter(|byte| **byte != 0).count(), 1);

            assert_eq!(cut_file(data, seed).unwrap(), "log/segment was cut to 5000 bytes");
            assert_eq!(fs::read(&file).unwrap(), [0; 5_000]);
        }
    }
}
