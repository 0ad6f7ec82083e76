//! Pages of the policies of access control: their list, and one with its rules and its holders.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use spine_core::{
    GovernanceTables, Status,
    access::{Access, Governance, NamePattern, Policy, PolicyLinks, Rule, builtin_policies},
};

use super::{
    PageResult,
    parts::{Search, below, excerpt, first_tags, missing},
};
use crate::{
    page::{Block, Page, Piece, cells, code, link, quiet, tag, text, time, wrapped},
    path::PagePath,
    visit::Visit,
};

pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Policies");
    let search = Search::on(&mut page, visit, "Name");
    let tables = visit.ask(&GovernanceTables)?;
    let mut policies: Vec<_> =
        all(&tables).filter(|policy| search.finds([&*policy.name, &*policy.description])).collect();
    policies.sort_by(|one, other| one.name.cmp(&other.name));
    let tokens = count_links(tables.tokens().iter().map(|(_, row)| &row.content.links));
    let roles = count_links(tables.roles().iter().map(|(_, row)| &row.content.links));
    let columns = ["Policy", "Description", "Tokens", "Roles", "Rules"];
    page.table(visit, "policies", columns, &policies, |policy| {
        cells![
            link(&policy.name, PagePath::Policy(policy.name.to_string())),
            wrapped(excerpt(&policy.description)),
            text(tokens.get(&policy.id).unwrap_or(&0)),
            text(roles.get(&policy.id).unwrap_or(&0)),
            text(policy.rules.rules().len()),
        ]
    });
    Ok(page)
}

pub(super) fn one(visit: &Visit, name: &str) -> PageResult {
    let mut page = below("Policies", &PagePath::Policies, name);
    let tables = visit.ask(&GovernanceTables)?;
    // Consul's addresses have the id.
    let found = all(&tables).find(|policy| *policy.name == *name);
    let Some(policy) = found.or_else(|| all(&tables).find(|policy| *policy.id == *name)) else {
        return Ok(missing(page, "policy"));
    };
    page.title = policy.name.to_string();
    page.facts([
        ("Description", wrapped(&policy.description).into()),
        ("ID", code(&policy.id).into()),
        ("Only in data centres", policy.datacenters.iter().map(tag).into()),
    ]);
    page.heading("Rules");
    page.table(visit, "rules", ["Access", "Resource", "Names"], policy.rules.rules(), |rule| {
        cells![access(rule.access), text(rule.resource.as_str()), names(rule)]
    });
    if !policy.text.is_empty() {
        page.heading("Rules as written");
        page.blocks.push(Block::Verbatim(policy.text.to_string()));
    }
    add_holders(&mut page, visit, &tables, &policy.id);
    Ok(page)
}

/// Adds the roles with a policy, and the tokens that have it themselves or through one of these roles.
fn add_holders(page: &mut Page, visit: &Visit, tables: &Governance, id: &Arc<str>) {
    let roles = tables.roles().iter().filter(|(_, row)| row.content.links.policies.contains(id));
    let roles: BTreeMap<_, _> = roles.map(|(id, row)| (id, &row.content)).collect();
    let tokens = tables.tokens().iter().map(|(_, row)| &row.content).filter(|token| {
        token.links.policies.contains(id) || token.roles.iter().any(|role| roles.contains_key(role))
    });
    let tokens: Vec<_> = tokens.collect();
    page.heading("Tokens with this policy");
    page.table(visit, "tokens", ["Description", "Accessor ID", "Expires", "Linked"], &tokens, |token| {
        let own = token.links.policies.contains(id).then(|| "directly".to_owned());
        let through = token.roles.iter().filter_map(|role| Some(format!("role {}", roles.get(role)?.name)));
        cells![
            text(excerpt(&token.description)),
            code(&token.accessor),
            token.expires.map_or_else(|| quiet("never"), |expires| time(visit, expires)),
            first_tags(own.into_iter().chain(through)),
        ]
    });
    let roles: Vec<_> = roles.into_values().collect();
    page.heading("Roles with this policy");
    page.table(visit, "roles", ["Role", "Description"], &roles, |role| {
        cells![text(&role.name), wrapped(excerpt(&role.description))]
    });
}

/// Stored policies, and the built-in ones, which have no rows.
fn all(tables: &Governance) -> impl Iterator<Item = Cow<'_, Policy>> {
    let stored = tables.policies().iter().map(|(_, row)| Cow::Borrowed(&row.content));
    stored.chain(builtin_policies().map(Cow::Owned))
}

/// Numbers of links by the id of the policy.
fn count_links<'a>(all: impl Iterator<Item = &'a PolicyLinks>) -> BTreeMap<&'a Arc<str>, usize> {
    let mut counts = BTreeMap::new();
    for id in all.flat_map(|links| &links.policies) {
        *counts.entry(id).or_default() += 1;
    }
    counts
}

fn access(access: Access) -> Piece {
    let status = if access == Access::Deny { Status::Critical } else { Status::Passing };
    Piece::Health(status, access.as_str().into())
}

fn names(rule: &Rule) -> Option<Piece> {
    let is_all = rule.names == NamePattern::ALL;
    let names = if is_all { quiet("all") } else { code(excerpt(&rule.names.to_string())) };
    rule.resource.has_names().then_some(names)
}
