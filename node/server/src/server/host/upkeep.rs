//! Part of a server's diagnosis: certificates, backups, silent hosts and definition files.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use spine_core::{State, Status};
use spine_identity::{IdentityDirectory, renewal_time, x509};
use spine_proto::v1;
use tokio::{sync::Semaphore, time::timeout};

use super::{DISK_TIMEOUT, millis};
use crate::{
    config::Config,
    definitions::{DefinitionFiles, FileOptions},
    telemetry::metrics::Metrics,
};

/// Number of silent hosts that are named.
const SILENT_HOSTS_NAMED: usize = 64;

/// Source of [`v1::Upkeep`].
pub(super) struct Upkeep {
    files: Arc<ServerFiles>,
    /// Ports that use the certificate of the server's identity, which it renews itself.
    renewed_ports: Vec<&'static str>,
    pub(super) backup_interval: Option<Duration>,
    /// Allows one reader of the files at once. A disk that hangs then blocks one thread.
    reading: Arc<Semaphore>,
}

/// Files that a diagnosis reads.
struct ServerFiles {
    identity: IdentityDirectory,
    /// `None` if there are no definition files, or all are read strictly.
    definitions: Option<DefinitionFiles>,
}

/// Facts from [`ServerFiles`]. Each is `None` if its files can't be read.
#[derive(Default)]
struct FileFacts {
    renewal_margin: Option<Duration>,
    has_lenient_definitions: Option<bool>,
}

impl Upkeep {
    pub(super) fn new(config: &Config, data_dir: &Path) -> Self {
        let identity = IdentityDirectory::within(data_dir);
        let certificates: [(_, Option<&PathBuf>); _] = [
            ("https", config.https.as_ref().map(|https| &https.tls.certificate)),
            ("grpc", config.grpc_tls.as_ref().map(|grpc| &grpc.tls.certificate)),
            ("etcd", config.etcd.tls.as_ref().map(|etcd| &etcd.tls.certificate)),
            ("peer", config.peer_tls.as_ref().map(|peer| &peer.certificate)),
        ];
        let own = identity.certificate_file();
        let renewed = certificates.into_iter().filter(|(_, file)| *file == Some(&own));
        let definitions = (config.definitions_dir.is_some() && !config.strict_definitions).then(|| {
            DefinitionFiles::new(FileOptions {
                directory: config.definitions_dir.clone(),
                data_dir: data_dir.to_owned(),
                // The start has recorded in the data directory which files come from that release.
                is_from_0_4: false,
                is_strict: false,
                scripts: None,
            })
        });
        Self {
            renewed_ports: renewed.map(|(port, _)| port).collect(),
            files: Arc::new(ServerFiles { identity, definitions }),
            backup_interval: config.backups.as_ref().map(|backups| backups.every),
            reading: Arc::new(Semaphore::new(1)),
        }
    }

    pub(super) async fn report(&self, state: &State, metrics: &Metrics) -> v1::Upkeep {
        let files = timeout(DISK_TIMEOUT, self.read_files()).await.ok().flatten().unwrap_or_default();
        let certificates = metrics.certificate_expiries().into_iter().map(|(port, expiry)| {
            let margin = files.renewal_margin.filter(|_| self.renewed_ports.contains(&port));
            v1::PortCertificate {
                port: port.to_owned(),
                expires_ms: u64::try_from(expiry).unwrap_or(0).saturating_mul(1_000),
                renewal_margin_ms: margin.map(millis),
            }
        });
        let progress = metrics.backup_progress();
        let silent = state.catalog().nodes().filter(|node| {
            let mut checks = state.health().of(&node.name, None);
            checks.any(|check| check.details.host_lease && check.status == Status::Critical)
        });
        let silent: Vec<_> = silent.map(|node| &node.name).collect();
        v1::Upkeep {
            certificates: certificates.collect(),
            backups: self.backup_interval.map(|every| v1::BackupSchedule {
                every_ms: millis(every),
                age_ms: progress.age.map(millis),
                failing: progress.is_failing,
            }),
            silent_hosts: silent.iter().take(SILENT_HOSTS_NAMED).map(ToString::to_string).collect(),
            silent_hosts_count: silent.len() as u64,
            lenient_definitions: match self.files.definitions {
                Some(_) => files.has_lenient_definitions,
                None => Some(false),
            },
        }
    }

    async fn read_files(&self) -> Option<FileFacts> {
        let permit = self.reading.clone().acquire_owned().await.ok()?;
        let files = self.files.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            files.read()
        });
        reading.await.ok()
    }
}

impl ServerFiles {
    fn read(&self) -> FileFacts {
        let definitions = self.definitions.as_ref().and_then(|files| files.read_at_start().ok());
        FileFacts {
            renewal_margin: self
                .identity
                .read(&self.identity.certificate_file(), renewal_margin)
                .ok()
                .flatten(),
            has_lenient_definitions: definitions.map(|definitions| definitions.needs_strict_option()),
        }
    }
}

/// Time from the renewal of a certificate in PEM form to its expiry.
fn renewal_margin(certificate: &str) -> Option<Duration> {
    let expiry = x509::expiry(&[CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?])?;
    (expiry - renewal_time(certificate)?).try_into().ok()
}
