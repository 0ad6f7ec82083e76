//! Registers the definitions of a server's files on its node, and removes what they no longer define.
//!
//! Invariants:
//! - Registrations come first and removals last, so a refusal takes no service out of the list.
//! - Only rows that a file has defined are removed. A maintenance and the checks of clients stay.
//! - A row is recorded on disk before it is sent, so it is removed even if its file goes while the server is
//!   stopped.
//! - A row that a client has removed from this node returns only at a reload or a start.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use spine_consul::offer::{CheckOffer, Row};
use spine_core::{InstanceId, Rejection, Service, access::Reason};
use spine_file::limits::SAVED_FILE_BYTES_MAX;
use spine_model::catalog::{AgentService, DetailedCheck, Sidecar};
use spine_registry::Error;

use super::{Defined, Definitions};
use crate::unquoted::response_without_values;

/// File in the data directory that lists the owned rows.
const FILE_NAME: &str = "definition-rows.json";

/// Node to which the definitions belong.
#[async_trait]
pub(crate) trait OwnNode: Send + Sync {
    /// Its services, and its checks with their services. The error is the reason why the cluster gave no
    /// answer.
    async fn rows(&self) -> Result<BTreeMap<Row, Option<InstanceId>>, String>;

    /// True if the node of another server has an instance with the name, id, address and port of a service.
    async fn has_twin(&self, service: &Service) -> Result<bool, String>;

    /// Makes a change with the rights of a token, or of the server's token for definitions.
    async fn apply(&self, change: &Change, token: Option<&str>) -> Result<(), Error>;
}

/// Change of the node's rows.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    Service(Box<AgentService>, Option<Box<Sidecar>>),
    Check(Box<DetailedCheck>),
    Removal(Row),
}

/// Reason why the node doesn't equal the files.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RegistrationError {
    #[error("{0}")]
    Refused(String),
    #[error("the definitions can't be registered now: {0}")]
    Unavailable(String),
}

/// Keeps the rows of a node equal to the accepted definitions.
pub(crate) struct Registrar<N> {
    node: N,
    data_dir: PathBuf,
    accepted: Rows,
    /// Owned rows that stay although no file defines them, because a file is wrong.
    kept: BTreeSet<Row>,
    /// Services whose checks are removed even then.
    whole_services: BTreeSet<InstanceId>,
    /// Rows that a file has defined, each with its token.
    owned: BTreeMap<Row, Option<String>>,
    /// True until the checks that release 0.4.0 has registered are owned.
    is_adoption_due: bool,
    /// Last accepted registration of each row.
    sent: Rows,
    /// Services of the files that were last seen on the node of another server.
    elsewhere: BTreeSet<Row>,
    /// Rows whose refusal was logged.
    logged: BTreeSet<Row>,
    is_settled: bool,
}

type Rows = BTreeMap<Row, DefinedRow>;

#[derive(Clone, PartialEq)]
struct DefinedRow {
    /// `None` if it is registered together with its service.
    registration: Option<Change>,
    /// Service of a check or a sidecar.
    service: Option<InstanceId>,
    token: Option<String>,
    file: PathBuf,
}

/// Reason for which registrations are sent.
#[derive(Clone, Copy, PartialEq)]
enum Occasion {
    /// A start, or the return to the accepted definitions. A refusal is logged.
    Start,
    /// A refusal ends it.
    Reload,
    /// Periodic round. It sends only what was refused, and what the node of another server has lost.
    Repair,
}

/// Refusal of one row by the cluster.
struct Refusal {
    reason: String,
    /// True if the cluster is full, so the row itself isn't wrong.
    is_full: bool,
}

impl<N: OwnNode> Registrar<N> {
    /// Begins with the definitions of a start. Nothing is sent before [`settle`](Self::settle). `is_used`
    /// is true if the data directory was used before.
    pub(crate) fn new(node: N, data_dir: &Path, definitions: &Definitions, is_used: bool) -> Self {
        let stored = spine_file::read(data_dir.join(FILE_NAME), SAVED_FILE_BYTES_MAX).ok();
        let stored: Option<Vec<_>> = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let is_adoption_due = is_used && stored.is_none() && definitions.is_complete;
        let owned: BTreeMap<Row, Option<String>> = stored.into_iter().flatten().collect();
        let kept = owned.keys().filter(|_| !definitions.is_complete).cloned().collect();
        let accepted = rows(definitions);
        let is_settled = accepted.is_empty() && owned.is_empty();
        Self {
            node,
            data_dir: data_dir.to_owned(),
            accepted,
            kept,
            whole_services: definitions.whole_services.clone(),
            owned,
            is_adoption_due,
            sent: Rows::new(),
            elsewhere: BTreeSet::new(),
            logged: BTreeSet::new(),
            is_settled,
        }
    }

    /// Makes the node equal to the accepted definitions, as far as they aren't refused. Returns false if the
    /// cluster gave no answer, so that it must be called again.
    pub(crate) async fn settle(&mut self) -> bool {
        if !self.is_settled {
            self.is_settled = self.converge(Occasion::Start).await.is_ok();
        }
        self.is_settled
    }

    /// Repeats refused calls, and registers the services that have gone from the node of another server.
    pub(crate) async fn repair(&mut self) {
        if self.accepted.is_empty() && self.owned.is_empty() {
            return;
        }
        if let Err(error) = self.converge(Occasion::Repair).await {
            tracing::debug!("{error}");
        }
    }

    /// Accepts new definitions if all of them can be registered. Removals that fail are repeated later.
    ///
    /// # Errors
    /// After a refusal the former definitions are back. Otherwise [`settle`](Self::settle) brings them back.
    pub(crate) async fn replace(&mut self, definitions: &Definitions) -> Result<(), RegistrationError> {
        let wanted = rows(definitions);
        if wanted.is_empty() && self.owned.is_empty() {
            self.accepted = wanted;
            return Ok(());
        }
        let mut foreign = self.present().await?;
        foreign.retain(|id, _| !self.owned.contains_key(id));
        match self.register(&wanted, Occasion::Reload).await {
            Ok(refused) => {
                self.accepted = wanted;
                self.kept.clear();
                self.is_settled = self.remove_obsolete(&refused).await.is_ok();
                Ok(())
            }
            Err(error) => {
                self.is_settled = false;
                // A client had registered these ids. Going back must not remove them.
                self.owned.retain(|id, _| !foreign.contains_key(id));
                self.store();
                if matches!(error, RegistrationError::Refused(_)) {
                    self.settle().await;
                }
                Err(error)
            }
        }
    }

    async fn converge(&mut self, occasion: Occasion) -> Result<(), RegistrationError> {
        let refused = self.register(&self.accepted.clone(), occasion).await?;
        self.remove_obsolete(&refused).await
    }

    async fn present(&self) -> Result<BTreeMap<Row, Option<InstanceId>>, RegistrationError> {
        self.node.rows().await.map_err(RegistrationError::Unavailable)
    }

    /// Sends the rows that have changed or are missing. Returns those whose refusal was only logged.
    async fn register(
        &mut self,
        wanted: &Rows,
        occasion: Occasion,
    ) -> Result<BTreeSet<Row>, RegistrationError> {
        let present = self.present().await?;
        let before = self.owned.clone();
        if std::mem::take(&mut self.is_adoption_due) {
            self.adopt(wanted, &present);
        }
        for (id, row) in wanted {
            self.owned.entry(id.clone()).or_insert_with(|| row.token.clone());
        }
        if self.owned != before {
            self.store();
        }
        if occasion == Occasion::Repair {
            self.forget_lost(&present).await?;
        }

        let before = self.owned.clone();
        let mut refused = BTreeSet::new();
        for (id, row) in wanted {
            let Some(registration) = &row.registration else { continue };
            let parts = wanted.iter().filter(|(_, part)| part.registration.is_none() && part.belongs_to(id));
            let ids: Vec<_> = parts.map(|(id, _)| id).chain([id]).collect();
            let is_missing = occasion != Occasion::Repair && !ids.iter().all(|id| present.contains_key(id));
            if self.sent.get(id) != Some(row) || is_missing {
                self.sent.remove(id);
                if let Some(refusal) = self.send(registration, row.token.as_deref()).await? {
                    let text =
                        format!("{}: a definition was refused: {}", row.file.display(), refusal.reason);
                    // An unchanged row that waits for room must not stop the reload that makes room.
                    let is_waiting = refusal.is_full && self.accepted.get(id) == Some(row);
                    if occasion == Occasion::Reload && !is_waiting {
                        return Err(RegistrationError::Refused(text));
                    }
                    self.log_once(id, &text);
                    refused.insert(id.clone());
                    continue;
                }
                self.logged.remove(id);
                self.sent.insert(id.clone(), row.clone());
                // The cluster may have put it on the node of a twin. The node is read again below.
                self.elsewhere.extend(row.instance().is_some().then(|| id.clone()));
            }
            self.owned.extend(ids.into_iter().map(|id| (id.clone(), row.token.clone())));
        }
        if self.owned != before {
            self.store();
        }
        if !self.elsewhere.is_empty()
            && let Ok(present) = self.present().await
        {
            self.elsewhere.retain(|id| !present.contains_key(id));
        }
        Ok(refused)
    }

    /// Marks the services that have gone from the node of another server as not sent, with their checks. That
    /// server removes the shared instance when its own file goes.
    async fn forget_lost(
        &mut self,
        present: &BTreeMap<Row, Option<InstanceId>>,
    ) -> Result<(), RegistrationError> {
        for (id, row) in self.accepted.iter().filter(|(id, _)| !present.contains_key(id)) {
            let Some(instance) = row.instance() else { continue };
            if self.node.has_twin(instance).await.map_err(RegistrationError::Unavailable)? {
                self.elsewhere.insert(id.clone());
            } else if self.elsewhere.remove(id) {
                self.sent.retain(|sent, row| sent != id && !row.belongs_to(id));
            }
        }
        Ok(())
    }

    /// Removes the owned rows that aren't defined any more. One whose removal is refused stays owned.
    async fn remove_obsolete(&mut self, refused: &BTreeSet<Row>) -> Result<(), RegistrationError> {
        let mut obsolete = self.owned.clone();
        obsolete.retain(|id, _| !self.accepted.contains_key(id));
        let count = self.owned.len();
        let mut result = Ok(());
        for (id, token) in obsolete {
            result = self.remove(&id, token, refused).await;
            if result.is_err() {
                break;
            }
        }
        if self.owned.len() != count {
            self.store();
        }
        result
    }

    async fn remove(
        &mut self,
        id: &Row,
        token: Option<String>,
        refused: &BTreeSet<Row>,
    ) -> Result<(), RegistrationError> {
        // A removal looks at the nodes of other servers for an id that this node lacks, and each removal of a
        // service takes other rows with it. So the node is read again each time.
        if let Some(service) = self.present().await?.remove(id) {
            let is_whole = service.as_ref().is_some_and(|service| self.whole_services.contains(service));
            let service = service.map(Row::Service);
            // A refused service still has its former definition, which needs its checks.
            if (self.kept.contains(id) && !is_whole)
                || service.as_ref().is_some_and(|it| refused.contains(it))
            {
                return Ok(());
            }
            let token = service.and_then(|service| self.accepted.get(&service)?.token.clone()).or(token);
            if let Some(Refusal { reason, .. }) =
                self.send(&Change::Removal(id.clone()), token.as_deref()).await?
            {
                self.log_once(id, &format!("the removal of a former definition was refused: {reason}"));
                return Ok(());
            }
        }
        self.owned.remove(id);
        self.sent.remove(id);
        self.elsewhere.remove(id);
        self.logged.remove(id);
        Ok(())
    }

    fn log_once(&mut self, id: &Row, text: &str) {
        if self.logged.insert(id.clone()) {
            tracing::error!("{text}; it is tried again each minute");
        }
    }

    /// Owns the checks whose ids were generated for a service of the files. Their numbers may change.
    fn adopt(&mut self, wanted: &Rows, present: &BTreeMap<Row, Option<InstanceId>>) {
        for (id, service) in present {
            if let (Row::Check(check), Some(service)) = (id, service)
                && let Some(row) =
                    wanted.get(&Row::Service(service.clone())).filter(|row| row.registration.is_some())
                && let Some(suffix) = check.as_str().strip_prefix(&format!("service:{service}"))
                && suffix.chars().all(|c| c == ':' || c.is_ascii_digit())
            {
                self.owned.insert(id.clone(), row.token.clone());
            }
        }
    }

    /// Returns `None` if the change was accepted.
    async fn send(&self, change: &Change, token: Option<&str>) -> Result<Option<Refusal>, RegistrationError> {
        let Err(error) = self.node.apply(change, token).await else { return Ok(None) };
        let reason = match &error {
            // A missing right is named with its service. Other reasons may quote any value of the file.
            Error::Refused(Rejection::Forbidden(refusal)) => refusal.to_string(),
            _ => response_without_values(&error.to_string()),
        };
        if may_pass(&error) {
            return Err(RegistrationError::Unavailable(reason));
        }
        let is_full = matches!(
            error,
            Error::Refused(
                Rejection::QuotaExceeded { .. }
                    | Rejection::TeamQuotaExceeded { .. }
                    | Rejection::MemoryFull { .. }
                    | Rejection::TooMany { .. }
            )
        );
        Ok(Some(Refusal { reason, is_full }))
    }

    fn store(&self) {
        let bytes = serde_json::to_vec(&Vec::from_iter(&self.owned)).expect("ids and tokens are texts");
        if let Err(error) = spine_identity::write_private(&self.data_dir.join(FILE_NAME), &bytes) {
            tracing::warn!(%error, "can't record the registered definitions; one that is deleted during a stop will stay");
        }
    }
}

impl DefinedRow {
    /// Instance that the row registers. `None` for a check or a sidecar.
    fn instance(&self) -> Option<&Service> {
        if let Some(Change::Service(converted, _)) = &self.registration {
            Some(&converted.service)
        } else {
            None
        }
    }

    fn belongs_to(&self, id: &Row) -> bool {
        matches!(id, Row::Service(id) if self.service.as_ref() == Some(id))
    }
}

/// True if an error says nothing about the change, so that the same one may soon be accepted.
fn may_pass(error: &Error) -> bool {
    match error {
        Error::Refused(Rejection::Forbidden(refusal)) => refusal.reason == Reason::KeysUnavailable,
        Error::Refused(Rejection::StaleAuthorization(_))
        | Error::NoLeader
        | Error::Unknown(_)
        | Error::Deadline(_)
        | Error::ShuttingDown
        | Error::Overloaded { .. } => true,
        Error::Refused(_)
        | Error::Unsupported(_)
        | Error::NoMember(_)
        | Error::Unsafe(_)
        | Error::NoSealKey(_) => false,
    }
}

/// A check with the token of its service is registered with it, so that the service is never listed without.
fn rows(definitions: &Definitions) -> Rows {
    fn row<T>(defined: &Defined<T>, registration: Option<Change>, service: Option<InstanceId>) -> DefinedRow {
        let token = defined.token.as_ref().map(|token| token.expose().to_owned());
        DefinedRow { registration, service, token, file: defined.file.clone() }
    }
    let mut rows = Rows::new();
    for check in &definitions.checks {
        let definition = &check.offer.definition;
        let row =
            row(check, Some(Change::Check(for_servers(&check.offer).into())), definition.service.clone());
        rows.insert(Row::Check(definition.id.clone()), row);
    }
    for service in &definitions.services {
        let id = &service.offer.service.id;
        let mut checks = Vec::new();
        for check in &definitions.checks {
            if check.offer.definition.service.as_ref() == Some(id) && check.token == service.token {
                rows.insert(
                    Row::Check(check.offer.definition.id.clone()),
                    row(check, None, Some(id.clone())),
                );
                checks.push(for_servers(&check.offer));
            }
        }
        if let Some(sidecar) = &service.offer.sidecar {
            rows.entry(Row::Service(sidecar.id.clone()))
                .or_insert_with(|| row(service, None, Some(id.clone())));
        }
        let offer = &service.offer;
        let converted =
            AgentService { service: offer.service.clone(), details: offer.details.clone(), checks };
        let registration = Change::Service(converted.into(), offer.whole_sidecar().map(Box::new));
        rows.insert(Row::Service(id.clone()), row(service, Some(registration), None));
    }
    rows
}

/// An offer's probe runs on its host. That of a server's node runs on any server.
fn for_servers(offer: &CheckOffer) -> DetailedCheck {
    let mut details = offer.details.clone();
    details.on_host = false;
    (offer.definition.clone(), details)
}

#[cfg(test)]
mod tests;
