//! Findings on what somebody has begun or set up and left unsafe. There are none while all is well.

use serde::Deserialize;
use spine_core::{
    ChangeStage, ConfigEntriesOfKind, ConfigEntry, ConfigKind, GovernanceStatus, GovernanceTables,
    RefusedValues, Status, WallTime,
    access::{Access, Need, Resource},
};
use spine_model::config_entry::{Editable, Splitter};

use super::{Finding, is_operator};
use crate::{View, login, shell};

/// Findings of one subject beyond which the others are left out.
const NAMED_MAX: usize = 10;

/// Findings on a dry run, rollouts, refused values and binding rules, as far as the sender may read them.
pub fn unfinished(view: &View) -> Vec<Finding> {
    let splits = view.ask(&ConfigEntriesOfKind(ConfigKind::ServiceSplitter)).map_or_default(|it| it.value);
    let rollouts = splits.iter().filter_map(|row| stopped_rollout(&row.content, view.wall())).take(NAMED_MAX);
    dry_run(view).into_iter().chain(rollouts).chain(refused_values(view)).chain(binding_rules(view)).collect()
}

fn dry_run(view: &View) -> Option<Finding> {
    let settings = is_operator(view).then(|| view.ask(&GovernanceStatus))?.ok()?.value.settings;
    settings.dry_run.then(|| {
        let text = "a dry run enforces nothing, so everybody who reaches the cluster may read and write";
        Finding::new("dry run", Status::Warning, text)
            .with_remedy(format!("end it: spine governance mode {}", settings.mode_words()))
    })
}

/// Part of the record that `spine rollout` keeps in a split.
#[derive(Deserialize)]
struct Rollout {
    to: String,
    percent: f64,
    watched_until_ms: Option<u64>,
}

fn stopped_rollout(entry: &ConfigEntry, now: WallTime) -> Option<Finding> {
    // Most splits have none, and needn't be parsed.
    let splitter = entry.text.contains(Splitter::ROLLOUT).then(|| Splitter::parse(&entry.text))?;
    let Rollout { to, percent, watched_until_ms } =
        serde_json::from_str(splitter.meta.get(Splitter::ROLLOUT)?).ok()?;
    let (status, state) = match watched_until_ms {
        Some(until) if until >= now.0 => return None,
        Some(_) => (Some(Status::Warning), "has stopped, so nothing watches it"),
        None => (None, "was begun by release 0.6, so it is unknown whether its command still runs"),
    };
    let text = format!("the rollout of {} to {to} at {percent} % {state}", entry.name);
    let again = shell::spine("rollout", &[&entry.name], &[("to", &to)]);
    Some(
        Finding::new("rollout", status, text)
            .with_remedy(format!("go on with {again} and its options, or end it with spine split")),
    )
}

fn refused_values(view: &View) -> Vec<Finding> {
    let services = view.ask(&RefusedValues).map_or_default(|it| it.value);
    let findings = services.iter().take(NAMED_MAX).filter_map(|rows| {
        let (change, row) = rows.first()?;
        let (service, index, count) = (&row.service.name, change.index.0, rows.len());
        let by = match change.stage {
            ChangeStage::Blocked => "an instance that is gone".to_owned(),
            _ => format!("{} on {}", row.service.id, row.node),
        };
        let text = format!(
            "{service}: the values of index {index} were refused by {by}; instances on former ones: {count}"
        );
        let remedy = "its log has the cause; correct the value, or write it again for a retry: spine kv put --rewrite, spine secret put";
        Some(Finding::new("values", Status::Warning, text).with_remedy(remedy))
    });
    findings.collect()
}

fn binding_rules(view: &View) -> Vec<Finding> {
    let may_read = view.allows_protected(&Need::unnamed(Access::Read, Resource::Governance));
    let Some(Ok(tables)) = may_read.then(|| view.ask(&GovernanceTables)) else { return Vec::new() };
    let findings = login::rules_for_everybody(&tables.value).take(NAMED_MAX).map(|(id, problem)| {
        Finding::new("login", Status::Warning, format!("the binding rule {id}: {problem}"))
            .with_remedy("correct its selector, or map the name in the auth method")
    });
    findings.collect()
}
