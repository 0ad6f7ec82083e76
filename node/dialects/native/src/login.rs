//! Login with the credential of another system, and logout.

use spine_core::{
    GovernanceStatus,
    access::{Mode, Reason},
};
use spine_proto::v1;
use spine_registry::{
    access::IdentityError,
    login::exchange::{LoginFailure, LoginOrder, log_in, log_out},
    read::Read,
    registry::{Context, Error},
};
use tonic::Status;

use super::{Api, status};

impl Api {
    pub(super) async fn log_in(
        &self,
        cx: &Context,
        request: v1::LoginRequest,
    ) -> Result<v1::LoginResponse, Status> {
        self.check_governed(cx)?;
        let order = LoginOrder {
            method: &request.method,
            credential: &request.credential,
            description: &request.description,
        };
        let token = log_in(&*self.registry, cx, &order).await.map_err(refused)?;
        let row = &token.view.token.content;
        Ok(v1::LoginResponse {
            accessor: row.accessor.to_string(),
            expires_ms: row.expires.map(|expires| expires.0),
            secret: token.secret,
        })
    }

    pub(super) async fn log_out(&self, cx: &Context) -> Result<v1::LogoutResponse, Status> {
        self.check_governed(cx)?;
        log_out(&*self.registry, cx).await.map_err(refused)?;
        Ok(v1::LogoutResponse {})
    }

    /// Fails in an open cluster: a token would be of no use there.
    fn check_governed(&self, cx: &Context) -> Result<(), Error> {
        let status = self.registry.newest_view(cx).ask(&GovernanceStatus)?.value;
        match status.settings.mode {
            Mode::Open => {
                Err(Error::Unsafe("the cluster is in the mode open, in which nobody needs a token".into()))
            }
            Mode::Writes | Mode::All => Ok(()),
        }
    }
}

fn refused(failure: LoginFailure) -> Status {
    match failure {
        LoginFailure::Registry(error) => error.into(),
        LoginFailure::Identity(IdentityError::Unsupported(text)) => Error::Unsupported(text.into()).into(),
        LoginFailure::Identity(error) => status::of_refusal(error.reason(), error.to_string()),
        LoginFailure::NoToken => status::of_refusal(Reason::UnknownCredential, failure.to_string()),
        LoginFailure::NoLogin => Error::Unsafe(failure.to_string().into()).into(),
    }
}
