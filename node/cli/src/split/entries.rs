//! Config entries of a split between versions: a subset for each version in the `service-resolver`, and the shares
//! in the `service-splitter`.

use std::fmt;

use serde::{Deserialize, Serialize};
use spine_client::{Client, Mesh};
pub(crate) use spine_model::config_entry::edit::{percent, version};
use spine_model::config_entry::{Resolver, Splitter, Subset, settings};
use spine_proto::{
    split::{VersionShares, version_of},
    version::will_do,
};

use crate::{Streams, config::EditedEntry, exit::Failure, print::Row};

/// Keys in the metadata of a split. Release 0.7.0 lets a split steer lookups, or end with its versions, only if they
/// have the value `true`. This release writes them for its servers and clients, and goes by neither.
pub(crate) const LOOKUPS: &str = "spine-lookups";
pub(crate) const ENDS_WITH_VERSIONS: &str = "spine-ends-with-versions";

/// Notice for a split whose subsets aren't versions.
pub(crate) const ONLY_IN_MESH: &str =
    "a subset of the split is no version of the service, so Spine's clients and DNS ignore the shares";

/// Share of one version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Share {
    pub(crate) version: String,
    pub(crate) percent: f64,
}

/// Shares of a splitter. One that names a service is shown as `SERVICE/SUBSET`.
pub(crate) fn shares(splitter: &Splitter) -> Vec<Share> {
    splitter.splits.iter().map(|split| Share { version: split.name(), percent: split.percent() }).collect()
}

/// Sets the shares of versions. `filter_of` gives the filter of a version's subset.
pub(crate) fn set_shares(splitter: &mut Splitter, shares: &[Share], filter_of: impl Fn(&str) -> String) {
    splitter.set_shares(shares.iter().map(|share| (share.version.as_str(), share.percent)));
    splitter.meta.insert(ENDS_WITH_VERSIONS.into(), "true".into());
    // Clients of 0.7.0 take the names of the subsets for versions.
    let is_named_well = |Share { version, .. }: &Share| {
        version_of(&filter_of(version)).is_some_and(|selected| will_do(selected, version))
    };
    splitter.meta.remove(LOOKUPS);
    splitter.meta.extend(shares.iter().all(is_named_well).then(|| (LOOKUPS.into(), "true".into())));
}

/// Shares of a service's versions in lookups.
pub(crate) async fn version_shares(mesh: &Mesh, service: &str) -> Result<VersionShares, Failure> {
    Ok(VersionShares::of_chain(service, &mesh.discovery_chain(service).await?))
}

/// Adds the subsets that the versions lack. Returns the resolver as it was before.
pub(crate) async fn add_subsets(mesh: &Mesh, service: &str, shares: &[Share]) -> Result<Resolver, Failure> {
    let mut resolver = EditedEntry::<Resolver>::read(mesh, service).await?;
    let before = resolver.content.clone();
    for Share { version, .. } in shares {
        resolver.content.subsets.entry(version.clone()).or_insert_with(|| subset(version));
    }
    if resolver.content.subsets.len() > before.subsets.len() {
        resolver.store(mesh).await?;
    }
    Ok(before)
}

/// Subset of the instances that have a version as metadata or as a tag. As in lookups, a leading `v` doesn't
/// matter.
pub(crate) fn subset(version: &str) -> Subset {
    let bare = version.strip_prefix('v').unwrap_or(version);
    let test = |text: &str| format!(r#"Service.Meta.version == "{text}" or "{text}" in Service.Tags"#);
    Subset { filter: format!("{} or {}", test(&format!("v{bare}")), test(bare)), ..Subset::default() }
}

/// Filter by which the mesh finds the instances of a version, once its subset is stored.
pub(crate) fn filter_in(resolver: &Resolver, version: &str) -> String {
    resolver.subsets.get(version).map_or_else(|| subset(version).filter, |stored| stored.filter.clone())
}

/// Sets or checks the protocol. It is never guessed for a service in the mesh: proxies that take a database for HTTP
/// would cut off its clients.
pub(crate) async fn ensure_protocol(
    client: &Client,
    service: &str,
    wanted: Option<&str>,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let mut own = EditedEntry::<settings::ServiceDefaults>::read(&client.mesh, service).await?;
    let global = EditedEntry::<settings::ProxyDefaults>::read(&client.mesh, "global").await?;
    let present =
        if own.content.protocol.is_empty() { global.content.protocol() } else { &own.content.protocol };
    let has_sidecars = has_sidecars(client, service).await;
    own.content.protocol = match (wanted, present) {
        (Some(wanted), _) => {
            if wanted != present && has_sidecars == Some(true) {
                writeln!(
                    streams.err,
                    "warning: the new protocol closes the open connections to {service} in the mesh"
                )?;
            }
            wanted.into()
        }
        (None, "") if has_sidecars == Some(false) => {
            let note = "a split needs a protocol, which only sidecars use; --protocol sets another one";
            writeln!(streams.err, "note: {service} gets the protocol http: {note}")?;
            "http".into()
        }
        (None, "" | "tcp") => {
            return Err(Failure::GuardFailed(format!(
                "the protocol of {service:?} is tcp, which has no requests to split; add --protocol with http, http2 or grpc"
            )));
        }
        (None, _) => return Ok(()),
    };
    own.store(&client.mesh).await.map(drop)
}

/// True if an instance of the service is in the mesh. `None` if the server doesn't say.
pub(crate) async fn has_sidecars(client: &Client, service: &str) -> Option<bool> {
    Some(!client.catalog.mesh_instances(service, "").await.ok()?.is_empty())
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.version, self.percent)
    }
}

impl Row for Share {
    const HEADER: &'static [&'static str] = &["VERSION", "PERCENT"];

    fn cells(&self) -> Vec<String> {
        vec![self.version.clone(), self.percent.to_string()]
    }
}
