//! Versions of a split, compared with the registered instances.

use spine_client::{Client, proto as v1};
use spine_model::config_entry::Resolver;
use spine_proto::split::{self, Caller, Receivers, SharedVersions, SplitState};

use super::entries::{Share, filter_in};
use crate::{config::EditedEntry, exit::Failure};

/// Result of the comparison.
pub(super) struct Versions {
    /// Versions with a share and no instance.
    pub(super) empty: Vec<String>,
    /// Receiver of the calls, if all versions with a share are empty.
    pub(super) fallback: Option<Fallback>,
}

/// Receiver of the calls of a split that ends with its versions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fallback {
    Failover,
    /// The versions that the split doesn't name.
    Successors,
    Nothing,
}

impl Versions {
    /// `None` if the service has no instance. A version whose instances can't be read counts as not empty.
    pub(super) async fn read(
        client: &Client,
        service: &str,
        shares: &[Share],
    ) -> Result<Option<Self>, Failure> {
        let instances = async |filter: &str| client.catalog.instances_where(service, filter).await.ok();
        if instances("").await.is_some_and(|found| found.is_empty()) {
            return Ok(None);
        }
        let resolver = EditedEntry::<Resolver>::read(&client.mesh, service).await?.content;
        let with_share = || shares.iter().filter(|share| share.percent > 0.0);
        let mut empty = Vec::new();
        for Share { version, .. } in with_share() {
            if instances(&filter_in(&resolver, version)).await.is_some_and(|found| found.is_empty()) {
                empty.push(version.clone());
            }
        }
        if empty.len() < with_share().count() {
            return Ok(Some(Self { empty, fallback: None }));
        }
        if !resolver.failover.is_empty() {
            return Ok(Some(Self { empty, fallback: Some(Fallback::Failover) }));
        }
        let named: Vec<_> = shares.iter().map(|share| filter_in(&resolver, &share.version)).collect();
        let unnamed = instances(&format!("not (({}))", named.join(") or ("))).await.unwrap_or_default();
        let has_successor = unnamed.iter().any(|endpoint| endpoint.status() != v1::Status::Critical);
        let fallback =
            match split::receivers(Caller::Proxy, SplitState { shared: SharedVersions::Gone, has_successor })
            {
                Receivers::Unnamed => Fallback::Successors,
                Receivers::Shares | Receivers::All | Receivers::Nobody => Fallback::Nothing,
            };
        Ok(Some(Self { empty, fallback: Some(fallback) }))
    }
}
