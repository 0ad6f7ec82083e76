//! Config entries of a split between versions: a subset for each version in the `service-resolver`, and the shares
//! in the `service-splitter`.

use std::fmt;

use serde::{Deserialize, Serialize};
use spine_client::{Client, Mesh};
pub(crate) use spine_model::config_entry::edit::{percent, version};
use spine_model::config_entry::{Resolver, Splitter, Subset, settings};
use spine_proto::split::{ENDS_WITH_VERSIONS, LOOKUPS};

use crate::{Streams, config::EditedEntry, exit::Failure, print::Row};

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

/// Sets the shares of versions, and lets the split end with them.
pub(crate) fn set_shares(splitter: &mut Splitter, shares: &[Share]) {
    splitter.meta.insert(ENDS_WITH_VERSIONS.into(), "true".into());
    splitter.set_shares(shares.iter().map(|share| (share.version.as_str(), share.percent)));
}

/// True if the shares also hold for the lookups of Spine's clients.
pub(crate) fn steers_lookups(splitter: &Splitter) -> bool {
    splitter.meta.get(LOOKUPS).is_some_and(|value| value == "true")
}

pub(crate) fn set_lookups(splitter: &mut Splitter, steers: bool) {
    splitter.meta.remove(LOOKUPS);
    splitter.meta.extend(steers.then(|| (LOOKUPS.into(), "true".into())));
}

/// Adds the subsets that the versions lack.
pub(crate) async fn add_subsets(mesh: &Mesh, service: &str, shares: &[Share]) -> Result<(), Failure> {
    let mut resolver = EditedEntry::<Resolver>::read(mesh, service).await?;
    if shares.iter().all(|share| resolver.content.subsets.contains_key(&share.version)) {
        return Ok(());
    }
    for Share { version, .. } in shares {
        resolver.content.subsets.entry(version.clone()).or_insert_with(|| subset(version));
    }
    resolver.store(mesh).await.map(drop)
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
    steers_lookups: bool,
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
        (None, "") if steers_lookups && has_sidecars == Some(false) => {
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

/// Note about the callers that a split doesn't reach.
pub(crate) fn unsteered(steers_lookups: bool) -> String {
    let callers = if steers_lookups {
        "DNS and Consul's API"
    } else {
        "DNS, Consul's API and Spine's clients without --lookups"
    };
    format!(
        "{callers} ignore the shares; steer their callers by weights, with \
         `spine service update`"
    )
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
