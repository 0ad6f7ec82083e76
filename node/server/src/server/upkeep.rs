//! Certificates and backups of this server, for the overview and the diagnosis.

use std::time::Duration;

use spine_core::WallTime;
use spine_registry::overview::{Backups, Certificate, Upkeep};

use crate::{
    config::{Config, Mode},
    telemetry::metrics::Metrics,
};

/// Settings that say when a backup or the renewal of a certificate is due.
#[derive(Clone)]
pub(super) struct UpkeepSchedule {
    backup_interval: Option<Duration>,
    are_backups_local: bool,
    /// Ports that use the certificate of the server's identity, which it renews itself.
    renewed_ports: Vec<&'static str>,
    /// Time from the renewal of that certificate to its expiry.
    renewal_margin: Option<Duration>,
    is_for_development: bool,
}

impl UpkeepSchedule {
    pub(super) fn of(config: &Config) -> Self {
        let files = [
            ("https", config.https.as_ref().map(|https| &https.tls.certificate)),
            ("grpc", config.grpc_tls.as_ref().map(|grpc| &grpc.tls.certificate)),
            ("etcd", config.etcd.tls.as_ref().map(|etcd| &etcd.tls.certificate)),
            ("peer", config.peer_tls.as_ref().map(|peer| &peer.certificate)),
        ];
        let identity = config.identity.as_ref();
        let own = identity.map(|identity| identity.directory.certificate_file());
        let renewed = files.into_iter().filter(|(_, file)| *file == own.as_ref());
        Self {
            is_for_development: config.mode == Mode::Dev,
            backup_interval: config.backups.as_ref().map(|backups| backups.every),
            are_backups_local: config.backups.as_ref().is_some_and(|backups| backups.is_local),
            renewed_ports: renewed.map(|(port, _)| port).collect(),
            // Each start writes a certificate with this lifetime.
            renewal_margin: identity.map(|identity| identity.settings.certificate_lifetime() / 2),
        }
    }

    /// Certificates and backups at this moment.
    pub(super) fn read(&self, metrics: &Metrics) -> Upkeep {
        let certificates = metrics.certificate_expiries().into_iter().map(|(port, seconds)| {
            let expires = WallTime(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000));
            let renewal_margin = self.renewal_margin.filter(|_| self.renewed_ports.contains(&port));
            (port, Certificate { expires, renewal_margin })
        });
        let progress = metrics.backup_progress();
        let backups = self.backup_interval.map(|every| Backups {
            every,
            age: progress.age,
            is_failing: progress.is_failing,
        });
        Upkeep {
            certificates: certificates.collect(),
            backups: backups.filter(|_| !self.are_backups_local),
            local_backups: backups.filter(|_| self.are_backups_local),
            is_for_development: self.is_for_development,
        }
    }
}
