//! `spine split`: splits the mesh's requests for a service between its versions.
//!
//! It writes the config entries that one would write by hand: a subset for each version in the
//! `service-resolver`, then the `service-splitter`. Only the splitter moves traffic, so an interrupted
//! command can simply be repeated.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use serde_json::Number;
use spine_client::{Client, Error, Mesh, proto as v1};
use spine_model::config_entry::edit::{
    self, Editable, ProxyDefaults, Resolver, ServiceDefaults, Splitter, Subset,
};

use super::{
    Connection, Printing, Streams,
    config::EditedEntry,
    connect::status::await_acknowledged,
    exit::Failure,
    print::{self, Row},
};

/// Differences up to which the name of another service is suggested.
const MISSPELLING_DISTANCE_MAX: usize = 2;

/// Split the mesh's requests for a service between its versions.
#[derive(Args, Debug)]
pub struct Split {
    /// Name of the service
    service: String,
    /// Shares that add up to 100, such as v1=80 v2=20. Without any, the present ones are shown
    #[arg(value_name = "VERSION=PERCENT", value_parser = share)]
    shares: Vec<Share>,
    /// Set the protocol of the service. Requests can only be split once it has one of these
    #[arg(long, value_parser = ["http", "http2", "grpc"], requires = "shares")]
    protocol: Option<String>,
    /// End the split, so that all instances get requests by their weights
    #[arg(long, conflicts_with = "shares")]
    clear: bool,
    /// Wait until every connected proxy has acknowledged the shares, for 30s or this time
    #[arg(long, value_name = "TIME", value_parser = super::duration)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "30s")]
    wait: Option<Duration>,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

/// Share of one version.
#[derive(Clone, Debug, Serialize)]
struct Share {
    version: String,
    percent: f64,
}

impl Split {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        self.check_shares()?;
        let client = self.connection.client(streams).await?;
        let mesh = &client.mesh;
        let changed_at = if self.clear {
            mesh.delete_config(Splitter::KIND.as_str(), &self.service).await?
        } else if self.shares.is_empty() {
            None
        } else {
            let index = self.write(mesh).await?;
            if let Some(warning) = self.unknown_service(&client).await {
                // A closed pipe must not stop the command.
                let _ = writeln!(streams.err, "warning: {warning}");
            }
            Some(index)
        };
        if changed_at.is_some() {
            self.remove_unused_subsets(mesh).await?;
        }
        let splitter = EditedEntry::<Splitter>::read(mesh, &self.service).await?;
        let shares: Vec<_> = splitter.content.splits.iter().map(Share::of).collect();
        print::rows(streams, self.printing.output, &shares)?;
        if let Some(within) = self.wait {
            let index = changed_at.filter(|_| self.clear).unwrap_or(splitter.modify_index);
            let proxies = await_acknowledged(&self.connection, &client, index, within, streams).await?;
            writeln!(streams.err, "acknowledged by all connected proxies: {proxies}")?;
        }
        Ok(())
    }

    fn check_shares(&self) -> Result<(), Failure> {
        let hundredths: f64 = self.shares.iter().map(|share| (share.percent * 100.0).round()).sum();
        if !self.shares.is_empty() && (hundredths - 10_000.0).abs() >= 1.0 {
            let sum = hundredths / 100.0;
            return Err(Failure::Usage(format!("the shares add up to {sum}; they must add up to 100")));
        }
        Ok(())
    }

    /// Warning if the service has no instance. That is no error, because a split may come before its service.
    async fn unknown_service(&self, client: &Client) -> Option<String> {
        let service = &self.service;
        let request =
            v1::ServiceInstancesRequest { service: service.clone(), limit: 1, ..Default::default() };
        if !client.catalog.instances_page(request).await.ok()?.endpoints.is_empty() {
            return None;
        }
        let known = client.catalog.services().await.unwrap_or_default();
        let distances = known.iter().map(|known| (strsim::osa_distance(service, &known.name), &known.name));
        let nearest = distances.min().filter(|(distance, _)| *distance <= MISSPELLING_DISTANCE_MAX);
        let hint = nearest.map(|(_, name)| format!("; did you mean {name:?}?")).unwrap_or_default();
        Some(format!("no instance of the service {service:?} is registered{hint}"))
    }

    /// Writes the entries, and returns the index at which the shares changed.
    async fn write(&self, mesh: &Mesh) -> Result<u64, Failure> {
        self.ensure_protocol(mesh).await?;
        let mut resolver = EditedEntry::<Resolver>::read(mesh, &self.service).await?;
        for Share { version, .. } in &self.shares {
            resolver.content.subsets.entry(version.clone()).or_insert_with(|| subset(version));
        }
        resolver.store(mesh).await?;
        let mut splitter = EditedEntry::<Splitter>::read(mesh, &self.service).await?;
        let splits = self.shares.iter().map(|share| {
            // A share keeps its other fields, such as changes of headers.
            let before =
                splitter.content.splits.iter().find(|split| Share::of(split).version == share.version);
            let new = || edit::Split { subset: share.version.clone(), ..edit::Split::default() };
            edit::Split { weight: Number::from_f64(share.percent), ..before.cloned().unwrap_or_else(new) }
        });
        splitter.content.splits = splits.collect();
        splitter.store(mesh).await
    }

    /// Sets or checks the protocol. It is never guessed: proxies that take a database for HTTP would cut off
    /// its clients.
    async fn ensure_protocol(&self, mesh: &Mesh) -> Result<(), Failure> {
        let mut own = EditedEntry::<ServiceDefaults>::read(mesh, &self.service).await?;
        if let Some(protocol) = &self.protocol {
            own.content.protocol.clone_from(protocol);
            return own.store(mesh).await.map(drop);
        }
        let global = EditedEntry::<ProxyDefaults>::read(mesh, "global").await?;
        let protocol =
            if own.content.protocol.is_empty() { global.content.protocol() } else { &own.content.protocol };
        if matches!(protocol, "" | "tcp") {
            return Err(Failure::GuardFailed(format!(
                "the protocol of {:?} is tcp, which has no requests to split; add --protocol with http, http2 or grpc",
                self.service
            )));
        }
        Ok(())
    }

    /// Removes the subsets that earlier splits have added, so that they don't pile up with each release.
    async fn remove_unused_subsets(&self, mesh: &Mesh) -> Result<(), Failure> {
        let mut resolver = EditedEntry::<Resolver>::read(mesh, &self.service).await?;
        if resolver.content.subsets.is_empty() {
            return Ok(());
        }
        resolver.content.subsets.retain(|name, defined| {
            let is_generated = defined.filter == subset(name).filter && defined.other.is_empty();
            !is_generated || self.shares.iter().any(|share| share.version == *name)
        });
        match resolver.store(mesh).await {
            // They stay if a route still needs one of them.
            Ok(_) | Err(Failure::GuardFailed(_) | Failure::Client(Error::Refused(_))) => Ok(()),
            Err(failure) => Err(failure),
        }
    }
}

/// Subset of the instances that have a version as metadata or as a tag. As in lookups, a leading `v` doesn't
/// matter.
fn subset(version: &str) -> Subset {
    let bare = version.strip_prefix('v').unwrap_or(version);
    let test = |text: &str| format!(r#"Service.Meta.version == "{text}" or "{text}" in Service.Tags"#);
    Subset { filter: format!("{} or {}", test(&format!("v{bare}")), test(bare)), ..Subset::default() }
}

fn share(text: &str) -> Result<Share, &'static str> {
    let (version, percent) = text.split_once('=').ok_or("write a share as VERSION=PERCENT, such as v2=20")?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._+-".contains(c);
    if matches!(version, "" | "v") || !version.chars().all(is_plain) {
        return Err("a version consists of letters, digits and . _ + -");
    }
    let percent =
        percent.trim_end_matches('%').parse().ok().filter(|percent| (0.0..=100.0).contains(percent));
    Ok(Share { version: version.into(), percent: percent.ok_or("a share is a number from 0 to 100")? })
}

impl Share {
    /// Share in a splitter. One that names a service is shown as `SERVICE/SUBSET`.
    fn of(split: &edit::Split) -> Self {
        Self {
            version: match (&*split.service, &*split.subset) {
                ("", subset) => subset.into(),
                (service, subset) => format!("{service}/{subset}"),
            },
            percent: split.percent(),
        }
    }
}

impl Row for Share {
    const HEADER: &'static [&'static str] = &["VERSION", "PERCENT"];

    fn cells(&self) -> Vec<String> {
        vec![self.version.clone(), self.percent.to_string()]
    }
}
