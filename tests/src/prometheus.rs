//! A Prometheus server as a process, on a free port of the loopback interface.

use std::{fs, net::SocketAddr, path::Path, process::Command, time::Duration};

use reqwest::Url;
use serde_json::Value;
use spine_testbed::process::Process;
use tempfile::TempDir;

use crate::{http, spine_process::free_address};

/// Time limit for a start on a loaded machine.
const READY_WITHIN: Duration = Duration::from_mins(1);

/// A running Prometheus. Dropping it kills the process.
#[derive(Debug)]
pub struct Prometheus {
    _process: Process,
    address: SocketAddr,
    _directory: TempDir,
}

impl Prometheus {
    /// Starts `program` with a configuration in YAML or JSON, and waits until it is ready.
    pub fn start(program: &Path, configuration: &str) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        fs::write(directory.path().join("prometheus.yml"), configuration).expect("an empty directory");
        let address = free_address();
        let mut command = Command::new(program);
        command
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(&directory);
        let mut process = Process::new("prometheus", directory.path().join("prometheus.log"));
        process.start(&mut command).expect("prometheus is installed");
        if let Err(error) =
            process.await_ready(READY_WITHIN, || http::is_ok(&format!("http://{address}/-/ready")))
        {
            panic!("{error}");
        }
        Self { _process: process, address, _directory: directory }
    }

    /// Present series of an expression, each with its labels in `metric`. Panics if the expression is
    /// invalid.
    pub fn query(&self, expression: &str) -> Vec<Value> {
        self.list("query", ("query", expression), "result")
    }

    /// Targets that it scrapes.
    pub fn targets(&self) -> Vec<Value> {
        self.list("targets", ("state", "active"), "activeTargets")
    }

    /// Value of a metric of Prometheus itself that has no labels.
    pub fn own_metric(&self, name: &str) -> Option<f64> {
        http::metric(self.address, name)
    }

    fn list(&self, endpoint: &str, parameter: (&str, &str), field: &str) -> Vec<Value> {
        let url = format!("http://{}/api/v1/{endpoint}", self.address);
        let url = Url::parse_with_params(&url, [parameter]).expect("a valid address");
        let answer = http::get_json(url.as_str());
        let list = answer.and_then(|answer| answer["data"][field].as_array().cloned());
        list.unwrap_or_else(|| panic!("Prometheus has no answer for {parameter:?}"))
    }
}
