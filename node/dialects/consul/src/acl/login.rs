//! `/v1/acl/login` and `/v1/acl/logout`.

use spine_registry::{
    access::IdentityError,
    login::exchange::{LoginFailure, LoginOrder, log_in, log_out},
    registry::Consistency,
};

use super::{
    super::{
        call::{Call, HandlerResult},
        error::Failure,
        unsupported,
    },
    body::LoginBody,
    check_enabled, decode, stored,
    wire::TokenWire,
};

/// Exchanges the credential of another system for a token.
pub(crate) async fn login(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let body: LoginBody = decode(&call, "Login")?;
    if body.authmethod.is_empty() || body.bearertoken.is_empty() {
        return Err(Failure::bad_request("AuthMethod and BearerToken are required"));
    }
    let order = LoginOrder {
        method: &body.authmethod,
        credential: &body.bearertoken,
        description: &body.token_description(),
    };
    let cx = call.context(Consistency::Linearizable);
    let token = log_in(call.registry(), &cx, &order).await?;
    stored(&call, Some(TokenWire::of(&token.view, &token.secret)))
}

/// Ends the login whose token the request presents.
pub(crate) async fn logout(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    // A client without a token must not end the server's default token.
    let mut cx = call.context(Consistency::Linearizable);
    cx.credential = cx.credential.filter(|_| call.sent_token().is_some());
    log_out(call.registry(), &cx).await?;
    Ok(call.json(&true))
}

impl From<LoginFailure> for Failure {
    fn from(failure: LoginFailure) -> Self {
        match failure {
            // A name that follows from the credential is invalid.
            LoginFailure::Identity(IdentityError::Configuration(text)) => Self::LoginRefused(text),
            LoginFailure::Identity(error) => error.into(),
            LoginFailure::Registry(error) => error.into(),
            LoginFailure::NoToken => Self::AclNotFound(failure.to_string()),
            LoginFailure::NoLogin => Self::LoginRefused(failure.to_string()),
        }
    }
}

impl From<IdentityError> for Failure {
    fn from(error: IdentityError) -> Self {
        match error {
            IdentityError::NoMethod(_) => Self::AclNotFound(error.to_string()),
            IdentityError::Configuration(text) | IdentityError::Unavailable(text) => Self::Acl(text),
            IdentityError::Unsupported(text) => unsupported::error(text),
            IdentityError::UnknownIssuer(_)
            | IdentityError::Malformed(_)
            | IdentityError::Unacceptable(_)
            | IdentityError::Expired
            | IdentityError::NotYetValid
            | IdentityError::NoRight(_)
            | IdentityError::TooManyRules(_) => Self::LoginRefused(error.to_string()),
        }
    }
}
