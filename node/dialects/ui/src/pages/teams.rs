//! Pages of the teams: their list, and one with its names, its use, its members and its tokens.

use spine_core::{ReadableTables, TeamMembers, TeamUses, access::Team};

use super::{
    PageResult,
    parts::{Search, below, excerpt, first_tags, missing, size},
};
use crate::{
    page::{Page, cells, code, link, quiet, tag, text, time, wrapped},
    path::PagePath,
    repair::Repair,
    visit::Visit,
};

pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Teams");
    let search = Search::on(&mut page, visit, "Name");
    let tables = visit.ask(&ReadableTables)?;
    let mut teams = visit.ask(&TeamUses)?;
    teams.retain(|team| search.finds([&*team.name]));
    page.table(visit, "teams", ["Team", "Used", "Quota", "Services"], &teams, |team| {
        let services = tables.team_called(&team.name).map_or(&[][..], |row| &row.content.services);
        cells![
            link(&team.name, PagePath::Team(team.name.to_string())),
            text(size(team.used)),
            text(size(team.quota)),
            first_tags(services),
        ]
    });
    Ok(page)
}

pub(super) fn one(visit: &Visit, name: &str) -> PageResult {
    let mut page = below("Teams", &PagePath::Teams, name);
    let tables = visit.ask(&ReadableTables)?;
    let Some(team) = tables.team_called(name).map(|row| &row.content) else {
        return Ok(missing(page, "team"));
    };
    let Team { id, description, services, prefixes, policies, quota, .. } = team;
    let used = visit.ask(&TeamUses)?.into_iter().find(|it| it.name == team.name);
    let (used, parts) = used.map_or_default(|it| (it.used, it.parts));
    let policies = policies.iter().filter_map(|id| spine_registry::objects::builtin::policy(&tables, id));
    page.facts([
        ("Description", wrapped(description).into()),
        ("Services", services.iter().map(tag).into()),
        ("Further keys", prefixes.iter().map(tag).into()),
        ("Further policies", policies.map(|row| tag(&row.content.name)).into()),
        ("Members", visit.ask(&TeamMembers(id.clone()))?.iter().map(tag).into()),
        ("Used", text(format!("{} of {}", size(used), size(*quota))).into()),
    ]);
    page.heading("Use");
    page.table(visit, "use", ["Part", "Rows", "Size"], &parts, |(part, amount)| {
        cells![text(part), text(amount.rows), text(size(amount.bytes))]
    });
    let tokens = tables.tokens().iter().map(|(_, row)| &row.content);
    let tokens: Vec<_> = tokens.filter(|token| token.team.as_ref() == Some(id)).collect();
    page.heading("Tokens");
    page.table(visit, "tokens", ["Description", "Accessor ID", "Creator", "Expires"], &tokens, |token| {
        let button = Repair::RevokeToken(token.accessor.to_string()).offer(visit, "Revoke…");
        cells![
            [text(excerpt(&token.description))].into_iter().chain(button),
            code(&token.accessor),
            token.creator.as_ref().map(|creator| text(&creator.name)),
            token.expires.map_or_else(|| quiet("never"), |expires| time(visit, expires)),
        ]
    });
    Ok(page)
}
