//! Forms that take a credential: the login, and the question "may X write Y?". No page repeats the
//! credential.

use spine_core::{
    GovernanceTables, Status,
    access::{Access, Decision, Need, Resource},
};

use super::parts::below;
use crate::{
    page::{Field, Form, Input, Page, Piece, code, quiet, text},
    path::PagePath,
    visit::Visit,
};

/// Accesses that a request can need.
const ACCESSES: [Access; 3] = [Access::Write, Access::Read, Access::List];

pub(super) fn login(visit: &Visit) -> Page {
    let fields = vec![
        Field::new("credential", "Token or grant", Input::Typed("password"), ""),
        Field::hidden("next", visit.field("next")),
    ];
    Page { form: Some(Form { fields, button: "Log in" }), ..Page::new("Log in") }
}

pub(super) fn question(visit: &Visit) -> Page {
    let mut page = below("Access", &PagePath::Access, "Check a right");
    page.paragraph(quiet(
        "The answer is that of the mode \"all\", for a request from your address. Nothing is changed.",
    ));
    let fields = vec![
        Field::new(
            "credential",
            "Token, grant or accessor ID; empty for anonymous clients",
            Input::Typed("password"),
            "",
        ),
        Field::new(
            "access",
            "Access",
            Input::Choice(ACCESSES.map(Access::as_str).into()),
            visit.field("access"),
        ),
        Field::new(
            "resource",
            "Resource",
            Input::Choice(Resource::ALL.map(Resource::as_str).into()),
            visit.field("resource"),
        ),
        Field::new("name", "Name", Input::Typed("text"), visit.field("name")),
    ];
    Page { form: Some(Form { fields, button: "Check" }), ..page }
}

/// Answers the question, and asks the next one.
pub(crate) fn decision(visit: &Visit) -> Page {
    let access = Access::parse(visit.field("access")).filter(|access| ACCESSES.contains(access));
    let resource = Resource::parse(visit.field("resource")).unwrap_or(Resource::Service);
    let name = if resource.has_names() { visit.field("name") } else { "" };
    let need = Need::named(access.unwrap_or(Access::Write), resource, name);
    let credential = visit.field("credential").trim();
    let decision =
        of_accessor(visit, credential, &need).unwrap_or_else(|| visit.view_of(credential).explain(&need));
    let (status, word) =
        if decision.allowed { (Status::Passing, "allowed") } else { (Status::Critical, "refused") };
    let mut page = question(visit);
    page.facts([
        ("Request", code(need).into()),
        ("Decision", Piece::Health(status, word.into()).into()),
        ("Reason", decision.reason.row().map(|row| text(row.meaning)).into()),
        ("Deciding rule", decision.rule.map(code).into()),
    ]);
    page
}

/// Decision for the token with this accessor ID. `None` if there is none, or the visitor may not read the
/// tokens.
fn of_accessor(visit: &Visit, accessor: &str, need: &Need) -> Option<Decision> {
    let tables = visit.ask(&GovernanceTables).ok()?;
    let token = &tables.tokens().get(&accessor.into())?.content;
    let principal = tables.token_principal(token, &visit.status.datacenter);
    Some(visit.site.registry.access().explain_for(
        &tables,
        principal.as_ref().map_err(|reason| *reason),
        need,
    ))
}
