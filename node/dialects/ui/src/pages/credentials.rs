//! Forms that take a credential: the login, and the question "may X write Y?". No page repeats the
//! credential.

use http::StatusCode;
use spine_core::{
    GovernanceTables, Status,
    access::{Access, Decision, Mode, Need, Reason, Resource},
};

use crate::{
    page::{Field, Form, Input, Page, Piece, code, quiet, text},
    path::PagePath,
    visit::Visit,
};

/// Accesses that a request can need.
const ACCESSES: [Access; 3] = [Access::Write, Access::Read, Access::List];

pub(crate) fn login(visit: &Visit) -> Page {
    login_before(visit, visit.field("next"))
}

/// Replaces a page by the login form if the page has nothing to show for want of a valid credential. Pages
/// that the anonymous token may read stay.
pub(crate) fn or_login(visit: &Visit, page: Page) -> Page {
    let settings = visit.view.access_settings();
    // Under public discovery, an empty list of services is the truth.
    let is_catalog =
        matches!(visit.path.section(), PagePath::Overview | PagePath::Services | PagePath::Nodes);
    let is_complete = page.has_content() || settings.has_public_discovery() && is_catalog;
    if is_complete && page.code != StatusCode::FORBIDDEN
        || visit.path.section() == PagePath::Unknown
        || settings.mode != Mode::All
        || settings.dry_run
    {
        return page;
    }
    let login = Page { code: page.code, ..login_before(visit, &visit.filtered_address()) };
    match visit.view.explain(&Need::all(Access::Read, Resource::Service)).reason {
        Reason::Open | Reason::Granted | Reason::Denied | Reason::NoRule => page,
        Reason::NoCredential => login,
        invalid => {
            let meaning = invalid.row().map_or("the credential isn't valid", |row| row.meaning);
            login.with_notice(StatusCode::FORBIDDEN, format!("Log in again: {meaning}."))
        }
    }
}

/// Login form that leads to the page at the address `next`.
fn login_before(visit: &Visit, next: &str) -> Page {
    if !visit.can_log_in() {
        let mut page = Page { is_login: true, ..Page::new("Log in") };
        page.paragraph(text(
            "This page has the credential of the command `spine ui`. Run `spine login` and load it again, or start \
             `spine ui` with another --context or --token-file.",
        ));
        return page;
    }
    let fields = vec![
        Field::new("credential", "Token or grant", Input::Typed("password"), ""),
        Field::hidden("next", next),
    ];
    let mut page =
        Page { form: Some(Form { fields, button: "Log in" }), is_login: true, ..Page::new("Log in") };
    // Links, because the page's policy lets no form lead to another site.
    for offer in spine_registry::login::browser::offers(&*visit.site.registry) {
        let fields = [("method", &*offer.method), ("next", next)];
        let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        page.paragraph(crate::page::button(
            format!("Log in with {}", offer.title),
            format!("../oidc/begin?{query}"),
        ));
    }
    page
}

pub(super) fn question(visit: &Visit) -> Page {
    let mut page = Page::new("Check a right");
    page.paragraph(quiet(
        "The answer is that of the mode \"all\", for a request from your address. Nothing is changed.",
    ));
    let fields = vec![
        Field::new(
            "credential",
            "Token, grant or accessor ID; empty for anonymous clients",
            Input::Typed("password"),
            // A page never holds a secret. An accessor ID is none.
            Some(visit.field("credential").trim())
                .filter(|text| is_accessor(visit, text))
                .unwrap_or_default(),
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
        ("Credential", text(holder(visit, credential)).into()),
        ("Request", code(need).into()),
        ("Decision", Piece::Health(status, word.into()).into()),
        ("Reason", decision.reason.row().map(|row| text(row.meaning)).into()),
        ("Deciding rule", decision.rule.map(code).into()),
    ]);
    page
}

/// Holder of a typed credential, for an answer that must not be taken for that of another one.
fn holder(visit: &Visit, credential: &str) -> String {
    match visit.view_of(credential).sender_name() {
        _ if credential.is_empty() => "none: an anonymous client".to_owned(),
        _ if is_accessor(visit, credential) => format!("the token {credential}"),
        name => name.unwrap_or_else(|| "invalid".to_owned()),
    }
}

fn is_accessor(visit: &Visit, text: &str) -> bool {
    let tables = (!text.is_empty()).then(|| visit.ask(&GovernanceTables).ok()).flatten();
    tables.is_some_and(|tables| tables.tokens().get(&text.into()).is_some())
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
