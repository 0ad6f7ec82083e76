//! Data about this machine in the form of Consul's `agent/host`. What the system doesn't provide is 0 or
//! empty.

use std::{fs, path::Path};

use spine_consul::{DiskSpace, Machine, Memory, OperatingSystem, Processor};
use spine_core::WallTime;
use spine_file::limits::DOCUMENT_BYTES_MAX;

use crate::machine::Disk;

/// Describes this machine, and the file system of a directory.
pub(super) fn describe(data_dir: &Path, now: WallTime) -> Machine {
    let read = |path: &str| spine_file::read_text(path, DOCUMENT_BYTES_MAX).unwrap_or_default();
    Machine {
        memory: memory(&read("/proc/meminfo")),
        processors: processors(&read("/proc/cpuinfo")),
        system: system(&read("/proc/uptime"), &read("/etc/os-release"), now),
        disk: disk(data_dir),
        measured_at: now.0.saturating_mul(1_000_000),
        errors: (),
    }
}

#[expect(clippy::cast_precision_loss, reason = "a percentage for people")]
fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 * 100.0 / whole as f64 }
}

/// Reads `/proc/meminfo`.
fn memory(text: &str) -> Memory {
    let bytes = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap_or(0) << 10
    };
    let total = bytes("MemTotal");
    let available = bytes("MemAvailable");
    let used = total.saturating_sub(available);
    Memory { total, available, used, used_percent: percent(used, total), free: bytes("MemFree") }
}

/// Reads `/proc/cpuinfo`: one paragraph for each processor.
fn processors(text: &str) -> Vec<Processor> {
    let paragraphs = text.split("\n\n").filter(|paragraph| !paragraph.trim().is_empty());
    let described = paragraphs.filter_map(|paragraph| {
        let value = |name: &str| {
            let fields = paragraph.lines().filter_map(|line| line.split_once(':'));
            let mut values = fields.filter(|(key, _)| key.trim() == name);
            values.next().map_or("", |(_, value)| value.trim()).to_owned()
        };
        Some(Processor {
            cpu: value("processor").parse().ok()?,
            vendor_id: value("vendor_id"),
            model_name: value("model name"),
            mhz: value("cpu MHz").parse().unwrap_or(0.0),
        })
    });
    described.collect()
}

/// Describes the operating system by `uname`, `/proc/uptime` and `/etc/os-release`.
fn system(uptime: &str, release: &str, now: WallTime) -> OperatingSystem {
    let uname = rustix::system::uname();
    let text = |part: &std::ffi::CStr| part.to_string_lossy().into_owned();
    let seconds = uptime.split(['.', ' ']).next().and_then(|seconds| seconds.parse().ok());
    let uptime: u64 = seconds.unwrap_or(0);
    let field = |name: &str| {
        let mut fields = release.lines().filter_map(|line| line.split_once('='));
        let value = fields.find(|(key, _)| *key == name);
        value.map_or("", |(_, value)| value.trim_matches('"')).to_owned()
    };
    OperatingSystem {
        hostname: text(uname.nodename()),
        uptime,
        boot_time: (now.0 / 1_000).saturating_sub(uptime),
        procs: processes(),
        os: std::env::consts::OS.to_owned(),
        platform: field("ID"),
        platform_version: field("VERSION_ID"),
        kernel_version: text(uname.release()),
        kernel_arch: text(uname.machine()),
    }
}

/// Number of processes.
fn processes() -> u64 {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let is_process = |name: &str| name.bytes().all(|byte| byte.is_ascii_digit());
    let processes = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_process));
    processes.count() as u64
}

fn disk(data_dir: &Path) -> DiskSpace {
    let path = data_dir.display().to_string();
    let Ok(disk) = Disk::of(data_dir) else {
        return DiskSpace { path, ..DiskSpace::default() };
    };
    let used = disk.total_bytes.saturating_sub(disk.available_bytes);
    DiskSpace {
        path,
        fstype: disk.kind,
        total: disk.total_bytes,
        free: disk.available_bytes,
        used,
        used_percent: percent(used, disk.total_bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_processors_are_read_from_linuxs_files() {
        let memory = memory("MemTotal:  1000 kB\nMemFree:   100 kB\nMemAvailable:  750 kB\n");
        assert_eq!((memory.total, memory.used, memory.free), (1_024_000, 256_000, 102_400));
        assert!((memory.used_percent - 25.0).abs() < 0.01);
        let text = "processor\t: 0\nmodel name\t: A: B\ncpu MHz\t\t: 2500.5\n\nprocessor\t: 1\n\n";
        let processors = processors(text);
        assert_eq!(processors.len(), 2);
        assert_eq!((&*processors[0].model_name, processors[1].cpu), ("A: B", 1));
    }

    #[test]
    fn this_machine_is_described() {
        let place = tempfile::tempdir().unwrap();
        let machine = describe(place.path(), WallTime(1_000_000_000_000));
        assert!(machine.disk.total > 0 && machine.system.procs > 0, "{machine:?}");
        assert!(!machine.system.hostname.is_empty() && !machine.processors.is_empty());
    }
}
