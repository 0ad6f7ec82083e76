//! Errors of the sync, by what can be done about them.

/// Result of a step of the sync.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Reason for which the sync can't go on at the moment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A kubeconfig or a credential can't be used.
    #[error("{0}")]
    Config(String),
    /// Kubernetes has refused a request for its credential.
    #[error("Kubernetes refuses {0}")]
    Forbidden(String),
    /// Kubernetes gave no usable answer.
    #[error("no answer from Kubernetes for {0}")]
    Unavailable(String),
    /// Kubernetes has too much to do, and may have said for how long to wait.
    #[error("no answer from Kubernetes for {0}")]
    Overloaded(String, Option<std::time::Duration>),
    /// Kubernetes no longer has the changes after a version. A new list is needed.
    #[error("Kubernetes no longer has the changes since the last list")]
    Expired,
    /// The sync's node is another's, or is in use.
    #[error("{0}")]
    NodeTaken(String),
    /// Another replica may have the lock now.
    #[error("the lock was lost")]
    LockLost,
    /// Spine has rolled a transaction back because of one operation.
    #[error("{0}")]
    Unmet(String),
    /// A request to Spine has failed.
    #[error(transparent)]
    Spine(#[from] spine_client::Error),
}

impl Error {
    /// True if Spine has refused this transaction, and may accept one with other writes.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Unmet(_) | Self::Spine(spine_client::Error::Refused(_)))
    }

    /// True if it will happen again until somebody changes a setting or a right.
    pub(crate) fn is_lasting(&self) -> bool {
        match self {
            Self::Config(_) | Self::Forbidden(_) | Self::NodeTaken(_) => true,
            Self::Unavailable(_) | Self::Overloaded(..) | Self::Expired | Self::LockLost | Self::Unmet(_) => {
                false
            }
            Self::Spine(spine_client::Error::Refused(refusal)) => !refusal.retry,
            Self::Spine(error) => matches!(error, spine_client::Error::Config(_)),
        }
    }
}
