//! Conversion of errors to gRPC statuses, with the metadata that `proto/spine/v1/common.proto` defines.
//!
//! The native API and xDS share it.

use std::time::Duration;

use http::HeaderMap;
use spine_core::{
    Index, Rejection, RejectionRow,
    access::{Reason, Refusal},
    link::LinkRejection,
};
use tonic::{
    Code, Status,
    metadata::{MetadataMap, MetadataValue},
};

use crate::{excess::Excess, queue::PlaceFailure, read::CursorError, registry::Error, view::View};

const CODE: &str = "spine-code";
const REMEDY: &str = "spine-remedy";
const RETRY: &str = "spine-retry";
const OUTCOME: &str = "spine-outcome";
const OLDEST_INDEX: &str = "spine-oldest-index";
const RETRY_AFTER: &str = "spine-retry-after-ms";
/// Metadata of `not_ready` from a starting server: `true` if it waits for the other voters, else `false`.
pub const LACKS_QUORUM: &str = "spine-lacks-quorum";

/// Outcome of a call that wrote nothing and never will.
pub const NOT_APPLIED: &str = "not-applied";
/// Outcome of a write that may have taken effect, or may still do so.
const UNKNOWN: &str = "unknown";
/// Outcome of a request for a lock that failed while it waited, and whose place stays in the queue.
const QUEUED: &str = "queued";

/// Adds the meaning of an error and the outcome of the call to a status's metadata.
pub fn add_metadata(metadata: &mut MetadataMap, row: &RejectionRow, outcome: &'static str) {
    metadata.insert(CODE, MetadataValue::from_static(row.code));
    metadata.insert(REMEDY, MetadataValue::from_static(row.remedy));
    let retry = if row.retry { "true" } else { "false" };
    metadata.insert(RETRY, MetadataValue::from_static(retry));
    metadata.insert(OUTCOME, MetadataValue::from_static(outcome));
}

/// Returns true if a status already has this metadata.
pub fn has_metadata(headers: &HeaderMap) -> bool {
    headers.contains_key(CODE)
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let mut status = Self::new(code(&error), error.to_string());
        let outcome = if is_unknown(&error) { UNKNOWN } else { NOT_APPLIED };
        add_metadata(status.metadata_mut(), &row(&error), outcome);
        status
    }
}

/// Number of an error's gRPC status, and its row. With these and its text, an agent gives the status that a server would.
pub fn describe(error: &Error) -> (i32, RejectionRow) {
    (code(error).into(), row(error))
}

/// Rebuilds the status of a call that wrote nothing, from what [`describe`] has given at a server. `None` if the texts aren't a row's.
pub fn rebuild(status: i32, text: String, code: &str, remedy: &str, retry: bool) -> Option<Status> {
    let mut status = Status::new(status.into(), text);
    let metadata = status.metadata_mut();
    for (name, value) in [(CODE, code), (REMEDY, remedy), (RETRY, &retry.to_string()), (OUTCOME, NOT_APPLIED)]
    {
        metadata.insert(name, value.parse().ok()?);
    }
    Some(status)
}

impl From<PlaceFailure> for Status {
    fn from(failure: PlaceFailure) -> Self {
        match failure {
            PlaceFailure::Kept(error) if !is_unknown(&error) => {
                // The code stays, because it tells clients to continue at another server.
                let mut status = Self::from(error);
                status.metadata_mut().insert(OUTCOME, MetadataValue::from_static(QUEUED));
                status
            }
            PlaceFailure::Plain(error) | PlaceFailure::Kept(error) => error.into(),
        }
    }
}

/// Status of a server that isn't ready, with the reason. The client knows that nothing was written, and can
/// try another server.
pub fn not_ready(why: &str) -> Status {
    let mut status = Status::unavailable(why);
    let row = RejectionRow {
        code: "not_ready",
        meaning: "the server starts, has heard of no leader for some time, or its disk is stuck",
        remedy: "retry, or at another server; if it lasts, see what the server says that it waits for",
        retry: true,
    };
    add_metadata(status.metadata_mut(), &row, NOT_APPLIED);
    status
}

/// True if a response has the code `no_leader`.
pub fn lacks_leader(headers: &HeaderMap) -> bool {
    headers.get(CODE).is_some_and(|code| code == "no_leader")
}

/// Turns the error of a response into that of a server which is cut off. The outcome stays.
pub fn report_cut_off(headers: &mut HeaderMap) {
    let mut status = cut_off();
    status.metadata_mut().remove(OUTCOME);
    status.add_header(headers).expect("its text is a valid header");
}

/// Status of a server that is cut off from its cluster, or whose disk is stuck.
pub fn cut_off() -> Status {
    not_ready("for some time this server has heard of no leader, or its disk has been stuck")
}

/// Status for a client that connects without TLS to a port that requires it.
pub fn tls_required() -> Status {
    let mut status = Status::failed_precondition("this port accepts only TLS");
    let row = RejectionRow {
        code: "tls_required",
        meaning: "the client connected without TLS, and the server requires it",
        remedy: "begin the address with https://, and name the file with the server's CA if this machine doesn't know it",
        retry: false,
    };
    add_metadata(status.metadata_mut(), &row, NOT_APPLIED);
    status
}

/// Status for a client that uses more of this server than it grants to one client.
pub fn client_limit(excess: &Excess) -> Status {
    let mut status = Status::resource_exhausted(excess.to_string());
    let row = RejectionRow {
        code: "client_limit",
        meaning: "the client uses more of the server than it grants to one client",
        remedy: "send fewer requests, or ask the operator for a higher limit",
        retry: true,
    };
    let metadata = status.metadata_mut();
    add_metadata(metadata, &row, NOT_APPLIED);
    let milliseconds = u64::try_from(excess.retry_after.as_millis()).unwrap_or(u64::MAX);
    metadata.insert(RETRY_AFTER, MetadataValue::from(milliseconds.max(1)));
    status
}

/// Status for a client that doesn't read the stream that it requested.
pub fn slow_reader(pause: Duration) -> Status {
    let mut status = Status::aborted(format!("the client read nothing for {pause:?}"));
    let row = RejectionRow {
        code: "slow_reader",
        meaning: "the client took nothing for too long",
        remedy: "start again, and read continuously",
        retry: true,
    };
    add_metadata(status.metadata_mut(), &row, NOT_APPLIED);
    status
}

/// Status of a credential that isn't accepted, with a more exact text than that of its reason.
pub fn of_refusal(reason: Reason, text: String) -> Status {
    let refusal = Refusal { reason, principal: "".into(), need: None };
    let mut status = Status::new(code_of_refusal(&refusal), text);
    add_metadata(status.metadata_mut(), &refusal.row(), NOT_APPLIED);
    status
}

/// Returns true if the command may have taken effect, now or in an earlier attempt of the same request.
fn is_unknown(error: &Error) -> bool {
    matches!(
        error,
        Error::Unknown(_) | Error::Refused(Rejection::UnknownSession(_) | Rejection::AnsweredBefore { .. })
    )
}

impl From<CursorError> for Status {
    fn from(error: CursorError) -> Self {
        match error {
            CursorError::Registry(error) => error.into(),
            CursorError::Compacted(error) => compacted(error.to_string(), error.oldest),
        }
    }
}

/// Status of a watch that was to continue from an index that doesn't belong to this cluster, whose current
/// state `view` shows.
pub fn of_other_history(index: Index, view: &View) -> Status {
    let text = format!(
        "index {index} is ahead of the cluster, which is at {}: its data were restored or replaced",
        view.index()
    );
    compacted(text, view.oldest_event())
}

/// Status for a client that can't continue from its index and must read everything again.
fn compacted(text: String, oldest: Index) -> Status {
    let mut status = Status::out_of_range(text);
    let row = RejectionRow {
        code: "compacted",
        meaning: "the changes after the index are no longer kept, or the index is from before the data were replaced",
        remedy: "read the present state and watch from its applied_index",
        retry: false,
    };
    let metadata = status.metadata_mut();
    add_metadata(metadata, &row, NOT_APPLIED);
    metadata.insert(OLDEST_INDEX, MetadataValue::from(oldest.0));
    status
}

/// Description of an error for the client. The core describes its rejections; the other errors are described
/// here.
fn row(error: &Error) -> RejectionRow {
    let (code, meaning, remedy, retry) = match error {
        Error::Refused(rejection) => return rejection.row(),
        Error::NoLeader => (
            "no_leader",
            "no leader is known: nothing was proposed",
            "retry; if it lasts, look for a lost majority of servers",
            true,
        ),
        Error::Unknown(_) => (
            "outcome_unknown",
            "the command was proposed and no answer came in time",
            "read whether it took effect before trying again",
            false,
        ),
        Error::Deadline(_) => (
            "deadline",
            "the read was not answered before its deadline",
            "retry with a longer deadline, or read stale",
            true,
        ),
        Error::Overloaded { .. } => (
            "overloaded",
            "too many requests are pending at this server",
            "retry later, or at another server",
            true,
        ),
        Error::ShuttingDown => ("shutting_down", "the server is stopping", "retry at another server", true),
        Error::Unsupported(_) => {
            ("unsupported", "this release can't do that", "see the documentation of this release", false)
        }
        Error::NoMember(_) => ("no_member", "no server has this name", "look at the list of members", false),
        Error::Unsafe(_) => ("unsafe", "the change would leave the cluster unable to work", "", false),
        Error::NoSealKey(_) => (
            "no_seal_key",
            "the server doesn't have the sealing key that protects secrets",
            "start every server with the same file as --seal-key",
            false,
        ),
    };
    RejectionRow { code, meaning, remedy, retry }
}

fn code(error: &Error) -> Code {
    match error {
        Error::NoLeader | Error::ShuttingDown => Code::Unavailable,
        // Not `DEADLINE_EXCEEDED` or `UNAVAILABLE`, because generic clients retry those.
        Error::Unknown(_) => Code::Unknown,
        Error::Deadline(_) => Code::DeadlineExceeded,
        Error::Overloaded { .. } => Code::ResourceExhausted,
        Error::Unsupported(_) => Code::Unimplemented,
        Error::NoMember(_) => Code::NotFound,
        Error::Unsafe(_) | Error::NoSealKey(_) => Code::FailedPrecondition,
        Error::Refused(rejection) => code_of_rejection(rejection),
    }
}

/// `UNAUTHENTICATED` means that another credential is needed, `PERMISSION_DENIED` that this one lacks a
/// right.
fn code_of_refusal(refusal: &Refusal) -> Code {
    match (refusal.reason, &refusal.need) {
        (Reason::KeysUnavailable, _) => Code::Unavailable,
        (
            Reason::WrongSource
            | Reason::WrongDialect
            | Reason::WrongAddress
            | Reason::NoBindingRule
            | Reason::NoRule,
            _,
        ) => Code::PermissionDenied,
        (_, Some(_)) if !refusal.principal.is_empty() => Code::PermissionDenied,
        _ => Code::Unauthenticated,
    }
}

fn code_of_rejection(rejection: &Rejection) -> Code {
    match rejection {
        Rejection::Invalid(_) | Rejection::Name(_) | Rejection::TooLarge { .. } => Code::InvalidArgument,
        Rejection::TooMany { .. }
        | Rejection::QuotaExceeded { .. }
        | Rejection::TeamQuotaExceeded { .. }
        | Rejection::MemoryFull { .. } => Code::ResourceExhausted,
        Rejection::UnknownNode(_)
        | Rejection::UnknownInstance(_)
        | Rejection::UnknownCheck(_)
        | Rejection::UnknownLease(_)
        | Rejection::UnknownMember { .. } => Code::NotFound,
        Rejection::NodeIdTaken { .. } | Rejection::LeaseExists(_) => Code::AlreadyExists,
        Rejection::NotTtl(_)
        | Rejection::Ambiguous { .. }
        | Rejection::StaleAssignment(_)
        | Rejection::CheckCritical(_)
        | Rejection::KeyMirrored(_)
        | Rejection::MirrorConflict(_)
        | Rejection::Etcd(_)
        | Rejection::UnknownSession(_)
        | Rejection::AnsweredBefore { .. }
        | Rejection::RulesUnsupported { .. }
        | Rejection::RulesTooLow { .. } => Code::FailedPrecondition,
        Rejection::Compacted { .. } | Rejection::FutureRevision { .. } => Code::OutOfRange,
        Rejection::Forbidden(refusal) => code_of_refusal(refusal),
        Rejection::AlreadyBootstrapped { .. } => Code::PermissionDenied,
        Rejection::StaleAuthorization(_) => Code::Aborted,
        Rejection::Identity(rejection) => code_of_identity_rejection(rejection),
        Rejection::Link(rejection) => match rejection {
            LinkRejection::Unknown(_) => Code::NotFound,
            LinkRejection::Exists(_) => Code::AlreadyExists,
            // Not `UNAVAILABLE`: a client would blame this server, and try all others.
            LinkRejection::Unavailable(_) | LinkRejection::TooLarge { .. } => Code::FailedPrecondition,
            LinkRejection::Changed(_) => Code::Aborted,
        },
    }
}

fn code_of_identity_rejection(rejection: &spine_core::identity::IdentityRejection) -> Code {
    use spine_core::identity::IdentityRejection as Refused;

    match rejection {
        Refused::UnknownInvitation(_) | Refused::UnknownIdentity { .. } | Refused::UnknownPolicy(_) => {
            Code::NotFound
        }
        Refused::InvitationExpired { .. }
        | Refused::InvitationUsed(_)
        | Refused::InvitationRevoked(_)
        | Refused::WrongRole { .. }
        | Refused::NameNotInvited { .. }
        | Refused::IdentityRevoked { .. } => Code::PermissionDenied,
        Refused::NameTaken(_) | Refused::NameOfOtherRole { .. } => Code::AlreadyExists,
        Refused::CaRotating(_) | Refused::CaConflict(_) | Refused::KeysRotating => Code::FailedPrecondition,
    }
}
