//! Exit codes of the program.

use std::process::ExitCode;

/// Result of a command, as an exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Success.
    Ok,
    /// Any other error.
    Error,
    /// The command line is invalid.
    Usage,
    /// The requested object doesn't exist.
    NotFound,
    /// The cluster rejected the request, or the given condition doesn't hold.
    Refused,
    /// There is no leader, because most servers are down or can't reach each other.
    NoQuorum,
    /// The outcome is unknown: the change may have been applied or not.
    Unknown,
    /// The lock was lost while the command ran.
    LockLost,
    /// Exit code of the command that was run.
    Command(u8),
}

impl Exit {
    /// Numeric exit code. Scripts may rely on these.
    pub fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Error => 1,
            Self::Usage => 2,
            Self::NotFound => 3,
            Self::Refused => 4,
            Self::NoQuorum => 5,
            Self::Unknown => 6,
            Self::LockLost => 7,
            Self::Command(code) => code,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}
