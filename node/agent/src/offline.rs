//! Reads about the host itself, while no server answers them.

use std::sync::Arc;

use axum::body::Body;
use http::{HeaderValue, Request, Response, request::Parts};
use spine_consul::{
    HOST_LISTENERS,
    offer::{self, HostDescription},
};
use spine_core::{Check, CheckKind, Index, Instance, InstanceId, Status, access::Mode, health::TTL_EXPIRED};
use tokio::time::Instant;

use super::{
    checks::row_of,
    host::Host,
    offers::{Right, Row},
    tokens::{Token, TokenHash},
};

/// True for a read that the agent can answer from its offers.
pub(super) fn is_about_host(request: &Parts) -> bool {
    let path = request.uri.path();
    matches!(path, "/v1/agent/self" | "/v1/agent/services" | "/v1/agent/checks")
        || path.starts_with("/v1/agent/health/service/")
}

impl Host {
    /// Answers such a read. In the mode `all` without public discovery, the client sees what it was allowed to write,
    /// and gets `None` if the agent knows no right of it.
    pub(super) async fn answer_offline(&self, request: &Parts) -> Option<Response<Body>> {
        let stored = self.store.get();
        let (offers, rights) = (&stored.offers, &stored.rights);
        let token = TokenHash::of(Token::of(&request.uri, &request.headers).as_ref());
        let (reads_all, now) = (rights.mode? != Mode::All || rights.public_discovery, self.clock.wall());
        if !reads_all && !rights.knows(&token, now) {
            return None;
        }
        let catalog = self.known_catalog();
        let may_read = |service: Option<&InstanceId>| {
            let right = offers.right_to(service, &catalog);
            right.is_some_and(|right| reads_all || rights.allows(&token, &right, now))
        };

        let mut instances = catalog.instances.clone();
        instances.extend(offers.services.iter().map(|(id, offer)| {
            let row = Instance {
                node: self.name.clone(),
                service: offer.content.service.clone(),
                details: offer.content.details.clone(),
                content: 0,
                create_index: Index(0),
                modify_index: Index(0),
            };
            (id.clone(), Arc::new(row))
        }));
        instances.retain(|id, _| may_read(Some(id)));

        let mut checks = catalog.checks.clone();
        checks.retain(|id, row| !row.details.host_lease && !offers.is_retired(&Row::Check(id.clone())));
        for (id, offer) in &offers.checks {
            if !checks.get(id).is_some_and(|row| offer.content.is_row(row)) {
                checks.insert(id.clone(), row_of(&self.name, &offer.content).into());
            }
        }
        checks.retain(|_, row| may_read(row.definition.service.as_ref()));
        let may_write = |row: &Check| {
            let right = offers.right_to(row.definition.service.as_ref(), &catalog).unwrap_or(Right::Node);
            rights.allows(&token, &right, now)
        };

        let shown = |row: &Arc<Check>| {
            let mut row = self.present_form(row);
            if !may_write(&row) {
                spine_registry::view::remove_secrets(&mut row);
                if rights.public_discovery {
                    row.remove_details();
                }
            }
            Arc::new(row)
        };

        let description = HostDescription {
            datacenter: rights.datacenter.clone()?,
            name: self.name.clone(),
            node: Arc::unwrap_or_clone(self.node()),
            instances: instances.into_values().collect(),
            checks: checks.values().map(shown).collect(),
            shows_settings: !rights.public_discovery || rights.allows(&token, &Right::Agent, now),
        };
        let mut own = Request::get(request.uri.clone()).body(Body::empty()).ok()?;
        own.headers_mut()
            .extend(request.headers.get(http::header::ACCEPT).map(|it| (http::header::ACCEPT, it.clone())));
        own.headers_mut().insert(HOST_LISTENERS, self.listeners.lock().header());
        let mut response = offer::answer(description, own).await;
        response.headers_mut().remove("x-consul-default-acl-policy");
        response.headers_mut().insert("x-consul-knownleader", HeaderValue::from_static("false"));
        Some(response)
    }

    /// Row with the status that the host knows now.
    fn present_form(&self, row: &Check) -> Check {
        let mut row = row.clone();
        match self.results.get(&row.definition.id) {
            Some(result) if result.holds_for(&row.definition.kind, Instant::now()) => {
                row.status = result.status;
                row.output = result.output;
            }
            _ if matches!(row.definition.kind, CheckKind::Ttl(_)) => {
                row.status = Status::Critical;
                row.output = TTL_EXPIRED.into();
            }
            _ => {}
        }
        row
    }
}
