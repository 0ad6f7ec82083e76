//! Calls that each server answers for itself. The server that a command uses passes them on. The command asks the member
//! directly if that fails or is late: the link between the two may be broken.

use std::{pin::pin, time::Duration};

use futures::{
    TryFutureExt,
    future::{Either, select},
};
use spine_client::{
    Client, Error,
    proto::{self as v1, ask_server_request::Question, ask_server_response::Answer},
};
use tokio::{sync::Notify, time::timeout};

use super::Connection;

/// Time after which a member is also asked directly.
const RELAY_HEAD_START: Duration = Duration::from_millis(500);

/// Client for one member of a cluster.
pub(crate) struct MemberClient {
    name: String,
    /// Client of the server that passes the calls on. `None`: the member is only asked directly.
    relay: Option<Client>,
    direct: Result<Client, Error>,
}

impl Connection {
    /// Creates a client for a member that `lister` has listed, and that may be reached at `address`.
    pub(crate) fn member(&self, lister: &Client, name: &str, address: &str) -> MemberClient {
        MemberClient {
            direct: self.client_for_member(lister, address),
            ..MemberClient::relayed(lister, name)
        }
    }
}

impl MemberClient {
    /// Creates a client that asks only through another server.
    pub(crate) fn relayed(relay: &Client, name: &str) -> Self {
        let direct = Err(Error::Config("the server can't be asked directly".into()));
        Self { name: name.to_owned(), relay: Some(relay.clone()), direct }
    }

    /// Creates a client that asks only the server that `client` reaches.
    pub(crate) fn direct(client: Client) -> Self {
        Self { name: String::new(), relay: None, direct: Ok(client) }
    }

    pub(crate) async fn status(&self) -> Result<v1::ServerStatusResponse, Error> {
        let relayed = async {
            match self.relay(Question::Status(v1::ServerStatusRequest {})).await? {
                Answer::Status(status) => Ok(status),
                other => Err(unanswered(other)),
            }
        };
        first_success(relayed, async { self.direct.clone()?.members.server_status().await }).await
    }

    pub(crate) async fn diagnose(&self) -> Result<v1::DiagnoseResponse, Error> {
        let relayed = async {
            match self.relay(Question::Diagnosis(v1::DiagnoseRequest {})).await? {
                Answer::Diagnosis(diagnosis) => Ok(*diagnosis),
                other => Err(unanswered(other)),
            }
        };
        first_success(relayed, async { self.direct.clone()?.admin.diagnose().await }).await
    }

    pub(crate) async fn debug(&self) -> Result<v1::DebugResponse, Error> {
        let relayed = async {
            match self.relay(Question::Debug(v1::DebugRequest {})).await? {
                Answer::Debug(report) => Ok(report),
                other => Err(unanswered(other)),
            }
        };
        first_success(relayed, async { self.direct.clone()?.admin.debug().await }).await
    }

    pub(crate) async fn used_credentials(&self) -> Result<Vec<v1::UsedCredential>, Error> {
        let relayed = async {
            match self.relay(Question::Credentials(v1::ListUsedCredentialsRequest {})).await? {
                Answer::Credentials(list) => Ok(list.credentials),
                other => Err(unanswered(other)),
            }
        };
        first_success(relayed, async { self.direct.clone()?.governance.used_credentials().await }).await
    }

    pub(crate) async fn proxies(&self) -> Result<Vec<v1::ProxyStatus>, Error> {
        let relayed = async {
            let (mut proxies, mut next) = (Vec::new(), Some(0));
            while let Some(from) = next {
                let page = match self.relay(Question::Proxies(v1::ListProxiesRequest { from })).await? {
                    Answer::Proxies(page) => page,
                    other => return Err(unanswered(other)),
                };
                proxies.extend(page.proxies);
                next = page.next.filter(|next| *next > from);
            }
            Ok(proxies)
        };
        first_success(relayed, async { self.direct.clone()?.proxies.list().await }).await
    }

    async fn relay(&self, question: Question) -> Result<Answer, Error> {
        let lacking = || Error::Config("no server passes the question on".into());
        let request = v1::AskServerRequest { server: self.name.clone(), question: Some(question) };
        self.relay.as_ref().ok_or_else(lacking)?.members.ask_server(request).await?.answer.ok_or_else(lacking)
    }
}

fn unanswered(answer: Answer) -> Error {
    Error::Unreachable(match answer {
        Answer::Problem(problem) => problem.into(),
        _ => "the server has answered another question".into(),
    })
}

async fn first_success<T>(
    relayed: impl Future<Output = Result<T, Error>>,
    direct: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let relay_failed = Notify::new();
    let relayed = pin!(relayed.inspect_err(|_| relay_failed.notify_one()));
    let direct = pin!(async {
        let _ = timeout(RELAY_HEAD_START, relay_failed.notified()).await;
        direct.await
    });
    match select(relayed, direct).await {
        Either::Left((Ok(answer), _)) | Either::Right((Ok(answer), _)) => Ok(answer),
        Either::Left((Err(of_relay), direct)) => direct.await.map_err(|own| more_telling(of_relay, own)),
        Either::Right((Err(own), relayed)) => relayed.await.map_err(|of_relay| more_telling(of_relay, own)),
    }
}

/// Chooses among the errors of both ways. [`Error::Config`] says that a way wasn't tried.
fn more_telling(of_relay: Error, direct: Error) -> Error {
    match (&of_relay, &direct) {
        (Error::Config(_), _) => direct,
        (Error::Refused(_), _) | (_, Error::Config(_)) => of_relay,
        _ => direct,
    }
}
