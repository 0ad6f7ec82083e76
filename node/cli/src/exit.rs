//! Errors of commands, with their messages and exit codes.

use std::{error::Error as _, io};

use spine_client::{Error, Refusal};
pub use spine_server::Exit;

/// Exit code of [`Failure::Differs`]. It is no variant of [`Exit`], because programs match that completely.
pub const DIFFERS: u8 = 8;

/// Advice by error code that replaces the server's, which is written for programs that call an API, and for
/// every case of its code. `None`: the message says what is wrong, or has advice of its own.
pub const ADVICE: &[(&str, Option<&str>)] = &[
    ("ambiguous", Some("name one with --node")),
    ("ca_conflict", None),
    ("ca_rotating", None),
    ("etcd", None),
    ("invalid", None),
    ("memory_full", None),
    ("link_exists", None),
    ("link_too_large", None),
    ("link_unavailable", None),
    ("no_member", Some("spine members lists all")),
    ("quota_exceeded", None),
    ("rules_too_low", None),
    ("team_quota_exceeded", None),
    (
        "tls_required",
        Some("use a context, which `spine context add` makes, or give the cluster's CA with --ca-file"),
    ),
    ("unknown_identity", None),
    ("unknown_instance", Some("spine service list SERVICE shows the IDs and their nodes")),
    ("unknown_invitation", None),
    ("unknown_lease", Some("spine lease list shows those that haven't ended")),
    ("unknown_link", None),
    ("unknown_member", Some("spine members lists all")),
    ("unknown_node", Some("spine nodes lists all")),
    ("unknown_policy", None),
    ("unsupported", None),
];

/// Error of a command.
#[derive(Debug)]
pub(super) enum Failure {
    /// The cluster returned an error, or couldn't be reached.
    Client(Error),
    /// The requested object doesn't exist.
    NotFound(String),
    /// A condition of the command doesn't hold.
    GuardFailed(String),
    /// The lock was lost while the command ran.
    LockLost(String),
    /// `spine apply --diff` has printed something to change.
    Differs,
    /// Exit code of the command that was run. It has printed its own errors.
    Command(u8),
    /// The command couldn't be started. The number is the exit code that a shell would return.
    NotRun(String, u8),
    /// The arguments contradict each other, or something is missing.
    Usage(String),
    /// Anything else.
    Other(String),
    /// An I/O error on this machine.
    Io(io::Error),
}

impl Failure {
    /// Converts an error of the client, and tells a missing object from other refusals.
    pub(super) fn or_not_found(error: Error) -> Self {
        match error {
            Error::Refused(refusal) if refusal.not_found => Self::NotFound(refusal.message),
            error => error.into(),
        }
    }

    pub(super) fn exit(&self) -> Exit {
        match self {
            Self::Client(error) => match error {
                Error::Refused(_) | Error::Compacted { .. } => Exit::Refused,
                Error::Unknown(_) => Exit::Unknown,
                Error::NoLeader | Error::Deadline(_) => Exit::NoQuorum,
                Error::Config(_) => Exit::Usage,
                _ => Exit::Error,
            },
            Self::NotFound(_) => Exit::NotFound,
            Self::Usage(_) => Exit::Usage,
            Self::GuardFailed(_) => Exit::Refused,
            Self::LockLost(_) => Exit::LockLost,
            Self::Differs => Exit::Command(DIFFERS),
            Self::Command(code) | Self::NotRun(_, code) => Exit::Command(*code),
            // A closed pipe is no error, as in `spine kv list | head`.
            Self::Io(error) if error.kind() == io::ErrorKind::BrokenPipe => Exit::Ok,
            Self::Other(_) | Self::Io(_) => Exit::Error,
        }
    }

    /// Returns cause and remedy on one line, or `None` if there is nothing to print.
    pub(super) fn line(&self) -> Option<String> {
        Some(match self {
            Self::Client(error) => match remedy(error) {
                Some(remedy) => format!("{}; {remedy}", one_line(&error.to_string())),
                None => one_line(&error.to_string()),
            },
            Self::NotFound(text)
            | Self::GuardFailed(text)
            | Self::LockLost(text)
            | Self::NotRun(text, _)
            | Self::Usage(text)
            | Self::Other(text) => one_line(text),
            Self::Differs | Self::Command(_) => return None,
            Self::Io(error) if error.kind() == io::ErrorKind::BrokenPipe => return None,
            Self::Io(error) => one_line(&error.to_string()),
        })
    }
}

fn remedy(error: &Error) -> Option<String> {
    let text = match error {
        Error::Refused(refusal) => remedy_of_refusal(refusal)?,
        Error::Unknown(_) => "read whether it took effect before trying again",
        Error::NoLeader => "retry, or run spine doctor; a read also works with --stale",
        Error::Deadline(_) => "retry with a longer --timeout, or read with --stale",
        Error::Overloaded(_) => "retry later",
        _ if is_not_serving(error) => {
            "wait until it serves, or name others with --addr; spine doctor says what is wrong"
        }
        Error::Unreachable(_) => match tls_error(error) {
            Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
                "--ca-file takes it, and `spine context add` gets it by an invitation"
            }
            // A server runs there, and the client has said what is wrong.
            Some(_) => return None,
            None => "check that a server runs there, or name another with --addr",
        },
        Error::BrokenOff(_) => "run the command again",
        Error::Compacted { .. } => "list the current data, and watch without --from",
        Error::Config(_) => "see --help",
        _ => return None,
    };
    Some(text.to_owned())
}

fn remedy_of_refusal(refusal: &Refusal) -> Option<&str> {
    match ADVICE.iter().find(|(code, _)| *code == refusal.code) {
        Some((_, advice)) => *advice,
        None => Some(refusal.remedy.as_str()).filter(|remedy| !remedy.is_empty()),
    }
}

/// Error of TLS that has caused an error.
pub(crate) fn tls_error(error: &Error) -> Option<&rustls::Error> {
    let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
}

/// Returns true if a server was reached, but refused or said nothing, as one without a quorum does.
pub(super) fn is_not_serving(error: &Error) -> bool {
    matches!(error, Error::Unreachable(reason) if reason.status().is_none_or(|status| status.source().is_none()))
}

/// Returns true if a server runs, but says that it doesn't serve yet.
pub(crate) fn is_starting(reason: &spine_client::Reason) -> bool {
    let code = reason.status().and_then(|status| status.metadata().get("spine-code"));
    code.is_some_and(|code| code == "not_ready")
}

/// Joins a text to one line, because scripts read errors line by line.
fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Client(error)
    }
}

impl From<spine_identity::Error> for Failure {
    fn from(error: spine_identity::Error) -> Self {
        use spine_identity::Error::{Malformed, OtherCluster, Refused};
        match error {
            Malformed(text) => Self::Usage(text),
            Refused(text) | OtherCluster(text) => Self::GuardFailed(text),
            error => Self::Other(error.to_string()),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_server_is_not_to_be_started() {
        let silent = Error::Unreachable("127.0.0.1:8502 did not answer in time".to_owned().into());
        let remedy = remedy(&silent).expect("there is something to do");
        assert!(remedy.contains("spine doctor"), "{remedy}");
    }
}
