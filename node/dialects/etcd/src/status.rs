//! Codes and texts of errors. etcd's clients compare the texts, so those that etcd has are exact.

use spine_core::{Rejection, access::Reason, etcd::EtcdRejection};
use spine_registry::Error;
use tonic::{Code, Status};

/// Error of a call. It isn't a [`Status`] itself, because errors of the registry convert to those of the
/// native API.
#[derive(Debug)]
pub(crate) struct CallError(pub(crate) Status);

pub(crate) type Result<T> = std::result::Result<T, CallError>;

/// Error with the prefix of etcd's own.
pub(crate) fn etcd(code: Code, text: impl std::fmt::Display) -> Status {
    Status::new(code, format!("etcdserver: {text}"))
}

pub(crate) fn invalid(text: &str) -> CallError {
    etcd(Code::InvalidArgument, text).into()
}

pub(crate) fn unmet(text: &str) -> CallError {
    etcd(Code::FailedPrecondition, text).into()
}

pub(crate) fn no_leader() -> Status {
    etcd(Code::Unavailable, "no leader")
}

pub(crate) fn too_many_requests() -> Status {
    etcd(Code::ResourceExhausted, "too many requests")
}

pub(crate) fn compacted() -> Status {
    etcd(Code::OutOfRange, "mvcc: required revision has been compacted")
}

pub(crate) fn invalid_token() -> Status {
    etcd(Code::Unauthenticated, "invalid auth token")
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        Self(match error {
            Error::Refused(rejection) => return rejection.into(),
            Error::NoMember(_) => return EtcdRejection::MemberNotFound.into(),
            Error::NoLeader => no_leader(),
            // Clients know that a write may have been applied after this.
            Error::Unknown(_) | Error::Deadline(_) => etcd(Code::Unavailable, "request timed out"),
            Error::Overloaded { .. } => too_many_requests(),
            Error::ShuttingDown => etcd(Code::Unavailable, "server stopped"),
            Error::Unsupported(_) => Status::unimplemented(error.to_string()),
            Error::Unsafe(_) | Error::NoSealKey(_) => Status::failed_precondition(error.to_string()),
        })
    }
}

impl From<Rejection> for CallError {
    fn from(rejection: Rejection) -> Self {
        Self(match rejection {
            Rejection::Etcd(rejection) => return rejection.into(),
            Rejection::QuotaExceeded { .. }
            | Rejection::TeamQuotaExceeded { .. }
            | Rejection::MemoryFull { .. } => {
                return EtcdRejection::NoSpace.into();
            }
            Rejection::Forbidden(refusal) => return refusal.reason.into(),
            Rejection::UnknownLease(_) => etcd(Code::NotFound, "requested lease not found"),
            Rejection::LeaseExists(_) => etcd(Code::FailedPrecondition, "lease already exists"),
            Rejection::Compacted { .. } => compacted(),
            Rejection::FutureRevision { .. } => {
                etcd(Code::OutOfRange, "mvcc: required revision is a future revision")
            }
            // etcd has no text for the rest.
            Rejection::Invalid(_) | Rejection::Name(_) | Rejection::TooLarge { .. } => {
                Status::invalid_argument(rejection.to_string())
            }
            Rejection::TooMany { .. } => Status::resource_exhausted(rejection.to_string()),
            other => Status::failed_precondition(other.to_string()),
        })
    }
}

impl From<Reason> for CallError {
    fn from(reason: Reason) -> Self {
        Self(match reason {
            Reason::NoCredential => return EtcdRejection::UserNameEmpty.into(),
            Reason::Denied
            | Reason::NoRule
            | Reason::TooManyRules
            | Reason::WrongSource
            | Reason::WrongDialect
            | Reason::WrongAddress
            | Reason::NoBindingRule => etcd(Code::PermissionDenied, "permission denied"),
            // All others concern the credential itself. Clients then log in again.
            _ => invalid_token(),
        })
    }
}

impl From<EtcdRejection> for CallError {
    fn from(rejection: EtcdRejection) -> Self {
        use EtcdRejection as R;

        let code = match rejection {
            R::KeyNotFound
            | R::DuplicateKey
            | R::TooManyOperations
            | R::RequestTooLarge
            | R::UserNameEmpty
            | R::RoleNameEmpty
            | R::InvalidAuthManagement => Code::InvalidArgument,
            R::TtlTooLarge => Code::OutOfRange,
            R::NoSpace => Code::ResourceExhausted,
            R::Corrupt => Code::DataLoss,
            R::MemberNotFound => Code::NotFound,
            R::Unhealthy => Code::Unavailable,
            R::MemberExists
            | R::PeerUrlExists
            | R::NotLearner
            | R::LearnerNotReady
            | R::TooManyLearners
            | R::UserExists
            | R::UserNotFound
            | R::RoleExists
            | R::RoleNotFound
            | R::RoleNotGranted
            | R::PermissionNotGranted
            | R::NoRootUser
            | R::NoRootRole => Code::FailedPrecondition,
        };
        Self(etcd(code, rejection))
    }
}

/// Name of a code in gRPC for Go, as it appears in texts and metrics.
pub(crate) fn code_name(code: Code) -> String {
    match code {
        Code::Ok => "OK".into(),
        Code::Cancelled => "Canceled".into(),
        other => format!("{other:?}"),
    }
}
