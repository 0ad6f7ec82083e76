//! Failures of the host's changes as statuses of the native API.

use spine_consul::{
    host::ErrorCode,
    offer::{HostWrite, InvalidOffer},
};
use spine_core::{Rejection, access::Reason};
use spine_registry::{
    Error,
    grpc_status::{not_ready, of_refusal, rebuild},
};
use tonic::Status;

use crate::{
    limits::AGENT_STORE_BYTES_MAX,
    programs::{OwnRefusal, WriteError},
    servers::{Answer, NoAnswer, Verdict, X_SPINE_OUTCOME},
    tokens::Token,
};

/// Status of a change that a client has asked for with this token.
pub(super) fn of_write(write: &HostWrite, error: WriteError, token: Option<&Token>) -> Status {
    match error {
        WriteError::Own(refusal) => of_own(&refusal),
        WriteError::Refused(answer) => of_answer(write, &answer, token),
        WriteError::NoAnswer(NoAnswer::Unknown(reason)) => Error::Unknown(reason.text.into()).into(),
        WriteError::NoAnswer(NoAnswer::Unreachable(reason) | NoAnswer::Withheld(reason)) => {
            not_ready(&format!("the agent reaches no server: {reason}"))
        }
    }
}

/// Status of a call that has failed after a part of it was made.
pub(super) fn of_part(failure: &Status) -> Status {
    Error::Unknown(format!("only a part of the request took effect: {}", failure.message()).into()).into()
}

/// True if a server has found no row to remove. In the native API that is no error.
pub(super) fn is_removal_of_nothing(write: &HostWrite, error: &WriteError) -> bool {
    matches!(write, HostWrite::RemoveService(_) | HostWrite::RemoveCheck(_))
        && matches!(error, WriteError::Refused(answer) if answer.verdict() == Verdict::NotFound)
}

/// Error for an offer that every server would refuse.
pub(super) fn of_invalid(invalid: InvalidOffer) -> Error {
    Rejection::Invalid(invalid.text.into()).into()
}

pub(super) fn of_own(refusal: &OwnRefusal) -> Status {
    let rejection = match refusal {
        OwnRefusal::HostHasLeft | OwnRefusal::HostRefused(_) => return not_ready(&refusal.to_string()),
        OwnRefusal::HostForbidden(_) => return of_refusal(Reason::NoRule, refusal.to_string()),
        OwnRefusal::NotTtl(check) | OwnRefusal::TakesNoReports(check) => Rejection::NotTtl(check.clone()),
        OwnRefusal::StoreFull => Rejection::TooMany {
            what: "bytes of this host's registrations".into(),
            limit: AGENT_STORE_BYTES_MAX as u64,
        },
    };
    Error::from(rejection).into()
}

/// Servers answer the agent in Consul's API, whose text is kept.
fn of_answer(write: &HostWrite, answer: &Answer, token: Option<&Token>) -> Status {
    let text = answer.text();
    if answer.headers.contains_key(X_SPINE_OUTCOME) {
        return Error::Unknown(text.trim_start_matches("outcome unknown: ").into()).into();
    }
    let stated = answer.error_code().and_then(|ErrorCode { code, grpc_status, remedy, retry }| {
        rebuild(grpc_status, text.clone(), &code, &remedy, retry)
    });
    stated.unwrap_or_else(|| guessed(write, answer, text, token))
}

/// Status for an answer without a code. Its verdict and the kind of the change decide.
fn guessed(write: &HostWrite, answer: &Answer, text: String, token: Option<&Token>) -> Status {
    let instance = match write {
        HostWrite::Check(check) => check.definition.service.as_ref(),
        HostWrite::EndMaintenance { service, .. } => service.as_ref(),
        _ => None,
    };
    let error: Error = match (answer.verdict(), write, instance) {
        (Verdict::Forbidden | Verdict::CredentialEnded, ..) if token.is_none() => {
            return of_refusal(Reason::NoCredential, text);
        }
        (Verdict::CredentialEnded, ..) => return of_refusal(Reason::UnknownCredential, text),
        (Verdict::Forbidden, ..) => return of_refusal(Reason::NoRule, text),
        (Verdict::NotFound, HostWrite::Report { check, .. }, _) => {
            Rejection::UnknownCheck(check.clone()).into()
        }
        (Verdict::NotFound, _, Some(id)) => Rejection::UnknownInstance(id.clone()).into(),
        (Verdict::Invalid, HostWrite::Report { check, .. }, _) => Rejection::NotTtl(check.clone()).into(),
        (Verdict::Busy | Verdict::Full, ..) => {
            let like = Status::from(Error::Overloaded { what: "".into(), limit: 0 });
            return Status::with_metadata(like.code(), text, like.metadata().clone());
        }
        (Verdict::Unsupported, ..) => Error::Unsupported(text.into()),
        (Verdict::NoLeader, ..) => Error::NoLeader,
        (Verdict::Unavailable | Verdict::NoCopy, ..) => return not_ready(&text),
        (Verdict::Accepted | Verdict::NotFound | Verdict::Invalid, ..) => {
            Rejection::Invalid(text.into()).into()
        }
    };
    error.into()
}
