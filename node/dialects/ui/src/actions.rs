//! Forms that were sent. Each one becomes a request like that of any client, with the credential of the
//! login.

use std::fmt::Display;

use axum::response::{IntoResponse, Redirect, Response};
use bytes::Bytes;
use http::{StatusCode, header};
use spine_core::{
    Command, Delete, GetKey, Guard, Index, Key, KeyRange, KvRow, Outcome, Put, Rejection, Repeat,
    access::{Access, Need, Reason, Resource},
};
use spine_registry::{AdminCommand, Error};

use super::{
    page::{Field, Form, Input, Page, text},
    pages::{self, key_forms},
    path::PagePath,
    visit::{self, Visit},
};

/// Longest cookie that all browsers store, in bytes.
const COOKIE_BYTES_MAX: usize = 4_096;

/// Fields of the forms that change something, with their labels.
const TYPED_FIELDS: [(&str, &str); 6] = [
    ("key", "Key"),
    ("value", "Value"),
    ("reason", "Reason"),
    ("shares", "Shares in percent"),
    ("caller", "Calling service"),
    ("action", "Decision"),
];
/// Fields that say what such a form has shown.
const HIDDEN_FIELDS: [&str; 3] = ["index", "input", "state"];

/// Carries out the form of a page. After a change the browser is sent to the page that shows it. Otherwise it
/// gets the form again, with the reason and with what its user has typed.
pub(super) async fn run(visit: &Visit) -> Result<Response, Error> {
    let form = || pages::of(visit, None);
    let page = match &visit.path {
        PagePath::Login | PagePath::Logout if !visit.can_log_in() => pages::credentials::login(visit),
        PagePath::Login => match check_login(visit) {
            Ok(cookie) => {
                return Ok(([(header::SET_COOKIE, cookie)], go_to(visit, &known_page(visit.field("next"))))
                    .into_response());
            }
            Err(reason) => form()?.with_notice(StatusCode::FORBIDDEN, format!("Not logged in: {reason}.")),
        },
        PagePath::Logout => {
            // Other credentials may be in use elsewhere.
            if spine_registry::login::browser::is_persons(&*visit.site.registry, visit.view.context()) {
                let _ =
                    spine_registry::login::exchange::log_out(&*visit.site.registry, &visit.context()).await;
            }
            return Ok(
                ([(header::SET_COOKIE, visit.cookie(""))], go_to(visit, &PagePath::Overview)).into_response()
            );
        }
        PagePath::AccessCheck => pages::credentials::decision(visit),
        PagePath::Repair(repair) => match repair.confirm(visit).await? {
            Some(page) => page,
            None => return Ok(go_to(visit, &repair.origin()).into_response()),
        },
        _ => match change(visit).await {
            Ok(Some(next)) => return Ok(go_to(visit, &next).into_response()),
            Ok(None) if matches!(visit.path, PagePath::NewKey(_)) => {
                form()?.with_notice(StatusCode::CONFLICT, "This key exists already. Nothing was changed.")
            }
            Ok(None) => form()?.with_notice(
                StatusCode::CONFLICT,
                "Somebody has changed this key meanwhile. Nothing was changed: look at it again.",
            ),
            Err(error) => form()?.with_error(&error),
        },
    };
    Ok(Page::respond(&page, visit))
}

/// Page for a form that can't be shown again, as without a valid credential or a leader. It keeps what was typed.
pub(super) fn failed(visit: &Visit, error: Error) -> Page {
    let typed = TYPED_FIELDS.into_iter().filter_map(|(name, label)| {
        let input = if name == "value" { Input::Lines } else { Input::Typed("text") };
        Some(Field::new(name, label, input, visit.fields.get(name)?))
    });
    let mut fields: Vec<_> = typed.collect();
    let mut page = Page::from(error);
    if !fields.is_empty() {
        fields.extend(
            HIDDEN_FIELDS.into_iter().filter_map(|name| Some(Field::hidden(name, visit.fields.get(name)?))),
        );
        page.paragraph(text(
            "What you have typed is kept below. If you must log in, do that in another tab.",
        ));
        page.form = Some(Form { fields, button: "Send again" });
    }
    page
}

fn go_to(visit: &Visit, page: &impl Display) -> Redirect {
    Redirect::to(&format!("{}{page}", visit.base()))
}

/// Returns the cookie for a valid credential, whatever its rights are.
fn check_login(visit: &Visit) -> Result<String, &'static str> {
    let credential = visit.field("credential").trim();
    let reason = visit.view_of(credential).explain(&Need::unnamed(Access::Read, Resource::Operator)).reason;
    let cookie = visit.cookie(credential);
    match reason.row() {
        _ if credential.is_empty() => Err("enter a token or a grant"),
        _ if cookie.len() > COOKIE_BYTES_MAX => {
            Err("browsers don't keep a credential that is this long; use one with fewer rules")
        }
        Some(refusal) if !matches!(reason, Reason::Denied | Reason::NoRule) => Err(refusal.meaning),
        Some(_) | None => Ok(cookie),
    }
}

/// Page to which a login leads: the wanted one if it is one of this site.
pub(super) fn known_page(next: &str) -> String {
    let (path, query) = next.split_once('?').unwrap_or((next, ""));
    let path = PagePath::within_datacenter(&path.split('/').collect::<Vec<_>>());
    let path = path.filter(|path| path.section() != PagePath::Unknown).unwrap_or(PagePath::Overview);
    visit::with_filters(&path, &visit::parse_fields(query.as_bytes()))
}

/// Makes the change that a form asks for, and returns the page that shows it. `None` if a key is no longer as
/// the form showed it.
async fn change(visit: &Visit) -> Result<Option<PagePath>, Error> {
    let registry = &visit.site.registry;
    let (key, put) = match &visit.path {
        PagePath::NewKey(_) => {
            let key = Key::from(visit.field("key").to_owned());
            let put = put(visit, &key, key_forms::typed_value(visit, None), None);
            (key, Some(put))
        }
        PagePath::EditKey(key) => {
            let row = key_forms::replaced(visit, key, None)?;
            let value = key_forms::typed_value(visit, row.as_deref());
            (key.clone(), Some(put(visit, key, value, row.as_deref())))
        }
        PagePath::KeyVersion(key, revision) => {
            let earlier = key_forms::version(visit, key, *revision)?;
            let row = key_forms::replaced(visit, key, Some(&earlier))?;
            (key.clone(), Some(put(visit, key, earlier.value.clone(), row.as_deref())))
        }
        PagePath::DeleteKey(key) => (key.clone(), None),
        PagePath::Deregister(_, instance) => {
            registry.propose(&visit.context(), pages::instances::deregistration(instance)).await?.result?;
            return Ok(Some(PagePath::Node(instance.node.clone())));
        }
        PagePath::Transfer(server) => {
            registry
                .admin(&visit.context(), AdminCommand::Transfer { name: Some(server.as_str().into()) })
                .await?;
            return Ok(Some(PagePath::Cluster));
        }
        _ => return Err(Rejection::Invalid("this page has no form".into()).into()),
    };
    let wanted = put.as_ref().map(|put| put.value.clone());
    let delete = || Command::Delete(Delete { range: KeyRange::one(key.clone()), guard: guard(visit) });
    let outcome = registry.propose(&visit.context(), put.map_or_else(delete, Command::Put)).await?.result?;
    // The second request of a double click meets the write of the first.
    let is_as_wanted = !matches!(outcome, Outcome::GuardFailed { .. })
        || visit.consistent().await?.ask(&GetKey(key.clone()))?.map(|row| row.value.clone()) == wanted;
    Ok(is_as_wanted.then_some(PagePath::Key(key)))
}

/// Write of a new value. The key keeps the flags and the lease of the row that it replaces.
fn put(visit: &Visit, key: &Key, value: Bytes, replaced: Option<&KvRow>) -> Put {
    Put {
        key: key.clone(),
        value,
        flags: replaced.map_or(0, |row| row.flags),
        lease: replaced.and_then(|row| row.lease),
        guard: guard(visit),
        repeat: Repeat::Skip,
    }
}

/// Condition that the key is as the form showed it.
fn guard(visit: &Visit) -> Guard {
    match visit.field("index").parse() {
        Ok(0) | Err(_) => Guard::Absent,
        Ok(index) => Guard::ModifyIndex(Index(index)),
    }
}
