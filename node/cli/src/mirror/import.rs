//! `spine mirror import`: copies Consul's access rules, config entries and prepared queries once.
//!
//! ```text
//!  Consul's JSON ──► items ──► plan ◄── checks by the cluster
//!                               └─────► writes, in the plan's order
//! ```
//!
//! Invariant: nothing is written while something that restricts it is left out, because a missing deny widens
//! rights. Nor is anything written that allows more in Spine than in Consul. Only `cluster.rs` and
//! `deletions.rs` do I/O.

mod cluster;
mod deletions;
mod intentions;
mod item;
mod plan;
mod rules;
mod spelling;

use clap::Args;
use serde::Serialize;
use spine_client::proto::GovernanceMode;
use spine_core::access::ANONYMOUS;

use self::{
    deletions::Deletions,
    plan::{Plan, Verdict},
};
use super::{
    demands_certificate,
    old::{OldKind, OldOptions},
};
use crate::{
    Connection, Format, Streams,
    exit::Failure,
    items::{Kind, config_kinds},
    print::{self, Row},
    progress,
};

#[derive(Args, Debug)]
pub(super) struct Import {
    /// Kind of the old registry. Only Consul has something to import
    kind: OldKind,
    /// Address of the old registry [default: the one in the variables of its own command line]
    url: Option<String>,
    /// Show what would be imported, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Replace what Spine has under the same name or id with other content, and bring back what was deleted
    /// in Spine
    #[arg(long)]
    overwrite: bool,
    /// Go on although everybody may read keys in Spine that need a credential in Consul
    #[arg(long)]
    public: bool,
    #[command(flatten)]
    old: OldOptions,
}

/// Output of the command.
#[derive(Serialize)]
struct ImportReport {
    dry_run: bool,
    items: Vec<ItemRow>,
    notes: Vec<&'static str>,
}

#[derive(Serialize)]
struct ItemRow {
    kind: String,
    name: String,
    /// `new`, `replaced`, `unchanged` or `left out`.
    state: &'static str,
    reason: Option<String>,
}

impl Import {
    pub(super) async fn run(
        self,
        connection: &Connection,
        format: Format,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        if self.kind == OldKind::Etcd {
            let text =
                "only Consul has something to import; `spine snapshot restore` takes etcd's users and roles";
            return Err(Failure::Usage(text.into()));
        }
        if self.old.no_services {
            return Err(Failure::Usage("an import copies no services: leave out --no-services".into()));
        }
        let old = self.old.open(self.kind, self.url)?;
        let reading = old.clone().definitions(config_kinds().collect());
        let client = connection.lasting_client(streams).await?;
        let definitions = progress::during(streams, "reading Consul", reading).await?;
        // The imported rules would seem to protect the keys.
        if !self.public && !demands_certificate(connection, &client).await? {
            match old.check_exposure(client.clone()).await {
                Err(refusal @ spine_mirror::Error::Conflict(_)) if self.dry_run => {
                    writeln!(streams.err, "warning: the import would be refused: {refusal}")?;
                }
                checked => checked?,
            }
        }
        let governance = client.governance.status().await?;
        let enforced = if governance.dry_run { GovernanceMode::Open } else { governance.mode() };
        let mut notes = Vec::from_iter(default_policy_note(definitions.allows_by_default, enforced));
        if definitions.auth_methods.iter().any(|method| method["Type"] == "kubernetes") {
            notes.push("no ServiceAccountJWT is imported: start the servers with --kubernetes-token-file");
        }
        let datacenter = client.members.server_status().await?.datacenter;
        let mut plan = Plan::new(item::all(definitions, &datacenter));
        let deletions =
            progress::during(streams, "reading the audit trail", Deletions::read(&client)).await?;
        let checking = cluster::check(&client, &mut plan, &deletions, self.overwrite);
        let mut warnings = progress::during(streams, "checking", checking).await?;
        // The mode `open` makes no audit records.
        let are_known = deletions.is_complete && governance.mode() != GovernanceMode::Open;
        warnings.extend(side_effects(&plan, &deletions, are_known));
        for warning in warnings {
            writeln!(streams.err, "warning: {warning}")?;
        }
        if !self.dry_run {
            progress::during(streams, "importing", cluster::write(&client, &mut plan)).await?;
        }
        for (item, verdict) in plan.all().filter(|(item, _)| matches!(item.id.kind, Kind::Config(_))) {
            if let (Verdict::New(_) | Verdict::Replaces(_), Ok(entry)) = (verdict, cluster::decode(item)) {
                crate::config::warn_of_ignored_fields(streams, &item.id, &entry);
            }
        }
        ImportReport { dry_run: self.dry_run, items: rows(&plan), notes }.print(format, streams)
    }
}

/// Warnings about what the rows of a checked plan don't show.
fn side_effects(plan: &Plan, deletions: &Deletions, are_deletions_known: bool) -> Vec<String> {
    let new = || plan.all().filter(|(_, verdict)| matches!(verdict, Verdict::New(_))).map(|(item, _)| item);
    let returning = new().filter(|item| deletions.contains(item));
    let mut warnings: Vec<_> = returning
        .map(|item| format!("{} was deleted in Spine, and --overwrite brings it back", item.id))
        .collect();
    // Every cluster has the anonymous token.
    let is_repeated = plan.all().any(|(item, verdict)| {
        item.id.name != ANONYMOUS && matches!(verdict, Verdict::Unchanged | Verdict::Replaces(_))
    });
    if is_repeated {
        warnings.push(
            "an import deletes nothing: what was deleted or revoked in Consul since the last one, delete in Spine, too"
                .into(),
        );
    }
    if is_repeated && !are_deletions_known && new().next().is_some() {
        warnings.push(
            "the audit trail doesn't show all deletions, so check that no item listed as new was deleted in Spine \
             on purpose"
                .into(),
        );
    }
    if new().any(|item| item.id.kind == Kind::INTENTIONS) {
        warnings.push(
            "the CA of the mesh isn't imported, so proxies of Spine and of Consul don't trust each other: move \
             services that call each other together"
                .into(),
        );
    }
    warnings
}

/// Warning if the registries decide differently where no rule matches. That is a setting, so it isn't
/// imported.
fn default_policy_note(consul_allows: Option<bool>, mode: GovernanceMode) -> Option<&'static str> {
    match (consul_allows?, mode) {
        (false, GovernanceMode::Open) => Some(
            "Consul denies what no rule or intention names, and Spine allows it until `spine governance mode all --keep-discovery`",
        ),
        (true, GovernanceMode::Open) | (false, _) => None,
        (true, _) => Some("Consul allows what no rule or intention names, and Spine denies it"),
    }
}

fn rows(plan: &Plan) -> Vec<ItemRow> {
    let rows = plan.all().map(|(item, verdict)| {
        let (state, reason) = match verdict {
            Verdict::Unchecked | Verdict::New(_) => ("new", None),
            Verdict::Replaces(_) => ("replaced", None),
            Verdict::Unchanged => ("unchanged", None),
            Verdict::LeftOut(reason) => ("left out", Some(item.without_secrets(reason))),
        };
        ItemRow { kind: item.id.kind.as_str().to_owned(), name: item.label(), state, reason }
    });
    rows.collect()
}

impl ImportReport {
    fn print(&self, format: Format, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let count = |state| self.items.iter().filter(|item| item.state == state).count();
        if format == Format::Table {
            if !self.items.is_empty() {
                print::rows(streams, format, &self.items)?;
            }
            for note in &self.notes {
                writeln!(streams.out, "{note}")?;
            }
            let counts = ["new", "replaced", "unchanged", "left out"]
                .map(|state| format!("{state}: {}", count(state)));
            let dry_run = if self.dry_run { "; a dry run, so nothing was written" } else { "" };
            writeln!(streams.out, "{}{dry_run}", counts.join(", "))?;
        } else {
            print::data(streams, format, self)?;
        }
        if count("left out") > 0 {
            return Err(Failure::Other("not everything can be imported: see what is left out".into()));
        }
        Ok(())
    }
}

impl Row for ItemRow {
    const HEADER: &'static [&'static str] = &["KIND", "NAME", "STATE"];

    fn cells(&self) -> Vec<String> {
        let state = match &self.reason {
            Some(reason) => format!("{}: {reason}", self.state),
            None => self.state.to_owned(),
        };
        vec![self.kind.clone(), self.name.clone(), state]
    }
}
