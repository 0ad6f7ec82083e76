//! `spine split`: splits the requests for a service between its versions.
//!
//! It writes the config entries that one would write by hand: a subset for each version in the
//! `service-resolver`, then the `service-splitter`. Only the splitter moves traffic, so an interrupted
//! command can simply be repeated.

pub(crate) mod entries;
mod versions;

use std::time::Duration;

use clap::Args;
use spine_client::{Client, Error, Mesh, proto as v1};
use spine_model::config_entry::{Editable, Resolver, Splitter, edit::check_sum};
use spine_proto::split::version_of;

use self::{
    entries::{Share, subset},
    versions::{Fallback, Versions},
};
use super::{
    Connection, Printing, Streams, config::EditedEntry, connect::status::await_acknowledged, exit::Failure,
    outages, print, rollout,
};

/// Differences up to which the name of another service is suggested.
const MISSPELLING_DISTANCE_MAX: usize = 2;

/// Split the requests for a service between its versions.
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
    /// Don't ask if no version with a share has an instance
    #[arg(long, requires = "shares")]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

impl Split {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        if !self.shares.is_empty() {
            check_sum(self.shares.iter().map(|share| share.percent)).map_err(Failure::Usage)?;
        }
        let client = self.connection.client(streams).await?;
        let mesh = &client.mesh;
        let changed_at = if self.clear {
            mesh.delete_config(Splitter::KIND.as_str(), &self.service).await?
        } else if self.shares.is_empty() {
            None
        } else {
            Some(self.write(&client, streams).await?)
        };
        if changed_at.is_some() {
            self.remove_unused_subsets(mesh).await?;
            outages::warn(&client, streams, |service| service.eq_ignore_ascii_case(&self.service)).await;
        }
        let splitter = EditedEntry::<Splitter>::read(mesh, &self.service).await?;
        print::rows(streams, self.printing.output, &entries::shares(&splitter.content))?;
        if changed_at.is_none() {
            self.note_state(&client, &splitter.content, streams).await?;
        }
        if splitter.content.meta.contains_key(rollout::PROGRESS) {
            writeln!(streams.err, "note: a rollout has set these shares, and hasn't ended")?;
        }
        if let Some(within) = self.wait {
            let index = changed_at.filter(|_| self.clear).unwrap_or(splitter.modify_index);
            let survey = await_acknowledged(&self.connection, &client, index, within, &[]).await?;
            survey.warn_of_silent(streams)?;
            writeln!(streams.err, "acknowledged by all connected proxies: {}", survey.proxy_count())?;
        }
        Ok(())
    }

    /// Tells what the shares of a stored split don't show.
    async fn note_state(
        &self,
        client: &Client,
        splitter: &Splitter,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        if splitter.splits.is_empty() {
            return Ok(());
        }
        if entries::version_shares(&client.mesh, &self.service).await?.is_empty() {
            writeln!(streams.err, "note: {}", entries::ONLY_IN_MESH)?;
        }
        let versions = Versions::read(client, &self.service, &entries::shares(splitter)).await?;
        if versions.and_then(|it| it.fallback) == Some(Fallback::Successors) {
            let note =
                "no version with a share is registered, so those that the split doesn't name get the calls";
            writeln!(streams.err, "note: {note}")?;
        }
        outages::warn(client, streams, |service| service.eq_ignore_ascii_case(&self.service)).await;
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
        let hint = nearest.map_or_default(|(_, name)| format!("; did you mean {name:?}?"));
        Some(format!("no instance of the service {service:?} is registered{hint}"))
    }

    /// Warns of the versions that get a share and have no instance, although the service has some.
    async fn warn_of_empty_versions(
        &self,
        client: &Client,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let Some(versions) = Versions::read(client, &self.service, &self.shares).await? else {
            return Ok(());
        };
        let empty = versions.empty.iter();
        let mut warnings: Vec<_> = empty
            .map(|version| format!("no instance of {} has the version {version}", self.service))
            .collect();
        let result = match versions.fallback {
            None => return streams.announce(&warnings, true),
            Some(Fallback::Failover) => "depend on the resolver's Failover",
            Some(Fallback::Successors) => "go to the versions that the split doesn't name",
            Some(Fallback::Nothing) => "fail",
        };
        warnings.push(format!("so all requests through the mesh will {result}"));
        streams.announce(&warnings, self.yes)
    }

    /// Writes the entries, and returns the index at which the shares changed.
    async fn write(&self, client: &Client, streams: &mut Streams<'_>) -> Result<u64, Failure> {
        let (mesh, service) = (&client.mesh, &self.service);
        let mut splitter = EditedEntry::<Splitter>::read(mesh, service).await?;
        self.warn_of_empty_versions(client, streams).await?;
        entries::ensure_protocol(client, service, self.protocol.as_deref(), streams).await?;
        let resolver = entries::add_subsets(mesh, service, &self.shares).await?;
        entries::set_shares(&mut splitter.content, &self.shares, |version| {
            entries::filter_in(&resolver, version)
        });
        let ends_rollout = splitter.content.meta.remove(rollout::PROGRESS).is_some();
        let index = splitter.store(mesh).await?;

        let mut lines =
            Vec::from_iter(ends_rollout.then(|| format!("note: this ends the rollout of {service}")));
        if let Some(warning) = self.unknown_service(client).await {
            lines.push(format!("warning: {warning}"));
        }
        let is_version = |share: &Share| version_of(&entries::filter_in(&resolver, &share.version)).is_some();
        if !self.shares.iter().all(is_version) {
            lines.push(format!("warning: {}", entries::ONLY_IN_MESH));
        }
        for line in lines {
            // A closed pipe must not stop the command.
            let _ = writeln!(streams.err, "{line}");
        }
        Ok(index)
    }

    /// Removes the subsets that earlier splits have added, so that they don't pile up with each release.
    async fn remove_unused_subsets(&self, mesh: &Mesh) -> Result<(), Failure> {
        let mut resolver = EditedEntry::<Resolver>::read(mesh, &self.service).await?;
        let count = resolver.content.subsets.len();
        resolver.content.subsets.retain(|name, defined| {
            let is_generated = defined.filter == subset(name).filter && defined.other.is_empty();
            !is_generated || self.shares.iter().any(|share| share.version == *name)
        });
        if resolver.content.subsets.len() == count {
            return Ok(());
        }
        match resolver.store(mesh).await {
            // They stay if a route still needs one of them.
            Ok(_) | Err(Failure::GuardFailed(_) | Failure::Client(Error::Refused(_))) => Ok(()),
            Err(failure) => Err(failure),
        }
    }
}

fn share(text: &str) -> Result<Share, &'static str> {
    let (version, percent) = text.split_once('=').ok_or("write a share as VERSION=PERCENT, such as v2=20")?;
    Ok(Share { version: entries::version(version)?, percent: entries::percent(percent)? })
}
