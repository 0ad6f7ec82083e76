//! Prometheus with the job in `deploy/prometheus/mesh.yml`.

use std::{fs, process::Command};

use spine_testbed::process::Process;

use crate::{compat, spine_process::free_address};

/// Running Prometheus. It ends when this is dropped.
pub struct Prometheus {
    /// Its address, as `http://HOST:PORT`.
    pub url: String,
    _process: Process,
    _place: tempfile::TempDir,
}

impl Prometheus {
    /// Starts one that scrapes the sidecars of a registry each second.
    pub fn start(registry: &str) -> Self {
        let (place, address) = (tempfile::tempdir().expect("a temporary directory"), free_address());
        let job = include_str!("../../deploy/prometheus/mesh.yml");
        let job = job.replace("127.0.0.1:8500", registry.trim_start_matches("http://"));
        fs::write(place.path().join("job.yml"), job.replace("15s", "1s")).expect("it can be written");
        // Debian builds Prometheus without Consul's service discovery.
        let mut command = Command::new(compat::conda_program("prometheus", "2.34.0"));
        command
            .args(["--config.file=job.yml", "--storage.tsdb.path=data"])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(&place);
        let mut process = Process::new("prometheus", place.path().join("log"));
        process.start(&mut command).expect("it starts");
        Self { url: format!("http://{address}"), _process: process, _place: place }
    }
}
