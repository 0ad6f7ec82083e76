//! Tests of the faults of disks and files.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    process::Command,
    thread,
    time::Duration,
};

use spine_testbed::{
    directory::copy_directory,
    ext4::{Ext4, Frozen},
    process::{INJECTED, Process, fail_flushes},
    wait::until_true,
};

use super::require;

/// Size of the test disk, in bytes.
const DISK_BYTES: u64 = 16 * 1024 * 1024;
const FILE_BYTES: usize = 100_000;
/// Time for which a write must wait on a frozen disk.
const FROZEN: Duration = Duration::from_millis(300);
/// Time limit for strace to attach.
const ATTACHED_WITHIN: Duration = Duration::from_secs(10);

pub(super) fn power_cut(scratch: &Path) -> io::Result<String> {
    with_disk(scratch, |disk| {
        write(disk, "flushed")?.sync_all()?;
        File::open(disk.path())?.sync_all()?;
        write(disk, "unflushed")?;
        disk.cut_power()?;
        require(write(disk, "afterwards").is_err(), "writes go on after the cut")?;
        disk.remount()?;
        let bytes = |name: &str| fs::read(disk.path().join(name)).map_or(0, |bytes| bytes.len());
        require(bytes("flushed") == FILE_BYTES, "what was flushed is gone")?;
        require(bytes("unflushed") == 0, "what was not flushed is there")?;
        Ok("flushed data is there, unflushed data is gone".to_owned())
    })
}

pub(super) fn full(scratch: &Path) -> io::Result<String> {
    with_disk(scratch, |disk| {
        let filler = disk.fill()?;
        let error = refusal(disk)?;
        drop(filler);
        write(disk, "afterwards")?.sync_all()?;
        Ok(error)
    })
}

pub(super) fn read_only(scratch: &Path) -> io::Result<String> {
    with_disk(scratch, |disk| {
        let open = write(disk, "open")?;
        disk.abort()?;
        let error = refusal(disk)?;
        drop(open);
        disk.remount()?;
        write(disk, "afterwards")?.sync_all()?;
        Ok(error)
    })
}

pub(super) fn frozen(scratch: &Path) -> io::Result<String> {
    with_disk(scratch, |disk| {
        let frozen = Frozen::freeze(disk.path())?;
        thread::scope(|scope| {
            let writer = scope.spawn(|| write(disk, "waiting"));
            let has_waited = !until_true(FROZEN, || writer.is_finished());
            drop(frozen);
            writer.join().expect("writing a file doesn't panic")?;
            require(has_waited, "a write doesn't wait")
        })?;
        Ok(format!("a write waited {FROZEN:?} for the thaw"))
    })
}

pub(super) fn failed_flush(scratch: &Path) -> io::Result<String> {
    let scratch = tempfile::tempdir_in(scratch)?;
    let mut flusher = Process::new("flusher", scratch.path().join("log"));
    flusher.start(
        Command::new("sh").args(["-c", "while sync log; do sleep 0.05; done"]).current_dir(&scratch),
    )?;
    let strace = fail_flushes(flusher.id().expect("it was just started"), scratch.path().join("strace"))?;
    let has_ended = flusher.await_end(ATTACHED_WITHIN)?.is_some();
    require(
        has_ended && strace.output().contains(INJECTED),
        &format!("no flush fails: {}", strace.output()),
    )?;
    Ok("the flush of a running program failed".to_owned())
}

pub(super) fn damaged(scratch: &Path, damage: fn(&Path, u64) -> io::Result<String>) -> io::Result<String> {
    let scratch = tempfile::tempdir_in(scratch)?;
    let file = scratch.path().join("file");
    fs::write(&file, "content")?;
    let done = damage(scratch.path(), 1)?;
    require(fs::read(file)? != b"content", "the file is unchanged")?;
    Ok(done)
}

pub(super) fn copied(scratch: &Path) -> io::Result<String> {
    let scratch = tempfile::tempdir_in(scratch)?;
    let [data, copy] = ["data", "copy"].map(|name| scratch.path().join(name));
    fs::create_dir(&data)?;
    fs::write(data.join("file"), "old")?;
    copy_directory(&data, &copy)?;
    fs::write(data.join("file"), "new")?;
    require(fs::read(copy.join("file"))? == b"old", "the copy has changed with its source")?;
    Ok("the copy kept the old content".to_owned())
}

fn with_disk(scratch: &Path, test: impl FnOnce(&Ext4) -> io::Result<String>) -> io::Result<String> {
    let scratch = tempfile::tempdir_in(scratch)?;
    test(&Ext4::create(scratch.path(), DISK_BYTES)?)
}

fn write(disk: &Ext4, name: &str) -> io::Result<File> {
    let mut file = File::create(disk.path().join(name))?;
    file.write_all(&vec![7; FILE_BYTES])?;
    Ok(file)
}

/// Returns the error with which the disk refuses a write.
fn refusal(disk: &Ext4) -> io::Result<String> {
    match write(disk, "refused").and_then(|file| file.sync_all()) {
        Ok(()) => Err(io::Error::other("a write succeeds")),
        Err(error) => Ok(error.to_string()),
    }
}
