//! Memory that this process may use: that of the machine, or less in a container or a unit of systemd.

use std::{cell::Cell, io, path::Path};

use rustix::io::Errno;
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_registry::memory::MemoryLimit;

/// Memory that is assumed if the system doesn't tell.
const ASSUMED: MemoryLimit = MemoryLimit(2 << 30);

/// Memory that this process may use. It changes when its container is resized.
pub fn of_process() -> MemoryLimit {
    read_limit().unwrap_or(ASSUMED)
}

/// Reads that memory. `None` if the system doesn't tell, or can't now.
pub fn read_limit() -> Option<MemoryLimit> {
    complete_limit_in(&|path| spine_file::read_text(path, SMALL_FILE_BYTES_MAX)).map(MemoryLimit)
}

/// Memory of a node that runs within another program.
pub(crate) fn of_embedded_node() -> MemoryLimit {
    embedded_share(of_process())
}

/// Half of a process's memory, and no less than a server needs if the process has that much.
pub fn embedded_share(process: MemoryLimit) -> MemoryLimit {
    MemoryLimit(process.0 / 2).max(MemoryLimit::LEAST).min(process)
}

/// Bytes that this process has in memory, without the pages of files, which the kernel can take back.
pub fn resident() -> Option<u64> {
    let status = spine_file::read_text(Path::new("/proc/self/status"), SMALL_FILE_BYTES_MAX).ok()?;
    kibibytes(&status, "RssAnon:")
}

/// Bytes in a line `NAME NUMBER kB`.
fn kibibytes(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1_024)
}

/// Result of [`limit_in`], unless a file can't be read just now. That one may have the least limit.
fn complete_limit_in(read: &dyn Fn(&Path) -> io::Result<String>) -> Option<u64> {
    let is_complete = Cell::new(true);
    let note = |error: &io::Error| {
        if matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM)) {
            is_complete.set(false);
        }
    };
    limit_in(&|path| read(path).inspect_err(note).ok()).filter(|_| is_complete.get())
}

/// Least of the machine's memory and the limits of the process's control groups. `read` reads a file.
fn limit_in(read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| kibibytes(&text, "MemTotal:"));
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    groups.lines().filter_map(|line| group_limit(line, read)).chain(machine).min()
}

/// Limit of the group in a line `NUMBER:CONTROLLERS:PATH`.
fn group_limit(line: &str, read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
    let (mount, names): (_, &[_]) = if controllers.is_empty() {
        // Version 2. Beyond `memory.high` the kernel slows a process down.
        ("/sys/fs/cgroup", &["memory.max", "memory.high"])
    } else if controllers.split(',').any(|controller| controller == "memory") {
        // Version 1. The statistics also have the limit of a group above that a container can't see, as on ECS.
        ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes", "memory.stat"])
    } else {
        return None;
    };
    // The limits of the groups above hold too. A container may see its own group in the place of the root.
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    let files =
        groups.flat_map(|group| names.iter().map(move |name| Path::new(mount).join(group).join(name)));
    let limit = |text: String| {
        let inherited = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
        // Without a limit the file has the word `max`, or a number beyond any machine.
        inherited.unwrap_or(&text).trim().parse().ok()
    };
    files.filter_map(|file| limit(read(&file)?)).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: Option<u64> = Some(8 << 30);

    /// Limit on a machine with 8 GiB, with these files below `/sys/fs/cgroup`.
    fn limit_with(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        limit_in(&|path| match path.to_str()? {
            "/proc/meminfo" => Some("MemTotal:  8388608 kB\nMemFree:  100 kB\n".to_owned()),
            "/proc/self/cgroup" => Some(groups.to_owned()),
            path => {
                let name = path.strip_prefix("/sys/fs/cgroup/")?;
                files.iter().find(|(file, _)| *file == name).map(|(_, text)| format!("{text}\n"))
            }
        })
    }

    #[test]
    fn the_least_limit_of_version_2_counts() {
        assert_eq!(limit_with("0::/", &[("memory.max", "1000")]), Some(1_000));
        assert_eq!(limit_with("0::/", &[("memory.max", "max")]), MACHINE);
        assert_eq!(limit_with("0::/a/b", &[("a/b/memory.max", "max"), ("a/memory.max", "900")]), Some(900));
        assert_eq!(
            limit_with("0::/a:b", &[("a:b/memory.max", "900"), ("a:b/memory.high", "800")]),
            Some(800)
        );
    }

    #[test]
    fn the_least_limit_of_version_1_counts() {
        let limit = |file, text| limit_with("5:cpu:/other\n4:blkio,memory:/docker/1\n0::/", &[(file, text)]);
        assert_eq!(limit("memory/docker/1/memory.limit_in_bytes", "1000"), Some(1_000));
        assert_eq!(limit("memory/memory.limit_in_bytes", "900"), Some(900));
        assert_eq!(limit("memory/memory.limit_in_bytes", "9223372036854771712"), MACHINE);
        assert_eq!(limit("memory/other/memory.limit_in_bytes", "900"), MACHINE);
        assert_eq!(limit("memory/memory.stat", "cache 4\nhierarchical_memory_limit 800\nrss 9"), Some(800));
    }

    #[test]
    fn files_that_are_missing_or_unreadable_set_no_limit() {
        assert_eq!(limit_with("nonsense", &[]), MACHINE);
        assert_eq!(limit_in(&|_| None), None);
    }

    #[test]
    fn without_an_open_file_for_each_reading_the_limit_is_unknown() {
        for (errno, expected) in [(Errno::NOENT, MACHINE), (Errno::MFILE, None)] {
            let read = |path: &Path| match path.to_str() {
                Some("/proc/meminfo") => Ok("MemTotal:  8388608 kB".to_owned()),
                _ => Err(errno.into()),
            };
            assert_eq!(complete_limit_in(&read), expected);
        }
    }
}
