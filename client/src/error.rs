//! Errors, by what the caller can do about them.

use std::{error::Error as StdError, fmt, sync::Arc};

use tonic::{Code, ConnectError, Status};

use crate::tls;

/// Result of a call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Reason for which a call has no answer.
///
/// Its `Display` text is one complete line for people. Its [`source`](StdError::source) is for programs: for
/// a gRPC failure it is the [`Status`] with code and metadata, followed by the errors of the transport, down
/// to that of the operating system.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The cluster rejected the request; nothing was written. Change the request as the [`Refusal`] says.
    Refused(Refusal),
    /// The write was sent, but no answer arrived. It may have taken effect, or may still do so. Read before
    /// you try again.
    Unknown(Reason),
    /// No leader was found before the deadline; nothing was written. Most likely a majority of the servers is
    /// down or unreachable.
    NoLeader,
    /// The server could not confirm a read before the deadline. Try again, or read with
    /// [`Client::stale`](crate::Client::stale).
    Deadline(Reason),
    /// The servers have too many pending requests; nothing was written. Try again later.
    Overloaded(Reason),
    /// No server could be reached before the deadline; nothing was written.
    Unreachable(Reason),
    /// A stream ended early; nothing was written. Open it again.
    BrokenOff(Reason),
    /// A watch can't continue. Either the changes after its index are no longer kept, or the index belongs to
    /// another history of the cluster, from before its data were restored. Read the current state, and watch
    /// from its `applied_index`.
    Compacted {
        /// Oldest index whose changes are kept.
        oldest: u64,
    },
    /// The lease of a lock or a leadership was lost, and with it the lock or the leadership. A place in the
    /// queue may remain until the cluster ends the lease.
    LeaseLost,
    /// The client has an invalid setting, or lacks a runtime or a thread.
    Config(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(refusal) => refusal.fmt(f),
            Self::Unknown(reason) => write!(f, "outcome unknown: {reason}"),
            Self::NoLeader => f.write_str("no cluster leader"),
            Self::Unreachable(reason) => write!(f, "no server answers: {reason}"),
            Self::Deadline(reason) | Self::Overloaded(reason) | Self::BrokenOff(reason) => reason.fmt(f),
            Self::Compacted { oldest } => write!(
                f,
                "the index is too old (the oldest one is {oldest}) or belongs to another cluster; read the current state"
            ),
            Self::LeaseLost => f.write_str("the lease was lost"),
            Self::Config(what) => f.write_str(what),
        }
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self {
            Self::Unknown(reason)
            | Self::Deadline(reason)
            | Self::Overloaded(reason)
            | Self::Unreachable(reason)
            | Self::BrokenOff(reason) => reason.status().map(|status| status as _),
            Self::Refused(_)
            | Self::NoLeader
            | Self::Compacted { .. }
            | Self::LeaseLost
            | Self::Config(_) => None,
        }
    }
}

/// Description of a failure, with the gRPC status that reported it, if there is one. Reasons with equal texts
/// are equal.
#[derive(Clone)]
pub struct Reason {
    words: Arc<str>,
    status: Option<Arc<Status>>,
}

impl Reason {
    fn of(status: &Status, words: impl Into<Arc<str>>) -> Self {
        Self { words: words.into(), status: Some(Arc::new(status.clone())) }
    }

    /// Takes the server's message as the text.
    fn said(status: &Status) -> Self {
        Self::of(status, status.message())
    }

    /// Text of the reason.
    pub fn as_str(&self) -> &str {
        &self.words
    }

    /// gRPC status of the failed call; `None` if there was no response.
    pub fn status(&self) -> Option<&Status> {
        self.status.as_deref()
    }
}

impl<T: Into<Arc<str>>> From<T> for Reason {
    fn from(words: T) -> Self {
        Self { words: words.into(), status: None }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words)
    }
}

/// Shows the text alone. A status prints at length, and [`Reason::status`] returns it on request.
impl fmt::Debug for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.words.fmt(f)
    }
}

impl PartialEq for Reason {
    fn eq(&self, other: &Self) -> bool {
        self.words == other.words
    }
}

impl Eq for Reason {}

/// Rejection of a request by the cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct Refusal {
    /// Code for programs, such as `unknown_node`. Codes never change.
    pub code: String,
    /// Description of the problem, for people.
    pub message: String,
    /// Advice on what to do, for people; may be empty.
    pub remedy: String,
    /// Set if the same request may succeed later.
    pub retry: bool,
    /// Set if the object that was asked for doesn't exist.
    pub not_found: bool,
}

impl Error {
    /// Returns true if the request was not applied and won't be.
    pub fn is_not_applied(&self) -> bool {
        !matches!(self, Self::Unknown(_) | Self::LeaseLost)
    }

    /// Returns true if a repeated request may succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Refused(refusal) => refusal.retry,
            Self::NoLeader
            | Self::Unknown(_)
            | Self::Deadline(_)
            | Self::Overloaded(_)
            | Self::Unreachable(_) => true,
            Self::BrokenOff(_) | Self::Compacted { .. } | Self::LeaseLost | Self::Config(_) => false,
        }
    }

    /// Converts the error of one step into that of a call of which something may remain, as `what` says.
    pub(crate) fn into_unknown(self, what: &str) -> Self {
        let words = match &self {
            Self::Unknown(reason) => format!("{what}: {reason}"),
            error => format!("{what}: {error}"),
        };
        let status = self.source().and_then(|source| source.downcast_ref::<Status>());
        Self::Unknown(Reason { words: words.into(), status: status.cloned().map(Arc::new) })
    }

    /// Converts the error of a write that the client tries again in the background, where it may succeed.
    pub(crate) fn continued(self, write: &str) -> Self {
        if self.is_transient() { self.into_unknown(&format!("{write} is not confirmed")) } else { self }
    }

    /// Names the context that has the addresses of unreachable servers.
    pub(crate) fn in_context(self, context: Option<&str>) -> Self {
        match (self, context) {
            (Self::Unreachable(reason), Some(context)) => {
                Self::Unreachable(Reason { words: format!("{reason} (context {context})").into(), ..reason })
            }
            (error, _) => error,
        }
    }

    /// Combines the last error of a repeated write with an earlier attempt whose outcome is unknown
    /// (`doubt`).
    pub(crate) fn after(self, doubt: Option<Self>) -> Self {
        match (&self, doubt) {
            (_, None) => self,
            (Self::Refused(refusal), Some(_)) if OUTCOMES.contains(&refusal.code.as_str()) => self,
            (Self::Unknown(_), Some(doubt)) => doubt,
            (_, Some(Self::Unknown(doubt))) => Self::Unknown(Reason {
                words: format!("{doubt}; a later attempt was rejected: {self}").into(),
                ..doubt
            }),
            (_, Some(doubt)) => doubt,
        }
    }
}

/// Rejections that only arise when a command is applied. The cluster remembers them under the number of the
/// write, so after a lost response they are the outcome of the earlier attempt, too. Any other rejection may
/// concern the last attempt alone: a server rejects many requests before it proposes anything, and a command
/// that was proposed earlier may still be applied. The two about leases also settle the repeatable
/// writes: the lease was granted, or nothing is left of it.
const OUTCOMES: [&str; 8] = [
    "lease_exists",
    "unknown_node",
    "unknown_instance",
    "unknown_check",
    "unknown_lease",
    "not_ttl",
    "node_id_taken",
    "check_critical",
];

/// Kind of a call, which decides whether it may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Changes nothing, so it may be sent any number of times.
    Read,
    /// Changes data. It may be sent again only if it was not applied, or under the same request number.
    Write,
    /// Changes data, and may be sent any number of times with the same effect, like a renewal.
    Repeatable,
}

/// Failed attempt of a call.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) error: Error,
    pub(crate) retry: Retry,
    /// Set if the server has refused a request for a lock, and says that the place in the queue stays.
    pub(crate) keeps_place: bool,
}

/// Condition under which a failed attempt may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Another attempt would fail as well.
    Never,
    /// The attempt had no effect: another one is safe, and may succeed.
    Safe,
    /// The attempt may have taken effect: another one is safe only under the same request number, or if the
    /// write is repeatable.
    IfNumbered,
    /// The request session is not open, so this attempt had no effect. Another one needs a new session.
    InNewSession,
}

impl Failure {
    pub(crate) fn stop(error: Error) -> Self {
        let retry = Retry::Never;
        Self { error, retry, keeps_place: false }
    }

    fn again(error: Error) -> Self {
        let retry = Retry::Safe;
        Self { error, retry, keeps_place: false }
    }

    fn doubt(reason: Reason) -> Self {
        Self { error: Error::Unknown(reason), retry: Retry::IfNumbered, keeps_place: false }
    }

    fn session_gone(reason: Reason) -> Self {
        Self { error: Error::Unknown(reason), retry: Retry::InNewSession, keeps_place: false }
    }

    /// Compares the failures of two servers: returns true if this one tells the caller more. An unknown
    /// outcome says more than "no leader", that more than "starting", that more than a problem of TLS, that
    /// more than silence, and that more than "connection refused".
    pub(crate) fn says_more_than(&self, other: &Self) -> bool {
        let rank = |failure: &Self| match (&failure.retry, &failure.error) {
            (Retry::IfNumbered, _) => 5,
            (Retry::Safe, Error::Unreachable(reason)) => match reason.status() {
                Some(status) if text(status, "spine-code").is_some() => 3,
                Some(status) if causes(status).find_map(tls::describe).is_some() => 2,
                Some(status) if was_not_sent(status) => 0,
                Some(_) | None => 1,
            },
            (Retry::Never | Retry::Safe | Retry::InNewSession, _) => 4,
        };
        rank(self) > rank(other)
    }

    /// Returns true if there was no connection, so that no server has seen the request.
    pub(crate) fn was_not_sent(&self) -> bool {
        matches!(&self.error, Error::Unreachable(reason) if reason.status().is_some_and(was_not_sent))
    }

    /// Failure of an attempt that found no address to connect to.
    pub(crate) fn not_sent(server: &str, cause: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self::of(&Status::from_error(Box::new(ConnectError(cause.into()))), Kind::Read, server)
    }

    /// Failure of a call without a response before the end of the attempt.
    pub(crate) fn silence(kind: Kind, server: &str) -> Self {
        Self::lost(kind, format!("{server} did not answer in time").into())
    }

    /// Failure of a call whose request may have arrived and whose response did not.
    fn lost(kind: Kind, reason: Reason) -> Self {
        match kind {
            Kind::Read => Self::again(Error::Unreachable(reason)),
            Kind::Write | Kind::Repeatable => Self::doubt(reason),
        }
    }

    pub(crate) fn of(status: &Status, kind: Kind, server: &str) -> Self {
        let said = Reason::said;
        match text(status, "spine-code") {
            Some("unknown_session") => Self::session_gone(said(status)),
            Some("answered_before") => Self::stop(Error::Unknown(said(status))),
            Some(_) if text(status, "spine-outcome") == Some("unknown") => {
                let words = status.message();
                let words = words.strip_prefix("outcome unknown: ").unwrap_or(words);
                Self::doubt(Reason::of(status, words))
            }
            Some("no_leader") => Self::again(Error::NoLeader),
            Some("overloaded") => Self::again(Error::Overloaded(said(status))),
            Some("shutting_down" | "not_ready") => Self::again(Error::Unreachable(said_by(server, status))),
            // Another server may be able to confirm the read.
            Some("deadline") => Self::again(Error::Deadline(said(status))),
            Some(code) => Self {
                keeps_place: text(status, "spine-outcome") == Some("queued"),
                ..Self::stop(refused(status, code))
            },
            None => Self::without_rules(status, kind, server),
        }
    }

    /// Failure with a status that no Spine handler wrote: the connection broke, or the request never reached
    /// a handler.
    fn without_rules(status: &Status, kind: Kind, server: &str) -> Self {
        if was_not_sent(status) {
            let words = format!("{server}: {}", innermost(status));
            return Self::again(Error::Unreachable(Reason::of(status, words)));
        }
        // gRPC's library turns errors of the connection into codes of all kinds. Only these have a source.
        if was_cut_off(status) {
            return Self::lost(kind, said_by(server, status));
        }
        match status.code() {
            // The library refuses a response that is too large. A server adds its code if a request is.
            Code::OutOfRange => Self::stop(match kind {
                Kind::Read => Error::BrokenOff(said_by(server, status)),
                Kind::Write | Kind::Repeatable => Error::Unknown(said_by(server, status)),
            }),
            Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::Unimplemented
            | Code::Unauthenticated => {
                let code = format!("{:?}", status.code()).to_lowercase();
                Self::stop(refused(status, &code))
            }
            Code::Ok
            | Code::Cancelled
            | Code::Unknown
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::Aborted
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss => Self::lost(kind, said_by(server, status)),
        }
    }
}

fn said_by(server: &str, status: &Status) -> Reason {
    Reason::of(status, format!("{server}: {}", status.message()))
}

/// Error for an interrupted stream whose parts are useless without its end.
pub(crate) fn broken_off(what: &str, status: &Status) -> Error {
    Error::BrokenOff(Reason::of(status, format!("{what}: {}", status.message())))
}

fn refused(status: &Status, code: &str) -> Error {
    let oldest = text(status, "spine-oldest-index").and_then(|index| index.parse().ok());
    if let Some(oldest) = oldest {
        return Error::Compacted { oldest };
    }
    Error::Refused(Refusal {
        code: code.to_owned(),
        message: status.message().to_owned(),
        remedy: text(status, "spine-remedy").unwrap_or_default().to_owned(),
        retry: text(status, "spine-retry") == Some("true"),
        not_found: status.code() == Code::NotFound,
    })
}

fn text<'a>(status: &'a Status, key: &str) -> Option<&'a str> {
    status.metadata().get(key)?.to_str().ok()
}

/// Returns true if a connection was established and then broke before a gRPC response.
pub(crate) fn was_cut_off(status: &Status) -> bool {
    status.source().is_some() && !was_not_sent(status)
}

fn was_not_sent(status: &Status) -> bool {
    causes(status).any(<dyn StdError>::is::<ConnectError>)
}

/// Innermost cause, usually the error of the operating system or of TLS. It is the most specific one.
pub(crate) fn innermost(error: &(dyn StdError + 'static)) -> String {
    let problem = causes(error).find_map(tls::describe);
    problem.unwrap_or_else(|| causes(error).last().unwrap_or(error).to_string())
}

fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(error.source(), |cause| (*cause).source())
}
