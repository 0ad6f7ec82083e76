//! Part of a server's diagnosis: certificates, backups, silent hosts and definition files.

use std::{path::Path, sync::Arc};

use spine_core::{State, Status};
use spine_proto::v1;
use spine_registry::overview::Backups;
use tokio::{sync::Semaphore, time::timeout};

use super::{DISK_TIMEOUT, millis};
use crate::{
    config::Config,
    definitions::{DefinitionFiles, FileOptions},
    server::upkeep::UpkeepSchedule,
    telemetry::metrics::Metrics,
};

/// Number of silent hosts that are named.
const SILENT_HOSTS_NAMED: usize = 64;

/// Source of [`v1::Upkeep`].
pub(super) struct Upkeep {
    pub(super) schedule: UpkeepSchedule,
    /// `None` if there are no definition files, or all are read strictly.
    definitions: Option<Arc<DefinitionFiles>>,
    /// Allows one reader of the files at once. A disk that hangs then blocks one thread.
    reading: Arc<Semaphore>,
}

impl Upkeep {
    pub(super) fn new(config: &Config, data_dir: &Path) -> Self {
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
            schedule: UpkeepSchedule::of(config),
            definitions: definitions.map(Arc::new),
            reading: Arc::new(Semaphore::new(1)),
        }
    }

    pub(super) async fn report(&self, state: &State, metrics: &Metrics) -> v1::Upkeep {
        let lenient_definitions = timeout(DISK_TIMEOUT, self.has_lenient_definitions()).await.ok().flatten();
        let upkeep = self.schedule.read(metrics);
        let certificates = upkeep.certificates.iter().map(|(port, certificate)| v1::PortCertificate {
            port: (*port).to_owned(),
            expires_ms: certificate.expires.0,
            renewal_margin_ms: certificate.renewal_margin.map(millis),
        });
        let silent = state.catalog().nodes().filter(|node| {
            let mut checks = state.health().of(&node.name, None);
            checks.any(|check| check.details.host_lease && check.status == Status::Critical)
        });
        let silent: Vec<_> = silent.map(|node| &node.name).collect();
        let encode = |backups: Backups| v1::BackupSchedule {
            every_ms: millis(backups.every),
            age_ms: backups.age.map(millis),
            failing: backups.is_failing,
            index: metrics.backup_progress().index,
        };
        v1::Upkeep {
            certificates: certificates.collect(),
            backups: upkeep.backups.map(encode),
            local_backups: upkeep.local_backups.map(encode),
            silent_hosts: silent.iter().take(SILENT_HOSTS_NAMED).map(ToString::to_string).collect(),
            silent_hosts_count: silent.len() as u64,
            lenient_definitions,
        }
    }

    /// `None` if the files can't be read.
    async fn has_lenient_definitions(&self) -> Option<bool> {
        let Some(files) = self.definitions.clone() else {
            return Some(false);
        };
        let permit = self.reading.clone().acquire_owned().await.ok()?;
        let reading = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            files.read_at_start().ok().map(|definitions| definitions.needs_strict_option())
        });
        reading.await.ok()?
    }
}
