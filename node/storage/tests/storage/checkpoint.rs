//! Guarantees of a checkpoint engine, tested with each engine.

#![allow(clippy::unwrap_used)]

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use spine_storage::{
    checkpoint::{
        CheckpointError, Chunk, Chunks, Engine, Generation, Header, LoadedGeneration, VALUE_BYTES_MAX,
    },
    memory::MemoryEngine,
    sled::{SledEngine, SledOptions},
};

/// Engine that can be restarted, and whose checkpoints can be damaged.
trait EngineFixture {
    fn engine(&self) -> Arc<dyn Engine>;
    fn restarted(&self) -> Arc<dyn Engine>;
    fn rot(&self, generation: Generation);
}

struct Memory(MemoryEngine);

impl EngineFixture for Memory {
    fn engine(&self) -> Arc<dyn Engine> {
        Arc::new(self.0.clone())
    }

    fn restarted(&self) -> Arc<dyn Engine> {
        self.0.crash();
        self.engine()
    }

    fn rot(&self, generation: Generation) {
        self.0.rot(generation);
    }
}

struct Sled {
    dir: tempfile::TempDir,
}

impl Sled {
    fn path(&self) -> PathBuf {
        self.dir.path().join("checkpoint")
    }

    fn database(&self, generation: Generation) -> PathBuf {
        self.path().join(format!("{:016x}", generation.0)).join("db")
    }
}

impl EngineFixture for Sled {
    fn engine(&self) -> Arc<dyn Engine> {
        Arc::new(SledEngine::open(self.path(), SledOptions::default()).unwrap())
    }

    fn restarted(&self) -> Arc<dyn Engine> {
        self.engine()
    }

    /// Changes bytes all over the database.
    fn rot(&self, generation: Generation) {
        let path = self.database(generation);
        let mut bytes = fs::read(&path).unwrap();
        for byte in bytes.iter_mut().step_by(997) {
            *byte ^= 0x20;
        }
        fs::write(&path, bytes).unwrap();
    }
}

fn on_each_engine(test: impl Fn(&dyn EngineFixture)) {
    test(&Memory(MemoryEngine::new()));
    test(&Sled { dir: tempfile::tempdir().unwrap() });
}

fn header(log_index: u64) -> Header {
    Header { log_index, meta: Bytes::from(format!("meta {log_index}")) }
}

fn chunks(seed: u64, count: u64) -> Vec<Chunk> {
    (0..count)
        .map(|n| Chunk {
            key: Bytes::copy_from_slice(&n.to_be_bytes()),
            value: Bytes::from(format!("{seed} {n} ").repeat(usize::try_from(n % 700).unwrap())),
        })
        .collect()
}

fn accept(_: &Header, chunks: &mut Chunks<'_>) -> Result<(), String> {
    for chunk in chunks {
        chunk.map_err(|error| error.to_string())?;
    }
    Ok(())
}

fn write(engine: &dyn Engine, log_index: u64) -> Result<Generation, CheckpointError> {
    engine.write(&header(log_index), &mut chunks(log_index, 900).into_iter(), &mut accept)
}

/// Loads the newest checkpoint, and compares its content with what [`write`] wrote.
fn load(engine: &dyn Engine) -> Result<Option<LoadedGeneration>, CheckpointError> {
    let mut found = Vec::new();
    let loaded = engine.newest_verified(&mut |_, chunks| {
        found = chunks.collect::<Result<_, _>>().map_err(|error: CheckpointError| error.to_string())?;
        Ok(())
    })?;
    if let Some(loaded) = &loaded {
        assert_eq!(loaded.header, header(loaded.header.log_index));
        assert_eq!(found, chunks(loaded.header.log_index, 900));
    }
    Ok(loaded)
}

#[test]
fn an_empty_engine_has_none() {
    on_each_engine(|bench| {
        assert_eq!(load(&*bench.engine()).unwrap(), None);
        assert_eq!(bench.engine().log_index_kept().unwrap(), None);
    });
}

#[test]
fn the_newest_generation_is_found_after_a_restart_and_two_are_kept() {
    on_each_engine(|bench| {
        let engine = bench.engine();
        for (number, log_index) in [10, 20, 30, 40].into_iter().enumerate() {
            assert_eq!(write(&*engine, log_index).unwrap(), Generation(number as u64));
        }
        assert_eq!(engine.log_index_kept().unwrap(), Some(30));
        let engine = bench.restarted();
        let loaded = load(&*engine).unwrap().unwrap();
        assert_eq!((loaded.generation, loaded.header.log_index), (Generation(3), 40));
        assert_eq!(engine.log_index_kept().unwrap(), Some(30));
        // Loading changes nothing.
        assert_eq!(load(&*engine).unwrap().unwrap(), loaded);
    });
}

#[test]
fn a_rotten_generation_is_made_up_for_by_the_one_before() {
    on_each_engine(|bench| {
        let engine = bench.engine();
        for log_index in [10, 20, 30] {
            write(&*engine, log_index).unwrap();
        }
        bench.rot(Generation(2));
        let engine = bench.restarted();
        let loaded = load(&*engine).unwrap().unwrap();
        assert_eq!((loaded.generation, loaded.header.log_index), (Generation(1), 20));
        assert_eq!(loaded.passed_over.len(), 1);
        // The next checkpoint replaces the damaged one, not the good one.
        assert_eq!(write(&*engine, 40).unwrap(), Generation(3));
        assert_eq!(engine.log_index_kept().unwrap(), Some(20));
        bench.rot(Generation(3));
        assert_eq!(load(&*bench.restarted()).unwrap().unwrap().generation, Generation(1));
        bench.rot(Generation(1));
        assert!(matches!(load(&*bench.restarted()), Err(CheckpointError::NoneVerified(_))));
    });
}

#[test]
fn what_the_verifier_refuses_never_counts() {
    on_each_engine(|bench| {
        let engine = bench.engine();
        write(&*engine, 10).unwrap();
        let refused = engine.write(&header(20), &mut chunks(20, 900).into_iter(), &mut |_, _| {
            Err("digest differs".to_owned())
        });
        assert!(matches!(refused, Err(CheckpointError::Damaged { .. })), "{refused:?}");
        assert_eq!(load(&*bench.restarted()).unwrap().unwrap().header.log_index, 10);
        // The verifier may also refuse a checkpoint at a start. Then the engine tries the one before.
        write(&*engine, 30).unwrap();
        let loaded = engine.newest_verified(&mut |header, _| {
            if header.log_index == 30 { Err("digest differs".to_owned()) } else { Ok(()) }
        });
        assert_eq!(loaded.unwrap().unwrap().header.log_index, 10);
    });
}

#[test]
fn bounds_and_order_of_chunks_are_kept() {
    on_each_engine(|bench| {
        let engine = bench.engine();
        let chunk = |key: &'static [u8], value: usize| Chunk {
            key: Bytes::from_static(key),
            value: Bytes::from(vec![0; value]),
        };
        for bad in [
            vec![chunk(b"", 1)],
            vec![chunk(b"a", VALUE_BYTES_MAX + 1)],
            vec![chunk(b"b", 1), chunk(b"a", 1)],
            vec![chunk(b"a", 1), chunk(b"a", 1)],
        ] {
            let refused = engine.write(&header(1), &mut bad.into_iter(), &mut accept);
            assert!(matches!(refused, Err(CheckpointError::Refused(_))), "{refused:?}");
        }
        assert_eq!(load(&*engine).unwrap(), None);
        let largest: Vec<Chunk> = (0..100_u8)
            .map(|n| Chunk { key: Bytes::from(vec![n; 256]), value: Bytes::from(vec![n; VALUE_BYTES_MAX]) })
            .collect();
        engine.write(&header(1), &mut largest.clone().into_iter(), &mut accept).unwrap();
        let mut found = Vec::new();
        engine
            .newest_verified(&mut |_, chunks| {
                found = chunks.map(Result::unwrap).collect();
                Ok(())
            })
            .unwrap();
        assert!(found == largest, "the value that was read differs");
    });
}

#[test]
fn an_empty_state_is_a_checkpoint_too() {
    on_each_engine(|bench| {
        bench.engine().write(&header(0), &mut std::iter::empty(), &mut accept).unwrap();
        let engine = bench.restarted();
        assert_eq!(engine.newest_verified(&mut accept).unwrap().unwrap().header, header(0));
        assert_eq!(engine.log_index_kept().unwrap(), Some(0));
    });
}

#[test]
fn an_interrupted_checkpoint_leaves_the_one_before() {
    let whole = 900 + 3;
    for steps in (0..=whole).step_by(50).chain(whole - 4..=whole) {
        let engine = MemoryEngine::new();
        write(&engine, 10).unwrap();
        engine.interrupt_after(steps);
        let interrupted = write(&engine, 20);
        engine.crash();
        let expected = if steps < whole - 1 { 10 } else { 20 };
        assert_eq!(interrupted.is_ok(), steps >= whole, "{steps}");
        assert_eq!(load(&engine).unwrap().unwrap().header.log_index, expected, "{steps}");
        write(&engine, 30).unwrap();
    }
}

/// Incomplete files that sled has left are removed. A lost `current` file doesn't lose the checkpoints.
#[test]
fn leftovers_of_a_crash_are_removed() {
    let bench = Sled { dir: tempfile::tempdir().unwrap() };
    let engine = bench.engine();
    write(&*engine, 10).unwrap();
    write(&*engine, 20).unwrap();
    let unfinished = bench.path().join(format!("{:016x}", 2));
    fs::create_dir(&unfinished).unwrap();
    fs::write(unfinished.join("db"), b"half").unwrap();
    fs::create_dir(bench.path().join("read-0000000000000001")).unwrap();
    let engine = bench.restarted();
    assert_eq!(load(&*engine).unwrap().unwrap().header.log_index, 20);
    assert_eq!(directories(&bench.path()), 2);

    fs::write(bench.path().join("current"), b"spine checkpoint 1\n1 20\ncrc 00000000\n").unwrap();
    let engine = bench.restarted();
    assert_eq!(load(&*engine).unwrap().unwrap().header.log_index, 20);
    assert_eq!(engine.log_index_kept().unwrap(), Some(0), "keep the log until it is known again");
    write(&*engine, 30).unwrap();
    assert_eq!(load(&*bench.restarted()).unwrap().unwrap().header.log_index, 30);
}

/// A checkpoint never changes once it is written: loading it leaves its files as they were.
#[test]
fn reading_leaves_the_files_alone() {
    let bench = Sled { dir: tempfile::tempdir().unwrap() };
    write(&*bench.engine(), 10).unwrap();
    let before = fs::read(bench.database(Generation(0))).unwrap();
    bench
        .restarted()
        .newest_verified(&mut |_, _| {
            assert_eq!(directories(&bench.path()), 1, "no copy is made");
            Ok(())
        })
        .unwrap();
    assert!(fs::read(bench.database(Generation(0))).unwrap() == before);
}

fn open_with_sled(bench: &Sled) -> sled::Db {
    let dir = bench.database(Generation(0)).with_file_name("");
    sled::Config::new().path(dir).segment_size(8 << 20).flush_every_ms(None).open().unwrap()
}

/// Releases up to 0.4.0 read checkpoints with sled itself. The engine must also read each file that sled may
/// have made of the same rows: with pages that were written again, in segments that were reused.
#[test]
fn the_engine_and_sled_read_the_same_rows() {
    let bench = Sled { dir: tempfile::tempdir().unwrap() };
    write(&*bench.engine(), 10).unwrap();
    let db = open_with_sled(&bench);
    let rows: Vec<_> = db.range([1]..).map(Result::unwrap).collect();
    let found = rows.iter().map(|(key, value)| (&key[1..], &value[4..]));
    assert!(found.eq(chunks(10, 900).iter().map(|chunk| (&chunk.key[..], &chunk.value[..]))));

    let mut written = 0;
    while written < 2 * fs::metadata(bench.database(Generation(0))).unwrap().len() {
        for (key, value) in &rows {
            db.insert(key, vec![0; 8 << 10]).unwrap();
            db.insert(key, value).unwrap();
        }
        written += db.flush().unwrap().max(900 * (8 << 10)) as u64;
        assert!(written < 1 << 30, "sled reuses no segment");
    }
    drop(db);
    assert_eq!(load(&*bench.restarted()).unwrap().unwrap().generation, Generation(0));
}

#[test]
fn any_damaged_byte_and_any_cut_of_a_file_is_noticed() {
    let bench = Sled { dir: tempfile::tempdir().unwrap() };
    let engine = bench.engine();
    let small = (0..20_u8).map(|n| Chunk { key: vec![n].into(), value: vec![n; 3].into() });
    engine.write(&header(1), &mut { small }, &mut accept).unwrap();
    let path = bench.database(Generation(0));
    let whole = fs::read(&path).unwrap();
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 0xf0;
        for bytes in [&flipped[..], &whole[..at]] {
            fs::write(&path, bytes).unwrap();
            let loaded = engine.newest_verified(&mut accept);
            assert!(matches!(loaded, Err(CheckpointError::NoneVerified(_))), "{at}: {loaded:?}");
        }
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "what writing really takes is measured")]
fn writing_keeps_the_rate() {
    let dir = tempfile::tempdir().unwrap();
    let paused = Arc::new(AtomicU64::new(0));
    let total = Arc::clone(&paused);
    let options = SledOptions {
        bytes_per_second: 1024 * 1024,
        pause: Arc::new(move |time: Duration| {
            // Short pauses are for sled's own threads, which need the time.
            if time < Duration::from_millis(100) {
                return std::thread::sleep(time);
            }
            total.fetch_add(u64::try_from(time.as_millis()).unwrap(), Ordering::Relaxed);
        }),
    };
    let engine = SledEngine::open(dir.path().to_owned(), options).unwrap();
    let chunks = (0..320_u64).map(|n| Chunk {
        key: Bytes::copy_from_slice(&n.to_be_bytes()),
        value: Bytes::from(vec![1; VALUE_BYTES_MAX]),
    });
    let began = std::time::Instant::now();
    engine.write(&header(1), &mut { chunks }, &mut accept).unwrap();
    let written = u64::try_from(began.elapsed().as_millis()).unwrap();
    // 20 MiB at 1 MiB/s. There is no pause for the last part, which is below 1 MiB. The time spent on writing
    // shortens the pauses.
    let paused = paused.load(Ordering::Relaxed);
    assert!(paused + written >= 16_000 && paused < 22_000, "{paused} ms asked for, {written} ms spent");
}

fn directories(path: &Path) -> usize {
    fs::read_dir(path).unwrap().filter(|entry| entry.as_ref().unwrap().file_type().unwrap().is_dir()).count()
}
