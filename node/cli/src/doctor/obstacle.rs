//! Reasons why this machine can't ask a server.

use std::{error::Error as StdError, fmt, io, iter::successors};

use spine_client::Error;
use spine_registry::grpc_status::LACKS_QUORUM;

use crate::exit::is_starting;

/// Reason why a call or a connection to a server has failed.
#[derive(Clone, Debug)]
pub(crate) struct Obstacle {
    /// Kind of the reason, which decides on the advice.
    pub(super) cause: Cause,
    error: Error,
}

/// Kind of an [`Obstacle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The server has no port for the native API.
    NoAddress,
    /// Nothing accepts the connection, or nothing answers.
    Closed,
    /// Client and server don't agree on TLS, or don't accept each other's certificates.
    Tls,
    /// The server has TLS, and this command speaks plain text to an agent. No connection was tried.
    BehindAgent,
    /// The address leads to another server, or to another kind of port.
    OtherServer,
    /// The server runs, but doesn't serve yet.
    Starting,
    /// The credential is missing, or lacks a right.
    Credential,
    /// The server doesn't have the call.
    Unsupported,
    /// The server is busy, or waits for a leader.
    Temporary,
}

impl Obstacle {
    /// Creates an obstacle that is no error of a call.
    pub(super) fn new(cause: Cause, text: impl Into<String>) -> Self {
        Self { cause, error: Error::Unreachable(text.into().into()) }
    }

    /// Returns true if a starting server says that it lacks the other voters. One that waits for the founding
    /// of its cluster, or catches up with a leader, has lost no quorum.
    pub(super) fn reports_no_quorum(&self) -> bool {
        let (Cause::Starting, Error::Unreachable(reason)) = (self.cause, &self.error) else { return false };
        reason.status().and_then(|status| status.metadata().get(LACKS_QUORUM)).is_some_and(|it| it == "true")
    }
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Self {
        let cause = match &error {
            Error::Refused(refusal) => match refusal.code.as_str() {
                "tls_required" => Cause::Tls,
                "unimplemented" | "unsupported" | "rules_too_low" => Cause::Unsupported,
                _ if refusal.retry => Cause::Temporary,
                _ => Cause::Credential,
            },
            Error::Unreachable(reason) if is_starting(reason) => Cause::Starting,
            Error::Unreachable(_) if is_of_tls(&error) => Cause::Tls,
            Error::Unreachable(_) => Cause::Closed,
            Error::Config(_) => Cause::OtherServer,
            _ => Cause::Temporary,
        };
        Self { cause, error }
    }
}

impl From<Obstacle> for Error {
    fn from(obstacle: Obstacle) -> Self {
        obstacle.error
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.error {
            // Its own text begins with "no server answers", but only one was asked.
            Error::Unreachable(reason) => reason.fmt(f),
            error => error.fmt(f),
        }
    }
}

fn is_of_tls(error: &Error) -> bool {
    let mut causes = successors(error.source(), |cause| (*cause).source());
    causes.any(|cause| {
        let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        inner.is_some_and(<dyn StdError + Send + Sync>::is::<rustls::Error>)
    })
}
