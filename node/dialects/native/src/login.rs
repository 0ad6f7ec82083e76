//! Login with the credential of another system, and logout.

use spine_core::{
    GovernanceStatus,
    access::{Mode, Reason},
};
use spine_proto::v1;
use spine_registry::{
    access::IdentityError,
    login::browser,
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
        Ok(encoded(log_in(&*self.registry, cx, &order).await.map_err(refused)?))
    }

    pub(super) async fn begin_browser_login(
        &self,
        cx: &Context,
        request: v1::BeginLoginRequest,
    ) -> Result<v1::BeginLoginResponse, Status> {
        self.check_governed(cx)?;
        let beginning = browser::Beginning {
            method: &request.method,
            redirect: &request.redirect_uri,
            client_nonce: &request.client_nonce,
        };
        let url = browser::begin(&*self.registry, cx, &beginning).await.map_err(refused_person)?;
        let state = url.rsplit_once("&state=").map_or_default(|(_, state)| state.to_owned());
        Ok(v1::BeginLoginResponse { url, state })
    }

    pub(super) async fn finish_browser_login(
        &self,
        cx: &Context,
        request: v1::FinishLoginRequest,
    ) -> Result<v1::FinishLoginResponse, Status> {
        self.check_governed(cx)?;
        let v1::FinishLoginRequest { state, code, issuer, client_nonce, explain } = &request;
        let callback = browser::Callback { state, code, issuer, client_nonce };
        let person = browser::verify(&*self.registry, cx, &callback).await.map_err(refused_person)?;
        let mut response = v1::FinishLoginResponse { name: person.name.clone(), ..Default::default() };
        if *explain {
            response.claims_json = person.fields();
            for (rule, selects) in person.rules(&*self.registry) {
                if selects { &mut response.selecting_rules } else { &mut response.other_rules }.push(rule);
            }
        } else {
            response.token = Some(encoded(person.log_in(&*self.registry, cx).await.map_err(refused_person)?));
        }
        Ok(response)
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

fn encoded(token: spine_registry::login::exchange::LoginToken) -> v1::LoginResponse {
    let row = &token.view.token.content;
    v1::LoginResponse {
        accessor: row.accessor.to_string(),
        expires_ms: row.expires.map(|expires| expires.0),
        secret: token.secret,
    }
}

/// The remedies for a JWT would mislead a person, who presents none.
fn refused_person(failure: LoginFailure) -> Status {
    if let LoginFailure::Identity(error) = &failure
        && matches!(error.reason(), Reason::UnacceptableJwt | Reason::UnknownIssuer)
    {
        return Error::Unsafe(error.to_string().into()).into();
    }
    refused(failure)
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
