//! New shares for an existing split. Only the splitter is written, so the change is one guarded write.

use std::collections::{BTreeMap, BTreeSet};

use spine_core::{
    ConfigEntry, OneConfigEntry, ServiceName, StoredRow,
    stored::{ConfigKey, SubsetDefinition},
};
use spine_model::config_entry::{Editable, Resolver, Split, Splitter, Subset, edit};
use spine_registry::{Error, shell};

use super::{Change, Plan, Write, managed, write::unchanged};
use crate::{
    limits::UI_ROWS_MAX,
    page::{Field, Input, Line, quiet, strong, text},
    pages::{
        parts::{capitalized, excerpt},
        targets::{self, SHARES_CHECKED, TargetHealth},
        topology::may_read_service,
    },
    visit::Visit,
};

/// Name of the share that names neither a service nor a subset.
const DEFAULT_SUBSET: &str = "(default)";

pub(super) fn plan(visit: &Visit, service: &ServiceName) -> Result<Plan, Error> {
    let Some(row) = visit.ask(&entry::<Splitter>(service.as_str()))? else {
        return Ok(Plan::impossible("This service has no split. \"spine split\" makes one."));
    };
    let typed = visit.fields.get("shares").cloned();
    let typed = typed.unwrap_or_else(|| words(&Splitter::parse(&row.content.text)).join(" "));
    let change = change(visit, &row, &typed);
    Ok(Plan { input: vec![Field::new("shares", "Shares in percent", Input::Typed("text"), typed)], change })
}

/// Input that gives the shares without a healthy instance to the greatest one that has some. `None` if there is none.
pub(crate) fn served_shares(visit: &Visit, service: &ServiceName) -> Option<String> {
    let splitter = Splitter::parse(&visit.ask(&entry::<Splitter>(service.as_str())).ok()??.content.text);
    let mut percents: Vec<_> = splitter.splits.iter().map(Split::percent).collect();
    let (mut freed, mut served) = (0.0, Vec::new());
    for (at, split) in splitter.splits.iter().enumerate().take(SHARES_CHECKED) {
        match health(visit, service.as_str(), split) {
            TargetHealth::Served => served.push(at),
            TargetHealth::Unserved(_) => freed += std::mem::take(&mut percents[at]),
            TargetHealth::Unknown => {}
        }
    }
    let greatest =
        served.into_iter().max_by(|a, b| percents[*a].total_cmp(&percents[*b])).filter(|_| freed > 0.0)?;
    percents[greatest] = ((percents[greatest] + freed) * 100.0).round() / 100.0;
    let words =
        splitter.splits.iter().zip(percents).map(|(split, percent)| format!("{}={percent}", shown(split)));
    Some(words.collect::<Vec<_>>().join(" "))
}

fn change(visit: &Visit, row: &StoredRow<ConfigEntry>, typed: &str) -> Result<Change, String> {
    let (service, before) = (&*row.content.name, Splitter::parse(&row.content.text));
    let mut names: Vec<_> = before.splits.iter().map(Split::name).collect();
    let known = names.iter().cloned().chain(resolver(visit, service).subsets.into_keys()).collect();
    let wanted = parse(typed, &known).map_err(|problem| format!("{}.", capitalized(&problem)))?;
    // A share that isn't typed stays with 0, so that it keeps its other fields for the way back.
    let new: Vec<_> =
        wanted.keys().map(|name| (*name).to_owned()).filter(|name| !names.contains(name)).collect();
    names.extend(new);
    let mut after = before.clone();
    after.set_shares(
        names.iter().map(|name| (name.as_str(), wanted.get(name.as_str()).copied().unwrap_or_default())),
    );
    if words(&after) == words(&before) {
        return Err("These are the present shares. Type others to see their effect.".to_owned());
    }

    let line = |(at, split): (usize, &Split)| {
        let old = before.splits.get(at).map_or(0.0, Split::percent);
        Line::from([strong(shown(split)), text(format!("{old}% → {}%", split.percent()))])
    };
    let mut effect: Vec<_> = after.splits.iter().enumerate().map(line).collect();
    let reach = "A split between versions steers the mesh and Spine's clients. DNS leaves out the share 0. Consul's lists stay complete.";
    effect.push(quiet(reach).into());

    let warning = |(position, split): (usize, &Split)| {
        let name = shown(split);
        match if position < SHARES_CHECKED { health(visit, service, split) } else { TargetHealth::Unknown } {
            TargetHealth::Served => None,
            TargetHealth::Unserved(reason) => Some(format!("{name} has no healthy instance. {reason}")),
            TargetHealth::Unknown => Some(format!("It isn't known whether {name} has a healthy instance.")),
        }
    };
    let used = after.splits.iter().filter(|split| split.percent() > 0.0);
    let mut warnings: Vec<_> = used.enumerate().filter_map(warning).collect();
    if after.meta.remove(Splitter::ROLLOUT).is_some() {
        warnings.push("This ends the rollout that has set the present shares.".to_owned());
    }
    warnings.extend(managed::warning(visit, Splitter::KIND.as_str(), &service.to_ascii_lowercase()));

    let (words, has_only_versions) =
        (words(&after), after.splits.iter().all(|it| edit::version(&it.name()).is_ok()));
    let json = after.encode(service);
    let command = if has_only_versions {
        shell::spine(
            "split",
            &[service].into_iter().chain(words.iter().map(String::as_str)).collect::<Vec<_>>(),
            &[],
        )
    } else {
        format!("printf %s {} | spine config write -", shell::quoted(&json))
    };
    Ok(Change {
        effect,
        warnings,
        command,
        version: row.modify_index.0,
        remark: None,
        button: "Change the split",
        write: Write::ConfigEntry(json, unchanged(Some(row.modify_index))),
    })
}

/// Reads shares such as `v1=80 v2=20`. Commas, percent signs and spaces around them are allowed.
fn parse<'a>(typed: &'a str, known: &BTreeSet<String>) -> Result<BTreeMap<&'a str, f64>, String> {
    let mut words =
        typed.split(|c: char| c.is_whitespace() || "=,%".contains(c)).filter(|word| !word.is_empty());
    let mut shares = BTreeMap::new();
    while let Some(word) = words.next() {
        let name = if word == DEFAULT_SUBSET { "" } else { word };
        let percent = words.next().ok_or("write each share as VERSION=PERCENT, such as v2=20")?;
        if !known.contains(name) {
            return Err(format!(
                "the service has no subset {}; \"spine split\" adds a new version",
                excerpt(word)
            ));
        }
        if shares.len() >= UI_ROWS_MAX || shares.insert(name, edit::percent(percent)?).is_some() {
            return Err(format!("name each version once, and at most {UI_ROWS_MAX}"));
        }
    }
    edit::check_sum(shares.values().copied()).map(|()| shares)
}

/// Health of a share's target. It is unknown if another config entry may send the requests elsewhere.
fn health(visit: &Visit, own: &str, split: &Split) -> TargetHealth {
    let service = if split.service.is_empty() { own } else { &split.service };
    if !ServiceName::parse(service).is_ok_and(|name| may_read_service(visit, &name)) {
        return TargetHealth::Unknown;
    }
    let Resolver { mut subsets, default_subset, redirect, .. } = resolver(visit, service);
    let is_split_again = split.subset.is_empty()
        && !service.eq_ignore_ascii_case(own)
        && visit.ask(&entry::<Splitter>(service)).is_ok_and(|row| row.is_some());
    if is_split_again || redirect.is_some() {
        return TargetHealth::Unknown;
    }
    let name = if split.subset.is_empty() { &default_subset } else { &split.subset };
    let Subset { filter, only_passing, .. } = subsets.remove(name).unwrap_or_default();
    targets::of_subset(visit, service, &SubsetDefinition { filter: filter.into(), only_passing }, &|_| true)
}

fn resolver(visit: &Visit, service: &str) -> Resolver {
    let row = visit.ask(&entry::<Resolver>(service)).ok().flatten();
    row.map_or_default(|row| Resolver::parse(&row.content.text))
}

fn entry<T: Editable>(service: &str) -> OneConfigEntry {
    OneConfigEntry(ConfigKey::new(T::KIND, service))
}

fn words(splitter: &Splitter) -> Vec<String> {
    splitter.splits.iter().map(|split| format!("{}={}", shown(split), split.percent())).collect()
}

fn shown(split: &Split) -> String {
    Some(split.name()).filter(|name| !name.is_empty()).unwrap_or_else(|| DEFAULT_SUBSET.to_owned())
}
