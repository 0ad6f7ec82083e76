//! Credential plugins: the programs under `exec` in a kubeconfig, with which cloud providers issue credentials.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, UNIX_EPOCH},
};

use serde::Deserialize;
use serde_json::json;
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use tokio::{io::AsyncReadExt, process::Command, time::timeout};

use super::kubeconfig::Cluster;
use crate::{Error, Result, objects::or_default, status::now_ms};

/// Time that a plugin gets. One that waits for a person takes longer.
const RUN_TIME: Duration = Duration::from_mins(1);
/// Extension of a kubeconfig's cluster that has its settings for plugins.
const EXEC_EXTENSION: &str = "client.authentication.k8s.io/exec";

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Plugin {
    api_version: String,
    command: PathBuf,
    #[serde(deserialize_with = "or_default")]
    args: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    env: Vec<Variable>,
    provide_cluster_info: bool,
    #[serde(deserialize_with = "or_default")]
    install_hint: String,
}

#[derive(Clone, Deserialize)]
struct Variable {
    name: String,
    value: String,
}

/// Credential that a plugin has printed. Certificate and key are in PEM format.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Issued {
    pub(super) token: Option<String>,
    pub(super) client_certificate_data: Option<String>,
    pub(super) client_key_data: Option<String>,
    expiration_timestamp: Option<String>,
}

#[derive(Deserialize)]
struct Output {
    status: Issued,
}

impl Plugin {
    /// A command with a slash is relative to the kubeconfig. One without is searched in `PATH`.
    pub(super) fn locate_in(&mut self, directory: &Path) {
        if self.command.components().nth(1).is_some() {
            self.command = directory.join(&self.command);
        }
    }

    pub(super) async fn run(&self, cluster: &Cluster) -> Result<Issued> {
        let output = timeout(RUN_TIME, self.output(cluster)).await;
        let output =
            output.unwrap_or_else(|_| Err("it hasn't ended in time, and may wait for a login".into()));
        let issued = output.and_then(|output| {
            serde_json::from_slice::<Output>(&output).map_err(|_| "it has printed no ExecCredential".into())
        });
        issued.map(|output| output.status).map_err(|reason| {
            Error::Config(format!(
                "the kubeconfig's credential plugin {} failed: {reason}",
                self.command.display()
            ))
        })
    }

    async fn output(&self, cluster: &Cluster) -> Result<Vec<u8>, String> {
        let mut request = json!({ "apiVersion": self.api_version, "kind": "ExecCredential", "spec": { "interactive": false } });
        if self.provide_cluster_info {
            let settings = cluster.extensions.iter().find(|extension| extension.name == EXEC_EXTENSION);
            request["spec"]["cluster"] = json!({
                "server": cluster.server,
                "certificate-authority-data": cluster.certificate_authority_data,
                "tls-server-name": cluster.tls_server_name,
                "insecure-skip-tls-verify": cluster.insecure_skip_tls_verify,
                "proxy-url": cluster.proxy_url,
                "config": settings.map(|settings| &settings.extension),
            });
        }
        let mut child = Command::new(&self.command)
            .args(&self.args)
            .envs(self.env.iter().map(|variable| (&variable.name, &variable.value)))
            .env("KUBERNETES_EXEC_INFO", request.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("{error} {}", self.install_hint).trim_end().to_owned())?;
        let mut output = Vec::new();
        let stdout = child.stdout.take().expect("it is piped");
        stdout
            .take(SMALL_FILE_BYTES_MAX)
            .read_to_end(&mut output)
            .await
            .map_err(|error| error.to_string())?;
        let status = child.wait().await.map_err(|error| error.to_string())?;
        if status.success() { Ok(output) } else { Err(status.to_string()) }
    }
}

impl Issued {
    /// Time until it ends. `None` if the plugin names no end.
    pub(super) fn remaining(&self) -> Option<Duration> {
        let end = humantime::parse_rfc3339_weak(self.expiration_timestamp.as_ref()?).ok()?;
        Some(end.duration_since(UNIX_EPOCH + Duration::from_millis(now_ms())).unwrap_or_default())
    }
}
