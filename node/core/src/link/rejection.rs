//! Refusals of reads and changes of links.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::outcome::RejectionRow;

/// Reason why a link can't be read or changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum LinkRejection {
    /// No link has this name.
    #[error("no cluster is linked as {0:?}: see `spine link list`")]
    Unknown(Arc<str>),
    /// The link with this name has no complete copy.
    #[error("the link {0} is new or down, and has no copy of this to read; see `spine link list`")]
    Unavailable(Arc<str>),
    /// A link has this name already.
    #[error("the link {0} exists: choose another name, or add --replace")]
    Exists(Arc<str>),
    /// The link with this name isn't as the sender has read it.
    #[error("the link {0} has changed meanwhile: try again")]
    Changed(Arc<str>),
    /// A copy would exceed its share.
    #[error(
        "the copy of {link} needs more than the {share} bytes that each link may take: export fewer services, remove \
         another link, or raise the quota"
    )]
    TooLarge {
        /// Name of the link.
        link: Arc<str>,
        /// Bytes that each link may take.
        share: u64,
    },
}

impl LinkRejection {
    /// Row of the error table for this kind of rejection.
    pub(crate) fn row(&self) -> RejectionRow {
        let (code, meaning, remedy, retry) = match self {
            Self::Unknown(_) => {
                ("unknown_link", "no cluster is linked under this name", "look at the list of links", false)
            }
            Self::Unavailable(_) => (
                "link_unavailable",
                "the link is new; or it is down, and its copy has expired or lacks the service",
                "look at the list of links, which has the reason",
                true,
            ),
            Self::Exists(_) => {
                ("link_exists", "a link has this name", "choose another name, or replace it", false)
            }
            Self::Changed(_) => {
                ("link_changed", "the link has changed meanwhile", "send the request again", true)
            }
            Self::TooLarge { .. } => (
                "link_too_large",
                "a link's copy would exceed its share of the quota",
                "export fewer services, remove another link, or raise the quota",
                false,
            ),
        };
        RejectionRow { code, meaning, remedy, retry }
    }
}
