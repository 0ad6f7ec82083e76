//! The mirror: copies keys and services between Spine and the registry that it replaces, so that clients can
//! move one by one.
//!
//! ```text
//!                 ┌── keys:     from the owner of each key to the other side ──┐
//!  consul, etcd ◄─┤                                                            ├─► spine
//!                 └── services: both ways, under nodes of the mirror ──────────┘
//!  run:      holds the lock, runs the copiers, and reports their condition
//!  operate:  cutover, confirmation, comparison and end, for the operator
//! ```
//!
//! The mirror is a client of both registries, and stores nothing itself. Its lock, the owners of the keys and
//! its safeguards are in Spine's state ([`spine_core::mirror`]). After an error a copier reads both sides
//! again, so every write may be repeated, and the process may be killed at any time. The modules `plan`
//! decide what to write, and the modules `guard` which deletions are held, without I/O.
//!
//! Invariant: no wrong answer makes a key vanish from both sides. If the owner has really lost a key, and
//! nothing tells that from a client's deletion, its copy is protected only by the limit on deletions.
//!
//! A copy is deleted after three checks: `inspector.rs` finds the known cluster and all rights, `keys/guard.rs`
//! admits the deletion, and the owner says that this very key is gone. The count of deletions is durable before one
//! is sent. After a restore of Spine, `keys/copier/restore.rs` holds all changes of the old registry's keys.
//!
//! `keys/exposure.rs` keeps protected keys out of a Spine that would show them to everybody.

mod condition;
mod consul;
mod error;
mod etcd;
mod http;
mod identity;
mod inspector;
mod keys;
mod note;
mod numbers;
mod operate;
mod overwrite;
mod pair;
mod record;
mod run;
mod services;
mod spine;
mod start;

use std::{path::PathBuf, sync::Arc};

use futures::{FutureExt, future::BoxFuture};
use spine_core::{ConfigKind, Key, mirror::Subject};

use self::{
    consul::Consul,
    etcd::Etcd,
    http::Http,
    identity::KnownCluster,
    keys::{KeyStore, OldKeyStore, exposure},
    record::Record,
    services::{Catalog, Catalogs},
    spine::Spine,
};
pub use self::{
    consul::{Definitions, Unread},
    error::{Error, Result},
    http::TlsPem,
    operate::{
        Comparison, CutoverOutcome, EndOutcome, Finding, compare, confirm, cut_over, end, restore_problem,
    },
    run::{Settings, run},
    spine::is_held,
};

/// Client of the registry that Spine replaces.
#[derive(Clone)]
pub struct OldRegistry {
    /// Kind and URL.
    origin: String,
    keys: Arc<dyn OldKeyStore>,
    /// `None` for etcd, which has only keys.
    catalog: Option<Arc<dyn Catalog>>,
    /// `None` for etcd.
    consul: Option<Arc<Consul>>,
    /// Name of a cluster that may replace the one from which the copies are.
    accepted: Option<String>,
    export_dir: Option<PathBuf>,
    /// True if keys may be replaced although a migration has ended.
    is_migrated_again: bool,
}

impl OldRegistry {
    /// Creates a client of Consul's HTTP API.
    ///
    /// # Errors
    /// [`Error::Usage`] if the URL or a certificate is invalid.
    pub fn consul(url: &str, tls: &TlsPem, token: Option<String>) -> Result<Self> {
        let http = Http::new(url, 8500, tls)?;
        let origin = format!("{}{}", consul::ORIGIN_PREFIX, http.base());
        let consul = Arc::new(Consul { http, token, reduced: consul::ReducedCopies::default() });
        Ok(Self {
            origin,
            keys: consul.clone(),
            catalog: Some(consul.clone()),
            consul: Some(consul),
            accepted: None,
            is_migrated_again: false,
            export_dir: None,
        })
    }

    /// Creates a client of etcd's JSON gateway. `user` is `NAME:PASSWORD`.
    ///
    /// # Errors
    /// [`Error::Usage`] if the URL, a certificate or the user is invalid.
    pub fn etcd(url: &str, tls: &TlsPem, user: Option<&str>) -> Result<Self> {
        let http = Http::new(url, 2379, tls)?;
        Ok(Self {
            origin: format!("etcd {}", http.base()),
            keys: Arc::new(Etcd::new(http, user)?),
            catalog: None,
            consul: None,
            accepted: None,
            is_migrated_again: false,
            export_dir: None,
        })
    }

    /// Leaves out the services, so that only keys are copied and compared.
    pub fn without_services(self) -> Self {
        Self { catalog: None, ..self }
    }

    /// Accepts the cluster with this name in the place of the one from which the copies are.
    pub fn accepting(self, cluster: Option<String>) -> Self {
        Self { accepted: cluster, ..self }
    }

    /// Sets the directory for exports of the keys. `None`: the current one, or else the temporary one.
    pub fn exporting_to(self, export_dir: Option<PathBuf>) -> Self {
        Self { export_dir, ..self }
    }

    /// Lets [`Settings::overwrite`] replace keys although a migration into this Spine cluster has ended.
    pub fn migrated_again(self, is_migrated_again: bool) -> Self {
        Self { is_migrated_again, ..self }
    }

    /// Reads Consul's access rules, its prepared queries, and its config entries of these kinds.
    ///
    /// # Errors
    /// The registry is etcd, or can't be used.
    pub fn definitions(self, kinds: Vec<ConfigKind>) -> BoxFuture<'static, Result<Definitions>> {
        let reading = async move {
            let consul =
                self.consul.ok_or_else(|| Error::Usage("only Consul has something to import".into()))?;
            consul.definitions(&kinds).await
        };
        reading.boxed()
    }

    /// Checks that Spine doesn't show everybody the keys that this registry protects in general.
    ///
    /// # Errors
    /// [`Error::Conflict`] if it does. Or a registry can't be used.
    pub fn check_exposure(self, client: spine_client::Client) -> BoxFuture<'static, Result<()>> {
        async move { exposure::check_prefix(&*self.keys, &Spine::without_lock(client), &Key::new()).await }
            .boxed()
    }

    /// Checks that both credentials read all that is mirrored, and that this is the cluster of the record,
    /// not Spine itself.
    async fn check(&self, spine: &Spine, roots: &[Key], record: &Record) -> Result<()> {
        self.keys.check_reads(roots).await?;
        KeyStore::check_reads(spine, roots).await?;
        for root in roots {
            self.keys.position(root).await?;
        }
        if let Some(old) = self.catalog.as_deref() {
            Catalogs { old, spine }.check_reads().await?;
            old.services().await?;
        }
        let found = self.keys.identity().await?;
        // The mirror would write outdated copies over their own originals.
        if spine.identity().await?.is_same_cluster(&found) {
            return Err(Error::Conflict(format!(
                "{} is the Spine cluster that the mirror writes to. Give the address of the old registry",
                self.origin
            )));
        }
        let mut known: KnownCluster = record.memory(&Subject::Cluster).unwrap_or_default();
        known.meet(found, self.accepted.as_deref())
    }
}
