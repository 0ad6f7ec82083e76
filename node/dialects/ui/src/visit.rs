//! Request of a browser: its page, its fields, and the view that its credential allows.
//!
//! The credential comes from the login form and stays in a cookie, which scripts can't read. It is never
//! taken from a URL. `spine ui` sends it in a header instead.

use std::{collections::BTreeMap, sync::OnceLock};

use axum::body::Body;
use futures::TryStreamExt;
use http::{HeaderMap, StatusCode, header, request::Parts};
use spine_core::{Check, Dialect, Endpoint, Query, ServiceSummary};
use spine_registry::{
    Consistency, Context, Error, NodeStatus, Read, View,
    access::{BodyMeter, Demand, precheck},
    client_address,
    registry::Credential,
    status::{Condition, Maintenances, Statuses, Tally},
};
use tokio::time::timeout;
use url::form_urlencoded;

use super::{
    Site,
    page::Page,
    path::{self, PagePath},
};
use crate::{limits, proxied};

/// Parameters of a URL, or fields of a form.
pub(super) type Fields = BTreeMap<String, String>;

/// Request of a browser.
pub(super) struct Visit {
    pub(super) site: Site,
    pub(super) status: NodeStatus,
    pub(super) path: PagePath,
    pub(super) fields: Fields,
    pub(super) view: View,
    /// True if the form was sent from a page with TLS.
    pub(super) is_secure: bool,
    /// Part of the path before `/ui`, if the request comes through `spine ui`.
    prefix: Option<String>,
    maintenances: OnceLock<Maintenances>,
    statuses: OnceLock<Result<Box<Statuses>, Error>>,
}

impl Visit {
    pub(super) fn new(site: Site, request: &Parts) -> Self {
        let status = site.registry.status();
        let cx = Context {
            credential: credential(&request.headers, &status),
            peer: client_address::of(&request.extensions),
            consistency: Consistency::Stale,
            ..Context::new(Dialect::Native)
        };
        Self {
            path: PagePath::parse(request.uri.path(), &status.datacenter),
            fields: parse_fields(request.uri.query().unwrap_or_default().as_bytes()),
            view: site.registry.newest_view(&cx),
            is_secure: text(&request.headers, "origin").is_some_and(|origin| origin.starts_with("https:")),
            prefix: proxied::prefix(&request.headers).map(str::to_owned),
            maintenances: OnceLock::new(),
            statuses: OnceLock::new(),
            status,
            site,
        }
    }

    /// Reads the body of a form. It keeps no view while it waits. The meter counts the form until it is dropped.
    ///
    /// # Errors
    /// The page for a form that another site has sent, that is too large, or for which there is no room.
    pub(super) async fn read_form(
        self,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<(Vec<u8>, BodyMeter), Box<Page>> {
        if is_from_other_site(headers) {
            let text = "Another site has sent this form. Nothing was changed.";
            return Err(Page::problem(StatusCode::FORBIDDEN, text).into());
        }
        let (bytes_max, bound) = match self.path {
            PagePath::Login | PagePath::Logout => {
                (limits::UI_LOGIN_BYTES_MAX, "A credential has at most 4 KiB")
            }
            _ => (limits::UI_FORM_BYTES_MAX, "A value has at most 512 KiB"),
        };
        let mut meter = BodyMeter::new(self.site.registry.clone(), self.view.context().clone());
        drop(self);
        let incomplete = || {
            let text =
                format!("The form is too large, or didn't arrive in time. {bound}. Nothing was changed.");
            Box::new(Page::problem(StatusCode::PAYLOAD_TOO_LARGE, text))
        };
        let reading = async {
            let (mut pieces, mut form) = (body.into_data_stream(), Vec::new());
            while let Some(piece) = pieces.try_next().await.map_err(|_| incomplete())? {
                if form.len() + piece.len() > bytes_max {
                    return Err(incomplete());
                }
                meter.hold(form.len() + piece.len()).map_err(Page::from)?;
                form.extend_from_slice(&piece);
            }
            Ok((form, meter))
        };
        timeout(limits::BODY_TIME_MAX, reading).await.map_err(|_| incomplete())?
    }

    /// Decodes a form. Only a change of a key needs a large one.
    ///
    /// # Errors
    /// The page for a large form whose sender may write nothing.
    pub(super) async fn take_form(&mut self, body: &[u8]) -> Result<(), Box<Page>> {
        if body.len() > spine_registry::limits::UNCHECKED_BYTES_MAX {
            let checked = precheck(&*self.site.registry, self.view.context(), &Demand::AnyWrite).await;
            checked.map_err(Page::from)?;
        }
        self.fields = parse_fields(body);
        Ok(())
    }

    pub(super) fn ask<Q: Query>(&self, query: &Q) -> Result<Q::Value, Error> {
        Ok(self.view.ask(query)?.value)
    }

    /// The same request on a state that has all acknowledged writes.
    pub(super) async fn consistent(&self) -> Result<Self, Error> {
        Ok(Self {
            site: self.site.clone(),
            status: self.status.clone(),
            path: self.path.clone(),
            fields: self.fields.clone(),
            view: self.site.registry.consistent_view(&self.context()).await?,
            is_secure: self.is_secure,
            prefix: self.prefix.clone(),
            maintenances: OnceLock::new(),
            statuses: OnceLock::new(),
        })
    }

    /// Runs work that may read much on another thread, once it is this visitor's turn.
    pub(super) async fn in_turn<T: Send + 'static>(
        self,
        work: impl FnOnce(Self) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let turn = self.site.rendering.take(&self.view.client()).await;
        let running = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            work(self)
        });
        running.await.map_err(|_| Error::ShuttingDown)
    }

    pub(super) fn condition(&self, endpoint: &Endpoint) -> Condition {
        self.maintenances().condition(endpoint)
    }

    pub(super) fn check_condition(&self, check: &Check) -> Condition {
        self.maintenances().check_condition(check)
    }

    pub(super) fn tally(&self, service: &ServiceSummary) -> Tally {
        self.maintenances().tally(service)
    }

    pub(super) fn maintenances(&self) -> &Maintenances {
        self.maintenances.get_or_init(|| Maintenances::read(&self.view))
    }

    pub(super) fn statuses(&self) -> Result<&Statuses, Error> {
        let focus = match &self.path {
            PagePath::Service(name) | PagePath::Topology(name) => Some(name),
            _ => None,
        };
        let statuses = self
            .statuses
            .get_or_init(|| Statuses::of(&self.view, &self.status.datacenter, focus).map(Box::new));
        statuses.as_deref().map_err(Error::clone)
    }

    /// Value of a field. Empty if it is missing.
    pub(super) fn field(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }

    /// Address of this page behind [`base`](Self::base), with another value of one parameter.
    pub(super) fn with_field(&self, name: &str, value: impl std::fmt::Display) -> String {
        let mut fields = self.fields.clone();
        fields.insert(name.to_owned(), value.to_string());
        format!(
            "{}?{}",
            self.path,
            form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()
        )
    }

    /// Address of this page behind [`base`](Self::base), to which a login returns.
    pub(super) fn filtered_address(&self) -> String {
        with_filters(&self.path, &self.fields)
    }

    /// Beginning of the addresses of all pages.
    pub(super) fn base(&self) -> String {
        format!("{}{}/", self.root(), path::encode(&*self.status.datacenter))
    }

    /// Beginning of all addresses, also those of files and events.
    pub(super) fn root(&self) -> String {
        self.prefix.as_ref().map_or_else(|| "/ui/".to_owned(), |prefix| format!("/{prefix}/ui/"))
    }

    /// False behind `spine ui`, whose credential the browser can't change.
    pub(super) fn can_log_in(&self) -> bool {
        self.prefix.is_none()
    }

    /// Context for a request that needs the leader.
    pub(super) fn context(&self) -> Context {
        Context { consistency: Consistency::Linearizable, ..self.view.context().with_default_deadline() }
    }

    /// View of the holder of another credential. An empty one is none.
    pub(super) fn view_of(&self, credential: &str) -> View {
        let credential = (!credential.is_empty()).then(|| Credential::Secret(credential.into()));
        self.site.registry.newest_view(&Context { credential, ..self.context() })
    }

    /// Value of `Set-Cookie` that stores a credential until the browser ends, or removes it if it is empty.
    pub(super) fn cookie(&self, credential: &str) -> String {
        let secure = if self.is_secure { "; Secure" } else { "" };
        let age = if credential.is_empty() { "; Max-Age=0" } else { "" };
        format!(
            "{}={}; Path=/ui; HttpOnly; SameSite=Strict{secure}{age}",
            cookie_name(&self.status),
            path::encode(credential)
        )
    }
}

/// Address of a page with the fields that filter it. Other fields may hold a credential or a value.
pub(super) fn with_filters(path: &PagePath, fields: &Fields) -> String {
    let filters = fields.iter().filter(|(name, _)| matches!(name.as_str(), "q" | "state" | "with"));
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(filters).finish();
    if query.is_empty() { path.to_string() } else { format!("{path}?{query}") }
}

/// Browsers share cookies between the ports of a host, so each cluster has a name of its own.
fn cookie_name(status: &NodeStatus) -> String {
    format!("spine-{}", status.cluster_id)
}

fn credential(headers: &HeaderMap, status: &NodeStatus) -> Option<Credential> {
    if proxied::prefix(headers).is_some() {
        return text(headers, proxied::CREDENTIAL_HEADER.as_str())
            .map(|text| Credential::Secret(text.into()));
    }
    Some(Credential::Secret(cookie_value(headers, &cookie_name(status))?.into()))
}

/// Decoded value of a cookie. HTTP/2 has a header for each.
pub(super) fn cookie_value(headers: &HeaderMap, name: &str) -> Option<String> {
    headers.get_all(header::COOKIE).iter().find_map(|cookies| {
        let cookies = String::from_utf8_lossy(cookies.as_bytes());
        let value =
            cookies.split(';').find_map(|cookie| cookie.trim().strip_prefix(name)?.strip_prefix('='))?;
        String::from_utf8(path::decode(value)).ok()
    })
}

/// Any site can make a browser send a form here. The browser then says so in one of two headers.
fn is_from_other_site(headers: &HeaderMap) -> bool {
    match (text(headers, "sec-fetch-site"), text(headers, "origin")) {
        (Some(site), _) => site != "same-origin",
        (None, Some(origin)) => {
            origin.split_once("://").is_none_or(|(_, host)| Some(host) != text(headers, "host"))
        }
        (None, None) => false,
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub(super) fn parse_fields(encoded: &[u8]) -> Fields {
    /// No page has more.
    const FIELDS_MAX: usize = 16;
    form_urlencoded::parse(encoded).into_owned().take(FIELDS_MAX).collect()
}
