//! New shares for an existing split. Only the splitter is written, so the change is one guarded write.

use std::collections::{BTreeMap, BTreeSet};

use spine_core::{
    ConfigEntry, OneConfigEntry, ServiceName, StoredRow,
    stored::{ConfigKey, SubsetDefinition},
};
use spine_model::config_entry::edit::{self, Editable, Resolver, Split, Splitter};
use spine_registry::Error;

use super::{Change, Plan, Write, managed, write::unchanged};
use crate::{
    limits::UI_ROWS_MAX,
    page::{Field, Input, Line, quiet, strong, text},
    pages::{
        parts::{capitalized, excerpt},
        targets::{self, SHARES_CHECKED},
        topology::may_read_service,
    },
    shell,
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

/// Input that gives the shares of some subsets to the greatest other one. `None` if there is none.
pub(crate) fn without(visit: &Visit, service: &ServiceName, subsets: &[&str]) -> Option<String> {
    let row = visit.ask(&entry::<Splitter>(service.as_str())).ok()??;
    let mut splitter = Splitter::parse(&row.content.text);
    let mut shares: Vec<_> = splitter.splits.iter().map(|split| (split.name(), split.percent())).collect();
    let lost = shares.iter_mut().filter(|(name, _)| subsets.contains(&name.as_str()));
    let freed: f64 = lost.map(|(_, percent)| std::mem::take(percent)).sum();
    let others = shares.iter_mut().filter(|(name, _)| !subsets.contains(&name.as_str()));
    let (_, greatest) = others.max_by(|a, b| a.1.total_cmp(&b.1)).filter(|_| freed > 0.0)?;
    *greatest = ((*greatest + freed) * 100.0).round() / 100.0;
    splitter.set_shares(shares.iter().map(|(name, percent)| (name.as_str(), *percent)));
    Some(words(&splitter).join(" "))
}

fn change(visit: &Visit, row: &StoredRow<ConfigEntry>, typed: &str) -> Result<Change, String> {
    let (service, before) = (&*row.content.name, Splitter::parse(&row.content.text));
    let subsets = resolver(visit, service).subsets.into_keys();
    let known = before.splits.iter().map(Split::name).chain(subsets).collect();
    let mut after = before.clone();
    after.set_shares(parse(typed, &known).map_err(|problem| format!("{}.", capitalized(&problem)))?);
    if words(&after) == words(&before) {
        return Err("These are the present shares. Type others to see their effect.".to_owned());
    }

    let mut percents = BTreeMap::<_, [f64; 2]>::new();
    for (column, splitter) in [&before, &after].into_iter().enumerate() {
        for split in &splitter.splits {
            percents.entry(shown(split)).or_default()[column] = split.percent();
        }
    }
    let line =
        |(name, [old, new]): (String, [f64; 2])| Line::from([strong(name), text(format!("{old}% → {new}%"))]);
    let mut effect: Vec<_> = percents.into_iter().map(line).collect();
    effect.push(quiet("A split steers the mesh. DNS and Consul's API ignore it.").into());

    let used: Vec<_> = after.splits.iter().filter(|split| split.percent() > 0.0).collect();
    let unserved = |split: &&Split| {
        Some(format!("{} has no healthy instance: {}.", shown(split), why_unserved(visit, service, split)?))
    };
    let mut warnings: Vec<_> = used.iter().take(SHARES_CHECKED).filter_map(unserved).collect();
    if used.len() > SHARES_CHECKED {
        warnings.push(format!("Only the first {SHARES_CHECKED} shares were checked for healthy instances."));
    }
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
fn parse<'a>(typed: &'a str, known: &BTreeSet<String>) -> Result<Vec<(&'a str, f64)>, String> {
    let mut words =
        typed.split(|c: char| c.is_whitespace() || "=,%".contains(c)).filter(|word| !word.is_empty());
    let mut shares = Vec::new();
    while let Some(word) = words.next() {
        let name = if word == DEFAULT_SUBSET { "" } else { word };
        let percent = words.next().ok_or("write each share as VERSION=PERCENT, such as v2=20")?;
        if !known.contains(name) {
            return Err(format!(
                "the service has no subset {}; \"spine split\" adds a new version",
                excerpt(word)
            ));
        }
        if shares.len() >= UI_ROWS_MAX || shares.iter().any(|(earlier, _)| *earlier == name) {
            return Err(format!("name each version once, and at most {UI_ROWS_MAX}"));
        }
        shares.push((name, edit::percent(percent)?));
    }
    edit::check_sum(shares.iter().map(|(_, percent)| *percent)).map(|()| shares)
}

fn why_unserved(visit: &Visit, own: &str, split: &Split) -> Option<String> {
    let service = if split.service.is_empty() { own } else { &split.service };
    let name = ServiceName::parse(service).ok().filter(|name| may_read_service(visit, name))?;
    let subset = resolver(visit, service).subsets.remove(&split.subset).unwrap_or_default();
    let only_passing = subset.other.get("OnlyPassing").is_some_and(|value| *value == true);
    targets::why_unserved(
        visit,
        &name,
        &SubsetDefinition { filter: subset.filter.into(), only_passing },
        &|_| true,
    )
}

fn resolver(visit: &Visit, service: &str) -> Resolver {
    let row = visit.ask(&entry::<Resolver>(service)).ok().flatten();
    row.map(|row| Resolver::parse(&row.content.text)).unwrap_or_default()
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
