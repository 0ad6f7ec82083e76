//! Registers the definitions of a server's files on its node, and removes what they no longer define.
//!
//! Invariants:
//! - Registrations come first and removals last, so a refusal takes no service out of the list.
//! - Only rows that a file has defined are removed. A maintenance and the checks of clients stay.
//! - A row is recorded on disk before it is sent, so it is removed even if its file goes while the server is
//!   stopped.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use spine_consul::offer::Put;
use spine_core::{CheckId, InstanceId};

use super::{Defined, Definitions, memory::write_private};
use crate::unquoted::response_without_values;

/// File in the data directory that lists the owned rows.
const FILE_NAME: &str = "definition-rows.json";

/// Node to which the definitions belong.
#[async_trait]
pub(crate) trait OwnNode: Send + Sync {
    /// Its services, and its checks with their services. The error is the reason why the cluster gave no
    /// answer.
    async fn rows(&self) -> Result<BTreeMap<RowId, Option<InstanceId>>, String>;

    /// Sends a request to Consul's agent endpoints. Returns the status and the text of the response.
    async fn put(&self, put: &Put, token: Option<&str>) -> (StatusCode, String);
}

/// Service or check of the node. Services sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RowId {
    Service(InstanceId),
    Check(CheckId),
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
    kept: BTreeSet<RowId>,
    /// Rows that a file has defined, each with its token.
    owned: BTreeMap<RowId, Option<String>>,
    /// True until the checks that release 0.4.0 has registered are owned.
    is_adoption_due: bool,
    /// Last accepted registration of each row.
    sent: Rows,
    is_settled: bool,
}

type Rows = BTreeMap<RowId, Row>;

#[derive(Clone, PartialEq)]
struct Row {
    /// `None` if it is registered together with its service.
    put: Option<Put>,
    /// Service of a check or a sidecar.
    service: Option<InstanceId>,
    token: Option<String>,
    file: PathBuf,
}

/// Consequence of a refused call.
#[derive(Clone, Copy, PartialEq)]
enum OnRefusal {
    Stop,
    Log,
}

impl<N: OwnNode> Registrar<N> {
    /// Begins with the definitions of a start. Nothing is sent before [`settle`](Self::settle).
    pub(crate) fn new(node: N, data_dir: &Path, definitions: &Definitions, is_upgrade: bool) -> Self {
        let stored = fs::read(data_dir.join(FILE_NAME)).ok();
        let stored: Option<Vec<_>> = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let is_adoption_due = is_upgrade && stored.is_none() && definitions.is_complete;
        let owned: BTreeMap<RowId, Option<String>> = stored.into_iter().flatten().collect();
        let kept = owned.keys().filter(|_| !definitions.is_complete).cloned().collect();
        let accepted = rows(definitions);
        let is_settled = accepted.is_empty() && owned.is_empty();
        let data_dir = data_dir.to_owned();
        Self { node, data_dir, accepted, kept, owned, is_adoption_due, sent: Rows::new(), is_settled }
    }

    /// Makes the node equal to the accepted definitions, as far as they aren't refused. Returns false if the
    /// cluster gave no answer, so that it must be called again.
    pub(crate) async fn settle(&mut self) -> bool {
        if !self.is_settled {
            let (accepted, kept) = (self.accepted.clone(), self.kept.clone());
            self.is_settled = self.converge(&accepted, &kept, OnRefusal::Log).await.is_ok();
        }
        self.is_settled
    }

    /// Accepts new definitions if all of them can be registered.
    ///
    /// # Errors
    /// After a refusal the former definitions are back. Otherwise [`settle`](Self::settle) brings them back.
    pub(crate) async fn replace(&mut self, definitions: &Definitions) -> Result<(), RegistrationError> {
        let wanted = rows(definitions);
        if wanted.is_empty() && self.owned.is_empty() {
            self.accepted = wanted;
            return Ok(());
        }
        let mut foreign = self.node.rows().await.map_err(RegistrationError::Unavailable)?;
        foreign.retain(|id, _| !self.owned.contains_key(id));
        let result = self.converge(&wanted, &BTreeSet::new(), OnRefusal::Stop).await;
        self.is_settled = result.is_ok();
        let Err(error) = &result else {
            self.accepted = wanted;
            self.kept.clear();
            return result;
        };
        // A client had registered these ids. Going back must not remove them.
        self.owned.retain(|id, _| !foreign.contains_key(id));
        if matches!(error, RegistrationError::Refused(_)) {
            self.settle().await;
        }
        result
    }

    async fn converge(
        &mut self,
        wanted: &Rows,
        kept: &BTreeSet<RowId>,
        on_refusal: OnRefusal,
    ) -> Result<(), RegistrationError> {
        let present = self.node.rows().await.map_err(RegistrationError::Unavailable)?;
        if std::mem::take(&mut self.is_adoption_due) {
            self.adopt(wanted, &present);
        }
        let before = self.owned.clone();
        for (id, row) in wanted {
            self.owned.entry(id.clone()).or_insert_with(|| row.token.clone());
        }
        if self.owned != before {
            self.store();
        }

        let mut refused = BTreeSet::new();
        for (id, row) in wanted {
            let Some(put) = &row.put else { continue };
            let is_part = |part: &Row| {
                part.put.is_none() && part.service.clone().map(RowId::Service).as_ref() == Some(id)
            };
            let parts = wanted.iter().filter(|(_, part)| is_part(part)).map(|(id, _)| id);
            let ids: Vec<_> = parts.chain([id]).collect();
            if self.sent.get(id) != Some(row) || !ids.iter().all(|id| present.contains_key(id)) {
                self.sent.remove(id);
                let what = format!("{}: a definition was refused", row.file.display());
                if !self.send(put, row.token.as_deref(), &what, on_refusal).await? {
                    refused.insert(id.clone());
                    continue;
                }
                self.sent.insert(id.clone(), row.clone());
            }
            self.owned.extend(ids.into_iter().map(|id| (id.clone(), row.token.clone())));
        }

        let mut obsolete = self.owned.clone();
        obsolete.retain(|id, _| !wanted.contains_key(id) && !kept.contains(id));
        for (id, token) in obsolete {
            // A removal looks at the nodes of other servers for an id that this node lacks, and each removal
            // of a service takes other rows with it. So the node is read again each time.
            let present = self.node.rows().await.map_err(RegistrationError::Unavailable)?;
            if let Some(service) = present.get(&id) {
                let service = service.clone().map(RowId::Service);
                // The service still has its former definition, which needs its checks.
                if service.as_ref().is_some_and(|service| refused.contains(service)) {
                    continue;
                }
                let token = service.and_then(|service| wanted.get(&service)?.token.clone()).or(token);
                let what = "the removal of a former definition was refused";
                if !self.send(&removal(&id), token.as_deref(), what, on_refusal).await? {
                    continue;
                }
            }
            self.owned.remove(&id);
            self.sent.remove(&id);
        }
        self.store();
        Ok(())
    }

    /// Owns the checks whose ids were generated for a service of the files. Their numbers may change.
    fn adopt(&mut self, wanted: &Rows, present: &BTreeMap<RowId, Option<InstanceId>>) {
        for (id, service) in present {
            if let (RowId::Check(check), Some(service)) = (id, service)
                && let Some(row) =
                    wanted.get(&RowId::Service(service.clone())).filter(|row| row.put.is_some())
                && let Some(suffix) = check.as_str().strip_prefix(&format!("service:{service}"))
                && suffix.chars().all(|c| c == ':' || c.is_ascii_digit())
            {
                self.owned.insert(id.clone(), row.token.clone());
            }
        }
    }

    /// Returns false after a refusal that is only logged.
    async fn send(
        &self,
        put: &Put,
        token: Option<&str>,
        what: &str,
        on_refusal: OnRefusal,
    ) -> Result<bool, RegistrationError> {
        let (status, reason) = self.node.put(put, token).await;
        let reason = match status.as_u16() {
            200..300 => return Ok(true),
            429 | 500 | 502.. => {
                return Err(RegistrationError::Unavailable(response_without_values(&reason)));
            }
            // A missing right is named with its service. Other reasons may quote any value of the file.
            403 => reason,
            _ => response_without_values(&reason),
        };
        if on_refusal == OnRefusal::Stop {
            return Err(RegistrationError::Refused(format!("{what}: {reason}")));
        }
        tracing::error!("{what}: {reason}");
        Ok(false)
    }

    fn store(&self) {
        let bytes = serde_json::to_vec(&Vec::from_iter(&self.owned)).expect("ids and tokens are texts");
        if let Err(error) = write_private(&self.data_dir, FILE_NAME, &bytes) {
            tracing::warn!(%error, "can't record the registered definitions; one that is deleted during a stop will stay");
        }
    }
}

/// A check with the token of its service is registered with it, so that the service is never listed without.
fn rows(definitions: &Definitions) -> Rows {
    fn row<T>(defined: &Defined<T>, put: Option<Put>, service: Option<InstanceId>) -> Row {
        let token = defined.token.as_ref().map(|token| token.expose().to_owned());
        Row { put, service, token, file: defined.file.clone() }
    }
    let mut rows = Rows::new();
    for check in &definitions.checks {
        let definition = &check.offer.definition;
        let row = row(check, Some(check.offer.registration()), definition.service.clone());
        rows.insert(RowId::Check(definition.id.clone()), row);
    }
    for service in &definitions.services {
        let id = &service.offer.service.id;
        let mut checks = Vec::new();
        for check in &definitions.checks {
            if check.offer.definition.service.as_ref() == Some(id) && check.token == service.token {
                rows.insert(
                    RowId::Check(check.offer.definition.id.clone()),
                    row(check, None, Some(id.clone())),
                );
                checks.push(&check.offer);
            }
        }
        if let Some(sidecar) = &service.offer.sidecar {
            rows.entry(RowId::Service(sidecar.id.clone()))
                .or_insert_with(|| row(service, None, Some(id.clone())));
        }
        rows.insert(RowId::Service(id.clone()), row(service, Some(service.offer.registration(checks)), None));
    }
    rows
}

fn removal(id: &RowId) -> Put {
    match id {
        RowId::Service(id) => Put::service_removal(id),
        RowId::Check(id) => Put::check_removal(id),
    }
}
