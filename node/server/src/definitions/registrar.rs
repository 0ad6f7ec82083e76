//! Registers what the definition files say, and removes what they no longer say.

use std::{path::PathBuf, time::Duration};

use async_trait::async_trait;
use http::StatusCode;
use tokio::{sync::watch, time::sleep};
use url::Url;

use super::{DefinitionError, FileOptions};
use crate::unquoted::response_without_values;

/// Pause before a call that no server answered is sent again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Definition {
    file: PathBuf,
    body: String,
    token: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DefinitionKey {
    Service(String),
    Check(String),
}

type Definitions = std::collections::BTreeMap<DefinitionKey, Definition>;

fn read(directory: &std::path::Path) -> Result<Definitions, DefinitionError> {
    let (data_dir, directory) = (directory.to_owned(), Some(directory.to_owned()));
    let options = FileOptions { directory, data_dir, is_from_0_4: false, is_strict: true, scripts: None };
    let read = super::DefinitionFiles::new(options).read()?;
    let mut all = Definitions::new();
    for it in read.services {
        let id = &it.offer.service.id;
        let checks = read.checks.iter().map(|check| &check.offer);
        let body = it.offer.registration(checks.filter(|it| it.definition.service.as_ref() == Some(id))).body;
        let token = it.token.map(|token| token.expose().to_owned());
        all.insert(DefinitionKey::Service(id.to_string()), Definition { file: it.file, body, token });
    }
    for it in read.checks {
        let (body, token) = (it.offer.registration().body, it.token.map(|token| token.expose().to_owned()));
        let key = DefinitionKey::Check(it.offer.definition.id.to_string());
        all.insert(key, Definition { file: it.file, body, token });
    }
    Ok(all)
}

/// Consul's agent endpoints for the node to which the definitions belong.
#[async_trait]
pub trait AgentEndpoints: Send + Sync {
    /// Sends a `PUT`, and returns the status and the text of the response. `None` if no server has answered.
    async fn put(&self, path: &str, body: String, token: Option<String>) -> Option<(StatusCode, String)>;
}

/// Definition files of a directory, as they were last read.
#[derive(Clone, Debug)]
pub struct DefinitionFiles {
    directory: Option<PathBuf>,
    wanted: watch::Sender<Definitions>,
}

impl DefinitionFiles {
    /// Reads the files for the first time.
    pub fn open(directory: Option<PathBuf>) -> Result<Self, DefinitionError> {
        let files = Self { directory, wanted: watch::Sender::default() };
        files.reload()?;
        Ok(files)
    }

    /// Reads the files again. If one is wrong, everything stays as it is.
    pub fn reload(&self) -> Result<(), DefinitionError> {
        if let Some(directory) = &self.directory {
            self.wanted.send_replace(read(directory)?);
        }
        Ok(())
    }

    /// Keeps the node's registrations equal to the files, until it is dropped. A refused definition is sent
    /// again after a reload.
    pub async fn keep_registered(&self, endpoints: &dyn AgentEndpoints) {
        let mut files = self.wanted.subscribe();
        let mut registered = Definitions::new();
        loop {
            let wanted = files.borrow_and_update().clone();
            // Checks go before the services that they name.
            for (key, definition) in registered.iter().rev() {
                if !wanted.contains_key(key) {
                    send(endpoints, removal(key), definition).await;
                }
            }
            registered.retain(|key, _| wanted.contains_key(key));
            let mut has_sent = false;
            for (key, definition) in wanted {
                // The registration of a service has removed its checks that are defined apart from it.
                let is_due = registered.get(&key) != Some(&definition)
                    || (has_sent && matches!(key, DefinitionKey::Check(_)));
                if is_due && send(endpoints, registration(&key, &definition), &definition).await {
                    registered.insert(key, definition);
                    has_sent = true;
                }
            }
            files.changed().await.expect("`self` has the sender");
        }
    }
}

/// Sends a call until a server accepts or refuses it, and returns true if it is accepted. A refusal is
/// logged.
async fn send(
    endpoints: &dyn AgentEndpoints,
    (path, body): (String, String),
    definition: &Definition,
) -> bool {
    loop {
        match endpoints.put(&path, body.clone(), definition.token.clone()).await {
            Some((status, _)) if status.is_success() => return true,
            Some((status, reason)) if !matches!(status.as_u16(), 429 | 500 | 502..) => {
                // A missing right is named with its service. Other reasons may quote any value of the file.
                let reason =
                    if status == StatusCode::FORBIDDEN { reason } else { response_without_values(&reason) };
                tracing::error!(file = %definition.file.display(), path, reason, "a definition was refused");
                return false;
            }
            Some(_) | None => sleep(RETRY_DELAY).await,
        }
    }
}

fn registration(key: &DefinitionKey, definition: &Definition) -> (String, String) {
    let path = match key {
        DefinitionKey::Service(_) => "/v1/agent/service/register?replace-existing-checks=true",
        DefinitionKey::Check(_) => "/v1/agent/check/register",
    };
    (path.to_owned(), definition.body.clone())
}

fn removal(key: &DefinitionKey) -> (String, String) {
    let (call, id) = match key {
        DefinitionKey::Service(id) => ("service", id),
        DefinitionKey::Check(id) => ("check", id),
    };
    let mut url = Url::parse("http://agent/v1/agent").expect("a valid address");
    if let Ok(mut path) = url.path_segments_mut() {
        path.extend([call, "deregister", id]);
    }
    (url.path().to_owned(), String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_one_part_of_the_path() {
        let key = DefinitionKey::Service("web 1/a?b".to_owned());
        assert_eq!(removal(&key).0, "/v1/agent/service/deregister/web%201%2Fa%3Fb");
    }
}
