//! Page of authorities, grants and tokens. It shows no secrets, because the cluster stores none.

use std::sync::Arc;

use spine_core::{
    GovernanceStatus, GovernanceTables, Status, TokenWithLinks, WallTime,
    access::{ANONYMOUS, Access, BUILTIN_POLICIES, Governance, GovernanceRow, Mode, Need, Resource, Token},
};
use spine_registry::Error;

use super::{
    PageResult,
    parts::{Search, first_tags},
};
use crate::{
    page::{Page, Piece, cells, code, quiet, text, time},
    repair::{Repair, known_grants},
    visit::Visit,
};

pub(super) fn overview(visit: &Visit) -> PageResult {
    let mut page = Page::new("Access control");
    let search = Search::on(&mut page, visit, "Token: description or accessor ID");
    let settings = visit.ask(&GovernanceStatus)?.settings;
    let meaning = match settings.mode {
        Mode::Open => "everybody who reaches a port may do everything",
        _ if settings.dry_run => "dry run, in which refusals are only counted and logged",
        Mode::Writes => "every write needs a credential",
        Mode::All if settings.public_discovery => "everybody finds services, and all else needs a credential",
        Mode::All => "every request needs a credential",
    };
    page.paragraph(text(format!("Mode {}: {meaning}.", settings.mode_words())));
    match visit.ask(&GovernanceTables) {
        Ok(tables) => {
            if search.words().next().is_none() {
                add_authorities(&mut page, visit, &tables);
                add_grants(&mut page, visit, &tables)?;
            }
            add_tokens(&mut page, visit, &tables, &found(&tables, &search));
            Ok(page)
        }
        Err(error) => Ok(page.with_error(&error)),
    }
}

fn add_authorities(page: &mut Page, visit: &Visit, tables: &Governance) {
    let authorities: Vec<_> = tables.authorities().iter().map(|(_, row)| &row.content).collect();
    page.heading("Authorities");
    let columns = ["State", "Authority", "Below", "Longest grant", "May grant"];
    page.table(visit, "authorities", columns, &authorities, |authority| {
        cells![
            validity(visit, is_revoked(tables, &authority.name), None),
            text(&authority.name),
            authority.parent.as_ref().map(text),
            if authority.longest_lifetime.0 == 0 {
                quiet("no limit")
            } else {
                text(authority.longest_lifetime)
            },
            first_tags(
                tables.widest_grant(&authority.name).as_ref().map_or(&[][..], |widest| widest.rules.rules())
            ),
        ]
    });
}

fn add_grants(page: &mut Page, visit: &Visit, tables: &Governance) -> Result<(), Error> {
    page.heading("Grants in use");
    let columns = ["State", "Subject", "Authority", "Last seen", "Expires", "ID"];
    page.table(visit, "grants", columns, &known_grants(visit, tables)?, |grant| {
        let button =
            Repair::RevokeGrant(grant.id.clone()).offer(visit, "Revoke…").filter(|_| !grant.is_revoked);
        cells![
            [validity(visit, grant.is_revoked, grant.expires)].into_iter().chain(button),
            text(&grant.subject),
            grant.authority.as_ref().map(text),
            time(visit, grant.used),
            grant.expires.map(|wall| time(visit, wall)),
            code(hex::encode(&grant.id)),
        ]
    });
    page.paragraph(quiet("These have made the newest changes, or were used at this server. \"spine grant list\" asks all servers."));
    let revocations: Vec<_> = tables.revocations().iter().collect();
    page.heading("Revoked grants");
    page.table(visit, "revocations", ["Index", "Kept until", "ID"], &revocations, |(id, row)| {
        cells![
            text(row.create_index),
            row.content.expires.map(|wall| time(visit, wall)),
            code(hex::encode(id))
        ]
    });
    Ok(())
}

/// Adds the tokens that a search finds, if there are any.
pub(super) fn add_found(page: &mut Page, visit: &Visit, search: &Search) {
    // Each refused query is counted and logged.
    let may_read = visit.view.is_member()
        || visit.view.allows_protected(&Need::unnamed(Access::Read, Resource::Governance));
    let Some(Ok(tables)) = may_read.then(|| visit.ask(&GovernanceTables)) else { return };
    let tokens = found(&tables, search);
    if !tokens.is_empty() {
        add_tokens(page, visit, &tables, &tokens);
    }
}

fn found<'a>(tables: &'a Governance, search: &Search) -> Vec<&'a Arc<GovernanceRow<Token>>> {
    let rows = tables.tokens().iter().map(|(_, row)| row);
    rows.filter(|row| search.finds([&*row.content.description, &*row.content.accessor])).collect()
}

fn add_tokens(page: &mut Page, visit: &Visit, tables: &Governance, tokens: &[&Arc<GovernanceRow<Token>>]) {
    page.heading("Tokens");
    page.table(
        visit,
        "tokens",
        ["State", "Description", "Accessor ID", "Expires", "Rights from"],
        tokens,
        |row| {
            let token = &row.content;
            let links = &row.content.links;
            let policies = links.policies.iter().filter_map(|id| {
                let builtin = BUILTIN_POLICIES.into_iter().find(|(own, _)| *own == &**id);
                builtin
                    .map(|(_, name)| name)
                    .or_else(|| Some(&tables.policies().get(id)?.content.name))
                    .map(str::to_owned)
            });
            let TokenWithLinks { roles, team, .. } = TokenWithLinks::of(tables, row);
            let roles = roles.into_iter().map(|role| format!("role {}", role.content.name));
            let roles = roles.chain(team.map(|name| format!("team {name}")));
            let services = links.services.iter().map(|identity| format!("service {}", identity.service));
            let nodes = links.nodes.iter().map(|identity| format!("node {}", identity.node));
            let templates = links.templates.iter();
            let templates =
                templates.map(|it| format!("{} {}", it.template.as_str(), it.name).trim_end().to_owned());
            let button = Repair::RevokeToken(token.accessor.to_string()).offer(visit, "Revoke…");
            cells![
                [validity(visit, false, token.expires)]
                    .into_iter()
                    .chain(button.filter(|_| *token.accessor != *ANONYMOUS)),
                text(&token.description),
                code(&token.accessor),
                token.expires.map(|wall| time(visit, wall)),
                first_tags(policies.chain(roles).chain(services).chain(nodes).chain(templates)),
            ]
        },
    );
}

/// True if an authority is revoked, or one above it.
fn is_revoked(tables: &Governance, authority: &Arc<str>) -> bool {
    tables.authority_chain(authority).iter().any(|row| row.content.is_revoked)
}

fn validity(visit: &Visit, is_revoked: bool, expires: Option<WallTime>) -> Piece {
    if is_revoked {
        Piece::Health(Status::Critical, "revoked".into())
    } else if expires.is_some_and(|expires| expires <= visit.view.wall()) {
        Piece::Health(Status::Warning, "expired".into())
    } else {
        Piece::Health(Status::Passing, "active".into())
    }
}
